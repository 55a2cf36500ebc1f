//! The mesh's queues, frontier, parking slot and sleep under loom: every order in which the threads can meet, up to a number of preemptions.
//!
//! The files are the server's own. Cores are threads; a wake-up is a `Notify`; a core that sleeps for ever, and with it a
//! lost wake-up, is a deadlock that loom reports. The shard is a cell whose concurrent use loom reports as well.
#![cfg(loom)]
#![allow(unsafe_code)]

#[path = "../../../src/shard/mesh/inbox.rs"]
mod inbox;
#[path = "../../../src/shard/mesh/parking.rs"]
#[allow(dead_code)]
mod parking;
#[path = "../../../src/shard/mesh/sleep.rs"]
#[allow(dead_code)]
mod sleep;
#[path = "../../../src/shard/mesh/sync.rs"]
#[allow(dead_code, unused_imports)]
mod sync;
#[path = "../../../src/shard/mesh/frontier.rs"]
mod frontier;

use std::collections::VecDeque;

use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::sync::{Arc, Mutex, Notify};
use loom::thread;

use inbox::{Inbox, Node};
use parking::ParkingSlot;
use sleep::{Sleep, Waiting};
use frontier::Frontier;

/// What a shard is to the model: a number that one thread at a time may change.
type Shard = loom::cell::UnsafeCell<usize>;

fn explore(model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(2); // unless LOOM_MAX_PREEMPTIONS is set, as in the soak
    builder.check(model);
}

fn work_on(shard: &Shard) {
    // SAFETY: whoever holds the shard is alone with it, which is what loom checks here.
    shard.with_mut(|count| unsafe { *count += 1 });
}

/// A core as the others see it.
struct Core {
    parking: ParkingSlot<Shard>,
    sleep: Sleep,
    inbox: Inbox<Shard>,
    wakes: Notify,
    /// Transactions that wait for the shard.
    scheduled: AtomicUsize,
    /// The shard on its way to the home core of a transaction.
    lent: Mutex<Option<Box<Shard>>>,
    has_lent: Notify,
}

impl Core {
    fn new() -> Arc<Self> {
        Arc::new(Core {
            parking: ParkingSlot::default(),
            sleep: Sleep::default(),
            inbox: Inbox::default(),
            wakes: Notify::new(),
            scheduled: AtomicUsize::new(0),
            lent: Mutex::new(None),
            has_lent: Notify::new(),
        })
    }

    fn wake(&self) {
        if self.sleep.must_be_woken() {
            self.wakes.notify();
        }
    }

    fn give_back(&self, shard: Box<Shard>) {
        if self.parking.put(shard) || self.scheduled.load(Ordering::SeqCst) > 0 {
            self.wake();
        }
    }

    /// One attempt of another core to use the shard.
    fn try_borrow(&self) -> usize {
        match self.parking.borrow() {
            Some(shard) => {
                work_on(&shard);
                self.give_back(shard);
                1
            }
            None => 0,
        }
    }

    /// The owner's turns until it has run `messages` and lent its shard `loans` times; then it holds its shard again.
    fn run(&self, mut messages: usize, mut loans: usize) -> usize {
        let mut hand = Some(Box::new(Shard::new(0)));
        let mut received = VecDeque::new();
        while messages > 0 || loans > 0 {
            if hand.is_none() {
                hand = self.parking.take_or_want();
            }
            if hand.is_some() && self.scheduled.load(Ordering::SeqCst) > 0 {
                self.scheduled.fetch_sub(1, Ordering::SeqCst);
                *self.lent.lock().unwrap() = hand.take();
                self.has_lent.notify();
                loans -= 1;
            }
            self.inbox.take_all(&mut received);
            while let Some(shard) = &hand
                && received.pop_front().is_some()
            {
                work_on(shard);
                messages -= 1;
            }
            if messages == 0 && loans == 0 {
                break;
            }
            let sleeps = self
                .sleep
                .park(&self.parking, &mut hand, true, |waiting| match waiting {
                    Waiting::ForCore => !self.inbox.is_empty(),
                    Waiting::ForShard => {
                        self.scheduled.load(Ordering::SeqCst) > 0 && self.parking.is_filled()
                            || !received.is_empty()
                    }
                });
            if sleeps {
                self.wakes.wait();
                self.sleep.awake();
            }
        }
        // It wants its shard for one thing more, and nobody will send it anything.
        while hand.is_none() {
            if self.sleep.park(&self.parking, &mut hand, false, |waiting| {
                waiting == Waiting::ForShard
            }) {
                self.wakes.wait();
                self.sleep.awake();
            }
        }
        let shard = hand.expect("the loop ends with the shard in hand");
        // SAFETY: as in `work_on`.
        shard.with(|count| unsafe { *count })
    }
}

