//! Agreement that a primary is down, and the election of the Sentinel that replaces it.
//!
//! A Sentinel votes once in each epoch, and its vote is on disk before it is sent. So at most one Sentinel can have the
//! votes of a majority in an epoch, whichever messages are lost or late.

use std::collections::BTreeMap;

use super::link::{Asked, Place, Who};
use super::own::Level;
use super::primary::Step;
use super::state::Sentinel;
use slotwise_foundation::resp::value::Value;

/// Upper bound of the random delay between the attempts of several Sentinels, in milliseconds.
const APART_MS: u64 = 1000;
/// How long this Sentinel waits for each one with a lower id, which may begin first. Two that begin together may both
/// miss the majority.
const TURN_MS: i64 = 75;

impl Sentinel {
    /// Checks whether enough Sentinels say that the primary is down.
    pub(super) fn count_down(&mut self, name: &str, now: i64) {
        let primary = &self.primaries[name];
        let others = primary.peers.values().filter(|peer| peer.says_down).count() as u32;
        let count = others + 1;
        let is_down = primary.it.is_down && count >= primary.quorum;
        if is_down == primary.is_agreed_down {
            return;
        }
        if is_down {
            let text = format!("#quorum {count}/{}", primary.quorum);
            self.own.event_of(Level::Warning, "+odown", primary, &text);
        } else {
            self.own.event_of(Level::Warning, "-odown", primary, "");
        }
        if let Some(primary) = self.primaries.get_mut(name) {
            primary.is_agreed_down = is_down;
            if is_down {
                (primary.agreed_since, primary.failover.turn_since) = (now, now);
            }
        }
    }

    /// Asks the other Sentinels whether the primary is down, and for their votes once this one wants to lead a failover.
    pub(super) fn ask_others(&mut self, name: &str, at_once: bool, now: i64) {
        let Some(primary) = self.primaries.get_mut(name) else {
            return;
        };
        let ask_ms = self.own.periods.ask;
        let mut whom = Vec::new();
        for (id, peer) in &mut primary.peers {
            let silent = now - peer.said_at;
            if silent > ask_ms.saturating_mul(5) {
                (peer.says_down, peer.vote) = (false, None);
            }
            if primary.it.is_down && (at_once || silent >= ask_ms) {
                whom.push((id.clone(), peer.it.link));
            }
        }
        let primary = &self.primaries[name];
        let address = &primary.it.address;
        let host = address.shown(self.own.announce_hostnames).to_owned();
        let port = address.port.to_string();
        let epoch = self.own.current_epoch.to_string();
        let wants = match primary.fails_over() {
            true => self.own.id.clone(),
            false => "*".to_owned(),
        };
        let command = "is-master-down-by-addr";
        for (id, link) in whom {
            let who = Who {
                primary: name.to_owned(),
                place: Place::Sentinel(id),
            };
            let open = self.own.links.get(link).commands.as_ref();
            let asked = open.is_some_and(|open| {
                let mut waiting = open.waiting.iter();
                waiting.any(|(what, whom)| *what == Asked::Vote && *whom == who)
            });
            if asked && !at_once {
                continue;
            }
            let sentinel = primary.command("SENTINEL");
            let words = [sentinel, command, &host, &port, &epoch, &wants];
            self.own.ask(link, &words, Asked::Vote, who);
        }
    }

    /// Another Sentinel has answered whether the primary is down, and perhaps with its vote.
    pub(super) fn on_vote(&mut self, who: &Who, value: &Value, now: i64) {
        let Value::Array(words) = value else {
            return;
        };
        let [Value::Integer(is_down), leader, Value::Integer(epoch)] = &words[..] else {
            return;
        };
        let (Some(leader), Place::Sentinel(id)) = (leader.bulk(), &who.place) else {
            return;
        };
        let primary = self.primaries.get_mut(&who.primary);
        let Some(peer) = primary.and_then(|primary| primary.peers.get_mut(id)) else {
            return;
        };
        peer.said_at = now;
        peer.says_down = *is_down == 1;
        if leader != b"*" {
            let leader = String::from_utf8_lossy(leader).into_owned();
            let epoch = *epoch as u64;
            if peer.vote_epoch != epoch {
                let text = format!("{id} voted for {leader} {epoch}");
                self.own.log(Level::Notice, text);
            }
            (peer.vote, peer.vote_epoch) = (Some(leader), epoch);
        }
        if self.own.tilt_since.is_none() {
            // This may have been the last answer that was missing: do not wait for the next tick.
            self.count_down(&who.primary, now);
            if self.begin_failover_if_due(&who.primary, now) {
                self.ask_others(&who.primary, true, now);
            }
            self.fail_over(&who.primary, now);
        }
    }

    /// Votes for `candidate` in `epoch`, unless this Sentinel has voted in it. Returns its vote, and the epoch of that.
    pub(super) fn vote(
        &mut self,
        name: &str,
        epoch: u64,
        candidate: &str,
        now: i64,
    ) -> (Option<String>, u64) {
        if epoch > self.own.current_epoch {
            self.own.current_epoch = epoch;
            self.own.save();
            self.own.say_epoch(&self.primaries[name]);
        }
        let current = self.own.current_epoch;
        let apart = self.own.random.below(APART_MS) as i64;
        let primary = self
            .primaries
            .get_mut(name)
            .expect("the caller has found it");
        if primary.vote_epoch < epoch && current <= epoch {
            primary.vote = Some(candidate.to_owned());
            primary.vote_epoch = current;
            if !candidate.eq_ignore_ascii_case(&self.own.id) {
                // The candidate gets time for its failover.
                primary.failover.tried_at = now + apart;
            }
            self.own.save();
            let text = format!("{candidate} {current}");
            let primary = &self.primaries[name];
            self.own
                .say(Level::Warning, "+vote-for-leader", Some(primary), text);
        }
        let primary = &self.primaries[name];
        (primary.vote.clone(), primary.vote_epoch)
    }

