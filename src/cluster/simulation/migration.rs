//! Atomic slot migration in the simulated cluster, with one fault at a chosen stage.
//!
//! This file stands in for the driver and the data cores. The migrating slot holds one counter, which survives a crash and is
//! replicated at once. A client on the majority side increments it wherever writes are accepted, and must always find the value
//! that it was last acknowledged. In the end the slot has one owner, and no other replica group has a copy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::migration::{
    ChannelId, Dialect, Direction, Event, Limits, Message, Outcome, Progress, Stage, Step, Ticket,
};
use super::super::state::{Cluster, Failover};
use super::super::{NodeId, SlotSet};
use super::scenarios::{cluster_after, settings};
use super::world::World;
use super::{Seed, seeds};
use slotwise_foundation::base::slot::Slot;

const SLOT: Slot = 100;
const SOURCE: usize = 0;
const TARGET: usize = 1;
const PRIMARIES: usize = 3;
pub(super) const NODE_TIMEOUT_MS: i64 = 1500;
const PAUSE_TIMEOUT_MS: i64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Cancel,
    /// FLUSHALL, or a full target.
    TransferFails,
    Restart,
    CrashUntilFailover,
    ManualFailover,
    Partition,
    /// A partition that outlasts the pause timeout but not the node timeout, so that a grant or a claim arrives late.
    LateDelivery,
    BreakChannels,
    StallChannels,
}

pub(super) const FAULTS: [Fault; 9] = [
    Fault::Cancel,
    Fault::TransferFails,
    Fault::Restart,
    Fault::CrashUntilFailover,
    Fault::ManualFailover,
    Fault::Partition,
    Fault::LateDelivery,
    Fault::BreakChannels,
    Fault::StallChannels,
];

/// Every stage that a job passes through.
fn stages() -> Vec<(Dialect, Direction, Stage)> {
    use Stage::*;
    let done = Ended(Outcome::Completed);
    let of = |dialect, direction, stages: &[Stage]| -> Vec<_> {
        stages
            .iter()
            .map(|stage| (dialect, direction, *stage))
            .collect()
    };
    let redis_import = [
        Preparing,
        Introducing,
        Proposing,
        Opening,
        Snapshot,
        Securing,
        Streaming,
        Granted,
        done,
    ];
    [
        of(
            Dialect::Redis,
            Direction::Export,
            &[Opening, Snapshot, Streaming, Pausing, Granted, done],
        ),
        of(Dialect::Redis, Direction::Import, &redis_import),
        of(
            Dialect::Valkey,
            Direction::Export,
            &[
                Proposing, Snapshot, Streaming, Pausing, Paused, Granted, done,
            ],
        ),
        of(
            Dialect::Valkey,
            Direction::Import,
            &[
                Preparing, Snapshot, Securing, Streaming, Paused, Granted, done,
            ],
        ),
    ]
    .concat()
}

/// A machine, and its number for a channel.
type End = (usize, ChannelId);

enum Item {
    Message(Message),
    Value(u64),
    Closed,
}

/// What a server has beside its state machine.
#[derive(Default)]
struct Server {
    counter: Option<u64>,
    /// Its export: where the data goes, and whether the counter has been sent.
    export: Option<(Ticket, ChannelId, bool)>,
    /// That export includes the slot of the counter.
    exports_counter: bool,
    /// Its import, and the channel that it reads.
    import: Option<(Ticket, Option<ChannelId>)>,
    /// Work of its cores, which finishes in order.
    work: VecDeque<(Ticket, Event)>,
}

pub(super) struct Run {
    pub(super) world: World,
    servers: Vec<Server>,
    peers: BTreeMap<End, End>,
    /// Items on their way to each end.
    queues: BTreeMap<End, VecDeque<Item>>,
    stalled_until_ms: i64,
    acknowledged: u64,
    /// The stage at which the fault strikes, and its victim.
    plan: Option<(Direction, Stage, Fault, usize)>,
    repair_ms: Option<i64>,
}

