//! Parses the expressions of filters and projections. From the lowest precedence: `||`, `&&`, `!`, comparisons, `+` and `-`,
//! `*`, `/` and `%`, signs, methods.

use super::parser::{Expected, Parser, is_name_byte};
use super::syntax::{Filter, Function, Operand, Operator, Segment};
use crate::error::JsonError;
use crate::parse::Parsed;
use crate::text;

/// Filters, parentheses, literals, calls and prefix operators within each other.
const NESTING_MAX: usize = 64;

/// Each comparison's token, and whether it negates its operator. No token is a prefix of a later one.
const COMPARISONS: [(&[u8], Operator, bool); 15] = [
    (b"==", Operator::Equal, false),
    (b"!=", Operator::Equal, true),
    (b"<=", Operator::LessOrEqual, false),
    (b"<", Operator::Less, false),
    (b">=", Operator::GreaterOrEqual, false),
    (b">", Operator::Greater, false),
    (b"=~", Operator::Matches, false),
    (b"in", Operator::In, false),
    (b"nin", Operator::In, true),
    (b"subsetof", Operator::SubsetOf, false),
    (b"anyof", Operator::AnyOf, false),
    (b"noneof", Operator::AnyOf, true),
    (b"sizeof", Operator::Size, false),
    (b"size", Operator::Size, false),
    (b"empty", Operator::Empty, false),
];

fn function_named(name: &[u8]) -> Function {
    match name {
        b"abs" => Function::Abs,
        b"append" => Function::Append,
        b"avg" => Function::Avg,
        b"ceiling" => Function::Ceiling,
        b"concat" => Function::Concat,
        b"count" => Function::Count,
        b"first" => Function::First,
        b"floor" => Function::Floor,
        b"index" => Function::Index,
        b"keys" => Function::Keys,
        b"last" => Function::Last,
        b"length" => Function::Length,
        b"match" => Function::Match,
        b"max" => Function::Max,
        b"min" => Function::Min,
        b"search" => Function::Search,
        b"stddev" => Function::Stddev,
        b"sum" => Function::Sum,
        b"value" => Function::Value,
        _ => Function::Unknown,
    }
}

