//! Replies in the two output formats of redis-cli: raw for pipes, formatted for terminals.

use std::fmt::Write;

use slotwise_foundation::base::words::quote;
use slotwise_foundation::resp::value::Value;

/// Appends a reply without quoting, one array element per line.
pub(super) fn raw(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Status(text) | Value::Error(text) => out.extend(text),
        Value::Integer(number) => out.extend(number.to_string().as_bytes()),
        Value::Bulk(text) => out.extend(text.as_deref().unwrap_or_default()),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(b'\n');
                }
                raw(item, out);
            }
        }
    }
}

/// Appends a reply with quotes, types and array indexes.
pub(super) fn formatted(value: &Value, indent: usize, out: &mut Vec<u8>) {
    match value {
        Value::Status(text) => out.extend(text),
        Value::Error(text) => {
            out.extend(b"(error) ");
            out.extend(text);
        }
        Value::Integer(number) => out.extend(format!("(integer) {number}").as_bytes()),
        Value::Bulk(None) => out.extend(b"(nil)"),
        Value::Bulk(Some(text)) => quote(out, text),
        Value::Array(items) if items.is_empty() => out.extend(b"(empty array)"),
        Value::Array(items) => {
            let width = items.len().to_string().len();
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    out.push(b'\n');
                    out.extend(std::iter::repeat_n(b' ', indent));
                }
                let mut number = String::new();
                // Writing to a String cannot fail.
                let _ = write!(number, "{:>width$}) ", index + 1);
                out.extend(number.as_bytes());
                formatted(item, indent + width + 2, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_written_as_redis_cli_writes_them() {
        let text = |text: &[u8]| Value::Bulk(Some(text.to_vec()));
        let reply = Value::Array(vec![
            text(b"a\"b"),
            Value::Integer(7),
            Value::Array(vec![Value::Bulk(None), text(b"\x01")]),
        ]);
        let mut out = Vec::new();
        formatted(&reply, 0, &mut out);
        let expected = "1) \"a\\\"b\"\n2) (integer) 7\n3) 1) (nil)\n   2) \"\\x01\"";
        assert_eq!(String::from_utf8_lossy(&out), expected);
        out.clear();
        raw(&reply, &mut out);
        assert_eq!(out, b"a\"b\n7\n\n\x01");
    }
}
