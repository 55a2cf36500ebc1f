//! Parses the RESP2 replies of other servers.

/// The default limit for the size of a reply.
pub const REPLY_MAX: usize = 16 << 20;
/// Arrays within arrays at most.
const DEPTH_MAX: usize = 8;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// `+text`.
    Status(Vec<u8>),
    /// `-text`.
    Error(Vec<u8>),
    /// `:number`.
    Integer(i64),
    /// A string; none for the null string.
    Bulk(Option<Vec<u8>>),
    /// An array; the null array is an empty one.
    Array(Vec<Value>),
}

/// The received bytes are not a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueError;

impl From<ValueError> for std::io::Error {
    fn from(_: ValueError) -> Self {
        Self::other("the reply is invalid or too long")
    }
}

impl Value {
    /// Reads one reply at the beginning of `bytes`, and returns its length as well. `None` while it is incomplete.
    ///
    /// # Errors
    /// When `bytes` is no reply, or one that is longer than any that is asked for.
    pub fn read(bytes: &[u8]) -> Result<Option<(Value, usize)>, ValueError> {
        Value::read_up_to(bytes, REPLY_MAX)
    }

    /// Like [`Value::read`], for a reply of up to `limit` bytes.
    pub fn read_up_to(bytes: &[u8], limit: usize) -> Result<Option<(Value, usize)>, ValueError> {
        let mut at = 0;
        let read = read(bytes, &mut at, 0, limit)?;
        if read.is_none() && bytes.len() > limit {
            return Err(ValueError);
        }
        Ok(read.map(|value| (value, at)))
    }

    /// The text of a status or an error.
    pub fn line(&self) -> Option<&[u8]> {
        match self {
            Value::Status(text) | Value::Error(text) => Some(text),
            _ => None,
        }
    }

    /// The bytes of a string.
    pub fn bulk(&self) -> Option<&[u8]> {
        match self {
            Value::Bulk(text) => text.as_deref(),
            _ => None,
        }
    }
}

fn line<'a>(bytes: &'a [u8], at: &mut usize) -> Option<&'a [u8]> {
    let rest = &bytes[*at..];
    let end = memchr::memmem::find(rest, b"\r\n")?;
    *at += end + 2;
    Some(&rest[..end])
}

fn length(text: &[u8], limit: usize) -> Result<Option<usize>, ValueError> {
    let text = std::str::from_utf8(text).map_err(|_| ValueError)?;
    match text.parse::<i64>().map_err(|_| ValueError)? {
        -1 => Ok(None),
        length if (0..=limit as i64).contains(&length) => Ok(Some(length as usize)),
        _ => Err(ValueError),
    }
}

fn read(
    bytes: &[u8],
    at: &mut usize,
    depth: usize,
    limit: usize,
) -> Result<Option<Value>, ValueError> {
    let Some(&kind) = bytes.get(*at) else {
        return Ok(None);
    };
    if depth > DEPTH_MAX || !b"+-:$*".contains(&kind) {
        return Err(ValueError);
    }
    *at += 1;
    let Some(text) = line(bytes, at) else {
        return Ok(None);
    };
    let value = match kind {
        b'+' => Value::Status(text.to_vec()),
        b'-' => Value::Error(text.to_vec()),
        b':' => {
            let number = std::str::from_utf8(text).map_err(|_| ValueError)?;
            Value::Integer(number.parse().map_err(|_| ValueError)?)
        }
        b'$' => match length(text, limit)? {
            None => Value::Bulk(None),
            Some(length) => {
                let Some(body) = bytes.get(*at..*at + length + 2) else {
                    return Ok(None);
                };
                *at += length + 2;
                Value::Bulk(Some(body[..length].to_vec()))
            }
        },
        _ => {
            let count = length(text, limit)?.unwrap_or(0);
            let mut items = Vec::new(); // an announced count costs nothing until its elements follow
            for _ in 0..count {
                match read(bytes, at, depth + 1, limit)? {
                    Some(item) => items.push(item),
                    None => return Ok(None),
                }
            }
            Value::Array(items)
        }
    };
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_when_it_is_there_whole() {
        let bytes = b"*3\r\n:1\r\n$1\r\n*\r\n:-7\r\n+PONG\r\n";
        for end in 0..20 {
            assert_eq!(Value::read(&bytes[..end]), Ok(None), "{end}");
        }
        let (value, length) = Value::read(bytes).unwrap().unwrap();
        let items = vec![
            Value::Integer(1),
            Value::Bulk(Some(b"*".to_vec())),
            Value::Integer(-7),
        ];
        assert_eq!(value, Value::Array(items));
        assert_eq!(
            Value::read(&bytes[length..]),
            Ok(Some((Value::Status(b"PONG".to_vec()), 7)))
        );
    }

    #[test]
    fn what_is_no_reply_is_refused() {
        for bytes in [&b"HTTP/1.1"[..], b"$-2\r\n", b"$99999999999\r\n", b":x\r\n"] {
            assert_eq!(Value::read(bytes), Err(ValueError));
        }
        let nested = b"*1\r\n".repeat(20);
        assert_eq!(Value::read(&nested), Err(ValueError));
    }
}
