//! ACL SETUSER, DELUSER, SETROLE, DELROLE and LOAD on a member of a group. Like a write, such a command takes effect at once, and its
//! reply waits for the commit.
//!
//! Any member accepts these commands. A procedure that sends the same one to each member must get the replies that separate servers
//! would give, although the first member has already changed the others. So a member recognizes the *repetition* of the command that
//! has last changed a user or role, and answers it without applying its rules again.

use std::collections::BTreeSet;

use slotwise_cluster::users::{Digest, Edit, Kind, Ledger, Name, RULES_BYTES_MAX, Standing};
use slotwise_dispatch::table::catalog;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::control_message::AclChange;
use slotwise_shard::mesh::message::CoreAnswer;

use super::{Files, GroupUsers, INLINE_BYTES_MAX};
use crate::admin::Admin;
use crate::config_files::ConfigSources;
use crate::context::Context;
use crate::core::Control;
use crate::users::{changed_users, is_slow};

/// For this many leases, a command waits for contact with a serving primary. A failover takes less.
const DEFERRAL_LEASES: i64 = 4;

/// A command of a client.
pub(super) struct Request {
    /// The client's core and ticket.
    from: (u16, u64),
    client_id: u64,
    change: AclChange,
    arrived_ms: i64,
}

/// The reply to a command that has taken effect on this member.
pub(super) struct Reply {
    to: (u16, u64),
    answer: CoreAnswer,
    /// The broadcast that puts the change in force on the cores.
    round: u64,
    /// The sequence number that covers the change.
    sequence: u64,
    /// The epoch in which it was made; `None` before the group has formed.
    epoch: Option<u64>,
    made_ms: i64,
}

/// The users or roles that a command names.
struct Targets {
    names: BTreeSet<Name>,
    /// Identifies the command.
    command: Digest,
    /// The names for which it is a repetition.
    repeated: BTreeSet<Name>,
}

/// The result of a command, before it is put in force.
struct Prepared {
    users: Users,
    answer: CoreAnswer,
    edits: Vec<Edit>,
    /// The content of the ACL file, if that was loaded.
    files: Option<Files>,
}

impl Targets {
    fn of(change: &AclChange, ledger: &Ledger, users: &Users) -> Self {
        let (kind, texts, rules) = match change {
            AclChange::SetUser { name, rules } => {
                (Kind::User, std::slice::from_ref(name), &rules[..])
            }
            AclChange::SetRole { name, rules } => {
                (Kind::Role, std::slice::from_ref(name), &rules[..])
            }
            AclChange::DelUser(names) => (Kind::User, &names[..], &[][..]),
            AclChange::DelRole(names) => (Kind::Role, &names[..], &[][..]),
            AclChange::Load | AclChange::Save => (Kind::User, &[][..], &[][..]),
        };
        let verb: &[u8] = if is_deletion(change) { b"del" } else { b"set" };
        let command =
            Digest::of_arguments([verb].into_iter().chain(rules.iter().map(Vec::as_slice)));
        let names: BTreeSet<Name> = (texts.iter().cloned())
            .map(|text| Name { kind, text })
            .collect();
        let is_repeated =
            |name: &&Name| ledger.is_repetition(name, command, users.rules(name).as_deref());
        Targets {
            repeated: names.iter().filter(is_repeated).cloned().collect(),
            names,
            command,
        }
    }
}

fn is_deletion(change: &AclChange) -> bool {
    matches!(change, AclChange::DelUser(_) | AclChange::DelRole(_))
}

fn has_long_rules(change: &AclChange) -> bool {
    let AclChange::SetUser { rules, .. } = change else {
        return false;
    };
    rules.iter().map(Vec::len).sum::<usize>() > INLINE_BYTES_MAX
}

/// Computes the result of a command, and the edits for the other members.
fn prepare(
    before: &Users,
    config: &Config,
    sources: &ConfigSources,
    change: AclChange,
    mut targets: Targets,
) -> Result<Prepared, ErrorReply> {
    let is_load = change == AclChange::Load;
    let (users, mut answer) = match is_deletion(&change) || targets.repeated.is_empty() {
        true => changed_users(before, config, sources, change)?,
        false => (before.clone(), CoreAnswer::Done),
    };
    if let CoreAnswer::Count(deleted) = &mut answer {
        *deleted += targets.repeated.len();
    }
    if is_load {
        targets.names = before.names().chain(users.names()).collect();
    }
    let mut edits = Vec::new();
    for name in targets.names {
        let previous = before.rules(&name);
        let rules = users.rules(&name);
        // An unchanged default user may have its password from `requirepass`, which stays with this member.
        if is_load && name.kind == Kind::User && name.text == b"default" && previous == rules {
            continue;
        }
        let can_share = |rules: &[u8]| users.can_share(&name, rules, catalog());
        if name.text.len() + rules.as_ref().map_or(0, Vec::len) > RULES_BYTES_MAX
            || !rules.as_deref().is_none_or(can_share)
        {
            return Err(ErrorReply::GROUP_USERS_UNSHAREABLE);
        }
        // The deletion of something that did not exist must not be counted when it is repeated.
        let counts = previous.is_some() || rules.is_some() || targets.repeated.contains(&name);
        let command = Some(targets.command).filter(|_| counts && !is_load);
        edits.push(Edit::new(name, previous.as_deref(), rules, command));
    }
    Ok(Prepared {
        files: is_load.then(|| Files::of(&users, config)),
        users,
        answer,
        edits,
    })
}

