//! CLUSTER: the subcommands that the control core answers.
//!
//! A subcommand that changes something is answered when nodes.conf is saved and all cores have the new map, so that the
//! client can rely on the reply. Changes of slots that a client sends together are saved and published once for all of them: a
//! save waits for the disk, and a pipeline may move thousands of slots.
//!
//! A subcommand that depends on whether there are keys has them counted first. From before the count until the cores have the
//! new map, all cores hold writes back. Otherwise a client could write a key after the count, and the key would stay on this node
//! when its slot has gone to another one.

use crate::cluster::setslot::{can_replicate_setslot, propagate_setslot, replicates_first};
use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::state::Failover;
use slotwise_cluster::{Cluster, SlotSet, render};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::{ClusterAsk, Replicated};
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk, CoreMessage};

use super::setslot::{self, Changes};
use super::{BUS_PORT_OFFSET, Bus, migration, rebalance};

/// Marks the tickets of questions to the cores about their keys.
const COUNT: u64 = 1 << 61;
/// Marks the tickets of pauses that precede such a question.
const HOLD: u64 = 1 << 60;

pub(super) type Asker = (u16, u64);

/// A question to cores about their keys, and the answers so far.
pub(super) struct Counting {
    missing: usize,
    keys: usize,
    asker: Option<Asker>,
    wanted: Wanted,
    /// The cores hold writes back for it.
    holds_writes: bool,
}

/// A question that is asked when no write runs on any core.
pub(super) struct Holding {
    ask: CoreAsk,
    wanted: Wanted,
    asker: Asker,
}

/// What the keys are counted for.
pub(super) enum Wanted {
    /// To run this subcommand.
    Command(Box<ClusterAsk>),
    /// To run these changes of slots; and the slots with keys found so far.
    Changes(Vec<ClusterAsk>, Box<SlotSet>),
    /// To validate these changes before they are replicated; and the slots with keys found so far.
    Replicate(Changes, Box<SlotSet>),
    /// To find out at start which slots have keys.
    Adopt(Box<SlotSet>),
}

