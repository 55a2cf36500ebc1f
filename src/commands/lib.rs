//! Commands: what one is, all of them, and one file for each group with declarations and handlers side by side.
//!
//! - `admit.rs`: whether a command may run: the gates in their fixed order
//! - `behavior.rs`: the special treatment that a command needs from the engine
//! - `budget.rs`: runs handlers with a budget for their reply
//! - `charge.rs`: charges the cost of a command to its slot and its keys
//! - `client.rs`: what is remembered of a client, and what the handlers of client commands may ask of their core
//! - `cold.rs`: loads the cold values that a request needs
//! - `deadline.rs`: when a key or a field of a hash expires, as clients write it
//! - `decimal.rs`: floating-point arguments in a notation that every replica accepts
//! - `derived.rs`: propagates a value that a command has moved, copied or computed from other keys
//! - `draw.rs`: drawing elements at random: what HRANDFIELD, SRANDMEMBER and ZRANDMEMBER have in common
//! - `flush.rs`: whole databases: counting, emptying and exchanging them
//! - `keys.rs`: which arguments of a request are its keys, read off the key specifications
//! - `merge.rs`: replies of parts made into the reply of the whole
//! - `parse.rs`: numbers among the arguments, with the bounds and the errors that several groups share
//! - `permit.rs`: whether a user may run a command
//! - `prefetch.rs`: prefetches the elements that the requests of a pipeline will read
//! - `reply_size.rs`: predicts the size of a reply, for backpressure
//! - `pubsub.rs`: publish and subscribe
//! - `distributed/`: queries and index definitions across the nodes of a cluster
//! - `query.rs`: commands that read all shards in phases, and yield
//! - `routing.rs`: describes requests to the cluster's routing rules
//! - `scan.rs`: what HSCAN and SSCAN have in common: the cursor, the options and when a call has shown enough
//! - `sentinel.rs`: the commands of a Sentinel: SENTINEL, and the others that it serves
//! - `spec.rs`: what a command is
//! - `spec_parts.rs`: parts of declarations that several groups share
//! - `table.rs`: all commands, and the look-up of a name: the only place where a name becomes a command
//! - `trace.rs`: what is recorded of a command after it has run
//! - `transactions.rs`: transaction commands
//! - `versions.rs`: the flags that depend on `compat-version`
//! - `wait.rs`: what commands have in common that take something from the first of several keys that has any, or wait
//!   for that
//! - `acl/`: ACL: users and what they may do
//! - `array/`: array commands: sparse sequences of strings
//! - `bitmap/`: bitmaps: strings as arrays of bits
//! - `cluster/`: the cluster: CLUSTER, and the commands by which clients are served slots that are not simply this
//!   node's
//! - `connection/`: connection commands: who the client is, which protocol and database it uses
//! - `generic/`: commands on keys of any type
//! - `geo/`: geo indexes: sorted sets whose scores are places
//! - `hash/`: hash commands: fields with their values under one key, and when they expire
//! - `hyperloglog/`: HyperLogLog commands: estimates of how many different elements were seen
//! - `list/`: list commands: elements in an order that their clients choose
//! - `replication/`: replication: the commands of replicas and of operators
//! - `scripting/`: scripts and functions: EVAL and its kin, SCRIPT, FCALL, FUNCTION
//! - `search/`: search: indexes and queries
//! - `server/`: server commands: what the server is, how it is set up, what it has counted, and how it stops
//! - `set/`: set commands: different members without an order
//! - `sketch.rs`: what the commands of the probabilistic types share
//! - `sorted_set/`: sorted set commands, declarations beside their handlers, a file for each thing one does
//! - `stream/`: stream commands: entries under ids that rise, and groups of consumers that read them
//! - `string/`: string commands: values that are bytes, numbers among them
//! - `testing/`: fixtures for unit tests
//! - `timeseries/`: the `TS.*` commands
//! - `json/`, `bloom/`, `cuckoo/`, `cms/`, `topk/`, `tdigest/`: the commands of the built-in modules
//! - `vector_set/`: vector sets

pub mod admit;
pub(crate) mod charge;
pub mod client;
pub mod connection;
pub(crate) mod derived;
pub mod distributed;
pub mod keys;
pub mod merge;
pub mod permit;
pub(crate) mod prefetch;
pub mod query;
pub(crate) mod routing;
pub mod server;
pub mod spec;
pub mod table;
pub mod trace;

mod acl;
mod array;
mod behavior;
mod bitmap;
mod bloom;
mod budget;
pub(crate) mod cluster;
mod cms;
mod cold;
mod cuckoo;
mod deadline;
mod decimal;
mod draw;
mod flush;
mod generic;
mod geo;
mod hash;
mod hyperloglog;
mod json;
mod list;
mod parse;
mod pubsub;
mod replication;
mod reply_size;
mod scan;
pub(crate) mod scripting;
pub(crate) mod search;
mod sentinel;
mod set;
mod sketch;
mod sorted_set;
mod spec_parts;
mod stream;
mod string;
mod tdigest;
pub(crate) mod timeseries;
mod topk;
pub(crate) mod transactions;
mod vector_set;
mod versions;
mod wait;

pub(crate) use generic::key_copy;
pub use scripting::change_functions;
pub use server::digest::digest_of;

#[cfg(test)]
mod testing;
#[cfg(test)]
use testing::desk;
#[cfg(test)]
pub(crate) use testing::harness;
