//! The old primary's part in SENTINEL FAILOVER: a coordinated handover before the promotion, and its demotion after it.
//!
//! The handover (the server's FAILOVER command) pauses writes until the replica has caught up, so none are lost. It only
//! delays the standard promotion and never replaces it: whether it succeeds, fails or times out, `failover.rs` continues.
//!
//! It has its own connection, because a write pause blocks the regular one at the next PUBLISH. Commands that change
//! the role are sent only in response to an INFO reply, so they are not queued for a frozen server to run much later.

use super::link::{Asked, Place, Who};
use super::own::Level;
use super::primary::Step;
use super::report::Info;
use super::state::Sentinel;
use super::watch::{connect_commands, is_waiting};
use slotwise_foundation::resp::value::Value;

/// How long the primary may take to respond before the failover continues without it.
const RESPONSE_MS: i64 = 1000;
/// How long the replica may take to catch up. Replicas acknowledge their offset once a second.
const CATCH_UP_MS: i64 = 2000;
/// The longest write pause. It outlasts the deadline so that no write is accepted while the replica is being promoted.
const PAUSE_MS: i64 = CATCH_UP_MS + RESPONSE_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Waiting for the primary's first INFO reply.
    Probing,
    /// FAILOVER has been sent.
    CatchingUp,
    /// The handover has ended, with or without success, and the replica is being promoted.
    Promoting,
    /// The old primary has been told to follow the new one.
    Demoting,
}

/// The state of a handover.
#[derive(Debug)]
pub(super) struct Handover {
    link: u64,
    phase: Phase,
    /// When the probe was sent, or later FAILOVER.
    sent_at: i64,
    /// Our FAILOVER may still be pausing writes.
    may_be_paused: bool,
}

impl Handover {
    /// Whether the promotion has to wait.
    pub fn delays_promotion(&self) -> bool {
        matches!(self.phase, Phase::Probing | Phase::CatchingUp)
    }
}

fn who(name: &str) -> Who {
    Who {
        primary: name.to_owned(),
        place: Place::Primary,
    }
}

impl Sentinel {
    fn handover(&mut self, name: &str) -> Option<&mut Handover> {
        self.primaries.get_mut(name)?.failover.handover.as_mut()
    }

    /// Starts a handover if an operator requested the failover and the primary is up.
    pub(super) fn begin_handover(&mut self, name: &str, now: i64) {
        let Some(primary) = self.primaries.get_mut(name) else {
            return;
        };
        if !primary.failover.is_forced || primary.it.is_down {
            return;
        }
        let link = self.own.links.add(true, now);
        connect_commands(&mut self.own, primary, &Place::Primary, link, now);
        primary.failover.handover = Some(Handover {
            link,
            phase: Phase::Probing,
            sent_at: now,
            may_be_paused: false,
        });
        self.poll_handover(name, now);
    }

    /// Enforces the deadlines and requests INFO. Also runs in TILT mode, so that the primary is never left paused.
    pub(super) fn poll_handover(&mut self, name: &str, now: i64) {
        let failover = &self.primaries[name].failover;
        let Some(handover) = &failover.handover else {
            return;
        };
        let (link, phase, sent_at) = (handover.link, handover.phase, handover.sent_at);
        // A clock that has jumped back counts as a timeout.
        let has_passed = |since: i64, ms: i64| !(0..=ms).contains(&(now - since));
        let is_promoted = failover.step >= Step::Reconfigure;
        if self.own.links.get(link).is_broken()
            || is_promoted && has_passed(failover.step_since, RESPONSE_MS)
        {
            self.skip_handover(name, "the connection to the primary was lost");
            self.end_handover(name);
            return;
        }
        match phase {
            Phase::Probing if has_passed(sent_at, RESPONSE_MS) => {
                self.skip_handover(name, "the primary does not respond");
            }
            Phase::CatchingUp if has_passed(sent_at, CATCH_UP_MS) => {
                self.skip_handover(name, "it did not complete in time");
            }
            Phase::Promoting if !is_promoted => {
                if has_passed(sent_at, PAUSE_MS) {
                    self.unpause_primary(name);
                }
            }
            Phase::Demoting => {}
            _ if is_waiting(&self.own, link, Asked::HandoverInfo, &who(name)) => {}
            _ => {
                let request = [self.primaries[name].command("INFO"), "replication"];
                self.own.ask(link, &request, Asked::HandoverInfo, who(name));
            }
        }
    }

