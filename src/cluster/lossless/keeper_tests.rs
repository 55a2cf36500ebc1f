//! Keepers on a network that loses, repeats and reorders messages, with crashes, slow saves and frequent changes of the keepers.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::change::{Change, Command, Proposal};
use super::keeper::{Keeper, RaftLog, RaftMessage};
use super::record::{Generation, Record};
use super::tests::{id, node};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::{Seed, seeds};

const NODES: u64 = 6;

type File = (Arc<Record>, Option<RaftLog>);

struct Machine {
    disk: u64,
    latest: Arc<Record>,
    keeper: Option<Box<Keeper>>,
    saving: Option<File>,
    saved: File,
}

impl Machine {
    fn learn(&mut self, record: Arc<Record>) {
        if record.supersedes(&self.latest) {
            self.latest = record;
        }
        Keeper::update(
            &mut self.keeper,
            &self.latest,
            id(self.disk as u8),
            self.disk,
        );
    }

    fn restart(&mut self) {
        let (latest, log) = self.saved.clone();
        assert!(log.as_ref().is_none_or(RaftLog::is_valid));
        (self.latest, self.keeper, self.saving) = (
            latest.clone(),
            log.map(|log| Box::new(Keeper::new(log))),
            None,
        );
        self.learn(latest);
    }

    fn step_disk(&mut self) {
        if let Some(file) = self.saving.take() {
            self.saved = file;
            self.keeper.iter_mut().for_each(|keeper| keeper.end_save());
        } else {
            self.saving = Some((
                self.latest.clone(),
                self.keeper.as_deref().map(Keeper::durable_state),
            ));
            self.keeper
                .iter_mut()
                .for_each(|keeper| keeper.begin_save());
        }
    }
}

struct World {
    random: Random,
    machines: Vec<Machine>,
    network: Vec<RaftMessage>,
    /// Every record that a keeper has applied, by index.
    history: BTreeMap<u64, Arc<Record>>,
}

impl World {
    fn step(&mut self, has_faults: bool) {
        let random = &mut self.random;
        let (mut at, other) = (random.below(NODES) as usize, random.below(NODES));
        let gossip = self.machines[other as usize].latest.clone();
        let machine = &mut self.machines[at];
        match (random.below(1000), &mut machine.keeper) {
            (0..2, _) if has_faults => machine.restart(),
            (0..30, _) => machine.learn(gossip),
            (30..50, Some(keeper)) if keeper.is_leader() => {
                let voter = keeper
                    .record()
                    .keepers
                    .iter()
                    .find(|voter| voter.disk == other);
                let addition = Command::AddKeeper {
                    node: id(other as u8),
                    disk: other,
                };
                keeper
                    .reconfigure(&voter.map_or(addition, |voter| Command::RemoveKeeper(voter.id)));
            }
            (50..90, Some(keeper)) if keeper.is_leader() => {
                let previous = keeper.record().last_proposal(id(0));
                keeper.propose(Proposal {
                    by: node(0),
                    id: random.next_u64(),
                    previous,
                    changes: vec![Change::CreateGroup],
                });
            }
            (90..200, Some(keeper)) => keeper.tick(random),
            (200..500, _) => machine.step_disk(),
            _ if !self.network.is_empty() => {
                let message = self
                    .network
                    .swap_remove(random.below(self.network.len() as u64) as usize);
                let fault = if has_faults {
                    random.below(8)
                } else {
                    u64::MAX
                };
                self.network.extend((fault == 0).then(|| message.clone()));
                let is_receiver = |machine: &Machine| {
                    machine
                        .keeper
                        .as_ref()
                        .is_some_and(|keeper| keeper.id() == message.to)
                };
                if let Some(receiver) = self
                    .machines
                    .iter()
                    .position(is_receiver)
                    .filter(|_| fault > 2 || fault == 0)
                {
                    at = receiver;
                    assert!(
                        self.machines[at]
                            .keeper
                            .as_mut()
                            .unwrap()
                            .receive(message)
                            .is_ok()
                    );
                }
            }
            _ => {}
        }
        if let Some(keeper) = &mut self.machines[at].keeper {
            self.network.extend(keeper.advance());
            let record = keeper.record().clone();
            assert_eq!(
                *self
                    .history
                    .entry(record.version.index)
                    .or_insert(record.clone()),
                record
            );
            self.machines[at].learn(record);
        }
    }

    fn last_index(&self) -> u64 {
        *self.history.keys().next_back().unwrap()
    }
}

#[test]
fn keepers_agree_on_every_version_and_recover() {
    for seed in seeds(40) {
        let _seed = Seed(seed);
        let first = Arc::new(Record::new(
            1,
            Generation::default(),
            &[(id(0), 0), (id(1), 1), (id(2), 2)],
        ));
        let machine = |disk| Machine {
            disk,
            latest: first.clone(),
            keeper: None,
            saving: None,
            saved: (first.clone(), None),
        };
        let mut world = World {
            random: Random::new(seed),
            machines: (0..NODES).map(machine).collect(),
            network: Vec::new(),
            history: BTreeMap::new(),
        };
        (0..40_000).for_each(|_| world.step(true));
        let goal = world.last_index() + 20;
        let recovers = (0..200_000).any(|_| {
            world.step(false);
            world.last_index() >= goal
        });
        assert!(recovers, "no progress after index {}", world.last_index());
    }
}

#[test]
fn keepers_whose_saves_outlast_the_election_timeout_need_one_term() {
    const SAVE_TICKS: u32 = 40;
    for seed in seeds(20) {
        let (_seed, mut random) = (Seed(seed), Random::new(seed));
        let voters: Vec<_> = (0..5).map(|disk| (id(disk as u8), disk)).collect();
        let record = Arc::new(Record::new(1, Generation::default(), &voters));
        let running = record.keepers[1..].iter();
        let mut keepers: Vec<_> = running
            .map(|it| (Keeper::new(RaftLog::new(it.id, record.clone())), None))
            .collect();
        for tick in 0..4 * SAVE_TICKS {
            for at in 0..keepers.len() {
                let (keeper, saved_at) = &mut keepers[at];
                if saved_at.take_if(|end| *end <= tick).is_some() {
                    keeper.end_save();
                } else if saved_at.is_none() && keeper.needs_save() {
                    keeper.begin_save();
                    *saved_at = Some(tick + SAVE_TICKS);
                }
                keeper.tick(&mut random);
                let mut network = keeper.advance();
                while let Some(message) = network.pop() {
                    if let Some((receiver, _)) =
                        keepers.iter_mut().find(|it| it.0.id() == message.to)
                    {
                        assert!(receiver.receive(message).is_ok());
                        network.extend(receiver.advance());
                    }
                }
            }
        }
        assert!(
            keepers
                .iter()
                .all(|it| it.0.record().term == record.term + 1)
        );
    }
}
