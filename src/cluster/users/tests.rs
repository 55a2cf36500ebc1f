//! Three members that exchange their messages directly.

use std::collections::BTreeMap;

use super::exchange::BATCH_CHANGES_MAX;
use super::ledger::{DELETIONS_KEPT, EARLIER_MAX};
use super::*;
use crate::NodeId;

const PRIMARY: usize = 0;

fn node(member: usize) -> NodeId {
    NodeId([b'a' + member as u8; 40])
}

fn files_with_app(rules: &str) -> BTreeMap<Name, Configured> {
    let digest = Digest::of(Some(rules.as_bytes()));
    let configured = Configured {
        digest,
        with_other_default: digest,
    };
    BTreeMap::from([(user("app"), configured)])
}

fn user(text: &str) -> Name {
    Name {
        kind: Kind::User,
        text: text.into(),
    }
}

struct Member {
    exchange: Exchange,
    files: BTreeMap<Name, Vec<u8>>,
    is_reachable: bool,
}

struct Group {
    members: Vec<Member>,
    now_ms: i64,
    /// Whether receivers know where their links lead.
    are_links_trusted: bool,
}

impl Group {
    /// All members have the user `app` with the rules `v1` in their files.
    fn new() -> Self {
        let mut group = Group {
            members: Vec::new(),
            now_ms: 0,
            are_links_trusted: true,
        };
        group.members = (0..3).map(|member| group.start(member, "v1")).collect();
        group.settle();
        group
    }

    fn start(&self, member: usize, rules: &str) -> Member {
        let files = BTreeMap::from([(user("app"), rules.as_bytes().to_vec())]);
        let digests = files_with_app(rules);
        let run = 10 * self.now_ms as u64 + member as u64 + 1;
        Member {
            exchange: Exchange::new(Ledger::new(node(member), digests), run),
            files,
            is_reachable: true,
        }
    }

    fn restart(&mut self, member: usize, rules: &str) {
        self.members[member] = self.start(member, rules);
        self.settle();
    }

    fn standing(&self, member: usize) -> Standing {
        let is_leading = member == PRIMARY && self.members[member].exchange.ledger.has_caught_up();
        Standing {
            is_founded: true,
            epoch: 1,
            primary: Some(node(PRIMARY)),
            is_leading,
            is_serving: is_leading,
            in_sync: (0..3).map(node).collect(),
            others: (0..3).filter(|other| *other != member).map(node).collect(),
            listed: 3,
            lease_ms: 400,
        }
    }

    /// Each reachable member sends its messages once.
    fn step(&mut self) {
        self.now_ms += 100;
        for from in 0..3 {
            let standing = self.standing(from);
            let exchange = &mut self.members[from].exchange;
            for receipt in exchange.merge(&standing).1 {
                exchange.confirm(receipt);
            }
            exchange.advance(&standing, self.now_ms);
            for to in (0..3).filter(|to| *to != from) {
                let exchange = &mut self.members[from].exchange;
                if let Some(message) = exchange.message_to(node(to), &standing, self.now_ms)
                    && self.members[from].is_reachable
                    && self.members[to].is_reachable
                {
                    let receiver = &mut self.members[to].exchange;
                    receiver.on_message(message, self.are_links_trusted, self.now_ms);
                }
            }
        }
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            self.step();
        }
    }

    fn rules(&self, member: usize, name: &str) -> Option<String> {
        let member = &self.members[member];
        let in_files = member.files.get(&user(name)).map(Vec::as_slice);
        let rules = member.exchange.ledger.overriding(&user(name));
        Some(String::from_utf8_lossy(rules.unwrap_or(in_files)?).into_owned())
    }

    fn all_rules(&self, name: &str) -> Vec<String> {
        let rules = (0..3).map(|member| self.rules(member, name));
        rules.map(Option::unwrap_or_default).collect()
    }

    fn change(&mut self, member: usize, name: &str, rules: Option<&str>) {
        let previous = self.rules(member, name);
        let edit = Edit::new(
            user(name),
            previous.as_deref().map(str::as_bytes),
            rules.map(Vec::from),
            Some(Digest::of(rules.map(str::as_bytes))),
        );
        let standing = self.standing(member);
        (self.members[member].exchange.ledger).record(&standing, vec![edit]);
    }

    fn is_committed(&mut self, member: usize) -> bool {
        let standing = self.standing(member);
        let exchange = &mut self.members[member].exchange;
        exchange.commit(&standing, exchange.ledger.head(), 0, self.now_ms)
    }
}

#[test]
fn a_change_is_committed_only_when_the_whole_in_sync_set_has_it() {
    for author in [PRIMARY, 1] {
        let mut group = Group::new();
        group.members[2].is_reachable = false;
        group.change(author, "app", Some("v2"));
        group.settle();
        assert!(!group.is_committed(author));
        group.members[2].is_reachable = true;
        group.settle();
        assert!(group.is_committed(author));
        assert_eq!(group.all_rules("app"), ["v2", "v2", "v2"]);
    }
}

