//! A failover, step by step: the election is won, a replica is chosen and becomes the primary, and the others follow it.
//!
//! It can be cancelled until the chosen replica reports that it is a primary. After that it is always completed.

use super::address::Address;
use super::handover::Handover;
use super::instance::{Kind, Reconfigured, Replica};
use super::link::{Asked, Place, Who};
use super::own::Level;
use super::primary::{Primary, Step};
use super::state::Sentinel;
use super::watch::{ask_info, is_waiting};
use slotwise_foundation::resp::value::Value;

impl Sentinel {
    /// Continues a failover as far as possible.
    pub(super) fn fail_over(&mut self, name: &str, now: i64) {
        loop {
            let step = self.primaries[name].failover.step;
            match step {
                Step::None | Step::UpdateConfig => {}
                Step::WaitStart => self.wait_for_election(name, now),
                Step::SelectReplica => self.select_replica(name, now),
                Step::SendPromotion => self.send_promotion(name, now),
                Step::WaitPromotion => self.wait_for_promotion(name, now),
                Step::Reconfigure => self.reconfigure(name, now),
            }
            if self.primaries[name].failover.step <= step {
                return;
            }
        }
    }

    fn enter(&mut self, name: &str, step: Step, now: i64) {
        let primary = self.primaries.get_mut(name);
        let failover = &mut primary.expect("the caller has found it").failover;
        (failover.step, failover.step_since) = (step, now);
    }

    fn wait_for_election(&mut self, name: &str, now: i64) {
        let epoch = self.primaries[name].failover.epoch;
        let leader = self.leader(name, epoch, now);
        let primary = &self.primaries[name];
        if leader.as_ref() != Some(&self.own.id) && !primary.failover.is_forced {
            let patience = self.own.periods.election.min(primary.failover_timeout_ms);
            if leader.is_none() && self.is_split(name, epoch) {
                // The candidates try again, one after the other.
                self.give_up(name, "-failover-abort-not-elected", now);
                let primary = self.primaries.get_mut(name);
                let failover = &mut primary.expect("the caller has found it").failover;
                (failover.tried_at, failover.turn_since) = (0, now);
            } else if now - primary.failover.tried_at > patience {
                self.give_up(name, "-failover-abort-not-elected", now);
            }
            return;
        }
        self.own
            .event_of(Level::Warning, "+elected-leader", primary, "");
        if self.own.crash_after_election {
            self.crash();
            return;
        }
        self.enter(name, Step::SelectReplica, now);
        let primary = &self.primaries[name];
        let event = "+failover-state-select-slave";
        self.own.event_of(Level::Warning, event, primary, "");
    }

    fn select_replica(&mut self, name: &str, now: i64) {
        if self.waits_for_info(name, now) {
            return;
        }
        let Some(key) = self.best_replica(name, now) else {
            self.give_up(name, "-failover-abort-no-good-slave", now);
            return;
        };
        let primary = &self.primaries[name];
        let it = &primary.replicas[&key].it;
        self.own
            .event(Level::Warning, "+selected-slave", primary, it, "");
        self.replica(name, &key).is_promoted = true;
        self.enter(name, Step::SendPromotion, now);
        self.say_of_replica(name, &key, "+failover-state-send-slaveof-noone");
        if let Some(primary) = self.primaries.get_mut(name) {
            primary.failover.promoted = Some(key);
        }
        self.begin_handover(name, now);
    }

    /// Whether a replica that was asked for INFO when the primary went down has not answered yet. It has a second to do so.
    fn waits_for_info(&self, name: &str, now: i64) -> bool {
        let primary = &self.primaries[name];
        if !primary.it.is_down || now - primary.failover.step_since > self.own.periods.ping {
            return false;
        }
        primary.replicas.values().any(|replica| {
            let it = &replica.it;
            let is_there = !it.is_down && !self.own.links.get(it.link).is_broken();
            is_there && it.info_at < primary.it.down_since
        })
    }

