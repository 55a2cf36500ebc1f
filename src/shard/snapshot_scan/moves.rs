//! Follows the open values of a scan that RENAME or MOVE takes to another key.
//!
//! One that moves to another shard is handed over to the scan there, which continues for it if it had finished. The value keeps
//! its record and its claim, and is still written to the output of the shard that had it at the snapshot point.

use std::sync::Arc;

use super::{Open, SnapshotScan, Source, address_of, is_long_string};
use slotwise_foundation::config::Config;
use slotwise_foundation::structures::entry::STAMPS;
use slotwise_store::keyspace::{KeyEntry, Keyspace, Value};
use slotwise_store::persistence::background::Feed;
use slotwise_store::persistence::rdb::{Limits, WriteValue};

/// An open value on its way to another shard.
pub struct Unwritten {
    open: Open,
    feed: Arc<Feed>,
}

impl SnapshotScan {
    /// Called when an entry is removed that will be inserted elsewhere.
    #[cold]
    pub fn taken(&mut self, db: usize, entry: &KeyEntry) {
        let waits = entry.stamp() != self.stamp && is_long_string(entry);
        self.moving = waits.then(|| (db, entry.key().into(), entry.stamp()));
    }

    /// Called when an open value was inserted elsewhere: RENAME, MOVE.
    #[cold]
    pub fn moved(&mut self, db: usize, entry: &mut KeyEntry) {
        if let Some((from, key, stamp)) = self.moving.take()
            && let Some(open) = self.live_string(from, &key)
        {
            open.source = Source::LiveString(db, entry.key().into());
            entry.set_stamp(stamp); // so that changes are still noticed
            return;
        }
        if let Some(value) = entry.boxed_in_memory()
            && value.is_walking()
        {
            let (address, key) = (address_of(value), entry.key().into());
            if let Some(open) = self.find_open(|open| open.address == address) {
                open.source = Source::Live(db, key);
            }
        }
    }

    /// Called for an entry that moves to another shard. Returns what the scan there has to [take over](Self::take_over).
    #[cold]
    pub fn hand_over(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        config: &Config,
        now: i64,
    ) -> Option<Unwritten> {
        self.before_bytes_change(db, entry, 0..0, config, now); // opens a large value
        let open = match entry.boxed_in_memory() {
            _ if self.feed.is_over() => None,
            Some(value) if value.is_walking() => {
                self.take_open(|it| it.address == address_of(value))
            }
            _ => self.take_open(|it| it.is_string(db, entry.key())),
        };
        if open.is_none() {
            self.leaves(db, entry, config, now);
        }
        let feed = self.feed.clone();
        Some(Unwritten { open: open?, feed })
    }

    /// Continues with a value of another shard, which has just been inserted as `entry`.
    #[cold]
    pub fn take_over(&mut self, db: usize, entry: &mut KeyEntry, value: Unwritten) {
        assert!(Arc::ptr_eq(&self.feed, &value.feed), "one snapshot runs");
        let mut open = value.open;
        open.source = match open.source {
            Source::LiveString(..) => {
                entry.set_stamp((self.stamp + STAMPS - 1) % STAMPS); // so that changes are still noticed
                Source::LiveString(db, entry.key().into())
            }
            _ => Source::Live(db, entry.key().into()),
        };
        // Values that wait for the same output must not come first.
        match open.has_claim {
            true => self.open.push_front(open),
            false => self.open.push_back(open),
        }
    }

    /// Writes all of a value now, because it moves to another shard and cannot be handed over.
    #[cold]
    pub fn leaves(&mut self, db: usize, entry: &mut KeyEntry, config: &Config, now: i64) {
        self.before_change(db, entry, config, now); // keeps the unwritten part of a long string
        let Some(value) = entry.boxed_to_maintain().filter(|value| value.is_walking()) else {
            return;
        };
        let address = address_of(value);
        if let Some(mut open) = self.take_open(|open| open.address == address) {
            open.keeps(&self.feed, 0); // it is written now, not kept
            if !self.feed.is_over() {
                self.write_rest(value, open, config);
            }
        }
        self.trash.extend(value.end_walk(&Limits::of(config)));
    }

    fn write_rest(&mut self, value: &mut Value, mut open: Open, config: &Config) {
        if open.has_claim {
            while !self.piece(value, &mut open, config, usize::MAX) {}
            return;
        }
        // None of it has been sent, so it can be a whole record.
        self.flush_if(0);
        self.writer.out.append(&mut open.head);
        while !self.writer.walked(value, usize::MAX, &Limits::of(config)) {}
        self.keys += 1;
        self.flush_to(open.origin);
    }

    /// Continues a scan that has finished, so that it can take over a value.
    pub fn resume(value: &Unwritten, keyspace: &Keyspace, config: &Config) -> Self {
        value.feed.resume();
        let mut scan = Self::new(value.feed.clone(), keyspace.index(), keyspace, config);
        scan.position.number = scan.numbers.len();
        scan
    }

    fn take_open(&mut self, is_it: impl Fn(&Open) -> bool) -> Option<Open> {
        match self.open.iter().position(&is_it) {
            Some(position) => self.open.remove(position),
            None => self.current.take_if(|open| is_it(open)),
        }
    }
}
