//! Key lookup for handlers, with expiry, access clocks and hit counts.

use std::collections::HashSet;
use std::ops::Range;

use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Caller, Key};
use slotwise_foundation::structures::entry::{Entry, NewValue, Payload};
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::{Downcast, FoundKey, KeyEntry, KeyLookup, Value};
use slotwise_store::persistence::rdb::Usage;

use super::state::{Class, KeyHooks, Shard};

/// The starting value of an LFU counter (Redis: LFU_INIT_VAL): a new key must survive its first sampling.
const LFU_START: u32 = 5;

/// What happens to a key's expiry when its value is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ttl {
    /// It is removed.
    Drop,
    /// It stays.
    Keep,
    /// It is set, in Unix milliseconds.
    At(i64),
}

/// How a new value relates to the old one. Only an overwrite publishes the `overwritten` event.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Overwrite,
    Update,
}

/// What a command does to a key's expiry, after it has seen the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryChange {
    /// Nothing.
    Leave,
    /// Sets it, in Unix milliseconds, or removes it.
    To(Option<i64>),
    /// Deletes the key at once.
    Delete,
}

/// A key whose last use lies in the future by up to this many seconds was used recently, before the system clock was set
/// back. Both access clocks wrap around (after 194 and 45 days), so a key that has really been idle for that long counts as
/// used, too.
pub(super) const CLOCK_BACK_S: u32 = 24 * 3600;

/// The LRU clock: seconds, 24 bits.
#[inline]
fn lru_seconds(now: i64) -> u32 {
    (now / 1000) as u32 & 0x00ff_ffff
}

/// The time part of the LFU clock: minutes, 16 bits.
fn lfu_minutes(now: i64) -> u32 {
    (now / 60_000) as u32 & 0xffff
}

/// Seconds since the last access by an LRU clock.
#[inline]
pub(super) fn idle_seconds(clock: u32, now: i64) -> u32 {
    let idle = lru_seconds(now).wrapping_sub(clock) & 0x00ff_ffff;
    // Used in the future: the system clock has been set back since.
    if idle > 0x00ff_ffff - CLOCK_BACK_S {
        0
    } else {
        idle
    }
}

/// Whether an entry has expired.
#[inline]
pub(super) fn is_due(entry: &KeyEntry, now: i64) -> bool {
    entry.expire_at().is_some_and(|at| at <= now)
}

/// The LFU counter of a clock after its decay.
pub(super) fn lfu_counter(clock: u32, now: i64, decay_minutes: u32) -> u32 {
    let (minutes, counter) = (clock >> 8, clock & 0xff);
    if decay_minutes == 0 {
        return counter;
    }
    let passed = lfu_minutes(now).wrapping_sub(minutes) & 0xffff;
    if passed > 0xffff - CLOCK_BACK_S / 60 {
        return counter;
    }
    counter.saturating_sub(passed / decay_minutes)
}

/// See `Shard::fresh_clock`.
#[inline]
fn fresh_clock(config: &Config, now: i64) -> u32 {
    if config.maxmemory_policy.is_lfu() {
        lfu_minutes(now) << 8 | LFU_START
    } else {
        lru_seconds(now)
    }
}

/// The idle time or LFU counter that a snapshot stores for a key, depending on the eviction policy.
pub fn usage(entry: &KeyEntry, config: &Config, now: i64) -> Usage {
    let policy = config.maxmemory_policy;
    if policy.is_lfu() {
        Usage::Freq(lfu_counter(entry.clock(), now, config.lfu_decay_minutes) as u8)
    } else if policy.is_by_time() {
        Usage::Idle(idle_seconds(entry.clock(), now).into())
    } else {
        Usage::None
    }
}

