//! The driver of lossless failover: its timer and file, the replies that wait for the record, and the messages that are deferred
//! until the state machine is ready for them.

use std::collections::HashMap;
use std::fmt::Write;
use std::sync::atomic::Ordering::Relaxed;

use super::Bus;
use super::asks::{Asker, is_word};
use super::file::LockedFile;
use super::raft_file::{self, FinalState};
use super::writer::FileWriter;
use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::lossless::Ticket;
use slotwise_cluster::lossless::file::Proof;
use slotwise_cluster::lossless::policy::Policy;
use slotwise_foundation::base::clock::{boot_ms, steady_ms};
use slotwise_foundation::config::AppendFsync;
use slotwise_shard::mesh::control_message::{ControlAsk, ControlMessage};
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk};
use slotwise_shard::replication::link::LinkEvent;

/// The directives on which the proof of this node's data depends.
const PERSISTENCE_DIRECTIVES: [&str; 4] = [
    "appendonly",
    "appendfsync",
    "no-appendfsync-on-rewrite",
    "dir",
];
/// After one of them has changed, there is no proof for this long, so that earlier writes reach the disk.
const SETTLE_MS: i64 = 2000;
/// The subcommands of CLUSTER that wait while the mode is being turned on.
const TOPOLOGY_COMMANDS: [&str; 9] = [
    "ADDSLOTS",
    "ADDSLOTSRANGE",
    "DELSLOTS",
    "DELSLOTSRANGE",
    "FLUSHSLOTS",
    "SETSLOT",
    "MIGRATION",
    "MIGRATESLOTS",
    "FAILOVER",
];
/// They wait at most this long, and so does RESET for the outcome of a promotion.
const TURNING_MS_MAX: i64 = 5000;

/// The reply to one or more subcommands.
struct PendingReply {
    asker: Asker,
    answer: CoreAnswer,
    /// The subcommands without an outcome, with their index in the answer.
    tickets: HashMap<Ticket, usize>,
}

/// The state of the driver.
#[derive(Default)]
pub(super) struct Driver {
    /// Started with the first save.
    writer: Option<FileWriter>,
    /// The sequence number of the running save.
    saving: Option<u64>,
    boot_id: String,
    /// Until when this node claims no proof.
    unproven_until_ms: i64,
    /// Messages that wait, each with its time of arrival.
    deferred: Vec<(ControlMessage, i64)>,
    /// The tickets of the pipelined subcommands that have just run, with their index.
    pub tickets: HashMap<Ticket, usize>,
    replies: Vec<PendingReply>,
    /// The policy becomes asynchronous once the held actions, which may demote this node, have been performed.
    releases_output: bool,
}

impl Driver {
    pub fn new(boot_id: String) -> Self {
        Driver {
            boot_id,
            ..Driver::default()
        }
    }

    pub fn save(&mut self, cx: &Context, bytes: Vec<u8>) {
        let writer = self.writer.get_or_insert_with(|| {
            let waker = cx.waker.clone();
            FileWriter::start(
                "raft-file",
                LockedFile::new(&raft_file::path(&cx.config)),
                move || waker.wake(),
            )
        });
        self.saving = Some(writer.submit(bytes, true));
    }

    /// The sequence number of the running save.
    pub fn running_save(&self) -> Option<u64> {
        self.saving
    }

    pub fn set_policy(&mut self, cx: &mut Context, replication: &mut Replication, policy: Policy) {
        self.releases_output = policy == Policy::Asynchronous;
        // The mode overrides the directives that let a replica change its data.
        let is_on = !self.releases_output;
        if cx.server.replication.is_lossless.swap(is_on, Relaxed) != is_on {
            cx.ask_all(CoreAsk::Configure(cx.config.clone()), None);
        }
        if !self.releases_output {
            replication.set_policy(cx, policy);
        }
    }

