//! Checks the commands of a log without running them: whether a start could replay them.
//!
//! A damaged byte may leave text that parses but is no command, or a key that belongs to another shard. A start stops there, so
//! a check has to find it. Errors that appear only when a command runs (a value of the wrong type) are logged and stop no
//! start.

use std::sync::Arc;

use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::spec::{Behavior, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_store::effect::Loan;
use slotwise_store::keyspace::Keyspace;

use super::executor::{Executor, Fault};

/// Databases that a server may have.
const DATABASES: i64 = 16384;

/// Checks commands; see the head of the file.
pub(super) struct Examiner {
    executor: Executor,
    shard: usize,
    shards: usize,
}

impl Examiner {
    /// An examiner for the log of a shard.
    pub fn new(shard: usize, shards: usize) -> Self {
        let config = Arc::new(Config::default());
        let keyspace = Keyspace::new(shard, shards, 1);
        Examiner {
            executor: Executor::new(keyspace, &config, 0),
            shard,
            shards,
        }
    }

    /// Returns what is wrong with a command, if anything is.
    pub fn examine(&mut self, args: &Args<'_>) -> Result<(), String> {
        if let Some(loan) = Loan::parse(args) {
            return self.executor.check_loan(&loan).map(drop).map_err(reason);
        }
        let command = self.executor.find(args).map_err(reason)?;
        if command.is(Behavior::Select) {
            return match parse_i64(args.get(1)) {
                Some(0..DATABASES) => Ok(()),
                _ => Err("there is no such database".to_owned()),
            };
        }
        if matches!(command.spec.run, Run::Script { .. }) || self.shards == 1 {
            return Ok(());
        }
        for (place, _) in key_places(command.spec, args).unwrap_or_default() {
            let key = args.key(place as usize);
            if usize::from(key.slot) % self.shards != self.shard {
                return Err(reason(Fault::Foreign(key.bytes.to_vec(), key.slot)));
            }
        }
        Ok(())
    }
}

fn reason(fault: Fault) -> String {
    match fault {
        Fault::Unknown(name) => format!("unknown command '{name}'"),
        Fault::ForeignKey(key) => key.to_string(),
        Fault::Request(error) => error,
        Fault::Foreign(key, _) => format!(
            "the key '{}' belongs in the log of another shard",
            String::from_utf8_lossy(&key)
        ),
        _ => "the command cannot be replayed".to_owned(),
    }
}