/// The reply of TYPE for a value.
fn type_name(payload: &Payload<'_, Value>) -> &'static str {
    match payload {
        Payload::Boxed(value) => value.type_name(),
        Payload::Int(_) | Payload::Bytes(_) => "string",
    }
}

impl KeyHooks<'_> {
    /// Publishes the events for a value of type `old` that is replaced by one of type `new`.
    #[cold]
    fn notify_overwritten(&mut self, db: usize, key: &Key<'_>, old: &str, new: &str) {
        self.notify(db, key, Class::Overwritten, "overwritten");
        if old != new {
            self.notify(db, key, Class::TypeChanged, "type_changed");
        }
    }

    #[inline]
    fn is_due(&self, entry: &KeyEntry) -> bool {
        is_due(entry, self.now) && !self.replaying
    }

    #[inline]
    fn fresh_clock(&self) -> u32 {
        fresh_clock(self.config, self.now)
    }

    /// The clock after one more access.
    #[inline]
    fn touched_clock(&mut self, clock: u32) -> u32 {
        if self.config.maxmemory_policy.is_lfu() {
            self.lfu_touched(clock)
        } else {
            lru_seconds(self.now)
        }
    }

    #[cold]
    fn lfu_touched(&mut self, clock: u32) -> u32 {
        let mut counter = lfu_counter(clock, self.now, self.config.lfu_decay_minutes);
        if counter < 255 {
            let base = f64::from(counter.saturating_sub(LFU_START));
            let chance = 1.0 / (base * f64::from(self.config.lfu_log_factor) + 1.0);
            let draw = (self.random.next_u64() >> 11) as f64 / (1u64 << 53) as f64;
            counter += u32::from(draw < chance);
        }
        lfu_minutes(self.now) << 8 | counter
    }

    /// The clock of a key whose value is replaced. Under LFU it keeps its counter and gets a hit, as in Redis.
    #[inline]
    fn clock_after_overwrite(&mut self, caller: &Caller, clock: u32) -> u32 {
        if caller.no_touch && self.config.maxmemory_policy.is_lfu() {
            clock
        } else {
            self.touched_clock(clock)
        }
    }

    /// Updates the clock of an entry that `caller` has read.
    #[inline]
    fn touch_by_read(&mut self, caller: &Caller, entry: &mut KeyEntry) {
        if !self.config.maxmemory_policy.minds_reads() {
            if !caller.no_touch {
                entry.set_clock(lru_seconds(self.now));
            }
        } else if self.config.maxmemory_policy.is_lfu() {
            self.touch(caller, entry);
        }
    }

    /// Updates the clock of an entry that `caller` has used.
    #[inline]
    fn touch(&mut self, caller: &Caller, entry: &mut KeyEntry) {
        if !caller.no_touch {
            let clock = self.touched_clock(entry.clock());
            entry.set_clock(clock);
        }
    }
}

impl Shard {
    /// The clock a key gets when it is touched for the first time.
    pub fn fresh_clock(&self) -> u32 {
        fresh_clock(&self.config, self.now)
    }

    /// The access clock for a key with a stored idle time or LFU counter (RESTORE, snapshots). The eviction policy selects which.
    pub fn clock_of_usage(&self, idle_seconds: Option<u64>, freq: Option<u8>) -> u32 {
        match (self.config.maxmemory_policy.is_lfu(), freq, idle_seconds) {
            (true, Some(counter), _) => lfu_minutes(self.now) << 8 | u32::from(counter),
            (false, _, Some(seconds)) => {
                // Above half the clock's range it would seem to be in the future.
                let seconds = seconds.min(0x007f_ffff) as u32;
                lru_seconds(self.now).wrapping_sub(seconds) & 0x00ff_ffff
            }
            _ => self.fresh_clock(),
        }
    }

    /// The LRU clock: seconds, 24 bits.
    pub fn lru_seconds(&self) -> u32 {
        lru_seconds(self.now)
    }

    /// The LFU counter of a clock after its decay (`lfu-decay-time`).
    pub fn lfu_counter(&self, clock: u32) -> u32 {
        lfu_counter(clock, self.now, self.config.lfu_decay_minutes)
    }

    /// Seconds since the last access by an LRU clock (OBJECT IDLETIME).
    pub fn idle_seconds(&self, clock: u32) -> u32 {
        idle_seconds(clock, self.now)
    }

    /// Deletes an expired key. True also if it cannot be deleted yet: readers do not find it, and it is deleted later.
    #[cold]
    pub fn expire(&mut self, db: usize, key: &Key<'_>) -> bool {
        let (keyspace, mut hooks) = self.split();
        if !(hooks.expiry_paused || hooks.is_replica)
            && let Some(entry) = keyspace.remove(db, key)
        {
            hooks.on_expired(db, key, entry);
        }
        true
    }

