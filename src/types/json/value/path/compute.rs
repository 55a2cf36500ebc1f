//! Evaluates expressions. An operand has any number of values. One that cannot be computed has none, which is not an error.

use std::borrow::Cow;
use std::cmp::Ordering;

use smallvec::SmallVec;

use super::select::{Evaluator, MATCH_UNITS};
use super::syntax::{Filter, Function, Operand, Operator, Segment};
use crate::error::JsonError;
use crate::number::Number;
use crate::text::Escaped;
use crate::view::{Content, Equality, Json};

/// A value of the document, or canonical text from the expression.
#[derive(Clone)]
enum Value<'a> {
    Stored(Json<'a>),
    Computed(Cow<'a, [u8]>),
}

/// The values of an operand.
#[derive(Default)]
pub(super) struct Values<'a> {
    items: SmallVec<Value<'a>, 2>,
    /// They are the result of `keys` or `append`, and count as one array where an array is needed.
    is_list: bool,
}

impl Value<'_> {
    fn json(&self) -> Json<'_> {
        match self {
            Value::Stored(value) => *value,
            Value::Computed(text) => Json::from_text(text),
        }
    }
}

impl<'a> Values<'a> {
    fn one(value: Value<'a>) -> Self {
        Values {
            items: SmallVec::from([value]),
            is_list: false,
        }
    }

    fn text(text: impl Into<Cow<'a, [u8]>>) -> Self {
        Values::one(Value::Computed(text.into()))
    }

    fn boolean(is_true: bool) -> Self {
        Values::text(if is_true { "true" } else { "false" }.as_bytes())
    }

    fn number(number: Option<Number>) -> Self {
        let finite = number.filter(|it| it.to_f64().is_finite());
        finite
            .map(|it| Values::text(it.with_text(<[u8]>::to_vec)))
            .unwrap_or_default()
    }

    fn iter(&self) -> impl Iterator<Item = Json<'_>> {
        self.items.iter().map(Value::json)
    }

    fn single(&self) -> Option<Json<'_>> {
        self.iter().next().filter(|_| self.items.len() == 1)
    }

    fn as_array(&self) -> Option<Json<'_>> {
        self.single().filter(|it| it.is_array())
    }

    fn as_string(&self) -> Option<Escaped<'_>> {
        self.single()?.as_string()
    }

    fn as_number(&self) -> Option<Number> {
        number_of(self.single()?)
    }
}

