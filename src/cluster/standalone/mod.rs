//! The values of a standalone group: a lossless cluster with one primary, which clients see as ordinary servers
//! (docs/internals/design/failover.md). `state/standalone.rs` forms the group.
//!
//! - `greeting.rs`: the credentials and the member list with which a link of the bus begins
//! - `profile.rs`: what a member reports about its configuration
//! - `view.rs`: the group as one member sees it

mod greeting;
mod profile;
mod view;

pub use greeting::Greeting;
pub use profile::{COMPARED_SETTINGS, ClientPorts, Difference, Profile, USERS, differences};
pub use view::{GroupView, HostPort, MemberView};

use slotwise_foundation::config::MemberAddress;

/// The settings of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// `group-name`.
    pub name: String,
    /// `group-members`, sorted.
    pub members: Vec<MemberAddress>,
    /// The port on which this member answers as a Sentinel.
    pub sentinel_port: u16,
    /// `replica-announce-ip`; if it is empty, clients are given the listed host.
    pub announced_host: String,
    /// `replica-announce-port`; if it is 0, clients are given the listed port.
    pub announced_port: u16,
}

impl GroupSettings {
    /// The members in one line. Equal lists give equal lines.
    pub fn member_list(&self) -> String {
        let words: Vec<String> = self.members.iter().map(ToString::to_string).collect();
        words.join(" ")
    }
}
