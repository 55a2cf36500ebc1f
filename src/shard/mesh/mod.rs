//! The messages between cores, and how they travel: queues, parking slots for shards, and wake-ups.
//!
//! - `allowance.rs`: the allowance for memory in flight, and the requests that wait for it
//! - `parking.rs`: where a shard is kept while no core works on it
//! - `commits.rs`: which split transactions are in the logs of all their shards
//! - `control_message.rs`: everything that other cores and threads can send to the control core
//! - `fair_queue.rs`: the order of the writes that wait for a replica
//! - `flow.rs`: the effects of one shard on their way to the control core
//! - `section.rs`: the requests of one connection within a fragment
//! - `sequencer.rs`: puts them into one order
//! - `fragment.rs`: requests of one connection that travel together, and their replies
//! - `inbox.rs`: a lock-free queue from any number of cores to one
//! - `large_queries.rs`: which of the queries with large results may run
//! - `links.rs`: every core as the others see it: its parking slot, its inbox, whether it sleeps and how to wake it
//! - `locks.rs`: the keys that long commands lock
//! - `long_commands.rs`: the commands that worker threads run
//! - `message.rs`: everything that is sent to a data core, but for requests and what belongs to them
//! - `place.rs`: where a connection is kept on its core, by which messages between cores refer to it
//! - `preload.rs`: the messages that have cold values read
//! - `probes.rs`: finds the cores that may have unread input, without waking the others
//! - `push_queue.rs`: puts the messages of all cores into the order of their requests
//! - `sleep.rs`: how a core goes to sleep without missing messages
//! - `sync.rs`: where the mesh's lock-free parts get their atomics
//! - `time.rs`: the time that the fragments of a split transaction share
//! - `waiters.rs`: the hash slots of clients that are blocked across shards
//! - `write_budget.rs`: the bytes that writers may still add to the replication stream
//! - `frontier.rs`: the number up to which work is complete, when threads complete it in any order

pub mod allowance;
mod commits;
pub mod control_message;
mod fair_queue;
pub mod flow;
pub mod fragment;
mod frontier;
mod inbox;
pub mod large_queries;
mod links;
pub mod locks;
pub mod long_commands;
pub mod message;
mod parking;
mod place;
pub mod preload;
mod probes;
pub mod push_queue;
pub mod section;
mod sequencer;
mod sleep;
pub mod sync;
mod time;
mod waiters;
pub mod write_budget;

pub use commits::{Commit, Commits};
pub use fragment::{Envelope, Fragment};
pub use inbox::{Inbox, Node};
pub use links::{CoreLink, Links, Sequenced};
pub use place::Place;
pub use probes::Probes;
pub use sleep::Waiting;
pub use time::SharedTime;
