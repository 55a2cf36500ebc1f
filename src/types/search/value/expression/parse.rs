//! Parses expressions by precedence climbing. Length and nesting are limited, so parsing, evaluating and dropping a tree are quick
//! and cannot overflow the stack.

use std::cmp::Ordering;

use super::evaluate::{Expression, Node, Operator};
use super::functions;
use crate::error_texts;
use crate::value::Value;
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::resp::ErrorReply;

const LENGTH_MAX: usize = 64 << 10;
const DEPTH_MAX: usize = 128;
const FIELDS_MAX: usize = 256;

/// The field through which `matched_terms()` gets its list.
pub const MATCHED_TERMS: &[u8] = b"matched_terms()";

/// The precedence of `^`, the only operator that associates to the right.
const POWER: u8 = 7;
const UNARY: u8 = 8;
const SUBTRACT: Operator = Operator::Arithmetic(|a, b| a - b);

/// Symbol, precedence and meaning. A symbol precedes its own prefixes.
const OPERATORS: &[(&str, u8, Operator)] = &[
    ("||", 1, Operator::Or),
    ("&&", 2, Operator::And),
    ("==", 3, Operator::Compare(Ordering::is_eq)),
    ("!=", 3, Operator::NotEqual),
    ("<=", 4, Operator::Compare(Ordering::is_le)),
    (">=", 4, Operator::Compare(Ordering::is_ge)),
    ("<", 4, Operator::Compare(Ordering::is_lt)),
    (">", 4, Operator::Compare(Ordering::is_gt)),
    ("+", 5, Operator::Arithmetic(|a, b| a + b)),
    ("-", 5, SUBTRACT),
    ("*", 6, Operator::Arithmetic(|a, b| a * b)),
    ("/", 6, Operator::Arithmetic(|a, b| a / b)),
    ("%", 6, Operator::Arithmetic(|a, b| a % b)),
    ("^", POWER, Operator::Arithmetic(f64::powf)),
];

impl Expression {
    /// Parses all of `text`.
    pub fn parse(text: &[u8]) -> Result<Expression, ErrorReply> {
        if text.len() > LENGTH_MAX {
            return Err(error_texts::aggregate_limit(
                "bytes in an expression",
                LENGTH_MAX,
            ));
        }
        let mut parser = Parser {
            length: text.len(),
            rest: text,
            depth: 0,
            fields: Vec::new(),
        };
        let root = parser.expression(0)?;
        if parser.peek().is_some() {
            return Err(parser.syntax_error());
        }
        Ok(Expression {
            root,
            fields: parser.fields,
        })
    }
}

struct Parser<'a> {
    length: usize,
    rest: &'a [u8],
    depth: usize,
    fields: Vec<Box<[u8]>>,
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

