//! Seeded runs of scripts over several shards, step by step: with the queues, parking slots and transactions that the cores use, and
//! simulated cores that do one thing at a time in random order.
//!
//! A script declares some shards and may need others: then it is undone and starts again with all. Cores sleep, borrow, lend and
//! give up. Every script must end, nobody may see a part of one, and all shards must agree on one order.

use std::sync::Arc;

use super::{Outcome, Transaction, Work};
use crate::mesh::{Links, Place};
use crate::{Shard, UnheldShard};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;

type Held = Vec<Box<UnheldShard>>;

/// A script by its number, and the shards that it uses in this order.
#[derive(Clone)]
struct Script(usize, Vec<u16>);

/// What one core does at the moment.
#[derive(Default)]
struct Core {
    shard: Option<Box<UnheldShard>>,
    /// The running script, its shards, and how many of its uses are done.
    running: Option<(Script, Held, usize)>,
    to_schedule: Vec<(Arc<Transaction>, Script)>,
    under_way: Vec<(Arc<Transaction>, Script)>,
}

struct World {
    links: Links<UnheldShard, Arc<Transaction>>,
    cores: Vec<Core>,
    random: Random,
    /// The scripts that have used each shard, in order.
    used: Vec<Vec<usize>>,
    begun: usize,
    ended: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let shards = 2 + random.below(4) as usize;
        let config = Arc::new(Config::default());
        let core = |index| Core {
            shard: Some(Box::new(
                Shard::new(index, shards, config.clone(), seed).into(),
            )),
            ..Core::default()
        };
        World {
            links: Links::new(shards),
            cores: (0..shards).map(core).collect(),
            random,
            used: vec![Vec::new(); shards],
            begun: 0,
            ended: 0,
        }
    }

    fn some_shards(&mut self) -> Vec<u16> {
        let mut all: Vec<u16> = (0..self.cores.len() as u16).collect();
        let count = 1 + self.random.below(all.len().min(3) as u64) as usize;
        while all.len() > count {
            let at = self.random.below(all.len() as u64) as usize;
            all.remove(at);
        }
        all
    }

    fn give_back(&mut self, core: usize, held: Held) {
        for shard in held {
            match shard.index() == core {
                true => assert!(self.cores[core].shard.replace(shard).is_none()),
                false => self.lend_on(shard),
            }
        }
    }

    /// Hands the shard of another core on to the next transaction in its queue.
    fn lend_on(&mut self, shard: Box<UnheldShard>) {
        let link = self.links.core(shard.index());
        let serves = self.random.below(4) > 0 && !link.parking.is_wanted();
        while serves && let Some(next) = link.first_scheduled() {
            link.unschedule();
            if !next.is_given_up() {
                next.arrive(shard.index(), Outcome::Insertion(shard));
                return;
            }
        }
        link.parking.put(shard);
    }

    fn borrow_all(&mut self, core: usize, participants: &[u16]) -> Option<Held> {
        let mut held = Held::new();
        for &one in participants {
            let shard = match usize::from(one) == core {
                true => self.cores[core].shard.take(),
                false => self.links.core(one.into()).parking.borrow(),
            };
            let Some(shard) = shard else {
                self.give_back(core, held);
                return None;
            };
            held.push(shard);
        }
        let mut links = participants.iter().map(|&one| self.links.core(one.into()));
        if links.any(|link| link.has_scheduled()) {
            self.give_back(core, held);
            return None;
        }
        Some(held)
    }

    /// Fetches shards of sleeping cores for a transaction that has just been scheduled.
    fn fetch(&mut self, core: usize, transaction: &Arc<Transaction>) {
        for &one in &transaction.participants {
            if usize::from(one) != core
                && let Some(shard) = self.links.core(one.into()).parking.borrow()
            {
                self.lend_on(shard);
            }
        }
    }

    fn begin(&mut self, core: usize, script: Script, participants: Vec<u16>) {
        if let Some(held) = self.borrow_all(core, &participants) {
            self.cores[core].running = Some((script, held, 0));
            return;
        }
        let transaction = Transaction::new(core, Place::NOWHERE, participants, Work::Lend);
        let to_schedule = &mut self.cores[core].to_schedule;
        to_schedule.push((Arc::new(transaction), script));
    }

    /// The running script uses its next shard, ends, or finds that it needs another one.
    fn run(&mut self, core: usize, (script, held, done): (Script, Held, usize)) {
        let Script(number, uses) = &script;
        let Some(&next) = uses.get(done) else {
            self.ended += 1;
            return self.give_back(core, held);
        };
        if held.iter().any(|shard| shard.index() == usize::from(next)) {
            self.used[usize::from(next)].push(*number);
            self.cores[core].running = Some((script, held, done + 1));
            return;
        }
        for &used in uses[..done].iter().rev() {
            let last = self.used[usize::from(used)].pop();
            assert_eq!(last, Some(*number), "nobody has come between");
        }
        self.give_back(core, held);
        let everyone = (0..self.cores.len() as u16).collect();
        self.begin(core, script, everyone);
    }

    /// One core does one thing.
    fn step(&mut self, scripts: usize) {
        let index = self.random.below(self.cores.len() as u64) as usize;
        if let Some(running) = self.cores[index].running.take() {
            return self.run(index, running);
        }
        let link = self.links.core(index);
        let core = &mut self.cores[index];
        match self.random.below(7) {
            0 if self.begun < scripts => {
                let (declared, mut uses) = (self.some_shards(), self.some_shards());
                if self.random.below(3) > 0 {
                    uses.retain(|one| declared.contains(one));
                }
                self.begun += 1;
                self.begin(index, Script(self.begun, uses), declared);
            }
            1 => {
                let new = std::mem::take(&mut core.to_schedule);
                let scheduled: Vec<_> = new.iter().map(|(one, _)| one.clone()).collect();
                if !scheduled.is_empty() {
                    self.links.schedule(scheduled.clone());
                }
                core.under_way.extend(new);
                scheduled.iter().for_each(|one| self.fetch(index, one));
            }
            2 => {
                if core.shard.is_some()
                    && let Some(transaction) = link.first_scheduled()
                {
                    link.unschedule();
                    if !transaction.is_given_up()
                        && let Some(shard) = core.shard.take()
                    {
                        transaction.arrive(index, Outcome::Insertion(shard));
                    }
                }
            }
            3 => {
                let complete = core.under_way.iter().position(|(one, _)| one.is_complete());
                if let Some((transaction, script)) = complete.map(|at| core.under_way.remove(at)) {
                    core.running = Some((script, transaction.take_shards(), 0));
                }
            }
            4 if core.shard.is_none() => {
                core.shard = link.parking.take_or_want();
            }
            5 if !link.has_scheduled() => {
                if let Some(shard) = core.shard.take() {
                    link.parking.park(shard); // the core sleeps
                }
            }
            6 if self.random.below(20) == 0 => {
                if let Some(at) = core.under_way.iter().position(|(one, _)| one.give_up()) {
                    let (given_up, _) = core.under_way.remove(at);
                    self.ended += 1;
                    self.give_back(index, given_up.take_shards());
                }
            }
            _ => {}
        }
    }

    /// Whether some order of all scripts explains what each shard has seen.
    fn has_one_order(&self) -> bool {
        let mut left: Vec<&[usize]> = self.used.iter().map(|used| &used[..]).collect();
        while left.iter().any(|used| !used.is_empty()) {
            let is_next = |number: usize| {
                let mut with = left.iter().filter(|used| used.contains(&number));
                with.all(|used| used[0] == number)
            };
            let firsts = left.iter().filter_map(|used| used.first().copied());
            let Some(next) = firsts.into_iter().find(|&first| is_next(first)) else {
                return false;
            };
            for used in left.iter_mut().filter(|used| used.first() == Some(&next)) {
                *used = &used[1..];
            }
        }
        true
    }
}