#[test]
fn a_shard_has_one_holder_and_its_owner_gets_it_back() {
    explore(|| {
        let core = Core::new();
        core.parking.park(Box::new(Shard::new(0)));
        let others: Vec<_> = (0..2)
            .map(|_| {
                let core = core.clone();
                thread::spawn(move || core.try_borrow())
            })
            .collect();
        let mut hand = core.parking.take_or_want();
        while hand.is_none() {
            if core.sleep.park(&core.parking, &mut hand, true, |waiting| {
                waiting == Waiting::ForShard
            }) {
                core.wakes.wait();
                core.sleep.awake();
            }
        }
        let shard = hand.take().expect("the loop ends with the shard in hand");
        work_on(&shard);
        core.parking.park(shard);
        let borrowed: usize = others.into_iter().map(|other| other.join().unwrap()).sum();
        let shard = core.parking.take().expect("everybody has put it back");
        // SAFETY: as in `work_on`.
        assert_eq!(shard.with(|count| unsafe { *count }), borrowed + 1);
    });
}

#[test]
fn the_owner_sees_a_returned_shard_or_the_borrower_sees_that_it_is_wanted() {
    explore(|| {
        let parking = Arc::new(ParkingSlot::default());
        let borrower = {
            let parking = parking.clone();
            thread::spawn(move || parking.put(Box::new(0)))
        };
        let is_taken = parking.take_or_want().is_some();
        assert!(borrower.join().unwrap() || is_taken, "a wakeup is lost");
    });
}

#[test]
fn a_message_wakes_a_core_that_lies_down() {
    explore(|| {
        let core = Core::new();
        let producer = {
            let core = core.clone();
            thread::spawn(move || {
                for _ in 0..2 {
                    core.inbox.push(Box::default());
                    core.wake();
                }
            })
        };
        assert_eq!(core.run(2, 0), 2);
        producer.join().unwrap();
    });
}

#[test]
fn a_message_is_run_though_the_shard_is_borrowed_when_it_comes() {
    explore(|| {
        let core = Core::new();
        let producer = {
            let core = core.clone();
            thread::spawn(move || {
                core.inbox.push(Box::default());
                core.wake();
            })
        };
        let borrower = {
            let core = core.clone();
            thread::spawn(move || core.try_borrow())
        };
        let count = core.run(1, 0);
        producer.join().unwrap();
        let borrowed = borrower.join().unwrap();
        assert!(
            count == 1 + borrowed || count == 1,
            "the borrower may also come too late or never"
        );
    });
}

#[test]
fn a_core_that_has_lent_its_shard_runs_what_came_meanwhile() {
    explore(|| {
        let core = Core::new();
        let home = {
            let core = core.clone();
            thread::spawn(move || {
                core.scheduled.fetch_add(1, Ordering::SeqCst);
                core.wake();
                let shard = loop {
                    if let Some(shard) = core.lent.lock().unwrap().take() {
                        break shard;
                    }
                    core.has_lent.wait();
                };
                work_on(&shard);
                // A message of this core comes while the shard is with it.
                core.inbox.push(Box::default());
                core.wake();
                core.give_back(shard);
            })
        };
        assert_eq!(core.run(1, 1), 2);
        home.join().unwrap();
    });
}

