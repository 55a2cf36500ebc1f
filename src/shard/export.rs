//! One shard's part of an export: it copies the migrating slots one after the other, while commands keep changing them.
//!
//! Every write concerns one slot, and is handled by that slot's state:
//!
//! | Slot | A write to it |
//! |---|---|
//! | not begun | is ignored: the copy will include it |
//! | being scanned | marks its keys as changed, and their current values are sent again |
//! | scanned, with changed or large keys left | is forwarded if it has one key and the target has that key; otherwise as above |
//! | complete | is forwarded |
//!
//! So the target converges without a point-in-time snapshot, and nothing is copied before a write. A large value is serialized
//! incrementally and starts over if it changes. After [`SETBACKS_MAX`] setbacks the slot's writers wait until it is complete.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use super::cold_reads::ReadBatch;
use super::key_size::stored_bytes;
use super::state::Shard;
use slotwise_cluster::migration::transfer::{Cargo, Transfer, Way};
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::request::{Key, write_command};
use slotwise_foundation::structures::entry::Payload;
use slotwise_store::keyspace::cold::{ColdEntry, decode, unreadable};
use slotwise_store::keyspace::watch::WatchToken;
use slotwise_store::keyspace::{KeyEntry, Keyspace, Peer, built_in_modules};
use slotwise_store::persistence::rdb::{self, Dialect, Dumping};

/// The one database of a server in cluster mode.
const DB: usize = 0;
/// The approximate number of bytes in one batch.
const BATCH_BYTES: usize = 128 * 1024;
const PACED_BATCH_BYTES: usize = 8 * 1024;
/// The cost of visiting an empty bucket or slot, in bytes of a batch.
const VISIT_BYTES: usize = 16;
/// Values with more elements or bytes are serialized incrementally.
const ELEMENTS_AT_ONCE: usize = 512;
const BYTES_AT_ONCE: usize = 256 * 1024;
/// The most buckets whose values are read from disk together.
const READ_AHEAD_BUCKETS: usize = 1024;
/// The memory overhead of a name in a set.
const NAME_OVERHEAD: usize = 32;
/// How often writes may undo progress on a scanned slot before they have to wait.
const SETBACKS_MAX: u32 = 3;

/// A large value that is partly serialized.
struct Large {
    name: Box<[u8]>,
    /// Breaks if the value changes, even without an effect.
    token: Arc<WatchToken>,
    dumping: Dumping,
    pieces: Vec<Vec<u8>>,
}

/// See the module documentation.
pub struct Export {
    transfer: Arc<Transfer>,
    peer: Arc<OnceLock<Peer>>,
    /// Some values may not fit the target, so forwarded writes are checked too.
    is_peer_limited: bool,
    /// This shard's slots that are not complete, ascending.
    slots: VecDeque<Slot>,
    /// The scan of the first of them; `None` when that has ended.
    cursor: Option<u64>,
    has_begun: bool,
    /// Keys of that slot whose values have to be sent again.
    changed: BTreeSet<Box<[u8]>>,
    /// Its large keys, which are sent after the scan.
    postponed: BTreeSet<Box<[u8]>>,
    large: Option<Large>,
    setbacks: u32,
    is_set_back: bool,
    is_reported: bool,
    /// Forwarded writes that have not been queued yet.
    writes: Vec<u8>,
    /// The values on disk that the scan reaches next.
    read_ahead: ReadBatch,
}

impl Export {
    /// The part of `shard` in a transfer; `None` for an import.
    pub(super) fn begin(transfer: &Arc<Transfer>, shard: &Shard) -> Option<Export> {
        let Way::Export { peer, .. } = &transfer.way else {
            return None;
        };
        Some(Export {
            transfer: transfer.clone(),
            peer: peer.clone(),
            is_peer_limited: false,
            slots: transfer
                .slots
                .iter()
                .filter(|slot| shard.has_slot(*slot))
                .collect(),
            cursor: Some(0),
            has_begun: false,
            changed: BTreeSet::new(),
            postponed: BTreeSet::new(),
            large: None,
            setbacks: 0,
            is_set_back: false,
            is_reported: false,
            writes: Vec::new(),
            read_ahead: ReadBatch::default(),
        })
    }

    /// The transfer that it is part of.
    pub fn transfer(&self) -> &Arc<Transfer> {
        &self.transfer
    }

