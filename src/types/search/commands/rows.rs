//! Writes the rows of an aggregation incrementally. It can yield inside a row, which may hold a long list.

use std::sync::Arc;

use super::pipeline::{Rows, Then, repeat};
use slotwise_dispatch::query::{Outcome, Slice};
use slotwise_foundation::resp::Reply;
use slotwise_search::value::Value;

/// Gives the next row as alternating names and values.
pub(super) type NextRow = Box<dyn FnMut() -> Option<Vec<Value>> + Send>;

/// The rows of one reply.
pub(super) struct Page {
    pub total: usize,
    pub count: usize,
    pub next: NextRow,
}

impl From<Rows> for Page {
    fn from(mut rows: Rows) -> Page {
        Page {
            total: rows.total,
            count: rows.remaining(),
            next: Box::new(move || rows.take_row().map(|row| rows.plan().present(row))),
        }
    }
}

impl Page {
    /// Writes the reply of FT.AGGREGATE.
    pub fn write(
        self,
        warnings: Vec<&'static str>,
        then: Then<()>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        if !reply.is_resp3() {
            reply.array(1 + self.count);
            reply.count(self.total);
            return self.write_rows(false, then, slice, reply);
        }
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        reply.simple("format");
        reply.simple("STRING");
        reply.simple("results");
        reply.array(self.count);
        let total = self.total;
        let end: Then<()> = Box::new(move |(), slice, reply| {
            reply.simple("total_results");
            reply.count(total);
            reply.simple("warning");
            reply.array(warnings.len());
            warnings.iter().for_each(|warning| reply.simple(warning));
            then((), slice, reply)
        });
        self.write_rows(true, end, slice, reply)
    }

    /// Writes one map per row. If it `is_wrapped`, that is the `extra_attributes` of another.
    pub fn write_rows(
        self,
        is_wrapped: bool,
        then: Then<()>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let mut writer = Writer {
            next: self.next,
            is_wrapped,
            open: Vec::new(),
        };
        repeat(
            move |reply| Ok(writer.step(reply).then_some(())),
            then,
            slice,
            reply,
        )
    }
}

struct Writer {
    next: NextRow,
    is_wrapped: bool,
    /// The current row and the lists in it that have been begun, with the number of elements written.
    open: Vec<(Arc<[Value]>, usize)>,
}

impl Writer {
    /// Writes one value; true after the last row.
    fn step(&mut self, reply: &mut Reply<'_>) -> bool {
        let Some((items, written)) = self.open.last_mut() else {
            let Some(row) = (self.next)() else {
                return true;
            };
            if self.is_wrapped {
                reply.map(2);
                reply.simple("extra_attributes");
            }
            self.begin(Value::Map(row.into()), reply);
            return false;
        };
        if *written < items.len() {
            // Taking the elements frees a long list incrementally too.
            let value = match Arc::get_mut(items) {
                Some(items) => std::mem::take(&mut items[*written]),
                None => items[*written].clone(),
            };
            *written += 1;
            self.begin(value, reply);
        } else {
            self.open.pop();
            if self.is_wrapped && self.open.is_empty() {
                reply.simple("values");
                reply.array(0);
            }
        }
        false
    }

    fn begin(&mut self, value: Value, reply: &mut Reply<'_>) {
        match (&value, value.to_text()) {
            (_, Some(text)) => reply.bulk(&text),
            (Value::List(items), _) => reply.array(items.len()),
            (Value::Map(items), _) => reply.map(items.len() / 2),
            _ => reply.null(),
        }
        if let Value::List(items) | Value::Map(items) = value {
            self.open.push((items, 0));
        }
    }
}
