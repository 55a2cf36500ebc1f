//! Opens and closes the journal when `appendfsync` changes. The first core does that with all shards held.

use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::seldom::Seldom;
use slotwise_store::persistence::aof::journal::{CloseReason, CloseResult, Committer};

use super::{Aof, RETRY_MS, logs_of};
use crate::context::{Context, Held};
use crate::core::Core;

/// A change of the policy.
#[derive(Default)]
pub(super) struct PolicyChange {
    is_gathering: bool,
    /// All shards, until the journal's thread has completed their logs.
    closing: Option<(Held, CloseResult)>,
    /// After a failure, the next attempt waits until this time.
    retry_at_ms: i64,
}

/// Whether the logs are written in another way than configured, and the disk allows a change.
#[inline]
fn is_change_due(cx: &Context) -> bool {
    let log = &cx.server.persistence.log;
    cx.config.appendonly
        && cx.wants_journal() != cx.journal().is_open()
        && log.on.load(Relaxed)
        && log.trouble().is_none()
}

impl Aof {
    /// Whether the shards that wait for the journal to close can be released.
    #[inline]
    pub fn has_closed_journal(&self) -> bool {
        self.policy
            .closing
            .as_ref()
            .is_some_and(|(_, result)| result.get().is_some())
    }

    fn change_policy(&mut self, cx: &mut Context, held: &mut Held) {
        self.flush_all(cx, held);
        for log in logs_of(held, |_| true) {
            log.seal_for_journal();
        }
        self.flush_all(cx, held);
        self.policy.retry_at_ms = cx.clock.steady_ms() + RETRY_MS;
        let (status, mut logs) = (&cx.server.persistence, logs_of(held, |_| true));
        let are_usable = logs.len() == cx.shards
            && logs
                .iter()
                .all(|log| log.has_file() && !log.is_stuck() && !log.has_unwritten());
        if !(is_change_due(cx) && are_usable) {
            return;
        }
        if cx.journal().is_open() {
            // Without a journal, recovery from a power failure returns to the last epoch.
            let is_marked = self.epochs.writer.mark(status.log.number(), &mut logs);
            assert!(is_marked, "the journal has synced all earlier files");
            self.flush_all(cx, held);
            self.policy.closing = Some((
                std::mem::take(held),
                cx.journal().close(CloseReason::PolicyChange),
            ));
        } else if let Err(error) = Committer::start(status) {
            static LOGGED: Seldom = Seldom::new();
            if let Some(more) = LOGGED.due() {
                log::warn!(
                    "Can't start the thread for 'appendfsync always': {error}. Replies wait until 'ulimit -u' or TasksMax is raised.{more}"
                );
            }
        } else {
            cx.journal().open(logs.into_iter());
            (0..cx.shards).for_each(|shard| cx.server.observatory.core(shard).log_buffer.set(0));
            self.policy.retry_at_ms = 0;
        }
    }
}

impl Core {
    /// Begins or ends a change of the policy. Called in every turn of the first core.
    #[inline]
    pub(crate) fn poll_policy(&mut self) {
        if self.aof.has_closed_journal() {
            self.end_policy_change();
        }
        let policy = &mut self.aof.policy;
        if is_change_due(&self.cx)
            && !policy.is_gathering
            && policy.closing.is_none()
            && self.cx.clock.steady_ms() >= policy.retry_at_ms
        {
            policy.is_gathering = true;
            self.cx.begin_all_shards_task(|core, held| {
                core.aof.policy.is_gathering = false;
                core.aof.change_policy(&mut core.cx, held);
            });
        }
    }

    #[cold]
    fn end_policy_change(&mut self) {
        let (mut held, result) = self
            .aof
            .policy
            .closing
            .take()
            .expect("the shards have waited");
        if result.get() == Some(&true) {
            logs_of(&mut held, |_| true)
                .into_iter()
                .for_each(|log| log.leave_journal());
            self.aof.policy.retry_at_ms = 0;
        }
        self.release_shards(held);
    }
}