/// Whether the argument at this place is this word.
pub(super) fn is_word(ask: &ClusterAsk, at: usize, word: &str) -> bool {
    let arg = ask.args.get(at);
    arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// The slot to which SETSLOT ... NODE gives an owner; `None` for other subcommands.
pub(super) fn slot_given(ask: &ClusterAsk) -> Option<Slot> {
    let gives = is_word(ask, 1, "SETSLOT") && is_word(ask, 3, "NODE") && ask.args.len() >= 5;
    gives.then(|| slot(&ask.args[2]).ok())?
}

/// The slot of a SETSLOT ... STABLE that depends on its keys.
fn slot_closed(cluster: &Cluster, ask: &ClusterAsk) -> Option<Slot> {
    let closes = cluster.is_lossless() && is_word(ask, 1, "SETSLOT") && is_word(ask, 3, "STABLE");
    closes.then(|| slot(&ask.args[2]).ok())?
}

/// Which keys a subcommand needs to have counted: `Some(None)` for all, or those of one slot.
fn keys_needed(cluster: &Cluster, ask: &ClusterAsk) -> Option<Option<Slot>> {
    if let Some(slot) = slot_closed(cluster, ask) {
        return Some(Some(slot));
    }
    if let Some(slot) = slot_given(ask) {
        // Only the node that a slot leaves may hold keys of it: the others need not ask their cores.
        return cluster.members().may_hold_keys(slot).then_some(Some(slot));
    }
    let words = ["FLUSHSLOTS", "REPLICATE", "RESET"];
    let of_all = words.iter().any(|word| is_word(ask, 1, word));
    of_all.then_some(None)
}

/// A slot's number as ADDSLOTS and SETSLOT take it.
pub(super) fn slot(text: &[u8]) -> Result<Slot, ErrorReply> {
    let number = parse_i64(text).and_then(|number| usize::try_from(number).ok());
    let number = number.filter(|number| *number < SLOTS);
    let number = number.ok_or(ErrorReply::INVALID_SLOT)?;
    Ok(number as Slot)
}

/// The reply of a subcommand that only changes something.
const OK: &[u8] = b"+OK\r\n";

fn answer_of(outcome: Result<Vec<u8>, ErrorReply>) -> CoreAnswer {
    match outcome {
        Ok(reply) => CoreAnswer::Reply(reply),
        Err(error) => CoreAnswer::Failed(error.as_bytes().to_vec()),
    }
}

impl Bus {
    /// CLUSTER.
    pub fn on_cluster_ask(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asker: Asker,
        ask: ClusterAsk,
    ) {
        if ask.in_transaction
            && (is_word(&ask, 1, "DELSLOTS")
                || is_word(&ask, 1, "DELSLOTSRANGE")
                || !ask.is_continued)
        {
            self.cluster.defer_claims(steady_ms(), ask.is_continued);
        }
        if let Some(reply) = self.cached_reply(cx, replication, &ask) {
            self.defer(cx, move |bus, cx| {
                bus.answer_with_map(cx, asker, CoreAnswer::Reply(reply))
            });
            return;
        }
        if ask.from_primary && is_word(&ask, 1, "FAILOVER") {
            self.on_failover_of_primary(&ask);
            return cx.answer(asker.0, asker.1, CoreAnswer::Done);
        }
        if ask.from_primary && is_word(&ask, 1, "SETSLOT") {
            self.set_slot_of_primary(&ask);
            return cx.answer(asker.0, asker.1, CoreAnswer::Done);
        }
        if rebalance::is_manual_migration(&ask) {
            self.cluster
                .with_rebalancer(steady_ms(), |it, cx, jobs| it.yield_to_operator(cx, jobs));
        }
        match !self.cluster.is_lossless() && replicates_first(replication, &ask) {
            true => self.begin_replicated(cx, replication, Changes::one(asker, ask)),
            false => self.run_ask(cx, replication, asker, ask),
        }
    }

    /// Runs a subcommand, after counting the keys that it depends on.
    pub(super) fn run_ask(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asker: Asker,
        ask: ClusterAsk,
    ) {
        let Some(slot) = keys_needed(&self.cluster, &ask) else {
            let answer = answer_of(self.run_cluster(cx, replication, &ask, 0));
            return self.finish_cluster(cx, replication, asker, answer);
        };
        if ask.in_transaction {
            // The transaction holds all shards until they have the new map, and has counted the keys itself.
            let answer = answer_of(self.run_cluster(cx, replication, &ask, ask.held_keys));
            return self.finish_cluster(cx, replication, asker, answer);
        }
        let cluster = &self.cluster;
        let gains_keys = !cluster.me().is_replica()
            && slot.is_none_or(|slot| cluster.members().may_gain_keys(slot));
        let wanted = Wanted::Command(Box::new(ask.clone()));
        let count = CoreAsk::CountKeys(slot);
        match gains_keys {
            true => self.hold_writes_and_count(cx, count, wanted, asker),
            false => self.count_keys(cx, count, wanted, Some(asker), false),
        }
    }

    /// Changes of slots that a client has sent together.
    pub fn on_cluster_changes(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asker: Asker,
        asks: Vec<ClusterAsk>,
    ) {
        if asks.iter().any(rebalance::is_manual_migration) {
            self.cluster
                .with_rebalancer(steady_ms(), |it, cx, jobs| it.yield_to_operator(cx, jobs));
        }
        match !self.cluster.is_lossless()
            && asks.iter().any(|ask| replicates_first(replication, ask))
        {
            true => self.begin_replicated(cx, replication, Changes::pipelined(asker, asks)),
            false => self.run_asks(cx, replication, asker, asks),
        }
    }

    /// Runs changes of slots, after counting the keys that they depend on.
    pub(super) fn run_asks(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asker: Asker,
        asks: Vec<ClusterAsk>,
    ) {
        // An earlier change may make this node the owner of a slot that a later one gives away. So the cores are asked even
        // if no slot with keys is given away now.
        let needs_keys = |ask| {
            slot_given(ask)
                .or(slot_closed(&self.cluster, ask))
                .is_some()
        };
        if self.cluster.me().is_replica() || !asks.iter().any(needs_keys) {
            let answer = self.run_changes(cx, replication, &asks, &SlotSet::default());
            return self.finish_cluster(cx, replication, asker, answer);
        }
        let mut given = asks.iter().filter_map(slot_given);
        let gains_keys = given.any(|slot| self.cluster.members().may_gain_keys(slot));
        let wanted = Wanted::Changes(asks, Box::default());
        let count = CoreAsk::SlotsWithKeys;
        match gains_keys {
            true => self.hold_writes_and_count(cx, count, wanted, asker),
            false => self.count_keys(cx, count, wanted, Some(asker), false),
        }
    }

    /// Runs changes of slots, each of which sees those before it. One that fails does not stop the others.
    fn run_changes(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asks: &[ClusterAsk],
        with_keys: &SlotSet,
    ) -> CoreAnswer {
        let mut run = |(at, ask)| {
            let slot = slot_given(ask).or(slot_closed(&self.cluster, ask));
            let has_keys = slot.is_some_and(|slot| with_keys.contains(slot));
            let outcome = self.run_cluster(cx, replication, ask, usize::from(has_keys));
            self.lossless.tickets.extend(
                self.cluster
                    .with_lossless(|it, _| it.take_ticket())
                    .map(|ticket| (ticket, at)),
            );
            answer_of(outcome)
        };
        CoreAnswer::Each(asks.iter().enumerate().map(&mut run).collect())
    }

    /// Ends the turn in which subcommands have run, and answers when all cores have the new map.
    fn finish_cluster(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asker: Asker,
        answer: CoreAnswer,
    ) {
        let Some(answer) = self.hold_for_record(asker, answer) else {
            return self.end_turn(cx, replication);
        };
        self.commit(cx, replication, move |bus, cx, round| match round {
            // With one core there is nothing to wait for: it reads its mail in order, so it has the map before the answer.
            Some(round) if cx.links.shards() > 1 => cx.answer_after(round, asker, answer),
            _ => bus.answer_with_map(cx, asker, answer),
        });
    }

    /// Has all cores hold writes back, and asks them about their keys when no write runs any more.
    fn hold_writes_and_count(
        &mut self,
        cx: &mut Context,
        ask: CoreAsk,
        wanted: Wanted,
        asker: Asker,
    ) {
        self.next_count += 1;
        let ticket = HOLD | self.next_count;
        self.holding.insert(ticket, Holding { ask, wanted, asker });
        cx.hold_writes();
        cx.pause_cores(ticket);
    }

    /// Asks the cores about their keys: all of them, or the one to which the slot belongs.
    pub(super) fn count_keys(
        &mut self,
        cx: &mut Context,
        ask: CoreAsk,
        wanted: Wanted,
        asker: Option<Asker>,
        holds_writes: bool,
    ) {
        self.next_count += 1;
        let ticket = COUNT | self.next_count;
        let shards = cx.links.shards();
        let cores = match &ask {
            CoreAsk::CountKeys(Some(slot)) => {
                let owner = usize::from(*slot) % shards;
                owner..owner + 1
            }
            _ => 0..shards,
        };
        self.counting.insert(
            ticket,
            Counting {
                missing: cores.len(),
                keys: 0,
                asker,
                wanted,
                holds_writes,
            },
        );
        // The cores must count under the latest slot map.
        self.defer(cx, move |_, cx| {
            for core in cores {
                let ask = CoreMessage::Ask {
                    from: shards as u16,
                    ticket,
                    ask: ask.clone(),
                };
                cx.tell_core(core, ask);
            }
        });
    }

    /// A core has counted, or all of them hold writes back; false if this answers something else.
    pub fn on_answer(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        ticket: u64,
        answer: &CoreAnswer,
    ) -> bool {
        if let CoreAnswer::Loads(part) = answer {
            if let Some(loads) = self.meter.on_measured(cx, part) {
                self.cluster.with_rebalancer(steady_ms(), |it, cx, jobs| {
                    it.slots_measured(cx, jobs, loads)
                });
            }
            return true;
        }
        if self.migration.on_drained(cx, ticket) {
            return true;
        }
        if let Some(Holding { ask, wanted, asker }) = self.holding.remove(&ticket) {
            self.count_keys(cx, ask, wanted, Some(asker), true);
            return true;
        }
        let Some(counting) = self.counting.get_mut(&ticket) else {
            return false;
        };
        counting.missing -= 1;
        match (answer, &mut counting.wanted) {
            (CoreAnswer::Count(keys), _) => counting.keys += keys,
            (
                CoreAnswer::Slots(slots),
                Wanted::Adopt(all) | Wanted::Changes(_, all) | Wanted::Replicate(_, all),
            ) => {
                for slot in slots.iter() {
                    all.insert(slot);
                }
            }
            _ => {}
        }
        if counting.missing > 0 {
            return true;
        }
        let Some(counting) = self.counting.remove(&ticket) else {
            return true;
        };
        let Counting {
            keys,
            asker,
            wanted,
            holds_writes,
            ..
        } = counting;
        match wanted {
            Wanted::Adopt(slots) => {
                let lost = self.lost_at_startup.take().unwrap_or_default();
                let slots = slots.iter().filter(|slot| !lost.contains(*slot));
                self.cluster.adopt_keys(steady_ms(), &slots.collect());
            }
            Wanted::Replicate(changes, with_keys) => {
                self.replicate_changes(cx, replication, changes, &with_keys)
            }
            Wanted::Command(ask) => {
                let outcome = self.run_cluster(cx, replication, &ask, keys);
                if let Some(asker) = asker {
                    self.finish_cluster(cx, replication, asker, answer_of(outcome));
                }
            }
            Wanted::Changes(asks, with_keys) => {
                let answer = self.run_changes(cx, replication, &asks, &with_keys);
                if let Some(asker) = asker {
                    self.finish_cluster(cx, replication, asker, answer);
                }
            }
        }
        if holds_writes {
            self.defer(cx, |_, cx| cx.release_writes());
        }
        true
    }

    /// Runs a subcommand; `keys` is the number of keys that were counted for it.
    fn run_cluster(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        ask: &ClusterAsk,
        keys: usize,
    ) -> Result<Vec<u8>, ErrorReply> {
        let args: Vec<&[u8]> = ask.args.iter().map(Vec::as_slice).collect();
        let name = args[1].to_ascii_uppercase();
        let (now, cluster) = (steady_ms(), &mut self.cluster);
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, ask.resp3);
        let is = |at: usize, word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
        if let Some(outcome) = migration::run_subcommand(cluster, &name, &args, &mut reply) {
            return outcome.map(|()| out);
        }
        match &name[..] {
            b"ADDSLOTS" => cluster.add_slots(now, &singles(&args[2..])?)?,
            b"DELSLOTS" => cluster.del_slots(now, &singles(&args[2..])?)?,
            b"ADDSLOTSRANGE" => cluster.add_slots(now, &ranges(&args, "addslotsrange")?)?,
            b"DELSLOTSRANGE" => cluster.del_slots(now, &ranges(&args, "delslotsrange")?)?,
            b"FLUSHSLOTS" => cluster.flush_slots(now, keys > 0)?,
            b"SETSLOT" => {
                // When redis-cli moves away the last slot of a node, that node may have become a replica and be
                // loading. redis-cli continues if it gets this error, so it comes first.
                if cluster.me().is_replica() {
                    return Err(ErrorReply::SETSLOT_ON_REPLICA);
                }
                if cx.server.persistence.loading.blocks_data() {
                    return Err(ErrorReply::LOADING);
                }
                let request = setslot::parse(ask, keys)?;
                if ask.replication == Replicated::TimedOut && request.timeout_ms.is_some() {
                    return Err(ErrorReply::NO_REPLICAS);
                }
                cluster.set_slot(now, request.slot, request.action)?;
                if ask.replication == Replicated::No
                    && !cluster.is_lossless()
                    && can_replicate_setslot(cx, replication)
                {
                    propagate_setslot(cx, replication, ask);
                }
            }
            b"BUMPEPOCH" => {
                let (moved, epoch) = cluster.bump(now);
                let word = if moved { "BUMPED" } else { "STILL" };
                reply.simple(&format!("{word} {epoch}"));
                return Ok(out);
            }
            b"SET-CONFIG-EPOCH" => {
                let epoch = parse_i64(args[2]).ok_or(ErrorReply::NOT_INTEGER)?;
                cluster.set_config_epoch(now, epoch)?;
            }
            b"SAVECONFIG" => cluster.save_config(now),
            b"MEET" if args.len() <= 5 => {
                let port = parse_i64(args[3]).ok_or_else(|| ErrorReply::meet_port(args[3]))?;
                let bus_port = match args.get(4) {
                    Some(text) => parse_i64(text).ok_or_else(|| ErrorReply::meet_bus_port(text))?,
                    None => port.saturating_add(BUS_PORT_OFFSET.into()),
                };
                cluster.meet(now, args[2], args[3], port, bus_port)?;
            }
            b"FORGET" => cluster.forget_node(now, args[2])?,
            b"REPLICATE" => cluster.replicate(now, args[2], keys > 0)?,
            b"FAILOVER" if args.len() <= 3 => {
                let how = match args.len() {
                    2 => Failover::Plain,
                    _ if is(2, "FORCE") => Failover::Force,
                    _ if is(2, "TAKEOVER") => Failover::Takeover,
                    _ => return Err(ErrorReply::SYNTAX),
                };
                cluster.failover(now, how)?;
            }
            b"RESET" if args.len() <= 3 => {
                let is_hard = match args.len() {
                    2 => false,
                    _ if is(2, "HARD") => true,
                    _ if is(2, "SOFT") => false,
                    _ => return Err(ErrorReply::SYNTAX),
                };
                cluster.reset(now, is_hard, keys > 0)?;
            }
            b"COUNT-FAILURE-REPORTS" => {
                reply.count(cluster.failure_reports(now, args[2])?);
                return Ok(out);
            }
            b"REBALANCE" => {
                return rebalance::run(cluster, now, &args[2..], &mut reply).map(|()| out);
            }
            b"MYID" => {
                reply.bulk(cluster.my_id().as_bytes());
                return Ok(out);
            }
            b"MYSHARDID" => {
                reply.bulk(cluster.me().shard_id.as_bytes());
                return Ok(out);
            }
            b"REPLICAS" | b"SLAVES" => {
                let lines = render::replicas(cluster, args[2], ask.transport)?;
                reply.array(lines.len());
                lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
                return Ok(out);
            }
            b"INFO" => {
                reply.verbatim("txt", self.info(replication).as_bytes());
                return Ok(out);
            }
            b"LINKS" => {
                render::links(&self.cluster, &mut reply, |link| self.usage(link));
                return Ok(out);
            }
            // These two are subcommands of DEBUG.
            b"DROP-CLUSTER-PACKET-FILTER" => {
                let kind = parse_i64(args[2]).ok_or(ErrorReply::NOT_INTEGER)?;
                self.dropped_kind = u16::try_from(kind).ok();
            }
            b"CLUSTERLINK" => {
                let (opened, accepted) = match args[3].to_ascii_lowercase().as_slice() {
                    b"to" => (true, false),
                    b"from" => (false, true),
                    b"all" => (true, true),
                    _ => return Err(ErrorReply::debug_link_direction(args[3])),
                };
                cluster.kill_links(now, args[4], opened, accepted)?;
            }
            _ => return Err(ErrorReply::subcommand_syntax(args[1], "CLUSTER")),
        }
        self.cache.clear();
        Ok(OK.to_vec())
    }
}

pub(super) fn published_keys(cx: &Context) -> usize {
    let cores = 0..cx.links.shards();
    let keys = cores.map(|core| cx.server.observatory.core(core).keys[0].get() as usize);
    keys.sum()
}

fn singles(args: &[&[u8]]) -> Result<Vec<(Slot, Slot)>, ErrorReply> {
    let slots = args.iter().map(|text| slot(text));
    slots.map(|slot| slot.map(|slot| (slot, slot))).collect()
}

fn ranges(args: &[&[u8]], name: &str) -> Result<Vec<(Slot, Slot)>, ErrorReply> {
    let (pairs, rest) = args[2..].as_chunks::<2>();
    if !rest.is_empty() {
        return Err(ErrorReply::wrong_arity(&format!("cluster|{name}")));
    }
    let pairs = pairs.iter();
    pairs
        .map(|[first, last]| Ok((slot(first)?, slot(last)?)))
        .collect()
}
