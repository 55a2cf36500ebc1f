//! The FILTER expressions of VSIM. The shunting-yard algorithm compiles them to postfix order, so nothing recurses.
//!
//! Precedence and conversions follow the observed behavior of Redis 8.8. docs/reference/vector-sets.md has the syntax.

use std::borrow::Cow;

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::attributes::{self, Scanner, Value};
use slotwise_foundation::base::number::parse_f64;

/// The longest expression.
pub const FILTER_BYTES_MAX: usize = 256 * 1024;

/// Why an expression is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterError {
    /// It is invalid at this offset, or as a whole (0).
    Syntax(usize),
    /// It exceeds [`FILTER_BYTES_MAX`].
    TooLong,
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Not,
    Test(fn(&Value<'_>, &Value<'_>) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

/// Operators from this precedence on are right-associative.
const POWER: u8 = 5;

/// Spelling, precedence and meaning. An operator precedes those that are its prefixes.
const OPERATORS: &[(&str, u8, Operation)] = {
    use Operation::{Arithmetic, Not, Test};
    let or = Test(|a, b| a.is_true() || b.is_true());
    let and = Test(|a, b| a.is_true() && b.is_true());
    &[
        ("or", 0, or),
        ("||", 0, or),
        ("and", 1, and),
        ("&&", 1, and),
        ("==", 2, Test(|a, b| a.equals(b))),
        ("!=", 2, Test(|a, b| !a.equals(b))),
        ("<=", 2, Test(|a, b| a.number() <= b.number())),
        (">=", 2, Test(|a, b| a.number() >= b.number())),
        ("<", 2, Test(|a, b| a.number() < b.number())),
        (">", 2, Test(|a, b| a.number() > b.number())),
        ("in", 2, Test(|a, b| b.contains(a))),
        ("+", 3, Arithmetic(|a, b| a + b)),
        ("-", 3, Arithmetic(|a, b| a - b)),
        ("**", POWER, Arithmetic(f64::powf)),
        ("*", 4, Arithmetic(|a, b| a * b)),
        ("/", 4, Arithmetic(|a, b| a / b)),
        ("%", 4, Arithmetic(|a, b| a % b)),
        ("not", 6, Not),
        ("!", 6, Not),
    ]
};

impl Value<'_> {
    fn number(&self) -> f64 {
        match self {
            Value::Number(number) => *number,
            Value::Text(text) => parse_f64(text.trim_ascii_start()).unwrap_or(0.0),
            Value::Null | Value::List(_) => 0.0,
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(_) => true,
        }
    }

    fn equals(&self, other: &Value<'_>) -> bool {
        match (self, other) {
            (Value::Text(a), Value::Text(b)) => a == b,
            (Value::Null, Value::Null) => true,
            (Value::Null, _) | (_, Value::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn contains(&self, part: &Value<'_>) -> bool {
        match (self, part) {
            (Value::List(items), _) => items.iter().any(|it| it.equals(part)),
            (Value::Text(text), Value::Text(part)) => memchr::memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}

#[derive(Debug)]
enum Instruction {
    Constant(Value<'static>),
    /// An index into `Filter::fields`.
    Field(usize),
    Apply(Operation),
}

enum Token<'a> {
    Constant(Value<'static>),
    Field(&'a [u8]),
    Operator(u8, Operation),
    Open,
    Close,
}

/// The next token. After an error, the scanner is at the text that the message shows.
fn token<'a>(scanner: &mut Scanner<'a>, follows_operand: bool) -> Option<Token<'a>> {
    let is_in_name = |it: u8| it.is_ascii_alphanumeric() || it == b'_' || it == b'-';
    if scanner.eat("(") {
        return Some(Token::Open);
    }
    if scanner.eat(")") {
        return Some(Token::Close);
    }
    if scanner.eat("[") {
        return list(scanner).map(Token::Constant);
    }
    if matches!(scanner.0, [b'.', next, ..] if is_in_name(*next)) {
        scanner.take(1);
        return Some(Token::Field(scanner.take_while(is_in_name)));
    }
    if (follows_operand || scanner.peek() != Some(b'-'))
        && let Some((_, precedence, operation)) = OPERATORS.iter().find(|it| scanner.eat(it.0))
    {
        return Some(Token::Operator(*precedence, *operation));
    }
    literal(scanner).map(Token::Constant)
}

fn list(scanner: &mut Scanner<'_>) -> Option<Value<'static>> {
    let mut items = Vec::new();
    while !scanner.eat("]") {
        items.push(literal(scanner)?);
        (scanner.peek()? == b']' || scanner.eat(",")).then_some(())?;
    }
    Some(Value::List(items))
}

fn literal(scanner: &mut Scanner<'_>) -> Option<Value<'static>> {
    match scanner.peek()? {
        b'"' | b'\'' => scanner.quoted().map(|it| Value::Text(it.to_vec().into())),
        b'-' | b'0'..=b'9' => {
            let continues = |pair: &&[u8]| {
                matches!(
                    pair,
                    [_, b'0'..=b'9' | b'.' | b'e' | b'E'] | [b'e' | b'E', b'+' | b'-']
                )
            };
            let len = 1 + scanner.0.windows(2).take_while(continues).count();
            let number = parse_f64(&scanner.0[..len])?;
            scanner.take(len);
            Some(Value::Number(number))
        }
        _ => match scanner.take_while(|it| it.is_ascii_alphabetic()) {
            b"null" => Some(Value::Null),
            b"true" => Some(Value::Number(1.0)),
            b"false" => Some(Value::Number(0.0)),
            _ => None,
        },
    }
}

/// A compiled expression.
#[derive(Debug)]
pub struct Filter {
    program: Vec<Instruction>,
    /// The distinct names that it reads.
    fields: Vec<Box<[u8]>>,
    text_len: usize,
}

impl Filter {
    /// Compiles an expression.
    pub fn parse(text: &[u8]) -> Result<Filter, FilterError> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        let (mut scanner, mut tokens) = (Scanner(text), Vec::new());
        while scanner.peek().is_some() {
            let follows_operand = !matches!(
                tokens.last(),
                None | Some(Token::Open | Token::Operator(..))
            );
            let next = token(&mut scanner, follows_operand);
            tokens.push(next.ok_or(FilterError::Syntax(
                (text.len() - scanner.0.len()) % text.len(),
            ))?);
        }
        Filter::compile(tokens, text.len())
            .filter(Filter::is_balanced)
            .ok_or(FilterError::Syntax(0))
    }

    fn compile(tokens: Vec<Token<'_>>, text_len: usize) -> Option<Filter> {
        let (mut program, mut fields, mut indexes) = (Vec::new(), Vec::new(), HashMap::new());
        // `None` is an opening parenthesis.
        let mut waiting: Vec<Option<(u8, Operation)>> = Vec::new();
        for token in tokens {
            match token {
                Token::Constant(value) => program.push(Instruction::Constant(value)),
                Token::Field(name) => program.push(Instruction::Field(
                    *indexes.entry(name).or_insert_with(|| {
                        fields.push(name.into());
                        fields.len() - 1
                    }),
                )),
                Token::Operator(precedence, operation) => {
                    let lowest = precedence + u8::from(precedence >= POWER);
                    while let Some(earlier) =
                        waiting.pop_if(|it| it.is_some_and(|it| it.0 >= lowest))
                    {
                        program.push(Instruction::Apply(earlier?.1));
                    }
                    waiting.push(Some((precedence, operation)));
                }
                Token::Open => waiting.push(None),
                Token::Close => {
                    while let Some((_, operation)) = waiting.pop()? {
                        program.push(Instruction::Apply(operation));
                    }
                }
            }
        }
        for operator in waiting.into_iter().rev() {
            program.push(Instruction::Apply(operator?.1));
        }
        Some(Filter {
            program,
            fields,
            text_len,
        })
    }

    /// Whether every operation has its operands, and one value remains.
    fn is_balanced(&self) -> bool {
        let depth = self.program.iter().try_fold(0_usize, |depth, instruction| {
            let operands = match instruction {
                Instruction::Apply(Operation::Not) => 1,
                Instruction::Apply(_) => 2,
                _ => 0,
            };
            Some(depth.checked_sub(operands)? + 1)
        });
        depth == Some(1)
    }

    /// Whether an element with these attributes passes. It does not if any field of the expression is missing.
    pub fn matches(&self, attributes: &[u8], budget: &mut u64) -> bool {
        let cost = 200 + 3 * self.text_len + attributes.len() * self.program.len() / 2;
        *budget = budget.saturating_sub(cost as u64);
        self.evaluate(attributes).unwrap_or(false)
    }

    fn evaluate(&self, attributes: &[u8]) -> Option<bool> {
        let fields: Vec<Value<'_>> = self
            .fields
            .iter()
            .map(|name| attributes::field(attributes, name))
            .collect::<Option<_>>()?;
        let mut stack = SmallVec::<Cow<'_, Value<'_>>, 8>::new();
        for instruction in &self.program {
            let value = match instruction {
                Instruction::Constant(value) => Cow::Borrowed(value),
                Instruction::Field(index) => Cow::Borrowed(&fields[*index]),
                Instruction::Apply(operation) => {
                    let right = stack.pop()?;
                    Cow::Owned(Value::Number(match operation {
                        Operation::Not => f64::from(!right.is_true()),
                        Operation::Test(test) => f64::from(test(&*stack.pop()?, &right)),
                        Operation::Arithmetic(apply) => {
                            apply(stack.pop()?.number(), right.number())
                        }
                    }))
                }
            };
            stack.push(value);
        }
        stack.pop().map(|it| it.is_true())
    }
}
