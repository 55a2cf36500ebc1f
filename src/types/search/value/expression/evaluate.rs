//! The syntax tree of an expression, and its evaluation.
//!
//! An operation on a value of the wrong type gives null. The errors are an invalid format, and too much work, because one
//! evaluation cannot yield.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::functions::{Body, Function};
use crate::error_texts;
use crate::value::{Value, total_bytes};
use slotwise_foundation::resp::ErrorReply;

/// The total size of the operands and results of one evaluation.
pub(super) const EVALUATION_BYTES_MAX: usize = 16 << 20;

/// A parsed expression.
#[derive(Clone, Debug)]
pub struct Expression {
    pub(super) root: Node,
    pub(super) fields: Vec<Box<[u8]>>,
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Constant(Value),
    /// An index into `Expression::fields`.
    Field(usize),
    Not(Box<Node>),
    /// Applied from left to right, so that a long sum does not make a deep tree.
    Chain(Box<Node>, Vec<(Operator, Node)>),
    Call(&'static Function, Vec<Node>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operator {
    Or,
    And,
    NotEqual,
    Compare(fn(Ordering) -> bool),
    Arithmetic(fn(f64, f64) -> f64),
}

impl Expression {
    /// The distinct fields that the expression reads, without `@`.
    pub fn fields(&self) -> &[Box<[u8]>] {
        &self.fields
    }

    /// Whether the expression is true for these values of its [`fields`](Self::fields). An error counts as false, and so
    /// does the comparison of a missing field with anything but the literal NULL.
    pub fn accepts(&self, values: &[Value]) -> bool {
        let field = |field: usize| values[field].clone();
        let mut evaluation = Evaluation {
            field: &field,
            bytes: 0,
            compares_missing: false,
            has_missed: false,
        };
        evaluation
            .value(&self.root)
            .is_ok_and(|value| value.is_true())
    }

    /// The IF of FT.ADD: whether the expression is true, and needs no missing field for that.
    pub fn holds(&self, values: &[Value]) -> Result<bool, ErrorReply> {
        let field = |field: usize| values[field].clone();
        let mut evaluation = Evaluation {
            field: &field,
            bytes: 0,
            compares_missing: true,
            has_missed: false,
        };
        Ok(evaluation.value(&self.root)?.is_true() && !evaluation.has_missed)
    }

    /// Returns the result and the number of bytes processed. `field` gets an index into [`fields`](Self::fields).
    pub fn evaluate(&self, field: &dyn Fn(usize) -> Value) -> Result<(Value, usize), ErrorReply> {
        if let Node::Field(index) = self.root {
            return Ok((field(index), 0));
        }
        let mut evaluation = Evaluation {
            field,
            bytes: 0,
            compares_missing: true,
            has_missed: false,
        };
        Ok((evaluation.value(&self.root)?, evaluation.bytes))
    }
}

struct Evaluation<'a> {
    field: &'a dyn Fn(usize) -> Value,
    bytes: usize,
    compares_missing: bool,
    /// A field or a function has given null outside of `exists`.
    has_missed: bool,
}

impl Evaluation<'_> {
    fn charge(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        self.bytes += bytes;
        if self.bytes > EVALUATION_BYTES_MAX {
            return Err(error_texts::aggregate_limit(
                "bytes processed by an expression",
                EVALUATION_BYTES_MAX,
            ));
        }
        Ok(())
    }

    fn value(&mut self, node: &Node) -> Result<Value, ErrorReply> {
        self.charge(size_of::<Value>())?;
        match node {
            Node::Constant(value) => Ok(value.clone()),
            Node::Field(index) => Ok(match (self.field)(*index) {
                Value::Matches(it) => it.0.clone(),
                Value::Null => {
                    self.has_missed = true;
                    Value::Null
                }
                value => value,
            }),
            Node::Not(operand) => Ok((!self.value(operand)?.is_true()).into()),
            Node::Chain(first, rest) => {
                rest.iter()
                    .try_fold(self.value(first)?, |left, (operator, right)| {
                        let is_null = |node: &Node| matches!(node, Node::Constant(Value::Null));
                        let compares_null =
                            self.compares_missing || is_null(first) || is_null(right);
                        self.binary(&left, *operator, right, compares_null)
                    })
            }
            Node::Call(function, arguments) => self.call(function, arguments),
        }
    }

    fn binary(
        &mut self,
        left: &Value,
        operator: Operator,
        right: &Node,
        compares_null: bool,
    ) -> Result<Value, ErrorReply> {
        let right = match (operator, left.is_true()) {
            (Operator::Or, truth @ true) | (Operator::And, truth @ false) => {
                return Ok(truth.into());
            }
            _ => self.value(right)?,
        };
        self.charge(left.bytes() + right.bytes())?;
        Ok(match operator {
            Operator::Or | Operator::And => right.is_true().into(),
            Operator::NotEqual | Operator::Compare(_)
                if !compares_null && (left.is_null() || right.is_null()) =>
            {
                false.into()
            }
            Operator::NotEqual => compare(left, &right).is_none_or(Ordering::is_ne).into(),
            Operator::Compare(holds) => compare(left, &right).is_some_and(holds).into(),
            Operator::Arithmetic(apply) => match (left.to_number(), right.to_number()) {
                (Some(left), Some(right)) => Value::Number(apply(left, right)),
                _ => Value::Null,
            },
        })
    }

    fn call(&mut self, function: &Function, arguments: &[Node]) -> Result<Value, ErrorReply> {
        let result = match function.body {
            Body::Exists => {
                let had_missed = self.has_missed;
                let value = self.value(&arguments[0])?;
                self.has_missed = had_missed;
                return Ok((!value.is_null()).into());
            }
            Body::Case => {
                let branch = if self.value(&arguments[0])?.is_true() {
                    1
                } else {
                    2
                };
                return self.value(&arguments[branch]);
            }
            Body::Eager(body) => body(&self.values(arguments)?).unwrap_or_default(),
            Body::Fallible(body) => {
                body(&self.values(arguments)?).map_err(error_texts::search_argument)?
            }
        };
        self.has_missed |= result.is_null();
        self.charge(result.bytes())?;
        Ok(result)
    }

    fn values(&mut self, arguments: &[Node]) -> Result<SmallVec<Value, 4>, ErrorReply> {
        let mut values = SmallVec::<Value, 4>::new();
        for argument in arguments {
            values.push(self.value(argument)?);
        }
        self.charge(total_bytes(&values))?;
        Ok(values)
    }
}

/// `None` if the values are not comparable. Text is converted if the other side is a number.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Number(_), _) | (_, Value::Number(_)) => {
            left.to_number()?.partial_cmp(&right.to_number()?)
        }
        (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
        _ => (left == right).then_some(Ordering::Equal),
    }
}
