//! The users that the members of a standalone group share. This drives the exchange (`cluster/users/`), and puts its changes in force.
//!
//! The ledger and the users in force change together, in steps of `admin.rs`. So a command always builds on all changes that have
//! been merged, and nothing is merged while the worker prepares a command.
//!
//! - `commands.rs`: ACL SETUSER, DELUSER, SETROLE, DELROLE and LOAD, and their replies
//! - `saving.rs`: ACL SAVE on all members, and the file of the saved changes

mod commands;
mod saving;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use slotwise_cluster::users::{Exchange, Kind, Ledger, Name, Receipt};
use slotwise_dispatch::table::catalog;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::sys;
use slotwise_shard::acl::{Redefined, Users};

use super::cluster::{Arrival, Bus};
use super::context::Context;
use super::core::Control;
use super::users::all_channels;
use commands::{Reply, Request};
pub(super) use saving::Files;
use saving::SaveReply;

/// How long a restarted member keeps new connections waiting while it catches up. After that, operators must be able to log in.
const HOLD_CLIENTS_MS: i64 = 1000;
/// The interval of the exchange's timers.
const TICK_MS: i64 = 50;
/// More definitions than this are parsed on the worker.
const INLINE_DEFINITIONS_MAX: usize = 16;
/// So are more bytes of rules than this.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// See the module documentation.
pub(super) struct GroupUsers {
    exchange: Exchange,
    /// The users of this member's files.
    files: Arc<Users>,
    /// See [`Redefined::leftover_roles`]. They are tried again with each change.
    leftover_roles: Vec<Name>,
    /// A step that merges the received batches is queued.
    is_merge_queued: bool,
    /// The batches that have been merged, each with the broadcast that puts it in force.
    unconfirmed: VecDeque<(u64, Receipt)>,
    /// The last broadcast of new users to the cores.
    last_round: u64,
    /// Commands that wait for contact with the primary.
    deferred: Vec<Request>,
    replies: Vec<Reply>,
    save_replies: Vec<SaveReply>,
    /// Until when new connections wait at most. `None` once they are accepted.
    holds_clients_until_ms: Option<i64>,
    /// When the exchange has to advance next.
    due_ms: i64,
}

impl GroupUsers {
    /// At startup, when the users in force are those of the files.
    pub fn new(cx: &Context, bus: &mut Bus) -> Self {
        let in_files = cx.users.definition_digests(all_channels(&cx.config));
        let ledger = Ledger::new(bus.own_node(), in_files);
        let mut exchange = Exchange::new(ledger, sys::entropy());
        if let Some(saved) = saving::read_saved_changes(&cx.config) {
            exchange.restore(saved, |name| cx.users.rules(name));
        }
        bus.observe_users(true, Vec::new());
        let hold_ms = match bus.standing().is_founded {
            true => HOLD_CLIENTS_MS,
            false => 0,
        };
        GroupUsers {
            exchange,
            files: cx.users.clone(),
            leftover_roles: Vec::new(),
            is_merge_queued: false,
            unconfirmed: VecDeque::new(),
            last_round: 0,
            deferred: Vec::new(),
            replies: Vec::new(),
            save_replies: Vec::new(),
            holds_clients_until_ms: Some(steady_ms() + hold_ms),
            due_ms: 0,
        }
    }

    /// The definition that a user or role should have on this member.
    fn wanted_rules(&self, name: &Name) -> Option<Vec<u8>> {
        match self.exchange.ledger.overriding(name) {
            Some(rules) => rules.map(<[u8]>::to_vec),
            None => self.files.rules(name),
        }
    }
}

impl Control {
    /// The parts that only a member of a group has. Steps of this module are queued only there.
    fn member_parts(&mut self) -> (&mut GroupUsers, &mut Bus, &mut Context) {
        let group = self.group_users.as_mut().expect("this is a member");
        let bus = self.bus.as_mut().expect("a member has a bus");
        (group, bus, &mut self.cx)
    }