impl Run {
    fn new(seed: u64) -> Run {
        Run::of(cluster_after(
            seed,
            PRIMARIES,
            1,
            &settings(NODE_TIMEOUT_MS),
            0,
        ))
    }

    pub(super) fn of(world: World) -> Run {
        let mut run = Run {
            servers: world.machines.iter().map(|_| Server::default()).collect(),
            world,
            peers: BTreeMap::new(),
            queues: BTreeMap::new(),
            stalled_until_ms: 0,
            acknowledged: 0,
            plan: None,
            repair_ms: None,
        };
        run.world.checks.allow_both = true; // both sides take epochs without an election
        run.store(SOURCE, Some(0));
        (0..run.servers.len()).for_each(|at| run.boot(at));
        run
    }

    fn boot(&mut self, at: usize) {
        let with_keys: SlotSet = self.servers[at].counter.map(|_| SLOT).into_iter().collect();
        self.act(at, |cluster, now_ms| {
            cluster.with_jobs(now_ms, |jobs, _| {
                jobs.configure(Limits {
                    pause_timeout_ms: PAUSE_TIMEOUT_MS,
                    silence_timeout_ms: 2 * NODE_TIMEOUT_MS,
                    ..Limits::default()
                })
            });
            cluster.adopt_keys(now_ms, &with_keys);
        });
    }

    fn id(&self, at: usize) -> NodeId {
        self.world.machines[at].cluster.as_ref().unwrap().my_id()
    }

    /// Acts on a state machine. The fault may strike before its steps are performed, or after.
    fn act(&mut self, at: usize, act: impl FnOnce(&mut Cluster, i64)) {
        self.world.act_on(at, act);
        if self.world.random.below(2) == 0 {
            self.strike();
        }
        self.perform_steps(at);
        self.strike();
    }

    fn perform_steps(&mut self, at: usize) {
        while let Some(step) = self.world.machines[at].steps.pop_front() {
            let server = &mut self.servers[at];
            match step {
                Step::Connect { channel, ip, .. } => {
                    let to = self
                        .world
                        .machines
                        .iter()
                        .position(|machine| machine.ip == ip)
                        .unwrap();
                    self.queues.insert((at, channel), VecDeque::new());
                    match self
                        .world
                        .act_on(to, |it, now_ms| {
                            it.with_jobs(now_ms, |jobs, cx| jobs.channel_accepted(cx))
                        })
                        .flatten()
                    {
                        Some(accepted) => {
                            self.queues.insert((to, accepted), VecDeque::new());
                            self.peers.insert((at, channel), (to, accepted));
                            self.peers.insert((to, accepted), (at, channel));
                        }
                        None => self
                            .queues
                            .entry((at, channel))
                            .or_default()
                            .push_back(Item::Closed),
                    }
                }
                Step::Send(channel, message) => self.send((at, channel), Item::Message(message)),
                Step::Close(channel) => self.close((at, channel)),
                Step::Export {
                    ticket,
                    channel,
                    slots,
                    ..
                } => {
                    server.exports_counter = slots.contains(SLOT);
                    server.export = Some((ticket, channel, false));
                    server.work.push_back((ticket, Event::Copied));
                }
                Step::Redirect(_, channel) => server
                    .export
                    .iter_mut()
                    .for_each(|export| export.1 = channel),
                Step::Import { ticket, .. } => server.import = Some((ticket, None)),
                Step::Receive(ticket, channel) => server.import = Some((ticket, Some(channel))),
                Step::Commit(_) => unreachable!("lossless failover is off"),
                Step::Secure(ticket) => server.work.push_back((ticket, Event::Secured)),
                Step::Seal(ticket) => server.work.push_back((ticket, Event::Sealed)),
                Step::Stop(ticket) => {
                    server.export.take_if(|export| export.0 == ticket);
                    server.import.take_if(|import| import.0 == ticket);
                }
                Step::Trim(ticket, _) => server.work.push_back((ticket, Event::Trimmed)),
                Step::Notify(message) => {
                    for replica in self.replicas_of(at) {
                        let notify = |cluster: &mut Cluster, now_ms| {
                            cluster.with_jobs(now_ms, |jobs, cx| {
                                jobs.primary_notice(cx, message.clone())
                            })
                        };
                        self.world.act_on(replica, notify);
                    }
                }
            }
        }
    }

