//! The messages that precede the packets of a link. Each is one RESP value.

use slotwise_foundation::resp::encode_command;
use slotwise_foundation::resp::value::Value;

/// The longest message, which bounds the memory of a link that is not authenticated.
const BYTES_MAX: usize = 32 * 1024;

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// An array of strings.
    Fields(Vec<Vec<u8>>),
    /// `+OK`, by which a member of a group accepts a link.
    Accepted,
    /// An error with the reason, which must be one line.
    Refused(String),
}

/// The result of parsing the start of a link's input.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// The message, and the number of its bytes.
    Complete(Message, usize),
    /// More bytes are needed.
    Incomplete,
    /// The bytes are no message. They may be a packet.
    Other,
}

impl Message {
    /// A message of one field.
    pub fn field(bytes: &[u8]) -> Self {
        Message::Fields(vec![bytes.to_vec()])
    }

    /// The bytes to send.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Message::Fields(fields) => {
                encode_command(&fields.iter().map(Vec::as_slice).collect::<Vec<_>>())
            }
            Message::Accepted => b"+OK\r\n".to_vec(),
            Message::Refused(reason) => format!("-{reason}\r\n").into_bytes(),
        }
    }

    /// Parses the first bytes of `input`.
    pub fn parse(input: &[u8]) -> Parsed {
        if input.first().is_some_and(|first| !b"*+-".contains(first)) {
            return Parsed::Other;
        }
        match Value::read(&input[..input.len().min(BYTES_MAX)]) {
            Ok(Some((value, length))) => Message::from_value(value)
                .map_or(Parsed::Other, |message| Parsed::Complete(message, length)),
            Ok(None) if input.len() < BYTES_MAX => Parsed::Incomplete,
            _ => Parsed::Other,
        }
    }

    fn from_value(value: Value) -> Option<Self> {
        match value {
            Value::Array(values) => {
                let fields = values.iter().map(|value| Some(value.bulk()?.to_vec()));
                fields.collect::<Option<_>>().map(Message::Fields)
            }
            Value::Status(_) => Some(Message::Accepted),
            Value::Error(reason) => Some(Message::Refused(
                String::from_utf8_lossy(&reason).replace(char::is_control, " "),
            )),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_parsed_once_it_is_complete() {
        for message in [
            Message::Fields(vec![b"default".to_vec(), b"two\r\nlines".to_vec()]),
            Message::Accepted,
            Message::Refused("the password is wrong".to_owned()),
        ] {
            let mut bytes = message.to_bytes();
            let length = bytes.len();
            for end in 0..length {
                assert_eq!(Message::parse(&bytes[..end]), Parsed::Incomplete);
            }
            bytes.extend(b"RCmb");
            assert_eq!(Message::parse(&bytes), Parsed::Complete(message, length));
        }
    }

    #[test]
    fn other_bytes_are_no_message() {
        let endless = [&b"*6\r\n$999999\r\n"[..], &[b'x'; BYTES_MAX]].concat();
        for input in [&b"R"[..], b"RCmb\0\0\r\n", b"*1\r\n:1\r\n", &endless] {
            assert_eq!(Message::parse(input), Parsed::Other);
        }
    }
}
