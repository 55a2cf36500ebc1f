//! Finds the best copy of a group that has no serving primary, so that CLUSTER FAILOVER TAKEOVER does not overwrite it.
//!
//! Unlike `comparison.rs`, this includes nodes that are not in sync and positions that are estimates. It never causes a promotion.

use std::collections::BTreeMap;

use super::Lossless;
use super::context::Context;
use super::switch::describe;
use crate::NodeId;
use crate::lossless::message::{DataCopy, Message};
use crate::lossless::policy::DataPosition;
use crate::lossless::record::Member;
use crate::state::Node;
use crate::state::env::Env;
use crate::state::membership::Membership;
use slotwise_foundation::resp::ErrorReply;

/// For this many leases a report is valid.
const REPORT_LEASES: i64 = 4;
/// The best copy is logged when it has been the same for this many leases. An automatic failover takes less.
const LOG_LEASES: i64 = 3;
/// A node that has answered this recently during a takeover is running. The takeover pings it for longer than that.
const RUNNING_MS: i64 = 1000;

/// The copies of this node's group.
#[derive(Default)]
pub(super) struct Copies {
    /// This node's. [`Lossless::own_copy`] adds whether it is in sync.
    own: DataCopy,
    /// Recent reports, each with its time.
    reports: BTreeMap<NodeId, (DataCopy, i64)>,
    next_report_ms: i64,
    /// The node with the best copy, while the group has no serving primary.
    best: Option<NodeId>,
    /// When to log it.
    log_ms: Option<i64>,
}

impl Copies {
    pub fn best(&self) -> Option<NodeId> {
        self.best
    }

    pub fn on_report(&mut self, node: NodeId, copy: DataCopy, now_ms: i64) {
        self.reports.insert(node, (copy, now_ms));
    }

    /// Whether all other nodes of the group that are connected have reported.
    pub fn is_complete(&self, members: &Membership) -> bool {
        others(members).all(|node| {
            self.reports.contains_key(&node.id) || node.inbound.is_none() && node.outbound.is_none()
        })
    }
}

/// The other nodes of this node's group, whether or not they are in sync.
fn others(members: &Membership) -> impl Iterator<Item = &Node> {
    let primary = &members.nodes[members.primary_of(members.myself)];
    let replicas = primary.replicas.iter().map(|key| &members.nodes[*key]);
    replicas.chain([primary]).filter(|node| !node.is_myself())
}

impl Lossless {
    /// How new this node's data is.
    pub fn copy_position(&self) -> DataPosition {
        self.copies.own.position
    }

    /// At startup: sets the position that the files were recorded to have.
    pub fn restore_position(&mut self, position: DataPosition) {
        self.copies.own.position = position;
    }

    /// The position of the loaded data ranks the copy. If that is unknown, its number of keys does.
    pub fn on_files_loaded(&mut self, position: DataPosition, keys: u64) {
        let own = &mut self.copies.own;
        own.position = position;
        if own.position == DataPosition::default() {
            own.keys = keys;
        }
    }

    pub(super) fn own_copy(&self, env: &Env) -> DataCopy {
        let group = self
            .record()
            .and_then(|it| it.group_of(&self.identity().member));
        DataCopy {
            is_in_sync: group.is_some()
                && !env.observed.has_diverged
                && !self.comparison.is_behind(),
            position: match self.comparison.is_loading() {
                true => DataPosition::LOADING,
                false => self.copies.own.position,
            },
            keys: self.copies.own.keys,
        }
    }

    /// Whether a node of this group, which may be this one, is still loading the files that it has started with.
    fn is_loading(&self, node: NodeId) -> bool {
        let report = self.copies.reports.get(&node);
        node == self.node && self.comparison.is_loading()
            || report.is_some_and(|(copy, _)| copy.position == DataPosition::LOADING)
    }

    /// The other members of the in-sync set that describe no copy. If they are running, they are or have a serving primary.
    pub(super) fn unreported_members(&self, members: &Membership) -> Vec<NodeId> {
        let group = self.own_group(members).into_iter();
        let has_copy = |member: &&Member| {
            let status = self.status_of(member.node);
            status.is_some_and(|status| status.identity.member == **member)
        };
        let in_sync = group.flat_map(|group| group.members()).filter(has_copy);
        in_sync
            .map(|member| member.node)
            .filter(|node| *node != self.node && !self.copies.reports.contains_key(node))
            .collect()
    }