#[test]
fn the_primary_wins_against_concurrent_changes_of_a_replica() {
    let mut group = Group::new();
    group.change(1, "app", Some("first of the replica"));
    group.change(1, "app", Some("second of the replica"));
    group.change(PRIMARY, "app", Some("v2"));
    group.settle();
    assert_eq!(group.all_rules("app"), ["v2", "v2", "v2"]);
}

#[test]
fn a_restart_tells_old_files_from_edited_ones() {
    let mut group = Group::new();
    group.change(PRIMARY, "app", Some("v2"));
    group.change(PRIMARY, "app", Some("v3"));
    group.settle();
    group.restart(1, "v1");
    group.restart(2, "v2");
    assert_eq!(group.all_rules("app"), ["v3", "v3", "v3"]);
    // The second edit restores a definition that the change has superseded.
    for edited in ["v4", "v1"] {
        for member in [2, 1, PRIMARY] {
            group.restart(member, edited);
        }
        assert_eq!(group.all_rules("app"), [edited, edited, edited]);
    }
}

#[test]
fn the_oldest_files_are_recognized_after_many_changes() {
    let mut group = Group::new();
    group.members[2].is_reachable = false;
    for number in 0..2 * EARLIER_MAX {
        group.change(PRIMARY, "app", Some(&number.to_string()));
    }
    group.restart(2, "v1");
    assert_eq!(group.rules(2, "app"), group.rules(PRIMARY, "app"));
    let mut changes = group.members[2].exchange.ledger.changes();
    assert!(changes.all(|change| change.earlier.len() == EARLIER_MAX));
}

#[test]
fn a_restarted_member_is_outdated_until_it_has_all_batches() {
    let mut group = Group::new();
    let count = 3 * BATCH_CHANGES_MAX;
    for number in 0..count {
        group.change(PRIMARY, &number.to_string(), Some("v1"));
    }
    group.settle();
    assert!(group.is_committed(PRIMARY));
    group.members[2] = group.start(2, "v1");
    for _ in 0..20 {
        group.step();
        let ledger = &group.members[2].exchange.ledger;
        let is_complete = ledger.changes().count() == count;
        let primary = &group.members[PRIMARY].exchange;
        assert!(is_complete || !ledger.has_caught_up());
        assert!(is_complete || primary.outdated_members(&group.standing(PRIMARY)) == [node(2)]);
    }
    assert!(group.members[2].exchange.ledger.has_caught_up());
}

#[test]
fn old_deletions_are_forgotten_unless_a_file_needs_them() {
    let mut group = Group::new();
    group.change(PRIMARY, "app", None);
    group.settle();
    for number in 0..DELETIONS_KEPT + 100 {
        group.change(PRIMARY, &number.to_string(), None);
    }
    for _ in 0..20 {
        group.settle();
    }
    for member in &group.members {
        assert_eq!(member.exchange.ledger.changes().count(), DELETIONS_KEPT + 1);
    }
    group.restart(1, "v1");
    for _ in 0..5 {
        group.settle();
    }
    assert_eq!(group.rules(1, "app"), None);
}

#[test]
fn on_an_untrusted_link_only_a_sender_that_gets_the_answers_counts() {
    let mut group = Group::new();
    group.are_links_trusted = false;
    group.change(PRIMARY, "app", Some("v2"));
    group.restart(2, "v1");
    assert_eq!(group.all_rules("app"), ["v2", "v2", "v2"]);

    // This server has the ID of member 1, but the others do not send it their messages.
    let mut other = Group::new();
    other.restart(PRIMARY, "v1");
    other.change(1, "app", Some("foreign"));
    let standing = other.standing(1);
    let message = (other.members[1].exchange).message_to(node(PRIMARY), &standing, other.now_ms);
    let message = message.filter(|message| message.batch.is_some());
    let primary = &mut group.members[PRIMARY].exchange;
    primary.on_message(message.expect("the change is sent"), false, group.now_ms);
    assert!(!primary.has_batches());
}

#[test]
fn the_file_restores_saved_changes_and_has_no_rules() {
    let mut group = Group::new();
    group.change(PRIMARY, "app", Some("secret rules"));
    group.change(PRIMARY, "unsaved", Some("v1"));
    let primary = &mut group.members[PRIMARY].exchange;
    (primary.ledger).replace_files(files_with_app("secret rules"));
    let bytes = primary.saved_changes().to_bytes();
    assert!(!bytes.windows(6).any(|window| window == b"secret"));
    assert!(SavedChanges::parse(&bytes[..bytes.len() - 1]).is_err());

    group.members = (0..3).map(|member| group.start(member, "v1")).collect();
    group.members[PRIMARY] = group.start(PRIMARY, "secret rules");
    let Member {
        exchange, files, ..
    } = &mut group.members[PRIMARY];
    let saved = SavedChanges::parse(&bytes).unwrap();
    exchange.restore(saved, |name| files.get(name).cloned());
    group.settle();
    assert_eq!(group.all_rules("app"), ["secret rules"; 3]);
    assert_eq!(group.all_rules("unsaved"), [""; 3]);
}