    /// Handles the old primary's reply to INFO.
    pub(super) fn on_handover_info(&mut self, name: &str, value: &Value, now: i64) {
        let Some(text) = value.bulk() else {
            self.skip_handover(name, "the primary rejects INFO");
            return;
        };
        let info = Info::read(&String::from_utf8_lossy(text));
        let Some(handover) = self.handover(name) else {
            return;
        };
        handover.may_be_paused &= info.is_failing_over;
        match handover.phase {
            Phase::Probing => self.request_handover(name, &info, now),
            Phase::CatchingUp if info.is_failing_over => {}
            Phase::CatchingUp if info.is_replica => handover.phase = Phase::Promoting,
            Phase::CatchingUp => self.skip_handover(name, "the primary rejected or aborted it"),
            Phase::Promoting => self.demote(name, &info),
            Phase::Demoting => {}
        }
        if self.own.tilt_since.is_none() {
            self.fail_over(name, now);
        }
    }

    fn request_handover(&mut self, name: &str, info: &Info, now: i64) {
        let promoted = self.primaries[name].promoted();
        // FAILOVER needs the host exactly as the primary lists it, which may be a name.
        let target = promoted.map(|replica| replica.it.address.clone());
        let target = target.and_then(|address| {
            let mut listed = info.replicas.iter();
            listed.find(|(host, port)| self.is_at(&address, host, *port))
        });
        let (Some((host, port)), Some(handover)) = (target, self.handover(name)) else {
            self.skip_handover(name, "the replica is not connected to the primary");
            return;
        };
        (handover.phase, handover.sent_at) = (Phase::CatchingUp, now);
        handover.may_be_paused = true;
        let link = handover.link;
        let (port, timeout) = (port.to_string(), PAUSE_MS.to_string());
        let command = self.primaries[name].command("FAILOVER");
        let request = [command, "TO", host, &port, "TIMEOUT", &timeout];
        self.own.ask(link, &request, Asked::Nothing, who(name));
    }

    /// Lets the promotion proceed although the replica may not have caught up.
    fn skip_handover(&mut self, name: &str, reason: &str) {
        if let Some(handover) = self.handover(name).filter(|it| it.delays_promotion()) {
            handover.phase = Phase::Promoting;
            let text = format!(
                "No coordinated handover for '{name}': {reason}. Promoting the replica anyway; \
                 writes that it has not received are lost."
            );
            self.own.log(Level::Warning, text);
        }
    }

    /// Reconfigures the old primary as a replica, once the promotion is confirmed.
    fn demote(&mut self, name: &str, info: &Info) {
        let primary = &self.primaries[name];
        if primary.failover.step < Step::Reconfigure {
            return;
        }
        let to = primary.current_address().clone();
        if let Some(handover) = self.handover(name) {
            handover.phase = Phase::Demoting;
            let link = handover.link;
            self.send_role(link, &who(name), Some(&to), info.is_failing_over);
        }
    }

    /// Aborts our FAILOVER. Its TIMEOUT is not enough: that does not apply while the primary connects to the replica.
    fn unpause_primary(&mut self, name: &str) {
        if let Some(handover) = self.handover(name).filter(|it| it.may_be_paused) {
            handover.may_be_paused = false;
            let link = handover.link;
            let request = [self.primaries[name].command("FAILOVER"), "ABORT"];
            self.own.ask(link, &request, Asked::Nothing, who(name));
        }
    }

    /// Ends the handover, if any, and closes its connection.
    pub(super) fn end_handover(&mut self, name: &str) {
        self.unpause_primary(name);
        let primary = self.primaries.get_mut(name);
        if let Some(handover) = primary.and_then(|primary| primary.failover.handover.take()) {
            self.own.release(handover.link);
        }
    }
}