    /// Whether an entry has expired.
    #[inline]
    pub fn is_due(&self, entry: &KeyEntry) -> bool {
        is_due(entry, self.now) && !self.replaying
    }

    /// Whether a worker thread uses the value of a key. Background work skips such a value, because changing it would block.
    pub fn is_in_use(&self, db: usize, key: &Key<'_>) -> bool {
        self.keyspace.find(db, key).is_some_and(KeyEntry::is_in_use)
    }

    /// Whether a key with this expiry, in Unix milliseconds, must be deleted immediately. Not during replay or on a replica, where
    /// the AOF or the primary supplies the deletion.
    #[inline]
    pub fn is_past(&self, at: i64) -> bool {
        at <= self.now && !self.replaying && !self.is_replica
    }

    /// The largest string that a write may produce. A replayed write was accepted under another server's `proto-max-bulk-len`,
    /// so it may go up to the 2 GiB that a snapshot can hold.
    #[inline]
    pub fn string_bytes_max(&self) -> u64 {
        let floor = if self.replaying { i32::MAX as u64 } else { 0 };
        self.config.proto_max_bulk_len.max(floor)
    }

    /// Finds a key for a read command: counts a hit or miss, and updates the access clock.
    #[inline]
    pub fn read(&mut self, caller: &Caller, key: &Key<'_>) -> Option<&KeyEntry> {
        let db = caller.db as usize;
        let (keyspace, mut hooks) = self.split();
        let Some(mut found) = keyspace.found(db, key) else {
            hooks.on_missed(db, key);
            return None;
        };
        if hooks.is_due(found.get()) {
            if !(hooks.expiry_paused || hooks.is_replica) {
                hooks.on_expired(db, key, found.remove());
            }
            hooks.on_missed(db, key);
            return None;
        }
        hooks.stats.hits += 1;
        hooks.touch_by_read(caller, found.get_mut());
        Some(found.into_ref())
    }

    /// Finds a key for OBJECT, TYPE, TTL and the like: updates no clock and counts nothing.
    #[inline]
    pub fn peek(&mut self, db: usize, key: &Key<'_>) -> Option<&KeyEntry> {
        let (keyspace, mut hooks) = self.split();
        let found = keyspace.found(db, key)?;
        if hooks.is_due(found.get()) {
            if !(hooks.expiry_paused || hooks.is_replica) {
                hooks.on_expired(db, key, found.remove());
            }
            return None;
        }
        Some(found.into_ref())
    }

    /// The same, but counts a hit or a miss.
    pub fn peek_counted(&mut self, db: usize, key: &Key<'_>) -> Option<&KeyEntry> {
        if self.peek(db, key).is_none() {
            self.split().1.on_missed(db, key);
            return None;
        }
        self.stats.hits += 1;
        self.keyspace.find(db, key)
    }

    /// The same without a `keymiss` event: for OBJECT.
    pub fn peek_silently(&mut self, db: usize, key: &Key<'_>) -> Option<&KeyEntry> {
        if self.peek(db, key).is_none() {
            self.stats.misses += 1;
            return None;
        }
        self.stats.hits += 1;
        self.keyspace.find(db, key)
    }

    /// Finds a key for a write command. An expired key is deleted first. Change its expiry only with `set_expire_at`.
    #[inline]
    pub fn write(&mut self, caller: &Caller, key: &Key<'_>) -> Option<&mut KeyEntry> {
        self.change(caller, key, None).map(FoundKey::into_mut)
    }

