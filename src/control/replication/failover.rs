//! FAILOVER: this primary and one of its replicas change places.
//!
//! Writes are paused until a replica has caught up. Then this server becomes its replica, and its PSYNC asks the other
//! one to be the primary. Until that has accepted, the failover can be cancelled.

use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::replicas::replica::Replica;
use crate::replication::{Replicas, Replication};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::control_message::FailoverOrder;

/// A FAILOVER under way.
pub(crate) struct Failover {
    /// The replica that takes over, once it is chosen.
    target: Option<(String, u16)>,
    /// Until when to wait for the replica, in milliseconds on the steady clock.
    until_ms: Option<i64>,
    /// FORCE: the replica takes over then even if it has not caught up.
    force: bool,
    /// The replica has been asked to take over.
    in_progress: bool,
    /// The failover was cancelled after that: this server is becoming a primary again.
    is_aborted: bool,
}

impl Replicas {
    fn replica_at(&self, host: &str, port: u16) -> Option<&Replica> {
        let mut all = self.iter();
        all.find(|replica| replica.facts.port == port && replica.ip() == host)
    }
}

impl Replication {
    /// FAILOVER.
    pub fn order_failover(
        &mut self,
        cx: &mut Context,
        order: FailoverOrder,
    ) -> Result<(), ErrorReply> {
        let FailoverOrder::Begin {
            target,
            timeout_ms,
            force,
        } = order
        else {
            if self.failover.is_none() {
                return Err(ErrorReply::NO_FAILOVER);
            }
            self.abort_failover(cx, "Failover manually aborted");
            return Ok(());
        };
        if self.failover.is_some() {
            return Err(ErrorReply::FAILOVER_UNDER_WAY);
        }
        if self.upstream.is_replica() {
            return Err(ErrorReply::FAILOVER_OF_REPLICA);
        }
        if self.replicas.without_backups().next().is_none() {
            return Err(ErrorReply::FAILOVER_WITHOUT_REPLICAS);
        }
        if force && (timeout_ms.is_none() || target.is_none()) {
            return Err(ErrorReply::FAILOVER_FORCE);
        }
        let target = match target {
            Some((host, port)) => {
                let port = u16::try_from(port).map_err(|_| ErrorReply::FAILOVER_TO_STRANGER)?;
                let replica = self.replicas.replica_at(&host, port);
                let replica = replica.ok_or(ErrorReply::FAILOVER_TO_STRANGER)?;
                if !replica.is_online() {
                    return Err(ErrorReply::FAILOVER_TO_NEWCOMER);
                }
                log::info!("FAILOVER requested to {host}:{port}.");
                Some((host, port))
            }
            None => {
                log::info!("FAILOVER requested to any replica.");
                None
            }
        };
        cx.hold_writes();
        self.failover = Some(Failover {
            target,
            until_ms: timeout_ms.map(|ms| steady_ms().saturating_add(ms)),
            force,
            in_progress: false,
            is_aborted: false,
        });
        cx.server.replication.failing_over.store(true, Relaxed);
        cx.spread_pause();
        Ok(())
    }

    /// `master_failover_state` of INFO.
    pub(super) fn failover_state(&self) -> &'static str {
        match &self.failover {
            None => "no-failover",
            Some(failover) if failover.is_aborted => "no-failover",
            Some(failover) if failover.in_progress => "failover-in-progress",
            Some(_) => "waiting-for-sync",
        }
    }

    /// Hands over if a replica has caught up. Ends the wait when the time is over.
    pub(super) fn continue_failover(&mut self, cx: &mut Context, now: i64) {
        let Some(failover) = self.failover.as_ref().filter(|one| !one.in_progress) else {
            return;
        };
        if failover.until_ms.is_some_and(|until| until <= now) {
            match (&failover.target, failover.force) {
                (Some((host, port)), true) => {
                    log::info!("FAILOVER to {host}:{port} time out exceeded, failing over.");
                    let target = (host.clone(), *port);
                    self.hand_over_to(cx, target);
                }
                _ => self.abort_failover(cx, "Replica never caught up before timeout"),
            }
            return;
        }
        if cx.is_spreading_pause() {
            return; // some core may still accept writes
        }
        if !self.merge_stream(cx) {
            return; // the offset is not final yet
        }
        let offset = self.stream.history.offset;
        // A replica that has acknowledged nothing yet may still be reading its copy, whatever its offset is.
        let is_ready = |replica: &&Replica| {
            replica.is_online() && replica.has_acked && replica.acked == offset
        };
        let failover = self.failover.as_ref();
        let target = match failover.and_then(|failover| failover.target.as_ref()) {
            Some((host, port)) => self.replicas.replica_at(host, *port).filter(is_ready),
            None => self.replicas.iter().find(is_ready),
        };
        if let Some(replica) = target {
            let target = (replica.ip(), replica.facts.port);
            let (host, port) = &target;
            log::info!("Failover target {host}:{port} is synced, failing over.");
            self.hand_over_to(cx, target);
        }
    }

    fn hand_over_to(&mut self, cx: &mut Context, (host, port): (String, u16)) {
        if let Some(failover) = &mut self.failover {
            failover.in_progress = true;
            failover.target = Some((host.clone(), port));
        }
        self.change_places_with(cx, host, port);
    }

    /// The replica has accepted to be the primary, or has refused.
    pub fn failover_ended(&mut self, cx: &mut Context, outcome: Result<(), ()>) {
        match outcome {
            Ok(()) if self.failover.as_ref().is_some_and(|one| one.is_aborted) => {}
            Ok(()) => self.clear_failover(cx),
            Err(()) => self.abort_failover(cx, "Failover target rejected psync request"),
        }
    }

    fn abort_failover(&mut self, cx: &mut Context, why: &str) {
        let Some(failover) = &self.failover else {
            return;
        };
        match &failover.target {
            Some((host, port)) => log::info!("FAILOVER to {host}:{port} aborted: {why}"),
            None => log::info!("FAILOVER to any replica aborted: {why}"),
        }
        if !failover.in_progress {
            self.clear_failover(cx);
        } else if let Some(failover) = self.failover.as_mut().filter(|one| !one.is_aborted) {
            failover.is_aborted = true;
            self.promote(cx, "failover aborted");
        }
    }

    /// Whether a FAILOVER is in progress and has not been aborted.
    pub(super) fn is_failing_over(&self) -> bool {
        self.failover.as_ref().is_some_and(|one| !one.is_aborted)
    }

    /// All role changes are complete. If they have ended a cancelled failover, writes are allowed again.
    pub(super) fn role_has_changed(&mut self, cx: &mut Context) {
        if self.failover.as_ref().is_some_and(|one| one.is_aborted) {
            self.clear_failover(cx);
        }
    }

    fn clear_failover(&mut self, cx: &mut Context) {
        if self.failover.take().is_some() {
            cx.release_write_hold();
        }
        cx.server.replication.failing_over.store(false, Relaxed);
        cx.spread_pause();
    }
}