#[test]
fn a_core_that_has_lent_its_shard_lends_it_again() {
    explore(|| {
        let core = Core::new();
        let home = {
            let core = core.clone();
            thread::spawn(move || {
                for _ in 0..2 {
                    core.scheduled.fetch_add(1, Ordering::SeqCst);
                    core.wake();
                    let shard = loop {
                        if let Some(shard) = core.lent.lock().unwrap().take() {
                            break shard;
                        }
                        core.has_lent.wait();
                    };
                    work_on(&shard);
                    core.give_back(shard);
                }
            })
        };
        assert_eq!(core.run(0, 2), 2);
        home.join().unwrap();
    });
}

#[test]
fn what_the_holder_of_a_shard_schedules_wakes_the_owner_when_the_shard_returns() {
    explore(|| {
        let core = Core::new();
        let home = {
            let core = core.clone();
            thread::spawn(move || {
                core.scheduled.fetch_add(1, Ordering::SeqCst);
                core.wake();
                for left in (0..2).rev() {
                    let shard = loop {
                        if let Some(shard) = core.lent.lock().unwrap().take() {
                            break shard;
                        }
                        core.has_lent.wait();
                    };
                    work_on(&shard);
                    core.scheduled.fetch_add(left, Ordering::SeqCst); // and wakes nobody
                    core.give_back(shard);
                }
            })
        };
        assert_eq!(core.run(0, 2), 2);
        home.join().unwrap();
    });
}

/// The model would notice: when a core marks the parking slot as wanted before it announces its sleep, whoever puts the
/// shard back may see the word and not the sleep, and wakes nobody.
#[test]
fn wanting_the_shard_before_announcing_the_sleep_would_lose_the_wake_up() {
    static LOST: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
    explore(|| {
        let core = Core::new();
        let shard = Box::new(Shard::new(0));
        let holder = {
            let core = core.clone();
            thread::spawn(move || core.parking.put(shard) && core.sleep.must_be_woken())
        };
        let wanted = core.parking.take_or_want().is_none();
        core.sleep.going_to_sleep();
        let woken = holder.join().unwrap();
        if wanted && !woken {
            LOST.store(true, std::sync::atomic::Ordering::Relaxed);
        }
    });
    assert!(LOST.load(std::sync::atomic::Ordering::Relaxed));
}

#[test]
fn nodes_of_two_senders_reach_a_core_that_goes_to_sleep() {
    explore(|| {
        let core = Core::new();
        let senders = [(); 2].map(|()| {
            let core = core.clone();
            thread::spawn(move || {
                let node = Box::<Node<Shard>>::default();
                work_on(&node.value);
                core.inbox.push(node);
                core.wake();
            })
        });
        let mut received = VecDeque::new();
        while received.len() < 2 {
            core.sleep.going_to_sleep();
            if core.inbox.is_empty() {
                core.wakes.wait();
            }
            core.sleep.awake();
            core.inbox.take_all(&mut received);
        }
        received.iter().for_each(|node| work_on(&node.value));
        senders.into_iter().for_each(|it| it.join().unwrap());
    });
}

#[test]
fn a_frontier_passes_every_number_in_order_and_reports_its_watcher() {
    explore(|| {
        let (frontier, passed) = (Arc::new(Frontier::default()), Arc::new(Shard::new(0)));
        let complete = |number: u64| {
            let (frontier, passed) = (frontier.clone(), passed.clone());
            move || {
                frontier.complete(number..number + 1, (), |number, ()| {
                    work_on(&passed);
                    // SAFETY: as in `work_on`.
                    assert_eq!(passed.with(|count| unsafe { *count }) as u64, number);
                })
            }
        };
        let others = [1, 3].map(|number| thread::spawn(complete(number)));
        let mut woken = complete(2)();
        let was_included = frontier.includes_or_watch(3, 9);
        woken.extend(others.into_iter().flat_map(|it| it.join().unwrap()));
        assert!(frontier.includes(3));
        assert_eq!(woken, if was_included { vec![] } else { vec![9] });
    });
}
