//! Publish and subscribe, without clients and cores: who has subscribed to what, and what a message looks like.
//!
//! Three views of the same subscriptions. A client knows its own (`subscriptions.rs`). A core knows which of its clients
//! have subscribed to what (`registry.rs`). Every shard knows how many subscribers each core has (`audience.rs`), so a
//! message finds the cores it must go to, and its receivers are counted, wherever it is published.
//! `tracking.rs` knows which clients must be told that a key has changed. `pushes.rs` collects what handlers have for
//! clients until the engine delivers it.
//!
//! - `broadcast.rs`: which changed keys each client that tracks a prefix is told of
//! - `listeners.rs`: the subscriptions that can receive keyspace notifications
//! - `message.rs`: messages as clients read them
//! - `notifications.rs`: keyspace and subkey notifications
//! - `patterns.rs`: finds the patterns that match a channel

mod audience;
mod broadcast;
mod listeners;
mod message;
mod notifications;
mod patterns;
mod pushes;
mod registry;
mod subscriptions;
mod tracking;

pub use audience::Subscription;
pub use broadcast::ChangedKeys;
pub use listeners::EventListeners;
pub use message::{Publication, confirmation};
pub use pushes::{Change, Outgoing, PendingPushes};
pub use registry::Registry;
pub use subscriptions::{Subscriptions, Topic};
pub use tracking::{Form, Invalidation, PrefixTrackers, Tracker, Tracking, Whereabouts};