impl<'a> Evaluator<'a, '_> {
    pub fn test(&mut self, filter: &Filter, current: Json<'a>) -> Result<bool, JsonError> {
        self.budget.charge(1)?;
        self.nested(|this| match filter {
            Filter::Or(parts) | Filter::And(parts) => {
                let decisive = matches!(filter, Filter::Or(_));
                Ok(any(parts, |part| Ok(this.test(part, current)? == decisive))? == decisive)
            }
            Filter::Not(test) => Ok(!this.test(test, current)?),
            Filter::Exists(operand) => Ok(match &this.values_of(operand, current)?.items[..] {
                [Value::Computed(text)] => **text != *b"false",
                items => !items.is_empty(),
            }),
            Filter::Compare(left, operator, right) => {
                this.holds_for_any_pair(left, *operator, right, current)
            }
        })
    }

    fn holds_for_any_pair(
        &mut self,
        left: &Operand,
        operator: Operator,
        right: &Operand,
        current: Json<'a>,
    ) -> Result<bool, JsonError> {
        use Operator::{AnyOf, Empty, In, Size, SubsetOf};
        let mut left = self.values_of(left, current)?;
        let mut right = self.values_of(right, current)?;
        if left.is_list && matches!(operator, SubsetOf | AnyOf | Size | Empty) {
            left = Values::text(self.array_text(&left)?);
        }
        if (right.is_list || right.items.len() > 1) && matches!(operator, In | SubsetOf | AnyOf) {
            right = Values::text(self.array_text(&right)?);
        }
        any(left.iter(), |a| {
            any(right.iter(), |b| self.compare(a, operator, b))
        })
    }

    pub fn values_of<'o>(
        &mut self,
        operand: &'o Operand,
        current: Json<'a>,
    ) -> Result<Values<'o>, JsonError>
    where
        'a: 'o,
    {
        match operand {
            Operand::Literal(text) => Ok(Values::text(&text[..])),
            Operand::Current(segments) => self.matches(segments, current),
            Operand::Root(segments) => self.matches(segments, self.root),
            Operand::Test(test) => self.test(test, current).map(Values::boolean),
            Operand::Arithmetic(first, rest) => self.nested(|this| {
                this.budget.charge(MATCH_UNITS * rest.len())?;
                let mut result = this.values_of(first, current)?.as_number();
                for (operator, operand) in rest {
                    let operands = result.zip(this.values_of(operand, current)?.as_number());
                    result = operands.and_then(|(a, b)| calculate(a, *operator, b));
                }
                Ok(Values::number(result))
            }),
            Operand::Call(function, arguments) => self.nested(|this| {
                this.budget.charge(MATCH_UNITS * (1 + arguments.len()))?;
                let values = arguments.iter().map(|it| this.values_of(it, current));
                let values = values.collect::<Result<_, _>>()?;
                this.call(*function, values)
            }),
            Operand::MemberOrKeys(parents, name) => {
                let parents = self.values_of(parents, current)?;
                self.member_or_keys(&parents, name)
            }
        }
    }

    fn matches<'o>(
        &mut self,
        segments: &[Segment],
        start: Json<'a>,
    ) -> Result<Values<'o>, JsonError>
    where
        'a: 'o,
    {
        if segments.is_empty() {
            return Ok(Values::one(Value::Stored(start)));
        }
        // In a filter within this operand, Redis 8.8 takes `$` to be the operand's start.
        let outer_root = std::mem::replace(&mut self.root, start);
        let mut values = Values::default();
        self.follow(segments, start, &mut |value, _| {
            values.items.push(Value::Stored(value))
        })?;
        self.root = outer_root;
        Ok(values)
    }

    fn compare(&mut self, a: Json<'_>, operator: Operator, b: Json<'_>) -> Result<bool, JsonError> {
        let accepts: fn(Ordering) -> bool = match operator {
            Operator::Equal => return a.equals(b, Equality::ByValue, self.budget),
            Operator::Matches => {
                self.budget.charge(1)?;
                return match (a.as_string(), b.as_string()) {
                    (Some(string), Some(pattern)) => {
                        self.patterns.is_match(pattern, string, self.budget)
                    }
                    _ => Ok(false),
                };
            }
            Operator::In => return self.is_in(a, b),
            Operator::AnyOf | Operator::SubsetOf => {
                self.budget.charge_scan(a.scanned_len())?;
                let decisive = operator == Operator::AnyOf;
                let decides = |(_, element)| Ok(self.is_in(element, b)? == decisive);
                return Ok(a.is_array() && any(a.children(), decides)? == decisive);
            }
            Operator::Size | Operator::Empty => {
                return Ok(match (operator, self.length(a)?, b.content()) {
                    (Operator::Size, Some(len), Content::Number(size)) => {
                        len == size.to_f64() as i64
                    }
                    (Operator::Empty, Some(len), Content::Bool(is_empty)) => (len == 0) == is_empty,
                    _ => false,
                });
            }
            Operator::Less => Ordering::is_lt,
            Operator::LessOrEqual => Ordering::is_le,
            Operator::Greater => Ordering::is_gt,
            Operator::GreaterOrEqual => Ordering::is_ge,
        };
        self.budget.charge(2)?;
        let order = match (a.content(), b.content()) {
            (Content::Number(a), Content::Number(b)) => a.compare(b),
            (Content::String(a), Content::String(b)) => {
                self.budget.charge_scan(a.0.len() + b.0.len())?;
                Some(a.decode().cmp(&b.decode()))
            }
            (Content::Bool(a), Content::Bool(b)) => Some(a.cmp(&b)),
            (Content::Null, Content::Null) => Some(Ordering::Equal),
            _ => None,
        };
        Ok(order.is_some_and(accepts))
    }

    fn is_in(&mut self, value: Json<'_>, array: Json<'_>) -> Result<bool, JsonError> {
        self.budget.charge_scan(array.scanned_len())?;
        let equals = |(_, element)| value.equals(element, Equality::ByValue, self.budget);
        Ok(array.is_array() && any(array.children(), equals)?)
    }

    /// The number of characters, elements or members.
    fn length(&mut self, value: Json<'_>) -> Result<Option<i64>, JsonError> {
        if let Some(string) = value.as_string() {
            self.budget.charge_scan(string.0.len())?;
            return Ok(Some(
                String::from_utf8_lossy(&string.decode()).chars().count() as i64,
            ));
        }
        self.budget.charge_scan(value.scanned_len())?;
        Ok((value.is_array() || value.is_object()).then(|| value.len() as i64))
    }

    fn call<'o>(
        &mut self,
        function: Function,
        mut arguments: Vec<Values<'o>>,
    ) -> Result<Values<'o>, JsonError> {
        use Function as F;
        if let Some(list) = arguments.first_mut().filter(|it| it.is_list)
            && !matches!(function, F::Count | F::Value | F::Keys)
        {
            *list = Values::text(self.array_text(list)?);
        }
        Ok(match (function, &arguments[..]) {
            (F::Count, [values]) => Values::number(Some(Number::Int(values.items.len() as i64))),
            (F::Value, [values]) if values.items.len() == 1 => Values::one(values.items[0].clone()),
            (F::Length, [values]) if values.items.len() == 1 => {
                Values::number(self.length(values.items[0].json())?.map(Number::Int))
            }
            (F::Abs | F::Ceiling | F::Floor, [value]) => {
                Values::number(value.as_number().and_then(|it| of_number(function, it)))
            }
            (F::Min | F::Max | F::Sum | F::Avg | F::Stddev, [array]) => {
                self.budget.charge_reading(&array.as_array())?;
                Values::number(
                    array
                        .as_array()
                        .and_then(|it| aggregate(function, it))
                        .map(Number::Float),
                )
            }
            (F::First, [array]) => self.element(array, Some(0))?,
            (F::Last, [array]) => self.element(array, Some(-1))?,
            (F::Index, [array, index]) => {
                self.element(array, index.as_number().map(|it| it.to_f64() as i64))?
            }
            (F::Match | F::Search, [string, pattern]) => {
                Values::boolean(self.is_match(function, string, pattern)?)
            }
            (F::Concat, [_, ..]) => match arguments
                .iter()
                .map(Values::as_string)
                .collect::<Option<Vec<_>>>()
            {
                Some(parts) => Values::one(self.string(&parts)?),
                None => Values::default(),
            },
            (F::Keys, [objects]) => self.keys(objects)?,
            (F::Append, [list, added @ ..]) if !added.is_empty() => self.append(list, added)?,
            _ => Values::default(),
        })
    }

    fn is_match(
        &mut self,
        function: Function,
        string: &Values<'_>,
        pattern: &Values<'_>,
    ) -> Result<bool, JsonError> {
        let (Some(string), Some(pattern)) = (string.as_string(), pattern.as_string()) else {
            return Ok(false);
        };
        let pattern = match function {
            Function::Match => &[b"^(?:", pattern.0, b")$"].concat()[..],
            _ => pattern.0,
        };
        self.patterns
            .is_match(Escaped(pattern), string, self.budget)
    }

    /// The child of a value that `find` selects.
    fn child<'o>(
        &mut self,
        parent: &Value<'o>,
        find: impl Fn(Json<'_>) -> Option<Json<'_>>,
    ) -> Result<Option<Value<'o>>, JsonError> {
        self.budget.charge_scan(2 * parent.json().scanned_len())?;
        match parent {
            Value::Stored(parent) => Ok(find(*parent).map(Value::Stored)),
            Value::Computed(_) => find(parent.json()).map(|it| self.copy(it)).transpose(),
        }
    }

    fn element<'o>(
        &mut self,
        array: &Values<'o>,
        index: Option<i64>,
    ) -> Result<Values<'o>, JsonError> {
        let (Some(_), Some(index)) = (array.as_array(), index) else {
            return Ok(Values::default());
        };
        let element = self.child(&array.items[0], |array| {
            let from = if index < 0 { array.len() as i64 } else { 0 };
            array.child(usize::try_from(from + index).ok()?)
        })?;
        Ok(element.map(Values::one).unwrap_or_default())
    }

    fn members<'o>(&mut self, parents: &Values<'o>, name: &[u8]) -> Result<Values<'o>, JsonError> {
        let mut members = Values::default();
        for parent in &parents.items {
            self.budget.charge_scan(name.len())?;
            members
                .items
                .extend(self.child(parent, |it| Some(it.member(Escaped(name))?.1))?);
        }
        Ok(members)
    }

    fn member_or_keys<'o>(
        &mut self,
        parents: &Values<'o>,
        name: &[u8],
    ) -> Result<Values<'o>, JsonError> {
        let members = self.members(parents, name)?;
        match &name[..name.len() - 1] {
            _ if !members.items.is_empty() => Ok(members),
            b"" => self.keys(parents),
            name => self
                .members(parents, name)
                .and_then(|objects| self.keys(&objects)),
        }
    }

    fn keys<'o>(&mut self, objects: &Values<'_>) -> Result<Values<'o>, JsonError> {
        let mut items = SmallVec::new();
        for object in objects.iter().filter(|it| it.is_object()) {
            self.budget.charge_scan(object.scanned_len())?;
            for (name, _) in object.children() {
                items.push(self.string(&[name])?);
            }
        }
        Ok(Values {
            items,
            is_list: true,
        })
    }

    fn append<'o>(
        &mut self,
        list: &Values<'o>,
        added: &[Values<'o>],
    ) -> Result<Values<'o>, JsonError> {
        let mut items = match list.as_array() {
            Some(array) => array
                .children()
                .map(|(_, it)| self.copy(it))
                .collect::<Result<_, _>>()?,
            None => list.items.clone(),
        };
        for values in added {
            items.push(match (&values.items[..], values.is_list) {
                ([], false) => return Ok(Values::default()),
                ([value], false) => value.clone(),
                _ => Value::Computed(self.array_text(values)?.into()),
            });
        }
        Ok(Values {
            items,
            is_list: true,
        })
    }

    // Each byte of a computed value costs one unit, which bounds their memory.

    fn copy<'o>(&mut self, value: Json<'_>) -> Result<Value<'o>, JsonError> {
        self.budget.charge(MATCH_UNITS + value.text_len())?;
        Ok(Value::Computed(value.text().into_owned().into()))
    }

    fn string<'o>(&mut self, parts: &[Escaped<'_>]) -> Result<Value<'o>, JsonError> {
        self.budget
            .charge(MATCH_UNITS + parts.iter().map(|it| it.0.len()).sum::<usize>())?;
        let mut text = vec![b'"'];
        parts.iter().for_each(|it| text.extend_from_slice(it.0));
        text.push(b'"');
        Ok(Value::Computed(text.into()))
    }

    /// The canonical text of an array of these values.
    pub fn array_text(&mut self, values: &Values<'_>) -> Result<Vec<u8>, JsonError> {
        self.budget
            .charge(values.iter().map(Json::text_len).sum())?;
        let mut text = vec![b'['];
        for (index, value) in values.iter().enumerate() {
            text.extend((index > 0).then_some(b','));
            value.write(&mut text);
        }
        text.push(b']');
        Ok(text)
    }
}