    /// Handles a write to an exported slot. `command` is its RESP form, and `keyspace` has its result.
    pub fn on_write(&mut self, keyspace: &Keyspace, slot: Slot, keys: &[&[u8]], command: &[u8]) {
        let is_forwarded = match self.slots.front() {
            Some(&first) if slot > first || slot == first && !self.has_begun => return,
            Some(&first) if slot == first => {
                self.cursor.is_none() && matches!(keys, [key] if !self.is_pending(key))
            }
            _ => true,
        };
        if is_forwarded {
            if self.is_peer_limited {
                self.check_values(keyspace, keys);
            }
            return self.writes.extend_from_slice(command);
        }
        self.mark_changed(keys);
    }

    /// Handles a write that one of two linked keys has caused in the other. The target can only derive it once it has both.
    pub fn on_linked_write(&mut self, slot: Slot, keys: [&[u8]; 2]) {
        if self.has_begun && self.slots.front() == Some(&slot) {
            for key in keys.into_iter().filter(|key| Key::new(key).slot == slot) {
                self.mark_changed(&[key]);
            }
        }
    }

    fn mark_changed(&mut self, keys: &[&[u8]]) {
        for key in keys {
            if !self.is_pending(key) {
                self.is_set_back |= self.cursor.is_none();
                let bytes = (key.len() + NAME_OVERHEAD) as u64;
                self.transfer.changed_bytes.fetch_add(bytes, Relaxed);
                self.changed.insert((*key).into());
            }
        }
    }

    /// Fails the transfer if one of these keys has a value that the target cannot store.
    fn check_values(&self, keyspace: &Keyspace, keys: &[&[u8]]) {
        let unsupported = keys.iter().find_map(|key| {
            // Of the values that can be cold, only those of modules can be unsupported.
            let entry = keyspace
                .find(DB, &Key::new(key))
                .filter(|it| !it.is_cold() || it.module().is_some());
            let value = entry?.loaded().ok()?.boxed()?;
            value.unsupported_by(self.peer.get()?)
        });
        if let Some(value) = unsupported {
            self.fail_for(&value);
        }
    }

    fn fail_for(&self, unsupported: &str) {
        self.transfer
            .fail(format!("The target cannot store {unsupported}"));
    }

    /// Queues the writes that were forwarded since the last call.
    pub fn flush(&mut self) {
        if !self.writes.is_empty() {
            self.transfer
                .send(Cargo::Writes, [std::mem::take(&mut self.writes)]);
        }
        if std::mem::take(&mut self.is_set_back) {
            self.set_back();
        }
        self.transfer.check_pressure();
    }

    /// Discards the large value in progress: a rolled-back script may have replaced it by a copy with another layout.
    pub fn restart_large(&mut self) {
        if let Some(large) = &self.large {
            large.token.set_broken();
        }
    }

    fn is_pending(&self, key: &[u8]) -> bool {
        self.changed.contains(key)
            || self.postponed.contains(key)
            || self.large.as_ref().is_some_and(|large| *large.name == *key)
    }

    fn set_back(&mut self) {
        self.setbacks += 1;
        if self.setbacks == SETBACKS_MAX {
            self.transfer.quiet_wanted.fetch_add(1, Relaxed);
            self.transfer.check_pressure();
        }
    }

    /// Whether a batch can be copied now.
    pub(super) fn is_ready(&self) -> bool {
        !self.read_ahead.is_running()
            && !self.is_reported
            && self.peer.get().is_some()
            && self.transfer.has_room()
    }

    /// Copies some keys. All writes so far must have been passed to [`Export::on_write`] and flushed.
    pub(super) fn step(&mut self, shard: &mut Shard) {
        let peer = self.peer.get().expect("the export is ready");
        self.is_peer_limited =
            peer.is_valkey || !peer.has_arrays || peer.modules != built_in_modules();
        let batch_bytes = if self.transfer.is_slowed() {
            PACED_BATCH_BYTES
        } else {
            BATCH_BYTES
        };
        let mut out = Output {
            bytes: Vec::with_capacity(batch_bytes + batch_bytes / 8),
            peer: peer.clone(),
            unsupported: None,
        };
        let mut visits = 0;
        while out.bytes.len() + visits * VISIT_BYTES < batch_bytes
            && !self.transfer.is_stopped()
            && let Some(&slot) = self.slots.front()
        {
            visits += 1;
            self.has_begun = true;
            // Changed keys and the scan take turns, so that neither starves.
            let changed = self.changed.pop_first();
            if let Some(name) = &changed {
                self.resend(shard, name, &mut out);
            }
            if let Some(cursor) = self.cursor {
                if shard.has_tiers() && self.awaits_disk(shard, slot, cursor) {
                    break;
                }
                self.scan(shard, slot, cursor, &mut out);
            } else if changed.is_some() {
                continue;
            } else if self.large.is_some() || !self.postponed.is_empty() {
                self.continue_large(shard, &mut out);
                break;
            } else {
                self.complete_slot();
            }
        }
        if let Some(value) = out.unsupported {
            return self.fail_for(&value);
        }
        if self.transfer.is_stopped() {
            return;
        }
        if !out.bytes.is_empty() {
            out.bytes.shrink_to(2 * out.bytes.len());
            self.transfer.send(Cargo::Keys, [out.bytes]);
        }
        if self.slots.is_empty() {
            self.is_reported = true;
            self.transfer.copied.arrive();
        }
    }