    fn send(&mut self, from: End, item: Item) {
        if let Some(queue) = self.peers.get(&from).and_then(|to| self.queues.get_mut(to)) {
            queue.push_back(item);
        }
    }

    fn close(&mut self, end: End) {
        self.send(end, Item::Closed);
        self.queues.remove(&end);
    }

    fn replicas_of(&self, at: usize) -> Vec<usize> {
        let Some(primary) = self.world.machines[at]
            .cluster
            .as_ref()
            .filter(|it| it.me().is_primary())
        else {
            return Vec::new();
        };
        let follows = |other: &usize| {
            self.world.machines[*other].replicates == Some(primary.my_id())
                && self.world.reaches(at, *other)
        };
        self.world
            .running()
            .map(|(other, _)| other)
            .filter(follows)
            .collect()
    }

    fn store(&mut self, at: usize, counter: Option<u64>) {
        for at in self.replicas_of(at).into_iter().chain([at]) {
            self.servers[at].counter = counter;
        }
    }

    /// Finishes the oldest work of a server's cores.
    fn finish_work(&mut self, at: usize) {
        let Some((ticket, event)) = self.servers[at].work.pop_front() else {
            return;
        };
        let (server, cluster) = (
            &mut self.servers[at],
            self.world.machines[at].cluster.as_ref(),
        );
        let may_trim =
            cluster.is_some_and(|it| it.me().is_primary() && !it.slot_map().is_here(SLOT));
        match (&event, &mut server.export, server.counter) {
            (Event::Trimmed, ..) if may_trim => self.store(at, None),
            (Event::Copied, Some((of, channel, is_sent)), Some(counter))
                if *of == ticket && server.exports_counter =>
            {
                *is_sent = true;
                let from = (at, *channel);
                self.send(from, Item::Value(counter));
            }
            (Event::Sealed, ..) => server.export = None,
            _ => {}
        }
        self.act(at, |cluster, now_ms| {
            cluster.with_jobs(now_ms, |jobs, cx| jobs.transfer_event(cx, ticket, event))
        });
    }

    /// Delivers the next item to one end of a channel, if it may pass.
    fn deliver(&mut self, (at, channel): End) {
        let from = self.peers.get(&(at, channel)).map_or(at, |from| from.0);
        let is_read = self.servers[at]
            .import
            .is_some_and(|import| import.1 == Some(channel));
        let passes = self.world.reaches(from, at) && self.world.now_ms() >= self.stalled_until_ms;
        let queue = self.queues.get_mut(&(at, channel)).filter(|_| passes);
        let must_wait =
            |queue: &VecDeque<Item>| !is_read && matches!(queue.front(), Some(Item::Value(_)));
        match queue
            .filter(|queue| !must_wait(queue))
            .and_then(VecDeque::pop_front)
        {
            Some(Item::Value(counter)) => self.store(at, Some(counter)),
            Some(Item::Message(message)) => self.act(at, |it, now_ms| {
                it.with_jobs(now_ms, |jobs, cx| {
                    jobs.channel_message(cx, channel, message)
                })
            }),
            Some(Item::Closed) => self.act(at, |it, now_ms| {
                it.with_jobs(now_ms, |jobs, cx| {
                    jobs.channel_closed(cx, channel, "closed")
                })
            }),
            None => {}
        }
    }

    fn write(&mut self, at: usize) {
        if !self.world.accepts_writes(at, SLOT) || !self.world.is_in_majority(at) {
            return;
        }
        assert_eq!(
            self.servers[at].counter,
            Some(self.acknowledged),
            "machine {at} serves another value"
        );
        self.acknowledged += 1;
        self.store(at, Some(self.acknowledged));
        if let Some((_, channel, true)) = self.servers[at].export {
            self.send((at, channel), Item::Value(self.acknowledged));
        }
    }