    /// The leader of the failover of `epoch`: the Sentinel with the votes of a majority of all known ones, and of the quorum.
    pub(super) fn leader(&mut self, name: &str, epoch: u64, now: i64) -> Option<String> {
        let primary = &self.primaries[name];
        let (voters, quorum) = (primary.peers.len() + 1, primary.quorum as usize);
        let mut votes: BTreeMap<String, usize> = BTreeMap::new();
        for peer in primary.peers.values() {
            if let Some(vote) = &peer.vote
                && peer.vote_epoch == self.own.current_epoch
            {
                *votes.entry(vote.clone()).or_default() += 1;
            }
        }
        let most = |votes: &BTreeMap<String, usize>| {
            let most = votes.iter().max_by_key(|(_, count)| **count);
            most.map(|(id, count)| (id.clone(), *count))
        };
        // This Sentinel votes like the others, or for itself if there are no votes.
        let candidate = most(&votes).map_or_else(|| self.own.id.clone(), |(id, _)| id);
        if let (Some(vote), voted) = self.vote(name, epoch, &candidate, now)
            && voted == epoch
        {
            *votes.entry(vote).or_default() += 1;
        }
        let (leader, count) = most(&votes)?;
        (count > voters / 2 && count >= quorum).then_some(leader)
    }

    /// SENTINEL IS-MASTER-DOWN-BY-ADDR: whether the primary at this address is down, and this Sentinel's vote if one is
    /// asked for.
    pub(super) fn is_down_by_address(
        &mut self,
        host: &str,
        port: u16,
        epoch: u64,
        candidate: &str,
        now: i64,
    ) -> (bool, Option<String>, u64) {
        let names = self.own.resolve_hostnames;
        let outside = self.outside.as_mut();
        let address = super::Address::resolve(host, port, names, outside)
            .unwrap_or_else(|| super::Address::unresolved(host, port));
        let mut all = self.primaries.values();
        let Some(primary) = all.find(|primary| primary.it.address.is_same(&address)) else {
            return (false, None, 0);
        };
        let is_down = self.own.tilt_since.is_none() && primary.it.is_down;
        if candidate == "*" {
            return (is_down, None, 0);
        }
        let name = primary.name.clone();
        let (vote, voted) = self.vote(&name, epoch, candidate, now);
        (is_down, vote, voted)
    }

    /// Begins a failover if enough Sentinels say that the primary is down and there was no recent attempt.
    pub(super) fn begin_failover_if_due(&mut self, name: &str, now: i64) -> bool {
        let Some(primary) = self.primaries.get_mut(name) else {
            return false;
        };
        if !primary.is_agreed_down || primary.failover.step != Step::None {
            return false;
        }
        let pause_ms = primary.failover_timeout_ms.saturating_mul(2);
        let may_begin = primary.failover.tried_at.saturating_add(pause_ms);
        if now < may_begin && primary.failover.tried_at != 0 {
            if primary.failover.delay_logged != primary.failover.tried_at {
                primary.failover.delay_logged = primary.failover.tried_at;
                self.own.act(super::Action::LogDelay(may_begin));
            }
            return false;
        }
        let first = primary
            .peers
            .iter()
            .filter(|(id, peer)| **id < self.own.id && !peer.it.is_down);
        if now - primary.failover.turn_since < TURN_MS * first.count() as i64 {
            return false;
        }
        self.begin_failover(name, now);
        true
    }

    /// Whether the votes of `epoch` are split: all reachable Sentinels have voted, they would be enough, and no
    /// candidate has a majority.
    pub(super) fn is_split(&self, name: &str, epoch: u64) -> bool {
        let primary = &self.primaries[name];
        let there = primary.peers.values().filter(|peer| !peer.it.is_down);
        let mut votes = vec![(&primary.vote, primary.vote_epoch)];
        votes.extend(there.map(|peer| (&peer.vote, peer.vote_epoch)));
        let have_all = votes
            .iter()
            .all(|(vote, voted)| vote.is_some() && *voted == epoch);
        let enough = primary.peers.len().div_ceil(2) + 1;
        have_all
            && votes.len() >= enough.max(primary.quorum as usize)
            && votes.iter().any(|(vote, _)| *vote != votes[0].0)
    }

    /// Begins a failover in a new epoch, in which this Sentinel wants to be the leader.
    pub(super) fn begin_failover(&mut self, name: &str, now: i64) {
        self.own.current_epoch = self.own.current_epoch.saturating_add(1);
        self.own.save();
        let apart = self.own.random.below(APART_MS) as i64;
        let primary = self
            .primaries
            .get_mut(name)
            .expect("the caller has found it");
        let failover = &mut primary.failover;
        (failover.step, failover.step_since) = (Step::WaitStart, now);
        failover.epoch = self.own.current_epoch;
        failover.tried_at = now + apart;
        let primary = &self.primaries[name];
        self.own.say_epoch(primary);
        self.own
            .event_of(Level::Warning, "+try-failover", primary, "");
    }
}