    /// If the next bucket has values on disk that have not been read, begins to read them and those that follow.
    fn awaits_disk(&mut self, shard: &Shard, slot: Slot, mut cursor: u64) -> bool {
        let (keyspace, mut is_missing) = (&shard.keyspace, false);
        keyspace.scan(DB, keyspace.table_index(slot), cursor, |entry| {
            is_missing |= entry.needs_read() && self.read_ahead.result(entry).is_none()
        });
        let Some(disk) = shard.snapshots.tiers.disk.get().filter(|_| is_missing) else {
            return false;
        };
        let (mut batch, mut slots) = (ReadBatch::default(), self.slots.iter().peekable());
        for _ in 0..READ_AHEAD_BUCKETS {
            let Some(slot) = slots.peek().filter(|_| !batch.is_full()) else {
                break;
            };
            cursor = keyspace.scan(DB, keyspace.table_index(**slot), cursor, |entry| {
                if entry.needs_read() {
                    batch.add(DB, entry);
                }
            });
            slots.next_if(|_| cursor == 0);
        }
        let (wake, core) = (shard.snapshots.saves.wake(), shard.index);
        batch.begin(disk, move || wake.iter().for_each(|wake| wake(core)));
        self.read_ahead = batch;
        true
    }

    /// Sends a key. A cold value stays cold.
    fn put(&self, entry: &KeyEntry, out: &mut Output) {
        let Some((store, stub)) = entry.cold().filter(|_| entry.needs_load()) else {
            return out.put(entry);
        };
        let bytes = match self.read_ahead.result(entry) {
            Some(Ok(bytes)) => Ok(bytes.clone()),
            _ => store.read(stub),
        };
        match bytes {
            Ok(bytes) => out.put(&entry.with_loaded(decode(stub, bytes))),
            Err(error) => self
                .transfer
                .fail(format!("On the source, {}", unreadable(entry.key(), error))),
        }
    }

    fn put_or_delete(&self, name: &[u8], entry: Option<&KeyEntry>, out: &mut Output) {
        match entry {
            Some(entry) => self.put(entry, out),
            None => write_command(&mut out.bytes, &[b"DEL", name]),
        }
    }

    fn scan(&mut self, shard: &Shard, slot: Slot, cursor: u64, out: &mut Output) {
        let next = shard
            .keyspace
            .scan(DB, shard.keyspace.table_index(slot), cursor, |entry| {
                self.transfer.reserve(|| stored_bytes(entry));
                match is_large(entry) {
                    true => _ = self.postponed.insert(entry.key().into()),
                    false => self.put(entry, out),
                }
            });
        self.cursor = (next != 0).then_some(next);
    }

    fn resend(&mut self, shard: &Shard, name: &[u8], out: &mut Output) {
        let bytes = (name.len() + NAME_OVERHEAD) as u64;
        self.transfer.changed_bytes.fetch_sub(bytes, Relaxed);
        match shard.keyspace.find(DB, &Key::new(name)) {
            Some(entry) if is_large(entry) => _ = self.postponed.insert(name.into()),
            entry => self.put_or_delete(name, entry, out),
        }
    }

    /// Serializes the next piece of a large value, and queues the value when it is complete.
    fn continue_large(&mut self, shard: &mut Shard, out: &mut Output) {
        if let Some(large) = self.large.take_if(|large| large.token.is_broken()) {
            shard.watched.remove(DB, &large.name, &large.token);
            self.postponed.insert(large.name);
            return self.set_back();
        }
        let Some(mut large) = self.large.take().or_else(|| self.begin_large(shard, out)) else {
            return;
        };
        let Some(entry) = shard
            .keyspace
            .find(DB, &Key::new(&large.name))
            .filter(|it| !it.is_cold())
        else {
            large.token.set_broken();
            self.large = Some(large);
            return;
        };
        let is_done = large.dumping.go_on(&entry.payload());
        large.pieces.push(large.dumping.take());
        if !is_done {
            self.large = Some(large);
            return;
        }
        // Earlier commands for this key may be in the buffer.
        let mut head = std::mem::take(&mut out.bytes);
        let length = large.pieces.iter().map(Vec::len).sum();
        begin_restore(&mut head, entry, length);
        let chunks = [head].into_iter().chain(large.pieces);
        self.transfer
            .send(Cargo::Keys, chunks.chain([RESTORE_END.to_vec()]));
        shard.watched.remove(DB, &large.name, &large.token);
    }