/// `Iterator::any` with a test that can fail.
#[inline]
fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool, JsonError>,
) -> Result<bool, JsonError> {
    for item in items {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn number_of(value: Json<'_>) -> Option<Number> {
    match value.content() {
        Content::Number(number) => Some(number),
        _ => None,
    }
}

/// Integers stay integers, except in a division or after an overflow.
fn calculate(a: Number, operator: u8, b: Number) -> Option<Number> {
    let exact = match (a, operator, b) {
        (Number::Int(a), b'+', Number::Int(b)) => a.checked_add(b),
        (Number::Int(a), b'-', Number::Int(b)) => a.checked_sub(b),
        (Number::Int(a), b'*', Number::Int(b)) => a.checked_mul(b),
        (Number::Int(a), b'%', Number::Int(b)) => Some(a.checked_rem(b)?),
        _ => None,
    };
    let (a, b) = (a.to_f64(), b.to_f64());
    let rounded = match operator {
        b'+' => a + b,
        b'-' => a - b,
        b'*' => a * b,
        b'/' => a / b,
        _ => a % b,
    };
    rounded
        .is_finite()
        .then(|| exact.map_or(Number::Float(rounded), Number::Int))
}

/// `abs`, `ceiling` or `floor`.
fn of_number(function: Function, number: Number) -> Option<Number> {
    let whole = match (function, number) {
        (Function::Abs, Number::Int(value)) => return value.checked_abs().map(Number::Int),
        (Function::Abs, _) => return Some(Number::Float(number.to_f64().abs())),
        (_, Number::Int(_)) => return Some(number),
        (Function::Ceiling, _) => number.to_f64().ceil(),
        _ => number.to_f64().floor(),
    };
    i64::try_from(whole as i128).ok().map(Number::Int)
}

/// `None` unless the array has numbers and nothing else.
fn aggregate(function: Function, array: Json<'_>) -> Option<f64> {
    let numbers = || {
        array
            .children()
            .map_while(|(_, it)| number_of(it))
            .map(Number::to_f64)
    };
    let (count, sum) = numbers().fold((0, 0.0), |(count, sum), it| (count + 1, sum + it));
    let mean = sum / count as f64;
    match function {
        _ if count == 0 || count < array.len() => None,
        Function::Min => numbers().reduce(f64::min),
        Function::Max => numbers().reduce(f64::max),
        Function::Sum => Some(sum),
        Function::Avg => Some(mean),
        _ => Some((numbers().map(|it| (it - mean).powi(2)).sum::<f64>() / count as f64).sqrt()),
    }
}