    /// The same with the edit as a closure, which is cheaper. Returns its result, or `None` if there is no such key.
    #[inline]
    pub fn update<T>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        edit: impl FnOnce(&mut KeyEntry) -> T,
    ) -> Option<T> {
        Some(self.change(caller, key, None)?.update(edit))
    }

    /// Finds a key for a command that changes a string in place: at most these bytes, and it may append others.
    #[inline]
    pub fn write_bytes(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        bytes: Range<usize>,
    ) -> Option<&mut KeyEntry> {
        self.change(caller, key, Some(bytes))
            .map(FoundKey::into_mut)
    }

    #[inline]
    fn change(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        bytes: Option<Range<usize>>,
    ) -> Option<FoundKey<'_>> {
        let db = caller.db as usize;
        let (keyspace, mut hooks) = self.split();
        let mut found = keyspace.found(db, key)?;
        if hooks.is_due(found.get()) {
            hooks.on_expired(db, key, found.remove());
            return None;
        }
        hooks.before_change(db, found.get_mut(), bytes);
        hooks.touch(caller, found.get_mut());
        Some(found)
    }

    /// Finds a structure for a read command.
    pub fn read_as<T: Downcast>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
    ) -> Result<Option<&T>, ErrorReply> {
        match self.read(caller, key) {
            None => Ok(None),
            Some(entry) => match entry.boxed().and_then(T::of) {
                Some(inner) => Ok(Some(inner)),
                None => Err(ErrorReply::WRONG_TYPE),
            },
        }
    }

    /// Finds a structure for a write command.
    pub fn write_as<T: Downcast>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
    ) -> Result<Option<&mut T>, ErrorReply> {
        match self.write(caller, key) {
            None => Ok(None),
            Some(entry) => match entry.boxed_mut().and_then(T::of_mut) {
                Some(inner) => Ok(Some(inner)),
                None => Err(ErrorReply::WRONG_TYPE),
            },
        }
    }

    /// Finds a structure for a write command; if the key is missing, creates it with the result of `make`. The caller must add
    /// an element to a new one, or delete the key again.
    pub fn create_as<T: Downcast>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        make: impl FnOnce() -> T,
    ) -> Result<&mut T, ErrorReply> {
        let make = || NewValue::Boxed(Box::new(make().into_value()));
        self.write_or_put(caller, key, make)
            .0
            .boxed_mut()
            .and_then(T::of_mut)
            .ok_or(ErrorReply::WRONG_TYPE)
    }

    /// Finds a key for a write command; if it is missing, creates it with the result of `make`, and returns true.
    #[inline]
    pub fn write_or_put<'v>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        make: impl FnOnce() -> NewValue<'v, Value>,
    ) -> (&mut KeyEntry, bool) {
        self.change_or_put(caller, key, None, make)
    }

    /// The same for a change of only these bytes of a string, with others perhaps appended.
    #[inline]
    pub fn write_bytes_or_put<'v>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        bytes: Range<usize>,
        make: impl FnOnce() -> NewValue<'v, Value>,
    ) -> (&mut KeyEntry, bool) {
        self.change_or_put(caller, key, Some(bytes), make)
    }

    #[inline]
    fn change_or_put<'v>(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        bytes: Option<Range<usize>>,
        make: impl FnOnce() -> NewValue<'v, Value>,
    ) -> (&mut KeyEntry, bool) {
        let db = caller.db as usize;
        let (keyspace, mut hooks) = self.split();
        let clock = hooks.fresh_clock();
        let new = || Entry::new(key.bytes, make(), clock, None);
        match keyspace.entry(db, key) {
            KeyLookup::Found(mut found) => {
                let due = hooks.is_due(found.get());
                if due {
                    let old = found.replace(new());
                    hooks.on_expired(db, key, old);
                    hooks.notify(db, key, Class::New, "new");
                } else {
                    hooks.before_change(db, found.get_mut(), bytes);
                    hooks.touch(caller, found.get_mut());
                }
                (found.into_mut(), due)
            }
            KeyLookup::Vacant(vacant) => {
                hooks.before_insert(db, key);
                hooks.notify(db, key, Class::New, "new");
                (vacant.insert_to_edit(new()), true)
            }
        }
    }

    /// Sets a key to a value, whatever it held; removes the expiry unless `keep_ttl` is set.
    #[inline]
    pub fn put(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        value: NewValue<'_, Value>,
        keep_ttl: bool,
    ) {
        let built = match &value {
            NewValue::Boxed(value) => value.elements(),
            _ => 0,
        };
        let ttl = if keep_ttl { Ttl::Keep } else { Ttl::Drop };
        self.replace(caller, key, value, ttl, Write::Overwrite);
        self.free_for_built(built);
    }

    /// Sets a key to a value that expires at `expire_at`, in Unix milliseconds.
    pub fn put_until(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        value: NewValue<'_, Value>,
        expire_at: i64,
    ) {
        self.replace(caller, key, value, Ttl::At(expire_at), Write::Overwrite);
        if self.is_replica {
            self.track_local_expiry(caller.db as usize, key);
        }
    }

    /// Stores the result of an increment, which does not count as overwriting the key.
    pub fn put_increment(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        sum: NewValue<'_, Value>,
        ttl: Ttl,
    ) {
        self.replace(caller, key, sum, ttl, Write::Update);
        if self.is_replica && matches!(ttl, Ttl::At(_)) {
            self.track_local_expiry(caller.db as usize, key);
        }
    }

    /// Stores a changed copy of a key's value. Swapping the two in place would lose the original, which a snapshot may still need.
    #[cold]
    pub fn put_changed_copy(&mut self, caller: &Caller, key: &Key<'_>, copy: impl Downcast) {
        let copy = Box::new(copy.into_value());
        let built = copy.elements();
        self.replace(
            &caller.again(),
            key,
            NewValue::Boxed(copy),
            Ttl::Keep,
            Write::Update,
        );
        self.free_for_built(built);
    }

    /// Deletes a key that RENAME, COPY or RESTORE is about to replace. Returns its type, or `None` if there was no such key.
    pub fn delete_replaced(&mut self, db: usize, key: &Key<'_>) -> Option<&'static str> {
        let entry = self.remove_live(db, key)?;
        let name = entry.type_name();
        self.release(db, entry);
        Some(name)
    }

    /// Publishes `overwritten` and `type_changed` once the new value is stored. `old` is from [`Shard::delete_replaced`].
    pub fn notify_replaced(&mut self, db: usize, key: &Key<'_>, old: Option<&str>) {
        let (keyspace, mut hooks) = self.split();
        if hooks.config.notify_keyspace_events != 0
            && let Some(old) = old
            && let Some(new) = keyspace.find(db, key)
        {
            hooks.notify_overwritten(db, key, old, new.type_name());
        }
    }

    /// Needs one lookup, and usually no allocation, because the value is overwritten in place.
    #[inline]
    fn replace(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        value: NewValue<'_, Value>,
        ttl: Ttl,
        write: Write,
    ) {
        let db = caller.db as usize;
        let (keyspace, mut hooks) = self.split();
        let mut found = match keyspace.entry(db, key) {
            KeyLookup::Found(found) => found,
            KeyLookup::Vacant(vacant) => {
                let expire_at = if let Ttl::At(at) = ttl {
                    Some(at)
                } else {
                    None
                };
                hooks.before_insert(db, key);
                let clock = hooks.fresh_clock();
                vacant.insert(Entry::new(key.bytes, value, clock, expire_at));
                hooks.notify(db, key, Class::New, "new");
                return;
            }
        };
        let due = hooks.is_due(found.get());
        let old_expiry = found.get().expire_at();
        let expire_at = match ttl {
            Ttl::Drop => None,
            Ttl::Keep => old_expiry.filter(|_| !due),
            Ttl::At(at) => Some(at),
        };
        if hooks.config.notify_keyspace_events != 0 && !due && write == Write::Overwrite {
            let old = found.get().type_name();
            hooks.notify_overwritten(db, key, old, type_name(&value.payload()));
        }
        if !due
            && found.get().is_string()
            && expire_at.is_some() == old_expiry.is_some()
            && hooks.before_overwrite(db, found.get_mut())
        {
            let clock = hooks.clock_after_overwrite(caller, found.get().clock());
            found.update(|entry| {
                hooks.free_value(entry);
                entry.set_value(value);
                entry.set_clock(clock);
            });
            found.set_expire_at(expire_at);
            return;
        }
        let clock = if !due {
            hooks.clock_after_overwrite(caller, found.get().clock())
        } else {
            hooks.fresh_clock()
        };
        let entry = Entry::new(key.bytes, value, clock, expire_at);
        let old = found.replace(entry);
        if !due {
            hooks.release(db, old);
        } else {
            hooks.on_expired(db, key, old);
            hooks.notify(db, key, Class::New, "new");
        }
    }

    /// Changes the expiry of a key as `decide` says, which gets the current one. Returns its answer, or `None` if there is no
    /// such key.
    pub fn change_expiry(
        &mut self,
        caller: &Caller,
        key: &Key<'_>,
        decide: impl FnOnce(Option<i64>) -> ExpiryChange,
    ) -> Option<ExpiryChange> {
        let db = caller.db as usize;
        let (keyspace, mut hooks) = self.split();
        let mut found = keyspace.found(db, key)?;
        if hooks.is_due(found.get()) {
            hooks.on_expired(db, key, found.remove());
            return None;
        }
        hooks.before_expiry_change(db, found.get_mut());
        hooks.touch(caller, found.get_mut());
        let change = decide(found.get().expire_at());
        match change {
            ExpiryChange::Leave => {}
            ExpiryChange::To(expire_at) => found.set_expire_at(expire_at),
            ExpiryChange::Delete => hooks.release(db, found.remove()),
        }
        if self.is_replica && matches!(change, ExpiryChange::To(Some(_))) {
            self.track_local_expiry(db, key);
        }
        Some(change)
    }

    /// On a replica: records that a client, rather than the primary, has set a key's TTL.
    #[cold]
    fn track_local_expiry(&mut self, db: usize, key: &Key<'_>) {
        if !self.replaying {
            self.local_expiries.insert((db as u32, key.bytes.into()));
        }
    }

    /// On a replica: deletes the expired keys whose TTL a client has set.
    pub fn expire_local(&mut self) {
        if !self.is_replica {
            self.local_expiries = HashSet::new();
            return;
        }
        let now = self.now;
        let mut own = std::mem::take(&mut self.local_expiries);
        own.retain(|(db, name)| {
            let (db, key) = (*db as usize, Key::new(name));
            let (keyspace, mut hooks) = self.split();
            match keyspace.found(db, &key) {
                Some(found) if is_due(found.get(), now) => {
                    hooks.on_expired(db, &key, found.remove());
                    false
                }
                Some(found) => found.get().expire_at().is_some(),
                None => false,
            }
        });
        self.local_expiries = own;
    }

    /// Deletes a key; false if there is none (or it had expired).
    pub fn delete(&mut self, db: usize, key: &Key<'_>) -> bool {
        match self.remove_live(db, key) {
            Some(entry) => {
                self.release(db, entry);
                true
            }
            None => false,
        }
    }

    /// Deletes a key whose structure has just become empty, and sends the `del` event that follows a pop.
    pub fn delete_emptied(&mut self, db: usize, key: &Key<'_>) {
        if let Some(entry) = self.keyspace.remove(db, key) {
            self.release(db, entry);
        }
        self.notify(db, key, Class::Generic, "del");
    }

    /// Sets or removes the expiry of a key that was found before; false if there is no such key.
    pub fn set_expire_at(&mut self, db: usize, key: &Key<'_>, expire_at: Option<i64>) -> bool {
        let (keyspace, mut hooks) = self.split();
        let Some(mut found) = keyspace.found(db, key) else {
            return false;
        };
        hooks.before_expiry_change(db, found.get_mut());
        found.set_expire_at(expire_at);
        if self.is_replica && expire_at.is_some() {
            self.track_local_expiry(db, key);
        }
        true
    }

    /// Returns a key that was found before, to change these bytes, as by [`Shard::write_bytes`].
    pub fn edit_bytes(
        &mut self,
        db: usize,
        key: &Key<'_>,
        bytes: Range<usize>,
    ) -> Option<&mut KeyEntry> {
        let (keyspace, mut hooks) = self.split();
        let mut found = keyspace.found(db, key)?;
        hooks.before_change(db, found.get_mut(), Some(bytes));
        Some(found.into_mut())
    }

    /// Returns a key that a read command has found and must modify, as PFCOUNT does with its cached result. Updates no clock.
    pub fn edit(&mut self, db: usize, key: &Key<'_>) -> Option<&mut KeyEntry> {
        let (keyspace, mut hooks) = self.split();
        let mut found = keyspace.found(db, key)?;
        hooks.before_change(db, found.get_mut(), None);
        Some(found.into_mut())
    }

    fn remove_live(&mut self, db: usize, key: &Key<'_>) -> Option<KeyEntry> {
        let (keyspace, mut hooks) = self.split();
        let found = keyspace.found(db, key)?;
        if !hooks.is_due(found.get()) {
            return Some(found.remove());
        }
        hooks.on_expired(db, key, found.remove());
        None
    }
}