#[test]
fn every_script_ends_whatever_the_order_of_steps_and_all_shards_agree_on_one_order() {
    const SCRIPTS: usize = 60;
    for seed in 0..150 {
        let mut world = World::new(seed);
        let mut steps = 0;
        while world.ended < SCRIPTS {
            world.step(SCRIPTS);
            steps += 1;
            assert!(steps < 500_000, "seed {seed}: {} have ended", world.ended);
        }
        assert!(world.has_one_order(), "seed {seed}");
    }
}

#[test]
fn a_shard_that_is_handed_to_a_transaction_given_up_meanwhile_is_not_lost() {
    let config = Arc::new(Config::default());
    let mut shard = Some(Box::new(Shard::new(1, 2, config, 7).into()));
    for _ in 0..5000 {
        let transaction = Transaction::new(0, Place::NOWHERE, vec![0, 1], Work::Lend);
        let handed = shard.take().expect("it has come back");
        shard = std::thread::scope(|scope| {
            let home = scope.spawn(|| match transaction.give_up() {
                true => transaction.take_shards().pop(),
                false => None,
            });
            transaction.arrive(1, Outcome::Insertion(handed));
            let back = match transaction.is_given_up() {
                true => transaction.take_shard(1),
                false => None,
            };
            let fetched = home.join().expect("the home core gives up");
            back.or(fetched)
        });
    }
}

#[test]
fn a_split_transaction_fixes_the_time_of_earlier_transactions_but_not_of_later_ones() {
    let exclusive = || Transaction::new(0, Place::NOWHERE, vec![0, 1], Work::Lend);
    let fragment = |shard| {
        let mut fragment = Box::<crate::mesh::Fragment>::default();
        fragment.sections.push(Default::default());
        fragment.execs.push(crate::mesh::fragment::ExecUnit {
            requests: 0..1,
            ..Default::default()
        });
        (shard, fragment)
    };
    let split = Transaction::split(0, 1, 2, vec![fragment(0), fragment(1)], || 1);
    let all = [exclusive(), exclusive(), split, exclusive()].map(Arc::new);
    let times = || {
        all.each_ref()
            .map(|it| it.time().and_then(|time| time.get()))
    };
    let links: Links<UnheldShard, Arc<Transaction>> = Links::new(2);
    links.schedule(all[..1].to_vec());
    assert_eq!(times(), [None; 4]);
    links.schedule(all[1..].to_vec());
    let fixed = times()[2];
    assert!(fixed.is_some());
    assert_eq!(times(), [fixed, fixed, fixed, None]);
}