    /// Lets a little time pass, in which every part may do something.
    pub(super) fn advance(&mut self) {
        let is_busy = self.servers.iter().any(|server| !server.work.is_empty())
            || self.queues.values().any(|queue| !queue.is_empty());
        self.world.run_ms(if is_busy { 4 } else { 20 });
        self.strike();
        for at in 0..self.servers.len() {
            if std::mem::take(&mut self.world.machines[at].drops_keys) {
                self.servers[at].work.push_back((Ticket(0), Event::Trimmed));
            }
            self.perform_steps(at);
            self.store(at, self.servers[at].counter);
            self.write(at);
            if self.world.random.below(2) == 0 {
                self.finish_work(at);
            }
            if let Some((ticket, ..)) = self.servers[at].export {
                let progress = Progress {
                    backlog: self.world.random.below(3).saturating_sub(1)
                        * self.world.random.below(6 << 20),
                    ..Progress::default()
                };
                self.act(at, |cluster, now_ms| {
                    cluster.with_jobs(now_ms, |jobs, cx| {
                        jobs.transfer_progress(cx, ticket, progress)
                    })
                });
            }
        }
        for end in self.queues.keys().copied().collect::<Vec<_>>() {
            for _ in 0..self.world.random.below(6) {
                self.deliver(end);
            }
        }
        if self
            .repair_ms
            .take_if(|at_ms| *at_ms <= self.world.now_ms())
            .is_some()
        {
            let down: Vec<usize> = (0..self.servers.len())
                .filter(|at| self.world.machines[*at].cluster.is_none())
                .collect();
            self.world.make_whole();
            down.into_iter().for_each(|at| self.boot(at));
        }
    }

    /// Causes the planned fault if its stage has been reached.
    fn strike(&mut self) {
        let Some((direction, stage, fault, victim)) = self.plan else {
            return;
        };
        let watched = if direction == Direction::Export {
            SOURCE
        } else {
            TARGET
        };
        let cluster = self.world.machines[watched].cluster.as_ref().unwrap();
        if !cluster.jobs().iter().any(|job| job.stage == stage) {
            return;
        }
        self.plan = None;
        self.cause(fault, victim);
    }

    pub(super) fn cause(&mut self, fault: Fault, victim: usize) {
        let now_ms = self.world.now_ms();
        match fault {
            Fault::Cancel => self.act(victim, |cluster, now_ms| {
                _ = cluster.with_jobs(now_ms, |jobs, cx| jobs.cancel(cx, |_| true))
            }),
            Fault::TransferFails => {
                let server = &self.servers[victim];
                if let Some(ticket) = server
                    .export
                    .map(|it| it.0)
                    .or(server.import.map(|it| it.0))
                {
                    let failed = Event::Failed("injected".to_owned());
                    self.act(victim, |cluster, now_ms| {
                        cluster
                            .with_jobs(now_ms, |jobs, cx| jobs.transfer_event(cx, ticket, failed))
                    });
                }
            }
            Fault::Restart | Fault::CrashUntilFailover => {
                self.world.crash(victim);
                self.world.machines[victim].steps.clear();
                let counter = self.servers[victim].counter;
                self.servers[victim] = Server {
                    counter,
                    ..Server::default()
                };
                let ends: Vec<End> = self
                    .queues
                    .keys()
                    .copied()
                    .filter(|end| end.0 == victim)
                    .collect();
                ends.into_iter().for_each(|end| self.close(end));
                let down_ms = if fault == Fault::Restart {
                    50
                } else {
                    4 * NODE_TIMEOUT_MS
                };
                self.repair_ms = Some(now_ms + down_ms);
            }
            Fault::ManualFailover => {
                self.act(victim + self.servers.len() / 2, |cluster, now_ms| {
                    _ = cluster.failover(now_ms, Failover::Plain)
                });
                self.repair_ms = Some(now_ms + NODE_TIMEOUT_MS);
            }
            Fault::Partition => {
                self.world.machines[victim].side = 1;
                self.repair_ms =
                    Some(now_ms + [300, 4 * NODE_TIMEOUT_MS][self.world.random.below(2) as usize]);
            }
            Fault::LateDelivery => {
                self.world.machines[victim].side = 1;
                self.repair_ms = Some(now_ms + NODE_TIMEOUT_MS - 20);
            }
            Fault::BreakChannels => self
                .queues
                .values_mut()
                .for_each(|queue| *queue = [Item::Closed].into()),
            Fault::StallChannels => self.stalled_until_ms = now_ms + 2 * PAUSE_TIMEOUT_MS,
        }
        if fault == Fault::BreakChannels {
            self.peers.clear();
        }
    }

