//! What a member reports about its own configuration: the ports on which it serves clients, and the settings that should be equal
//! on all members. Directives are not shared, so this is how the others learn of them.

use borsh::{BorshDeserialize, BorshSerialize};

use super::HostPort;

/// The name under which a profile has the digest of its users.
pub const USERS: &str = "users";
/// The settings that are compared, in the order in which differences are shown. A name that a later release adds is ignored.
pub const COMPARED_SETTINGS: [&str; 6] = [
    USERS,
    "maxmemory",
    "maxmemory-policy",
    "appendonly",
    "appendfsync",
    "save",
];

/// A member's ports for clients. 0 means that it has none of that kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ClientPorts {
    /// For clients without TLS.
    pub plain: u16,
    /// For clients with TLS.
    pub tls: u16,
}

impl ClientPorts {
    /// The port for a client with or without TLS.
    pub fn of(self, tls: bool) -> u16 {
        if tls { self.tls } else { self.plain }
    }

    /// The same ports, with another one for clients with or without TLS.
    pub fn with(self, tls: bool, port: u16) -> Self {
        match tls {
            true => ClientPorts { tls: port, ..self },
            false => ClientPorts {
                plain: port,
                ..self
            },
        }
    }
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Profile {
    /// `port` and `tls-port`.
    pub ports: ClientPorts,
    /// `tls-replication`.
    pub uses_tls: bool,
    /// Names of [`COMPARED_SETTINGS`] with their values. A setting that is unknown or has no effect is absent.
    pub settings: Vec<(String, String)>,
}

impl Profile {
    fn value_of(&self, setting: &str) -> Option<&str> {
        let found = self.settings.iter().find(|(name, _)| name == setting);
        found.map(|(_, value)| value.as_str())
    }
}

/// A setting in which members differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// One of [`COMPARED_SETTINGS`].
    pub setting: &'static str,
    /// The members that report it, with their values.
    pub values: Vec<(HostPort, String)>,
}

/// The settings in which these members differ.
///
/// The digest of the users would let a reader of INFO test guesses of passwords. So equal sets of users get equal labels instead.
pub fn differences(members: &[(&HostPort, &Profile)]) -> Vec<Difference> {
    let compare = |setting: &'static str| {
        let mut distinct: Vec<&str> = Vec::new();
        let mut values = Vec::new();
        for (address, profile) in members {
            let Some(value) = profile.value_of(setting) else {
                continue;
            };
            let known = distinct.iter().position(|other| *other == value);
            let index = known.unwrap_or_else(|| {
                distinct.push(value);
                distinct.len() - 1
            });
            let shown = match setting {
                USERS => format!("set-{}", index + 1),
                _ => value.to_owned(),
            };
            values.push(((*address).clone(), shown));
        }
        (distinct.len() > 1).then_some(Difference { setting, values })
    };
    COMPARED_SETTINGS.into_iter().filter_map(compare).collect()
}