    /// Why this node would have all its writes after a crash at this moment.
    fn proof(&mut self, cx: &Context, replication: &Replication, now_ms: i64) -> Proof {
        let (config, log) = (&cx.config, &cx.server.persistence.log);
        if now_ms < self.unproven_until_ms && log.trouble().is_some() {
            self.unproven_until_ms = now_ms + SETTLE_MS; // the writes under the earlier settings are still missing
        }
        // Under `always`, a write that the disk has refused is not acknowledged.
        let has_gap = match config.appendfsync {
            AppendFsync::Always => log.health.summary().needs_rewrite(),
            _ => log.trouble().is_some(),
        };
        let is_logged = config.appendonly && log.complete.load(Relaxed) && !has_gap;
        let is_changing = now_ms < self.unproven_until_ms
            || !self.deferred.is_empty()
            || replication.upstream.is_loading(cx);
        if !is_logged || is_changing || cx.has_diverged() {
            Proof::None
        } else if config.appendfsync == AppendFsync::Always && !config.no_appendfsync_on_rewrite {
            Proof::SyncedAof
        } else {
            Proof::WrittenAof {
                boot_id: self.boot_id.clone(),
            }
        }
    }
}

/// Appends this node's commit latency to the text of CLUSTER INFO.
pub(super) fn write_commit_stats(text: &mut String, replication: &Replication) {
    let stats = replication.commit_stats();
    for (name, value) in [
        ("commits", stats.count),
        ("commit_usec", stats.total_us),
        ("commit_p50_usec", stats.p50_us),
        ("commit_p99_usec", stats.p99_us),
    ] {
        let _ = write!(text, "cluster_lossless_{name}:{value}\r\n");
    }
}

impl Bus {
    /// When the control core has to wake up for lossless failover.
    pub fn due_ms(&self) -> Option<i64> {
        self.cluster.lossless().due_ms()
    }

    /// Fails with the reason if `cluster-lossless` cannot be enabled.
    pub fn check_lossless_support(&self) -> Result<(), String> {
        self.cluster.members().check_lossless_support()
    }

    /// Reports a completed save and a due tick to the state machine.
    pub(super) fn drive_lossless(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        now_ms: i64,
    ) {
        let driver = &mut self.lossless;
        let writer = driver.writer.as_ref();
        if driver
            .saving
            .take_if(|save| writer.is_some_and(|writer| writer.completed() >= *save))
            .is_some()
        {
            self.cluster.with_lossless(|it, cx| it.on_saved(cx, now_ms));
        }
        if driver.releases_output && !self.saves.is_holding() {
            driver.releases_output = false;
            replication.set_policy(cx, Policy::Asynchronous);
        }
        if self
            .cluster
            .lossless()
            .due_ms()
            .is_some_and(|due_ms| due_ms <= now_ms)
        {
            let proof = driver.proof(cx, replication, now_ms);
            self.progress
                .tick(cx, replication, &mut self.cluster, &proof, now_ms);
            self.cluster.with_lossless(|it, cx| {
                it.tick(cx, now_ms, boot_ms(), &replication.lossless_status(), proof)
            });
        }
    }

    /// Keeps an answer that has to wait for the record, and otherwise returns it.
    pub(super) fn hold_for_record(
        &mut self,
        asker: Asker,
        answer: CoreAnswer,
    ) -> Option<CoreAnswer> {
        let mut tickets = std::mem::take(&mut self.lossless.tickets);
        tickets.extend(
            self.cluster
                .with_lossless(|it, _| it.take_ticket())
                .map(|ticket| (ticket, 0)),
        );
        if tickets.is_empty() {
            return Some(answer);
        }
        self.lossless.replies.push(PendingReply {
            asker,
            answer,
            tickets,
        });
        None
    }

    /// Sends the replies whose subcommands all have an outcome, after the slot map that results from them.
    pub(super) fn answer_from_record(&mut self, cx: &mut Context) {
        let replies = &mut self.lossless.replies;
        if replies.is_empty() {
            return;
        }
        for (ticket, outcome) in self.cluster.with_lossless(|it, _| it.take_outcomes()) {
            let waiting = replies
                .iter_mut()
                .find_map(|reply| Some((reply.tickets.remove(&ticket)?, &mut reply.answer)));
            if let (Some((at, answer)), Err(error)) = (waiting, outcome) {
                let failure = CoreAnswer::Failed(error.as_bytes().to_vec());
                match answer {
                    CoreAnswer::Each(answers) => answers[at] = failure,
                    single => *single = failure,
                }
            }
        }
        for reply in replies
            .extract_if(.., |reply| reply.tickets.is_empty())
            .collect::<Vec<_>>()
        {
            self.cache.clear();
            self.defer(cx, move |bus, cx| {
                bus.answer_with_map(cx, reply.asker, reply.answer)
            });
        }
    }

