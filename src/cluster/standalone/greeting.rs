//! The start of a bus link between members of a group. The member that connects sends a greeting, and its packets without waiting.
//! The other answers with one line, and reads no packet unless that is `+OK`.
//!
//! ```text
//! slotwise-group-1 <user> <password> <group name> <member list> <node ID>      (an array of RESP)
//! ```

use crate::NodeId;
use slotwise_foundation::resp::encode_command;
use slotwise_foundation::resp::value::Value;

const PROTOCOL: &[u8] = b"slotwise-group-1";
/// The longest greeting or answer, which bounds the memory of a link that is not authenticated.
const BYTES_MAX: usize = 32 * 1024;

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeting {
    /// The ACL user.
    pub user: Vec<u8>,
    /// Its password.
    pub password: Vec<u8>,
    /// The sender's `group-name`.
    pub name: Vec<u8>,
    /// The sender's `group-members`.
    pub member_list: Vec<u8>,
    /// The sender.
    pub node: NodeId,
}

/// The result of parsing the start of a link.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed<T> {
    /// The value, and the number of its bytes.
    Complete(T, usize),
    /// More bytes are needed.
    Incomplete,
    /// The other side is not a member of a group.
    Invalid,
}

fn parse<T>(input: &[u8], convert: impl FnOnce(Value) -> Option<T>) -> Parsed<T> {
    match Value::read(&input[..input.len().min(BYTES_MAX)]) {
        Ok(Some((value, length))) => {
            convert(value).map_or(Parsed::Invalid, |it| Parsed::Complete(it, length))
        }
        Ok(None) if input.len() < BYTES_MAX => Parsed::Incomplete,
        _ => Parsed::Invalid,
    }
}

impl Greeting {
    /// The bytes to send.
    pub fn to_bytes(&self) -> Vec<u8> {
        encode_command(&[
            PROTOCOL,
            &self.user,
            &self.password,
            &self.name,
            &self.member_list,
            self.node.as_bytes(),
        ])
    }

    /// Parses the first bytes of an accepted link.
    pub fn parse(input: &[u8]) -> Parsed<Self> {
        parse(input, |value| {
            let Value::Array(values) = value else {
                return None;
            };
            let words: Vec<&[u8]> = values.iter().map(Value::bulk).collect::<Option<_>>()?;
            let [PROTOCOL, user, password, name, member_list, node] = words[..] else {
                return None;
            };
            Some(Greeting {
                user: user.to_vec(),
                password: password.to_vec(),
                name: name.to_vec(),
                member_list: member_list.to_vec(),
                node: NodeId::parse(node)?,
            })
        })
    }
}

/// The answer to a greeting. The reason for a refusal must be one line.
pub fn answer(verdict: &Result<(), String>) -> Vec<u8> {
    match verdict {
        Ok(()) => b"+OK\r\n".to_vec(),
        Err(reason) => format!("-{reason}\r\n").into_bytes(),
    }
}

/// Parses the first bytes of a link that this member has opened.
pub fn parse_answer(input: &[u8]) -> Parsed<Result<(), String>> {
    parse(input, |value| match value {
        Value::Status(_) => Some(Ok(())),
        Value::Error(reason) => Some(Err(
            String::from_utf8_lossy(&reason).replace(char::is_control, " ")
        )),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greeting_is_parsed_once_it_is_complete() {
        let greeting = Greeting {
            user: b"default".to_vec(),
            password: b"two\r\nlines".to_vec(),
            name: b"jobs".to_vec(),
            member_list: b"a:1 b:1 c:1".to_vec(),
            node: NodeId([b'a'; 40]),
        };
        let mut bytes = greeting.to_bytes();
        let length = bytes.len();
        for end in 0..length {
            assert_eq!(Greeting::parse(&bytes[..end]), Parsed::Incomplete);
        }
        bytes.extend(b"RCmb");
        assert_eq!(Greeting::parse(&bytes), Parsed::Complete(greeting, length));
    }

    #[test]
    fn other_bytes_are_invalid() {
        let endless = [&b"*6\r\n$999999\r\n"[..], &[b'x'; BYTES_MAX]].concat();
        for input in [&b"RCmb\0\0\r\n"[..], b"*1\r\n$4\r\nPING\r\n", &endless] {
            assert_eq!(Greeting::parse(input), Parsed::Invalid);
        }
    }

    #[test]
    fn an_answer_keeps_its_reason() {
        for verdict in [Ok(()), Err("the password is wrong".to_owned())] {
            let bytes = answer(&verdict);
            assert_eq!(parse_answer(&bytes), Parsed::Complete(verdict, bytes.len()));
        }
    }
}