    /// The replica that is to take over: the one with the lowest priority number, then the most data, then the lowest
    /// id. It must answer, must have sent INFO lately, and must not have lost its primary long before the Sentinels did.
    pub(super) fn best_replica(&self, name: &str, now: i64) -> Option<String> {
        let primary = &self.primaries[name];
        let periods = &self.own.periods;
        // Counted from its last answer: after a jump of the clock it may have been found to be down much later.
        let down_ms = match primary.it.is_down {
            true => now - self.own.links.get(primary.it.link).available_at,
            false => 0,
        };
        let link_down_max = down_ms.saturating_add(primary.down_after_ms.saturating_mul(10));
        // While the primary is down, INFO is requested every second.
        let info_max = match primary.it.is_down {
            true => periods.ping.saturating_mul(5),
            false => periods.info.saturating_mul(3),
        };
        let is_good = |replica: &Replica| {
            let link = self.own.links.get(replica.it.link);
            !replica.it.is_down
                && !link.is_broken()
                && now - link.available_at <= periods.ping.saturating_mul(5)
                && replica.priority != 0
                && now - replica.it.info_at <= info_max
                && replica.link_down_ms <= link_down_max
        };
        let good = primary
            .replicas
            .iter()
            .filter(|(_, replica)| is_good(replica));
        let best = good.min_by_key(|(_, replica)| {
            let runid = replica.it.runid.as_ref();
            (
                replica.priority,
                std::cmp::Reverse(replica.offset),
                runid.is_none(),
                runid.map(|runid| runid.to_ascii_lowercase()),
            )
        });
        best.map(|(key, _)| key.clone())
    }

    fn send_promotion(&mut self, name: &str, now: i64) {
        let primary = &self.primaries[name];
        let Some((key, promoted)) = promoted(primary) else {
            self.give_up(name, "-failover-abort-slave-timeout", now);
            return;
        };
        if self.own.links.get(promoted.it.link).is_broken() {
            if now - primary.failover.step_since > primary.failover_timeout_ms {
                self.give_up(name, "-failover-abort-slave-timeout", now);
            }
            return;
        }
        let handover = primary.failover.handover.as_ref();
        if !handover.is_some_and(Handover::delays_promotion) && self.follow(name, &key, None) {
            self.replica(name, &key).needs_role = self.primaries[name].failover.is_forced;
            self.say_of_replica(name, &key, "+failover-state-wait-promotion");
            self.enter(name, Step::WaitPromotion, now);
        }
    }

    /// Waits until the replica's INFO shows that it is a primary.
    fn wait_for_promotion(&mut self, name: &str, now: i64) {
        let primary = &self.primaries[name];
        if now - primary.failover.step_since > primary.failover_timeout_ms {
            self.give_up(name, "-failover-abort-slave-timeout", now);
        } else if let Some((key, replica)) = promoted(primary)
            && replica.needs_role
            && !is_waiting(&self.own, replica.it.link, Asked::Role, &who(name, &key))
        {
            self.follow(name, &key, None); // the connection was lost before the reply
        }
    }

    /// Tells the other replicas to follow the new primary, some at a time.
    fn reconfigure(&mut self, name: &str, now: i64) {
        let primary = &self.primaries[name];
        let Some((_, promoted)) = promoted(primary) else {
            return;
        };
        let to = promoted.it.address.clone();
        let is_busy = |replica: &&Replica| {
            matches!(
                replica.reconfigured,
                Reconfigured::Sent(_) | Reconfigured::InProgress
            )
        };
        let mut busy = primary.replicas.values().filter(is_busy).count() as i64;
        let parallel = primary.parallel_syncs;
        let keys: Vec<String> = primary.replicas.keys().cloned().collect();
        for key in keys {
            if busy >= parallel {
                break;
            }
            let replica = self.replica(name, &key);
            if replica.is_promoted || replica.reconfigured == Reconfigured::Done {
                continue;
            }
            let (link, state) = (replica.it.link, replica.reconfigured);
            match state {
                Reconfigured::Sent(at) if now - at > self.own.periods.reconfigure => {
                    // INFO will show later which primary it follows.
                    self.replica(name, &key).reconfigured = Reconfigured::Done;
                    self.say_of_replica(name, &key, "-slave-reconf-sent-timeout");
                }
                Reconfigured::No if self.is_same_process(name, &key, &to) => {
                    self.replica(name, &key).reconfigured = Reconfigured::Done;
                }
                Reconfigured::No
                    if !self.own.links.get(link).is_broken()
                        && self.follow(name, &key, Some(&to)) =>
                {
                    self.replica(name, &key).reconfigured = Reconfigured::Sent(now);
                    self.say_of_replica(name, &key, "+slave-reconf-sent");
                    busy += 1;
                }
                _ => {}
            }
        }
        self.end_if_done(name, &to, now);
    }

