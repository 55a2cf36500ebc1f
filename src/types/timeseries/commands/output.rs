//! Writes samples and labels in both protocols.

use std::ops::Range;

use slotwise_foundation::base::number::format_f64;
use slotwise_foundation::resp::Reply;
use slotwise_timeseries::{Labels, Rows, Sample};

/// In RESP2 a value is a simple string, which has an upper-case exponent below 1 and from 10^16.
pub(super) fn write_value(reply: &mut Reply<'_>, value: f64) {
    match value.abs() {
        _ if reply.is_resp3() && value.is_nan() => reply.double_text(b"nan"),
        _ if reply.is_resp3() => reply.double(value),
        0.0 | 1.0..1e15 => match format_f64(value) {
            text if text.contains(&b'e') => reply.simple(&value.to_string()),
            text => reply.status(&text),
        },
        1e15..1e16 => reply.simple(&value.to_string()),
        _ => reply.simple(&format!("{value:E}")),
    }
}

fn write_row(reply: &mut Reply<'_>, time: i64, values: &[f64]) {
    reply.array(1 + values.len());
    reply.integer(time);
    values.iter().for_each(|value| write_value(reply, *value));
}

pub(super) fn write_rows(reply: &mut Reply<'_>, rows: &Rows, indexes: Range<usize>) {
    let width = rows.values.len() / rows.times.len().max(1);
    indexes.for_each(|at| write_row(reply, rows.times[at], &rows.values[at * width..][..width]));
}

/// A sample, or an empty array.
pub(super) fn write_sample(reply: &mut Reply<'_>, sample: Option<Sample>) {
    match sample {
        Some(sample) => write_row(reply, sample.time, &[sample.value]),
        None => reply.array(0),
    }
}

/// Begins a map in RESP3, and an array with one element per entry in RESP2.
pub(super) fn begin_entries(reply: &mut Reply<'_>, count: usize) {
    if reply.is_resp3() {
        reply.map(count)
    } else {
        reply.array(count)
    }
}

/// Begins one of these entries, with `fields` fields after its name.
pub(super) fn begin_entry(reply: &mut Reply<'_>, name: &[u8], fields: usize) {
    if reply.is_resp3() {
        reply.bulk(name);
        reply.array(fields);
    } else {
        reply.array(1 + fields);
        reply.bulk(name);
    }
}

pub(super) fn write_label(reply: &mut Reply<'_>, name: &[u8], value: Option<&[u8]>) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(name);
    match value {
        Some(value) => reply.bulk(value),
        None => reply.null(),
    }
}

pub(super) fn write_labels(reply: &mut Reply<'_>, labels: &Labels) {
    begin_entries(reply, labels.iter().count());
    labels
        .iter()
        .for_each(|(name, value)| write_label(reply, name, Some(value)));
}