impl Parser<'_> {
    fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, JsonError>,
    ) -> Result<T, JsonError> {
        if self.nesting == NESTING_MAX {
            return Err(JsonError::PathTooComplex);
        }
        self.nesting += 1;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    fn require(&mut self, token: &[u8]) -> Result<(), JsonError> {
        match self.eat(token) {
            true => Ok(()),
            false => Err(self.error(Expected::Operator)),
        }
    }

    /// A filter expression and its closing token.
    pub fn filter(&mut self, close: &[u8]) -> Result<Filter, JsonError> {
        let conjunction = |parser: &mut Self| parser.chain(b"&&", Self::test, Filter::And);
        let filter = self.nested(|parser| parser.chain(b"||", conjunction, Filter::Or))?;
        self.require(close)?;
        Ok(filter)
    }

    fn chain(
        &mut self,
        operator: &[u8],
        part: fn(&mut Self) -> Result<Filter, JsonError>,
        combine: fn(Vec<Filter>) -> Filter,
    ) -> Result<Filter, JsonError> {
        let mut parts = vec![part(self)?];
        while self.eat(operator) {
            parts.push(part(self)?);
        }
        Ok(match parts.len() {
            1 => parts.remove(0),
            _ => combine(parts),
        })
    }

    fn test(&mut self) -> Result<Filter, JsonError> {
        if self.eat(b"!") {
            return Ok(Filter::Not(Box::new(self.nested(Self::test)?)));
        }
        let left = self.sum()?;
        let Some((_, operator, is_negated)) = COMPARISONS.iter().find(|it| self.eat(it.0)) else {
            return Ok(match left {
                Operand::Test(test) => *test,
                other => Filter::Exists(other),
            });
        };
        let test = Filter::Compare(left, *operator, self.sum()?);
        Ok(if *is_negated {
            Filter::Not(Box::new(test))
        } else {
            test
        })
    }

    /// An expression without comparisons.
    pub fn sum(&mut self) -> Result<Operand, JsonError> {
        self.arithmetic(b"+-", |parser| parser.arithmetic(b"*/%", Self::factor))
    }

    fn arithmetic(
        &mut self,
        operators: &[u8],
        part: fn(&mut Self) -> Result<Operand, JsonError>,
    ) -> Result<Operand, JsonError> {
        let (first, mut rest) = (part(self)?, Vec::new());
        while let Some(operator) = self.peek().filter(|it| operators.contains(it)) {
            self.at += 1;
            rest.push((operator, part(self)?));
        }
        Ok(match rest.is_empty() {
            true => first,
            false => Operand::Arithmetic(Box::new(first), rest),
        })
    }

    fn factor(&mut self) -> Result<Operand, JsonError> {
        self.peek();
        let sign: &[u8] = match self.text[self.at..] {
            [b'-', next, ..] if !next.is_ascii_digit() => b"-1",
            [b'+', ..] => b"1",
            _ => {
                let term = self.term()?;
                return match self.eat(b"~") {
                    true => Ok(Operand::Call(Function::Keys, vec![term])),
                    false => self.methods(term),
                };
            }
        };
        self.at += 1;
        let sign = Box::new(Operand::Literal(sign.to_vec()));
        Ok(Operand::Arithmetic(
            sign,
            vec![(b'*', self.nested(Self::factor)?)],
        ))
    }

    fn methods(&mut self, receiver: Operand) -> Result<Operand, JsonError> {
        if !self.eat(b".") {
            return Ok(receiver);
        }
        let function = self
            .function()
            .ok_or_else(|| self.error(Expected::Operator))?;
        let call = self.call(function, vec![receiver])?;
        self.nested(|parser| parser.methods(call))
    }

    /// A function's name and the opening parenthesis. Consumes nothing if they do not follow.
    fn function(&mut self) -> Option<Function> {
        self.peek().filter(u8::is_ascii_alphabetic)?;
        let start = self.at;
        let name = self.take_while(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !self.eat(b"(") {
            self.at = start;
            return None;
        }
        Some(function_named(name))
    }

    fn call(
        &mut self,
        function: Function,
        mut arguments: Vec<Operand>,
    ) -> Result<Operand, JsonError> {
        arguments.extend(self.list(b")", Self::sum)?);
        Ok(Operand::Call(function, arguments))
    }

    /// Items between commas, and the closing token.
    fn list<T>(
        &mut self,
        close: &[u8],
        item: fn(&mut Self) -> Result<T, JsonError>,
    ) -> Result<Vec<T>, JsonError> {
        let mut items = Vec::new();
        while !self.eat(close) {
            if !items.is_empty() {
                self.require(b",")?;
            }
            items.push(self.nested(item)?);
        }
        Ok(items)
    }

    fn term(&mut self) -> Result<Operand, JsonError> {
        if self.eat(b"(") {
            Ok(match self.filter(b")")? {
                Filter::Exists(operand) => operand,
                test => Operand::Test(Box::new(test)),
            })
        } else if self.eat(b"@") {
            self.path(Operand::Current)
        } else if self.eat(b"$") {
            self.path(Operand::Root)
        } else if let Some(function) = self.function() {
            self.call(function, Vec::new())
        } else {
            self.literal().map(Operand::Literal)
        }
    }

    /// The segments after `@` or `$`. The first needs no dot.
    fn path(&mut self, from: fn(Vec<Segment>) -> Operand) -> Result<Operand, JsonError> {
        let mut segments = Vec::new();
        if !self.is_at_operator() {
            segments.extend(self.shorthand());
        }
        self.segments(&mut segments)?;
        let has_tilde = self.text[..self.at].trim_ascii_end().ends_with(b"~");
        let Some(Segment::Name(name)) = segments.pop_if(|_| has_tilde) else {
            return Ok(from(segments));
        };
        Ok(Operand::MemberOrKeys(Box::new(from(segments)), name))
    }

    /// Whether a space and an operator follow that could also be read as a segment without its dot.
    fn is_at_operator(&self) -> bool {
        let Some(rest) = self.text[self.at..].strip_prefix(b" ") else {
            return false;
        };
        let rest = rest.trim_ascii_start();
        if let Some(after) = rest.strip_prefix(b"*") {
            return matches!(
                after.trim_ascii_start(),
                [b'0'..=b'9' | b'-' | b'@' | b'$' | b'(', ..]
            );
        }
        let word = &rest[..rest.iter().take_while(|it| is_name_byte(**it)).count()];
        matches!(word, b"+" | b"-" | b"/" | b"%") || COMPARISONS.iter().any(|it| it.0 == word)
    }

    /// A value, as canonical text.
    fn literal(&mut self) -> Result<Vec<u8>, JsonError> {
        let mut literal = Vec::new();
        if let Some(number) = self.number() {
            number.write(&mut literal);
        } else if let Some(string) = self.string() {
            text::write_string(&string, &mut literal);
        } else if self.eat(b"[") {
            let elements = self.list(b"]", Self::literal)?.join(&b',');
            literal = [b"[", &elements[..], b"]"].concat();
        } else if self.eat(b"{") {
            // Parsing it again removes duplicate names.
            let members = self.list(b"}", Self::member)?.join(&b',');
            literal = Parsed::new(&format!("{{{}}}", String::from_utf8_lossy(&members)))?.text;
        } else {
            let mut words = [&b"true"[..], b"false", b"null"].into_iter();
            let word = words.find(|word| self.eat(word));
            literal.extend_from_slice(word.ok_or_else(|| self.error(Expected::Operand))?);
        }
        Ok(literal)
    }

    fn member(&mut self) -> Result<Vec<u8>, JsonError> {
        let name = self
            .string()
            .ok_or_else(|| self.error(Expected::QuotedName))?;
        self.require(b":")?;
        let mut member = Vec::new();
        text::write_string(&name, &mut member);
        member.push(b':');
        member.extend(self.literal()?);
        Ok(member)
    }
}