    /// Begins the next postponed key, or sends it at once if it is no longer large.
    fn begin_large(&mut self, shard: &mut Shard, out: &mut Output) -> Option<Large> {
        let name = self.postponed.pop_first()?;
        let entry = shard.keyspace.find(DB, &Key::new(&name));
        let dumping = entry
            .filter(|it| !it.is_cold())
            .and_then(|entry| Dumping::begin(&entry.payload(), false, out.dialect_for(entry)));
        let Some(dumping) = dumping else {
            self.put_or_delete(&name, entry, out);
            return None;
        };
        let token = Arc::new(WatchToken::strict());
        shard.watched.add(DB, &name, &token);
        Some(Large {
            name,
            token,
            dumping,
            pieces: Vec::new(),
        })
    }

    fn complete_slot(&mut self) {
        self.slots.pop_front();
        (self.cursor, self.has_begun) = (Some(0), false);
        if std::mem::take(&mut self.setbacks) >= SETBACKS_MAX {
            self.transfer.quiet_wanted.fetch_sub(1, Relaxed);
        }
    }

    /// Removes its watch from the shard.
    pub(super) fn end(self, shard: &mut Shard) {
        if let Some(large) = self.large {
            shard.watched.remove(DB, &large.name, &large.token);
        }
    }
}

fn is_large(entry: &KeyEntry) -> bool {
    if entry.is_cold() {
        return false;
    }
    match entry.payload() {
        Payload::Bytes(bytes) => bytes.len() > BYTES_AT_ONCE,
        Payload::Int(_) => false,
        Payload::Boxed(value) => !value.is_small(ELEMENTS_AT_ONCE, BYTES_AT_ONCE),
    }
}

/// What follows the payload of a RESTORE.
const RESTORE_END: &[u8] = b"\r\n$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n";

/// Writes a RESTORE up to its payload, which has `length` bytes.
fn begin_restore(out: &mut Vec<u8>, entry: &KeyEntry, length: usize) {
    let expire_at = format_i64(entry.expire_at().map_or(0, |at| at.max(1)));
    let at = out.len();
    write_command(out, &[b"RESTORE", entry.key(), &expire_at]);
    out[at + 1] = b'6'; // the count includes the payload and two options
    out.push(b'$');
    out.extend_from_slice(&format_i64(length as i64));
    out.extend_from_slice(b"\r\n");
}

/// The commands of one batch. Each replaces its key, so sending a key is idempotent.
struct Output {
    bytes: Vec<u8>,
    peer: Peer,
    /// The first value that the target cannot store.
    unsupported: Option<String>,
}

impl Output {
    fn dialect_for(&mut self, entry: &KeyEntry) -> Dialect {
        if let (None, Some(value)) = (&self.unsupported, entry.boxed()) {
            self.unsupported = value.unsupported_by(&self.peer);
        }
        match self.peer.is_valkey {
            true => Dialect::Valkey,
            false => Dialect::Redis,
        }
    }

    fn put(&mut self, entry: &KeyEntry) {
        match entry.payload() {
            Payload::Bytes(bytes) => self.put_string(entry, bytes),
            Payload::Int(number) => self.put_string(entry, &format_i64(number)),
            payload @ Payload::Boxed(_) => {
                let dump = rdb::dump_for(&payload, false, self.dialect_for(entry));
                begin_restore(&mut self.bytes, entry, dump.len());
                self.bytes.extend_from_slice(&dump);
                self.bytes.extend_from_slice(RESTORE_END);
            }
        }
    }

    fn put_string(&mut self, entry: &KeyEntry, value: &[u8]) {
        let (out, key) = (&mut self.bytes, entry.key());
        match entry.expire_at() {
            None => write_command(out, &[b"SET", key, value]),
            Some(at) => write_command(out, &[b"SET", key, value, b"PXAT", &format_i64(at.max(1))]),
        }
    }
}
