//! The start of a bus link between members of a group. The member that connects sends a greeting, and its packets without waiting.
//! The other answers with one line, and reads no packet unless that is `+OK`.
//!
//! ```text
//! slotwise-group-1 <user> <password> <group name> <member list> <node ID>      (an array of RESP)
//! ```

use crate::NodeId;
use crate::login::Message;

const PROTOCOL: &[u8] = b"slotwise-group-1";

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

impl Greeting {
    /// The message to send.
    pub fn into_message(self) -> Message {
        Message::Fields(vec![
            PROTOCOL.to_vec(),
            self.user,
            self.password,
            self.name,
            self.member_list,
            self.node.as_bytes().to_vec(),
        ])
    }

    /// Reads the fields of the first message of an accepted link.
    pub fn from_fields(fields: Vec<Vec<u8>>) -> Option<Self> {
        let [protocol, user, password, name, member_list, node] = fields.try_into().ok()?;
        (protocol == PROTOCOL).then_some(Greeting {
            user,
            password,
            name,
            member_list,
            node: NodeId::parse(&node)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_greeting_is_read_as_one() {
        let greeting = Greeting {
            user: b"default".to_vec(),
            password: b"secret".to_vec(),
            name: b"jobs".to_vec(),
            member_list: b"a:1 b:1 c:1".to_vec(),
            node: NodeId([b'a'; 40]),
        };
        let Message::Fields(mut fields) = greeting.clone().into_message() else {
            panic!("a greeting has fields");
        };
        assert_eq!(Greeting::from_fields(fields.clone()), Some(greeting));
        fields[0] = b"slotwise-group-2".to_vec();
        assert_eq!(Greeting::from_fields(fields), None);
        assert_eq!(Greeting::from_fields(vec![b"PING".to_vec()]), None);
    }
}
