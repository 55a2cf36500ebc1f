//! The links between all cores, with the types that travel over them: shards and transactions.

use std::sync::Arc;

use super::Transaction;
use crate::UnheldShard;
use crate::mesh::Links;
use crate::mesh::control_message::ControlMessage;
use crate::mesh::message::CoreMessage;
use slotwise_cluster::migration::transfer::{Order, Report, Signals};

/// The links between all cores.
pub type SharedLinks = Links<UnheldShard, Arc<Transaction>>;

impl Signals for SharedLinks {
    fn report(&self, report: Report) {
        self.control().mail(ControlMessage::Migration(report));
        self.control().wake_by_event();
    }

    fn wake_cores(&self) {
        for core in self.shard_cores() {
            core.mail(CoreMessage::Transfer(Order::Wake));
            core.wake_by_event();
        }
    }
}