    /// The failover ends when all replicas that can be reached follow the new primary, or when its time is over.
    fn end_if_done(&mut self, name: &str, to: &Address, now: i64) {
        let primary = &self.primaries[name];
        if primary.failover.handover.is_some()
            || primary.promoted().is_none_or(|replica| replica.it.is_down)
        {
            return;
        }
        let is_left = |replica: &&Replica| {
            !replica.is_promoted
                && replica.reconfigured != Reconfigured::Done
                && !replica.it.is_down
        };
        let left = primary.replicas.values().filter(is_left).count();
        let late = now - primary.failover.step_since > primary.failover_timeout_ms;
        if left > 0 && !late {
            return;
        }
        if late {
            let event = "+failover-end-for-timeout";
            self.own.event_of(Level::Warning, event, primary, "");
        }
        let primary = &self.primaries[name];
        self.own
            .event_of(Level::Warning, "+failover-end", primary, "");
        self.enter(name, Step::UpdateConfig, now);
        if !late {
            return;
        }
        let replicas = self.primaries[name].replicas.iter();
        let untold = replicas.filter(|(_, replica)| {
            !replica.is_promoted && replica.reconfigured == Reconfigured::No
        });
        let untold: Vec<String> = untold.map(|(key, _)| key.clone()).collect();
        for key in untold {
            let link = self.replica(name, &key).it.link;
            if !self.own.links.get(link).is_broken() && self.follow(name, &key, Some(to)) {
                self.replica(name, &key).reconfigured = Reconfigured::Sent(now);
                self.say_of_replica(name, &key, "+slave-reconf-sent-be");
            }
        }
    }

    /// The failover is complete: watches the promoted replica as the primary from now on.
    pub(super) fn switch_to_promoted(&mut self, name: &str, now: i64) {
        let primary = &self.primaries[name];
        let to = match primary.promoted() {
            Some(replica) => replica.it.address.clone(),
            None => primary.it.address.clone(),
        };
        let (from, shown) = (
            self.own.place_of(&primary.it.address),
            self.own.place_of(&to),
        );
        let text = format!("{name} {from} {shown}");
        self.own
            .say(Level::Warning, "+switch-master", Some(primary), text);
        // A primary that already is a replica may have handed over for a Sentinel that died before the role was saved.
        let may_be_unsaved = primary.failover.is_forced || primary.it.role == Kind::Replica;
        let needs_role = may_be_unsaved && !primary.failover.is_demoted;
        let old = primary.it.address.key(self.own.announce_hostnames);
        self.change_primary(name, to, now);
        let primary = self.primaries.get_mut(name);
        if let Some(old) = primary.and_then(|primary| primary.replicas.get_mut(&old)) {
            old.needs_role = needs_role;
        }
    }

    /// Cancels a failover, which is only possible until the replica is a primary.
    fn give_up(&mut self, name: &str, event: &'static str, now: i64) {
        let primary = &self.primaries[name];
        debug_assert!(primary.failover.step <= Step::WaitPromotion);
        self.own.event_of(Level::Warning, event, primary, "");
        self.enter(name, Step::None, now);
        self.end_handover(name);
        let Some(primary) = self.primaries.get_mut(name) else {
            return;
        };
        primary.failover.is_forced = false;
        if let Some(key) = primary.failover.promoted.take()
            && let Some(replica) = primary.replicas.get_mut(&key)
        {
            (replica.is_promoted, replica.needs_role) = (false, false);
        }
    }