fn refuse(cx: &Context, (core, ticket): (u16, u64), error: &ErrorReply) {
    cx.answer(core, ticket, CoreAnswer::Failed(error.as_bytes().to_vec()));
}

impl Control {
    /// Changes the group's users as a client asks. `from` is the client's core and ticket.
    pub(crate) fn change_group_users(
        &mut self,
        from: (u16, u64),
        change: AclChange,
        client_id: u64,
    ) {
        if change == AclChange::Save {
            return self.save_group_users(from);
        }
        self.run_request(Request {
            from,
            client_id,
            change,
            arrived_ms: steady_ms(),
        });
    }

    fn run_request(&mut self, request: Request) {
        let sources = self.admin.sources();
        let (group, bus, cx) = self.member_parts();
        let standing = bus.standing();
        if !group.exchange.may_change(&standing, steady_ms()) {
            return group.deferred.push(request);
        }
        let Request {
            from,
            client_id,
            change,
            ..
        } = request;
        let users = cx.users.clone();
        let config = cx.config.clone();
        let targets = Targets::of(&change, &group.exchange.ledger, &users);
        let needs_worker = is_slow(&change) || has_long_rules(&change);
        let job = move || prepare(&users, &config, &sources, change, targets);
        let finish = move |control: &mut Control, outcome| match outcome {
            Ok(prepared) => control.record_command(from, client_id, &standing, prepared),
            Err(error) => refuse(&control.cx, from, &error),
        };
        match needs_worker {
            true => self.admin.offload(&self.cx, job, finish),
            false => finish(self, job()),
        }
    }

    /// Puts a command in force here, and hands it to the exchange. `standing` is from the start of the command.
    fn record_command(
        &mut self,
        to: (u16, u64),
        client_id: u64,
        standing: &Standing,
        prepared: Prepared,
    ) {
        let round = self.put_users_in_force(prepared.users, client_id);
        let (group, ..) = self.member_parts();
        group.last_round = round;
        group.exchange.ledger.record(standing, prepared.edits);
        if let Some(files) = prepared.files {
            group.replace_files(files);
        }
        group.replies.push(Reply {
            to,
            answer: prepared.answer,
            round,
            sequence: group.exchange.ledger.head(),
            epoch: standing.is_founded.then_some(standing.epoch),
            made_ms: steady_ms(),
        });
    }
}

impl GroupUsers {
    /// Answers the commands that are committed, and those that no longer can be.
    pub(super) fn send_replies(&mut self, cx: &Context, standing: &Standing, now_ms: i64) {
        let timeout_ms =
            (cx.config.cluster_node_timeout_ms).max(DEFERRAL_LEASES * standing.lease_ms);
        for reply in std::mem::take(&mut self.replies) {
            // The changes of a new primary have later stamps, and may have displaced this one.
            let has_failed_over = reply.epoch.is_some_and(|epoch| epoch != standing.epoch);
            if cx.is_asking(reply.round) {
                self.replies.push(reply);
            } else if !has_failed_over
                && (self.exchange).commit(standing, reply.sequence, reply.made_ms, now_ms)
            {
                cx.answer(reply.to.0, reply.to.1, reply.answer);
            } else if has_failed_over || now_ms - reply.made_ms >= timeout_ms {
                refuse(cx, reply.to, &ErrorReply::GROUP_USERS_UNCONFIRMED);
            } else {
                self.replies.push(reply);
            }
        }
    }

    /// Queues the deferred commands again once they can run, and refuses those that have waited too long.
    pub(super) fn resume_deferred(
        &mut self,
        cx: &Context,
        admin: &mut Admin,
        standing: &Standing,
        now_ms: i64,
    ) {
        for request in std::mem::take(&mut self.deferred) {
            if self.exchange.may_change(standing, now_ms) {
                admin.enqueue(move |control| control.run_request(request));
                cx.waker.wake();
            } else if now_ms - request.arrived_ms >= DEFERRAL_LEASES * standing.lease_ms {
                refuse(cx, request.from, &ErrorReply::GROUP_USERS_NO_PRIMARY);
            } else {
                self.deferred.push(request);
            }
        }
    }
}