impl Parser<'_> {
    fn syntax_error(&self) -> ErrorReply {
        error_texts::expression_syntax(self.length - self.rest.len(), self.rest)
    }

    /// Skips white space.
    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    fn accept(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.rest = &self.rest[usize::from(found)..];
        found
    }

    fn require(&mut self, byte: u8) -> Result<(), ErrorReply> {
        if self.accept(byte) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// Takes bytes while they are allowed or escaped. A backslash escapes punctuation and white space.
    fn unescaped(&mut self, allowed: impl Fn(u8) -> bool) -> Vec<u8> {
        let mut text = Vec::new();
        loop {
            let (byte, rest) = match self.rest {
                [b'\\', byte, rest @ ..]
                    if byte.is_ascii_punctuation() || byte.is_ascii_whitespace() =>
                {
                    (byte, rest)
                }
                [byte, rest @ ..] if allowed(*byte) => (byte, rest),
                _ => return text,
            };
            text.push(*byte);
            self.rest = rest;
        }
    }

    fn expression(&mut self, precedence_min: u8) -> Result<Node, ErrorReply> {
        if self.depth == DEPTH_MAX {
            return Err(error_texts::aggregate_limit(
                "nesting levels in an expression",
                DEPTH_MAX,
            ));
        }
        self.depth += 1;
        let first = self.operand()?;
        let mut rest = Vec::new();
        while let Some((precedence, operator)) = self.operator(precedence_min) {
            rest.push((operator, self.expression((precedence + 1).min(POWER))?));
        }
        self.depth -= 1;
        Ok(if rest.is_empty() {
            first
        } else {
            Node::Chain(Box::new(first), rest)
        })
    }

    fn operator(&mut self, precedence_min: u8) -> Option<(u8, Operator)> {
        self.peek()?;
        let &(symbol, precedence, operator) = OPERATORS
            .iter()
            .find(|(symbol, ..)| self.rest.starts_with(symbol.as_bytes()))
            .filter(|(_, precedence, _)| *precedence >= precedence_min)?;
        self.rest = &self.rest[symbol.len()..];
        Some((precedence, operator))
    }

    fn operand(&mut self) -> Result<Node, ErrorReply> {
        let first = match self.peek() {
            Some(b'0'..=b'9' | b'.') => return self.number(),
            Some(byte) if is_name_byte(byte) => return self.symbol(),
            Some(byte) if b"(!+-@'\"".contains(&byte) => byte,
            _ => return Err(self.syntax_error()),
        };
        self.rest = &self.rest[1..];
        match first {
            b'(' => {
                let inner = self.expression(0)?;
                self.require(b')').map(|()| inner)
            }
            b'!' => Ok(Node::Not(Box::new(self.expression(UNARY)?))),
            b'+' => self.expression(UNARY),
            b'-' => {
                let zero = Box::new(Node::Constant(Value::Number(0.0)));
                Ok(Node::Chain(zero, vec![(SUBTRACT, self.expression(UNARY)?)]))
            }
            b'@' => {
                let name = self.unescaped(is_name_byte);
                self.field(&name)
            }
            quote => {
                let text = self.unescaped(|byte| byte != quote);
                self.require(quote)
                    .map(|()| Node::Constant(Value::text(&text)))
            }
        }
    }

    fn number(&mut self) -> Result<Node, ErrorReply> {
        let continues = |pair: &&[u8]| {
            matches!(
                pair,
                [_, b'0'..=b'9' | b'.' | b'e' | b'E'] | [b'e' | b'E', b'+' | b'-']
            )
        };
        let (digits, rest) = self
            .rest
            .split_at(1 + self.rest.windows(2).take_while(continues).count());
        let number = parse_f64(digits).ok_or_else(|| self.syntax_error())?;
        self.rest = rest;
        Ok(Node::Constant(Value::Number(number)))
    }

    fn field(&mut self, name: &[u8]) -> Result<Node, ErrorReply> {
        if name.is_empty() {
            return Err(self.syntax_error());
        }
        if let Some(index) = self.fields.iter().position(|known| **known == *name) {
            return Ok(Node::Field(index));
        }
        if self.fields.len() == FIELDS_MAX {
            return Err(error_texts::aggregate_limit(
                "fields in an expression",
                FIELDS_MAX,
            ));
        }
        self.fields.push(name.into());
        Ok(Node::Field(self.fields.len() - 1))
    }

    fn symbol(&mut self) -> Result<Node, ErrorReply> {
        let name = self.unescaped(is_name_byte);
        if self.accept(b'(') {
            self.call(&name)
        } else if name.eq_ignore_ascii_case(b"null") {
            Ok(Node::Constant(Value::Null))
        } else if name.eq_ignore_ascii_case(b"inf") {
            Ok(Node::Constant(Value::Number(f64::INFINITY)))
        } else if self.peek().is_some_and(is_name_byte) {
            Err(self.syntax_error())
        } else {
            Err(error_texts::expression_unknown("symbol", &name))
        }
    }

    fn call(&mut self, name: &[u8]) -> Result<Node, ErrorReply> {
        let function = functions::find(name)
            .ok_or_else(|| error_texts::expression_unknown("function name", name))?;
        let mut arguments = Vec::new();
        while !self.accept(b')') {
            if !arguments.is_empty() {
                self.require(b',')?;
            }
            arguments.push(self.expression(0)?);
        }
        if !function.arity.contains(&arguments.len()) {
            return Err(error_texts::expression_arity(
                function.name,
                &function.arity,
                arguments.len(),
            ));
        }
        if function.name == "matched_terms" {
            arguments.insert(0, self.field(MATCHED_TERMS)?);
        }
        Ok(Node::Call(function, arguments))
    }
}