    /// Takes the messages of the other members. Called in each iteration, before the steps of `admin.rs`.
    pub(super) fn receive_group_users(&mut self) {
        let (Some(group), Some(bus)) = (&mut self.group_users, &mut self.bus) else {
            return;
        };
        for arrival in bus.take_user_arrivals() {
            match arrival {
                Arrival::Support(node, shares) => group.exchange.note_support(node, shares),
                Arrival::Message(message, is_trusted) => {
                    group.exchange.on_message(*message, is_trusted, steady_ms())
                }
            }
            group.due_ms = 0;
        }
        if !group.is_merge_queued && group.exchange.has_batches() {
            group.is_merge_queued = true;
            self.admin.enqueue(Control::merge_group_users);
        }
    }

    /// Merges the received batches, and computes the users that result.
    fn merge_group_users(&mut self) {
        let (group, bus, cx) = self.member_parts();
        group.is_merge_queued = false;
        let (mut names, receipts) = group.exchange.merge(&bus.standing());
        if names.is_empty() {
            return self.await_cores(receipts);
        }
        names.extend(std::mem::take(&mut group.leftover_roles));
        let with_rules = |name: Name| {
            let rules = group.wanted_rules(&name);
            (name, rules)
        };
        let definitions: BTreeMap<_, _> = names.into_iter().map(with_rules).collect();
        let bytes: usize = definitions.values().flatten().map(Vec::len).sum();
        let is_quick = definitions.len() <= INLINE_DEFINITIONS_MAX
            && bytes <= INLINE_BYTES_MAX
            && definitions.keys().all(|name| name.kind == Kind::User);
        // Clients may have logged in with passwords from the files that the group has since removed.
        let ends_logins = !group.exchange.ledger.has_caught_up();
        let users = cx.users.clone();
        let redefine = move || users.with_definitions(&definitions, ends_logins, catalog());
        if is_quick {
            return self.take_merged_users(redefine(), receipts);
        }
        self.admin
            .offload(&self.cx, redefine, move |control, redefined| {
                control.take_merged_users(redefined, receipts)
            });
    }

    fn take_merged_users(&mut self, redefined: Redefined, receipts: Vec<Receipt>) {
        for name in &redefined.rejected {
            log::warn!(
                "Another member has given '{}' rules that this release does not know, so it has no permissions here. Upgrade this member.",
                name.text.escape_ascii()
            );
        }
        let round = self.put_users_in_force(redefined.users, 0);
        let (group, ..) = self.member_parts();
        group.leftover_roles = redefined.leftover_roles;
        group.last_round = round;
        self.await_cores(receipts);
    }

    /// Confirms merged batches once all cores have the latest users.
    fn await_cores(&mut self, receipts: Vec<Receipt>) {
        let (group, ..) = self.member_parts();
        let round = group.last_round;
        (group.unconfirmed).extend(receipts.into_iter().map(|receipt| (round, receipt)));
    }

    /// Sends the messages and the replies that are due. Called in each iteration, before the bus ends its turn.
    pub(super) fn advance_group_users(&mut self, now_ms: i64) {
        let (Some(group), Some(bus)) = (&mut self.group_users, &mut self.bus) else {
            return;
        };
        let cx = &mut self.cx;
        if now_ms < group.due_ms && group.unconfirmed.is_empty() && group.replies.is_empty() {
            return;
        }
        group.due_ms = now_ms + TICK_MS;
        let is_in_force = |(round, _): &mut (u64, Receipt)| !cx.is_asking(*round);
        while let Some((_, receipt)) = group.unconfirmed.pop_front_if(is_in_force) {
            group.exchange.confirm(receipt);
        }
        let standing = bus.standing();
        group.exchange.advance(&standing, now_ms);
        group.send_replies(cx, &standing, now_ms);
        group.send_save_replies(cx, now_ms);
        group.resume_deferred(cx, &mut self.admin, &standing, now_ms);
        group.begin_ordered_save(cx, &mut self.admin);
        let has_caught_up = group.exchange.ledger.has_caught_up();
        bus.observe_users(!has_caught_up, group.exchange.outdated_members(&standing));
        for &node in &standing.others {
            bus.send_users(cx, node, || {
                group.exchange.message_to(node, &standing, now_ms)
            });
        }
        let has_ended = |until_ms: &mut i64| has_caught_up || now_ms >= *until_ms;
        if group.holds_clients_until_ms.take_if(has_ended).is_some() {
            // The cores must know whether they may serve data before they get a client.
            bus.end_turn(cx, &mut self.replication);
            bus.admit_clients(cx);
            self.acceptor.begin_accepting(cx);
        }
    }
}