    /// Refuses a takeover by this node if a running node has, or may have, writes that it lacks.
    pub(super) fn check_takeover(&self, members: &Membership, env: &Env) -> Result<(), ErrorReply> {
        let better = self.better_copy(members, env);
        if self.is_loading(self.node) || better.is_some_and(|node| self.is_loading(node.id)) {
            return Err(ErrorReply::LOSSLESS_STILL_LOADING);
        }
        if let Some(node) = better {
            return Err(match env.is_standalone() {
                true => ErrorReply::GROUP_BETTER_COPY,
                false => ErrorReply::lossless_better_copy(describe(node)),
            });
        }
        let unreported = self.unreported_members(members);
        let is_running =
            |node: &&Node| unreported.contains(&node.id) && self.was_heard(node.id, RUNNING_MS);
        match others(members).find(is_running) {
            Some(_) if self.own_copy(env).is_in_sync => Ok(()),
            Some(_) if env.is_standalone() => Err(ErrorReply::GROUP_COMPLETE_COPY),
            Some(node) => Err(ErrorReply::lossless_complete_copy(describe(node))),
            None => Ok(()),
        }
    }

    /// The reachable node with the best copy, if that is better than this node's.
    fn better_copy<'a>(&self, members: &'a Membership, env: &Env) -> Option<&'a Node> {
        let own = Some(self.own_copy(env)).filter(|own| !own.is_in_sync)?;
        let reports = || {
            others(members).filter_map(|node| Some((self.copies.reports.get(&node.id)?.0, node)))
        };
        let newest = reports().fold(own.position.epoch, |epoch, it| {
            epoch.max(it.0.position.epoch)
        });
        // Offsets continue across the epochs of a group that restarts from snapshots.
        let rank = |mut copy: DataCopy| {
            if copy.position.epoch == 0 && copy.position.offset > 0 {
                copy.position.epoch = newest;
            }
            copy
        };
        let (copy, node) = reports().max_by_key(|(copy, node)| (rank(*copy), node.id))?;
        (rank(copy) > rank(own)).then_some(node)
    }

    /// The reachable node with the most data, while this node's group has no serving primary.
    pub(in crate::state) fn best_copy(&self) -> Option<NodeId> {
        self.copies.best
    }

    /// Called before each tick, with this node's position while it produces or applies a stream.
    pub fn compare_copies(&mut self, cx: &mut Context<'_>, streamed: Option<DataPosition>) {
        let Some(group) = self.own_group(cx.members) else {
            self.copies.best = None;
            return;
        };
        let (primary, has_slots) = (group.primary_node(), !group.is_empty());
        if let Some(position) = streamed.filter(|it| it.epoch == group.epoch) {
            self.copies.own = DataCopy {
                position,
                ..DataCopy::default()
            };
        }
        let (now_ms, lease_ms) = (self.clock.now_ms, self.timing.lease_ms);
        self.copies
            .reports
            .retain(|_, (_, at_ms)| now_ms - *at_ms <= REPORT_LEASES * lease_ms);
        let lacks_primary = has_slots
            && match primary == self.node {
                true => self.led_group().is_none(),
                false => {
                    !cx.members.has_link_from(primary)
                        || !cx.members.is_reachable(primary)
                        || streamed.is_none() && self.copies.reports.contains_key(&primary)
                }
            };
        let may_lack_primary = lacks_primary || has_slots && !self.was_heard(primary, lease_ms);
        if may_lack_primary && now_ms >= self.copies.next_report_ms {
            self.copies.next_report_ms = now_ms + 2 * self.timing.heartbeat_ms();
            // An older release closes a link on which it gets an unknown message before it knows the sender.
            let nodes = others(cx.members).filter(|node| self.status_of(node.id).is_some());
            for node in nodes.map(|node| node.id).collect::<Vec<_>>() {
                self.tell(cx, node, Message::Copy(self.own_copy(cx.env)));
            }
        }
        let best = lacks_primary.then(|| {
            self.better_copy(cx.members, cx.env)
                .unwrap_or(cx.members.me())
        });
        let best = best.filter(|node| !self.is_loading(node.id));
        let state = &mut self.copies;
        if std::mem::replace(&mut state.best, best.map(|node| node.id)) != state.best {
            state.log_ms = Some(now_ms + LOG_LEASES * lease_ms);
        }
        if let Some(best) = best
            && state.log_ms.take_if(|at_ms| *at_ms <= now_ms).is_some()
        {
            let (name, DataPosition { epoch, offset }) = (describe(best), state.own.position);
            cx.env.note(log::Level::Warn, format!(
                "This group has no serving primary. Its best reachable copy is on {name}. This node has data up to epoch {epoch}, offset {offset}."
            ));
        }
    }
}