    /// Tells a replica which primary to follow, or to be a primary.
    pub(super) fn follow(&mut self, name: &str, key: &str, to: Option<&Address>) -> bool {
        if to.is_some_and(|to| self.is_same_process(name, key, to)) {
            return false;
        }
        let it = &self.primaries[name].replicas[key].it;
        self.send_role(it.link, &who(name, key), to, it.is_failing_over)
    }

    /// Whether a replica reports the run ID of the server at `to`, as when a name has an outdated address. It must not replicate itself.
    fn is_same_process(&self, name: &str, key: &str, to: &Address) -> bool {
        let primary = &self.primaries[name];
        let runid = &primary.replicas[key].it.runid;
        let promoted = primary.promoted().map(|replica| &replica.it);
        let mut targets = promoted.into_iter().chain([&primary.it]);
        runid.is_some() && targets.any(|it| it.address == *to && it.runid == *runid)
    }

    /// Sends the transaction that sets a server's role, saves it in the configuration file and disconnects the clients,
    /// so that they ask a Sentinel again. A FAILOVER in progress is aborted in the same transaction, which keeps the
    /// paused writes from running. Returns false if there is no connection.
    pub(super) fn send_role(
        &mut self,
        link: u64,
        who: &Who,
        to: Option<&Address>,
        is_failing_over: bool,
    ) -> bool {
        let primary = &self.primaries[&who.primary];
        let (host, port) = match to {
            Some(to) => (
                to.shown(self.own.announce_hostnames).to_owned(),
                to.port.to_string(),
            ),
            None => ("NO".to_owned(), "ONE".to_owned()),
        };
        let mut send = |request: &[&str]| self.own.ask(link, request, Asked::Nothing, who.clone());
        send(&[primary.command("MULTI")]);
        if is_failing_over {
            send(&[primary.command("FAILOVER"), "ABORT"]);
        }
        send(&[primary.command("SLAVEOF"), &host, &port]);
        send(&[primary.command("CONFIG"), "REWRITE"]);
        send(&[primary.command("CLIENT"), "KILL", "TYPE", "normal"]);
        send(&[primary.command("CLIENT"), "KILL", "TYPE", "pubsub"]);
        let exec = [primary.command("EXEC")];
        self.own.ask(link, &exec, Asked::Role, who.clone())
    }

    /// Handles the reply to the transaction of `send_role`. Errors are only logged; INFO shows the resulting role.
    pub(super) fn on_role(&mut self, who: &Who, value: &Value) {
        let Some((_, it)) = self.find(who) else {
            return;
        };
        let server = it.address.key(true);
        let replies = match value {
            Value::Array(replies) => replies,
            reply => std::slice::from_ref(reply),
        };
        for reply in replies {
            if let Value::Error(error) = reply {
                let text = format!(
                    "Error while reconfiguring {server}: {}",
                    error.escape_ascii()
                );
                self.own.log(Level::Warning, text);
            }
        }
        if let Place::Replica(key) = &who.place {
            self.replica(&who.primary, key).needs_role = false;
            // INFO triggers corrections, so requesting it after a rejected one would retry in a busy loop.
            if matches!(replies.first(), Some(Value::Status(_))) {
                ask_info(&mut self.own, &self.primaries[&who.primary], &who.place);
            }
        } else if let Some(primary) = self.primaries.get_mut(&who.primary) {
            primary.failover.is_demoted = true;
            self.end_handover(&who.primary);
        }
    }
}

fn who(name: &str, key: &str) -> Who {
    Who {
        primary: name.to_owned(),
        place: Place::Replica(key.to_owned()),
    }
}

/// The replica that takes over, with its key.
fn promoted(primary: &Primary) -> Option<(String, &Replica)> {
    let key = primary.failover.promoted.as_ref()?;
    Some((key.clone(), primary.replicas.get(key)?))
}