    fn start(&mut self, dialect: Dialect) {
        let (slots, target) = (SlotSet::range(SLOT, SLOT + 1), self.id(TARGET));
        match dialect {
            Dialect::Redis => self.act(TARGET, |it, now_ms| {
                _ = it
                    .with_jobs(now_ms, |jobs, cx| jobs.import_slots(cx, slots))
                    .unwrap()
            }),
            Dialect::Valkey => {
                self.act(SOURCE, |it, now_ms| {
                    it.with_jobs(now_ms, |jobs, cx| {
                        jobs.migrate_slots(cx, vec![(slots, target.as_bytes())])
                    })
                    .unwrap()
                });
            }
        }
    }

    pub(super) fn is_quiet(&self) -> bool {
        let is_idle = |(at, cluster): (usize, &Cluster)| {
            let machine = &self.world.machines[at];
            cluster.jobs().active().is_empty()
                && cluster.jobs().trims() == 0
                && cluster.jobs().held().is_empty()
                && !machine.drops_keys
        };
        self.repair_ms.is_none()
            && self.servers.iter().all(|server| server.work.is_empty())
            && self.world.running().all(is_idle)
            && self.world.is_settled()
    }

    /// Runs until all is quiet, checks the final state, and returns the machine that serves the slot.
    pub(super) fn finish(&mut self) -> usize {
        let end_ms = self.world.now_ms() + 60_000;
        while !self.is_quiet() {
            assert!(
                self.world.now_ms() < end_ms,
                "{:?}",
                self.world.why_not_settled()
            );
            (0..5).for_each(|_| self.advance());
        }
        self.advance();
        let owners: Vec<usize> = (0..self.servers.len())
            .filter(|at| self.world.accepts_writes(*at, SLOT))
            .collect();
        assert_eq!(owners.len(), 1, "the slot is served by {owners:?}");
        let group = [owners.clone(), self.replicas_of(owners[0])].concat();
        for (at, server) in self.servers.iter().enumerate() {
            assert_eq!(
                server.counter,
                group.contains(&at).then_some(self.acknowledged),
                "machine {at}"
            );
        }
        owners[0]
    }
}

#[test]
fn slots_move_in_both_dialects() {
    for dialect in [Dialect::Redis, Dialect::Valkey] {
        let mut run = Run::new(1);
        run.start(dialect);
        assert_eq!(run.finish(), TARGET);
        assert!(run.acknowledged > 0);
    }
}

#[test]
fn a_fault_at_any_stage_leaves_one_owner_with_every_write() {
    let (stages, mut struck) = (stages(), BTreeSet::new());
    let cases = stages.len() * FAULTS.len() * 2;
    for seed in seeds(cases as u64) {
        let _seed = Seed(seed);
        let case = seed as usize % cases;
        let (dialect, direction, stage) = stages[case % stages.len()];
        let (fault, victim) = (
            FAULTS[case / stages.len() / 2],
            [SOURCE, TARGET][case / stages.len() % 2],
        );
        let mut run = Run::new(seed);
        run.plan = Some((direction, stage, fault, victim));
        run.start(dialect);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run.finish()));
        assert!(
            outcome.is_ok(),
            "{fault:?} of machine {victim} at {dialect:?} {direction:?} {stage:?}"
        );
        assert!(
            run.plan.is_none(),
            "{dialect:?} {direction:?} has skipped {stage:?}"
        );
        struck.insert(case);
    }
    assert_eq!(struck.len(), cases.min(seeds(cases as u64).count()));
}