    /// Returns a message that can be handled now, and otherwise keeps it for [`Bus::next_deferred`].
    pub fn admit(
        &mut self,
        replication: &Replication,
        message: ControlMessage,
    ) -> Option<ControlMessage> {
        if self.due_ms().is_none() || self.prepare_for(replication, &message, 0) {
            return Some(message);
        }
        self.lossless.deferred.push((message, steady_ms()));
        None
    }

    /// A deferred message that has to be handled now.
    pub fn next_deferred(&mut self, replication: &Replication) -> Option<ControlMessage> {
        let mut deferred = std::mem::take(&mut self.lossless.deferred);
        let ready = deferred.iter().position(|(message, since_ms)| {
            self.prepare_for(replication, message, steady_ms() - since_ms)
        });
        let ready = ready.map(|at| deferred.remove(at).0);
        self.lossless.deferred = deferred;
        ready
    }

    /// Does what must precede a message. Returns whether that is complete.
    fn prepare_for(
        &mut self,
        replication: &Replication,
        message: &ControlMessage,
        waited_ms: i64,
    ) -> bool {
        let cluster = &mut self.cluster;
        let is_turning = cluster.lossless().is_turning_on() && waited_ms < TURNING_MS_MAX;
        match message {
            ControlMessage::Link(link, LinkEvent::Replaces { empties, .. })
                if replication.upstream.is_live_link(*link) =>
            {
                // Until its group is founded, a member may replicate any server.
                let is_unattached = cluster.group().is_some() && !cluster.is_founded();
                let is_ready = (is_unattached
                    || !cluster.lossless().is_being_promoted(cluster.members()))
                    && cluster.with_lossless(|it, cx| it.revoke_proof(cx));
                if is_ready && *empties {
                    cluster.with_lossless(|it, _| it.discard_incarnation());
                }
                is_ready
            }
            ControlMessage::Ask { ask, .. } => match ask {
                ControlAsk::ConfigSet { pairs, .. } => {
                    let is_set = |name: &&str| {
                        pairs
                            .iter()
                            .any(|pair| pair.0.eq_ignore_ascii_case(name.as_bytes()))
                    };
                    if !PERSISTENCE_DIRECTIVES.iter().any(is_set) {
                        return true;
                    }
                    self.lossless.unproven_until_ms = steady_ms() + SETTLE_MS;
                    cluster.with_lossless(|it, cx| it.revoke_proof(cx))
                }
                ControlAsk::Cluster(ask) if is_word(ask, 1, "RESET") => {
                    // The record may already name this replica as the primary, whose keys RESET must not drop.
                    let is_undecided = cluster.me().is_replica()
                        && cluster.lossless().is_being_promoted(cluster.members())
                        && waited_ms < TURNING_MS_MAX;
                    !is_undecided && cluster.with_lossless(|it, cx| it.revoke_proof(cx))
                }
                ControlAsk::Cluster(ask) => {
                    !is_turning
                        || ask.from_primary
                        || !TOPOLOGY_COMMANDS.iter().any(|name| is_word(ask, 1, name))
                }
                ControlAsk::ClusterChanges(_) => !is_turning,
                _ => true,
            },
            _ => true,
        }
    }

    /// At shutdown: blocks until the files are saved, and returns the state of a lossless node whose data is intact.
    pub fn finish(
        &self,
        cx: &Context,
        replication: &Replication,
        has_snapshot: bool,
    ) -> Option<FinalState> {
        self.flush();
        let has_served = self.cluster.me().is_voter() && !cx.may_be_stale;
        if has_snapshot && has_served && !cx.config.appendonly && !self.cluster.is_lossless() {
            super::final_snapshot::record(&cx.config);
        }
        let position = self.progress.finish(replication);
        if !self.lossless.writer.as_ref().is_none_or(FileWriter::flush) {
            return None; // the writer thread is still retrying
        }
        let state = self.cluster.lossless().durable_state();
        // The other nodes can still turn the mode on with this primary's consent, and record it as the only copy of its slots.
        let may_turn_on = cx.config.wants_lossless() && self.cluster.me().is_voter();
        let is_intact = (self.cluster.is_lossless() || state.is_on() || may_turn_on)
            && !cx.has_diverged()
            && !self.seen.is_loading;
        is_intact.then(|| FinalState {
            state,
            config: cx.config.clone(),
            has_snapshot,
            position,
        })
    }
}
