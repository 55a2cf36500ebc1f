//! One key with what it holds, in one allocation for the usual small value.
//!
//! ```text
//!  0        3        4      5      6       8
//! +--------+--------+------+------+-------+------------+------------+-----------+-------------------+
//! | clock  | flags  | kind | klen | inline| expire     | klen, long | key bytes | value             |
//! | 24 bit | 8 bit  | u8   | u8   | u16   | i64, opt.  | u32, opt.  |           |                   |
//! +--------+--------+------+------+-------+------------+------------+-----------+-------------------+
//! ```
//!
//! - `clock`: LRU or LFU clock, as the keyspace wants it. `flags`: has an expiry, string made by an edit ("raw"),
//!   its [`Age`], and in its upper half the stamp of a walk.
//! - `kind`: what `value` is: an `i64`, `inline` bytes, a pointer to a [`Text`] (long strings), or a `V` followed by
//!   `inline` bytes of room. `entry/shared.rs` and `entry/cold.rs` have more kinds.
//! - `klen` is 255 when the length needs the long field.
//!
//! **Embedding.** If a `V` is one short run of bytes (a small listpack or intset), that run lies in the room behind it, so a
//! small collection takes one allocation and one cache miss. An embedded value is read in place, but never changed or dropped:
//! [`Entry::boxed_mut`] first copies the run to the heap, and [`Entry::compact`] embeds it again when the edit is over.
//!
//! The size asked of the allocator is rounded up to its size class by `class_size`, so an overwrite that stays in
//! the class happens in place: a SET of an existing key costs neither malloc nor free. Expiry lies in the same
//! allocation and is there only when set. Rejected: a separate expiry table (two more cache misses and 40 bytes for a
//! volatile key), a value pointer always (one more miss for a GET).
//!
//! Unsafe is here because safe Rust has no such variable layout behind one pointer; `bench/server/memory.py` and
//! `bench/run.py commands` are what it buys (96 bytes for a 20-byte key with 64 bytes of value, two misses for a GET).
#![allow(unsafe_code)]

mod cold;
mod shared;
mod text;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use crate::base::hash::hash;
use crate::base::relocate::Relocator;

use super::table::{Element, prefetch};
use super::thin::Packed;

pub use cold::{Age, ColdStore, Loaded, STUB_MAX};
pub use shared::{Reader, Shared};
pub use text::{Text, TextReader};

/// Strings up to this many bytes lie beside their key; longer ones in an allocation of their own.
pub const INLINE_MAX: usize = 512;

/// The longest run that is embedded. Each write copies it twice, and the longer it is, the less embedding saves.
const EMBEDDED_MAX: usize = 256;

/// Bytes of a cache line.
const LINE: usize = 64;
/// What of an entry is fetched ahead, in bytes: beyond that the CPU sees for itself that one line follows another.
const REST_MAX: usize = 256;

const HEADER: usize = 8;
const LONG_KEY: u8 = 255;

const FLAG_EXPIRE: u8 = 1;
const FLAG_RAW: u8 = 2;
/// Where the [`Age`] is in the first word.
const AGE_SHIFT: u32 = 26;
const AGE_MASK: u32 = 3 << AGE_SHIFT;
/// Where the stamp begins.
const STAMP_SHIFT: u32 = 4;
/// Stamps are below this.
pub const STAMPS: u8 = 16;

const KIND_INT: u8 = 0;
const KIND_INLINE: u8 = 1;
const KIND_LONG: u8 = 2;
const KIND_VALUE: u8 = 3;
const KIND_EMBEDDED: u8 = 4;
const KIND_SHARED: u8 = 5;
const KIND_COLD: u8 = 6;
const KIND_CACHED: u8 = 7;

/// What a key of a type other than string holds. It must need no alignment.
pub trait Held: Packed + Sized + Send + Sync {
    /// Where cold values are.
    type Store: ColdStore<Self>;

    /// The address that a command reads after the entry, for prefetching.
    fn heap_address(&self) -> usize;

    /// Whether another thread is editing the value (`deferred.rs`).
    fn is_busy(&self) -> bool {
        false
    }
}

/// Bytes that are embedded behind a value; 0 if it keeps its own memory.
#[inline]
fn embedded_len(value: &impl Held) -> usize {
    let len = value.run().map_or(0, |run| run.len());
    if len <= EMBEDDED_MAX { len } else { 0 }
}

/// The owning handle of an entry: eight bytes, never null. `V` is what a key of a type other than string holds.
pub struct Entry<V: Held> {
    at: NonNull<u8>,
    holds: PhantomData<V>,
}

// SAFETY: an entry owns what it points to, or shares it through an `Arc`, and `Held` requires `Send` and `Sync`.
unsafe impl<V: Held> Send for Entry<V> {}

/// What a key holds.
#[derive(Debug, PartialEq, Eq)]
pub enum Payload<'a, V> {
    /// A string that is a canonical integer.
    Int(i64),
    /// Any other string.
    Bytes(&'a [u8]),
    /// A value of another type.
    Boxed(&'a V),
}

/// A value on its way into an entry.
pub enum NewValue<'a, V> {
    /// A string that is a canonical integer.
    Int(i64),
    /// Any other string, copied.
    Bytes(&'a [u8]),
    /// A long string in memory of its own.
    Long(Text),
    /// A value of another type.
    Boxed(Box<V>),
}

impl<V: Held> NewValue<'_, V> {
    /// What the entry will hold.
    pub fn payload(&self) -> Payload<'_, V> {
        match self {
            NewValue::Int(value) => Payload::Int(*value),
            NewValue::Bytes(bytes) => Payload::Bytes(bytes),
            NewValue::Long(bytes) => Payload::Bytes(bytes),
            NewValue::Boxed(value) => Payload::Boxed(value),
        }
    }

    fn kind(&self) -> u8 {
        match self {
            NewValue::Int(_) => KIND_INT,
            NewValue::Bytes(bytes) if bytes.len() <= INLINE_MAX => KIND_INLINE,
            NewValue::Bytes(_) | NewValue::Long(_) => KIND_LONG,
            NewValue::Boxed(_) => KIND_VALUE,
        }
    }

    fn tail(&self) -> usize {
        match self {
            NewValue::Bytes(bytes) if bytes.len() <= INLINE_MAX => bytes.len(),
            NewValue::Boxed(value) => size_of::<V>() + embedded_len(&**value),
            NewValue::Int(_) | NewValue::Bytes(_) | NewValue::Long(_) => 8,
        }
    }
}

/// Rounds a size up to the allocator's class: steps of 16 up to 128 bytes, then four steps to each doubling (jemalloc's
/// classes; another allocator loses nothing but a little room).
#[inline]
pub const fn class_size(size: usize) -> usize {
    if size <= 128 {
        return (size + 15) & !15;
    }
    let step = 1usize << (usize::BITS - 1 - (size - 1).leading_zeros() - 2);
    (size + step - 1) & !(step - 1)
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(class_size(size), 8)
        .expect("an entry is far smaller than the address space")
}

#[inline]
fn allocate(size: usize) -> NonNull<u8> {
    // SAFETY: the layout is never empty, since every entry has a header.
    NonNull::new(unsafe { alloc(layout(size)) }).unwrap_or_else(|| handle_alloc_error(layout(size)))
}

impl<V: Held> Entry<V> {
    /// A key with a value. `clock` is cut to 24 bits; `expire_at` is in Unix milliseconds.
    pub fn new(key: &[u8], value: NewValue<'_, V>, clock: u32, expire_at: Option<i64>) -> Self {
        assert!(u32::try_from(key.len()).is_ok(), "a key is at most 4 GiB");
        let size = HEADER + prefix(key.len(), expire_at.is_some()) + key.len() + value.tail();
        const { assert!(align_of::<V>() == 1, "a value lies directly behind its key") };
        let at = allocate(size);
        let mut entry = Entry {
            at,
            holds: PhantomData,
        };
        entry.set_word(clock & 0x00ff_ffff);
        // SAFETY: all writes stay within `size`, which the sum above is made of.
        unsafe {
            entry.put(4, value.kind());
            let short = key.len().min(usize::from(LONG_KEY)) as u8;
            entry.put(5, short);
            entry.put(6, 0u16);
            let mut offset = HEADER;
            if let Some(expire_at) = expire_at {
                entry.put(3, FLAG_EXPIRE);
                entry.put(offset, expire_at);
                offset += 8;
            }
            if short == LONG_KEY {
                entry.put(offset, key.len() as u32);
                offset += 4;
            }
            at.as_ptr()
                .add(offset)
                .copy_from_nonoverlapping(key.as_ptr(), key.len());
            entry.put_value(offset + key.len(), value);
        }
        entry
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        let (offset, length) = self.key_place();
        // SAFETY: `key_place` describes the bytes that `new` wrote; they live as long as the entry and only change
        // through `&mut self`.
        unsafe { std::slice::from_raw_parts(self.at.as_ptr().add(offset), length) }
    }

    /// What the key holds. A cold value is loaded.
    #[inline]
    pub fn payload(&self) -> Payload<'_, V> {
        let offset = self.value_offset();
        // SAFETY: `kind` says what lies at the value's offset; a pointer there is owned.
        unsafe {
            match self.kind() {
                KIND_INT => Payload::Int(self.take(offset)),
                KIND_INLINE => Payload::Bytes(std::slice::from_raw_parts(
                    self.at.as_ptr().add(offset),
                    self.inline_len(),
                )),
                KIND_LONG => Payload::Bytes(&(*self.take::<*const text::Content>(offset)).bytes),
                KIND_VALUE | KIND_EMBEDDED => Payload::Boxed(&*self.value_at(offset)),
                KIND_SHARED => Payload::Boxed(&(*self.take::<*const Shared<V>>(offset)).value),
                _ => self.load().payload(),
            }
        }
    }

    /// The value of a type other than string.
    #[inline]
    pub fn boxed(&self) -> Option<&V> {
        match (!self.is_string()).then(|| self.payload()) {
            Some(Payload::Boxed(value)) => Some(value),
            _ => None,
        }
    }

    /// The value of a type other than string, to change.
    #[inline]
    pub fn boxed_mut(&mut self) -> Option<&mut V> {
        if self.is_string() {
            return None;
        }
        self.make_resident();
        if self.kind() == KIND_SHARED {
            self.unshare();
        }
        // SAFETY: the kind says that a `V` lies here; `&mut self` makes the access exclusive. It owns its memory when it is
        // handed out.
        unsafe {
            let value = &mut *self.value_at(self.value_offset());
            if self.is_embedded() {
                value.run_mut().expect("it was embedded").unembed();
                self.put(4, KIND_VALUE);
            }
            Some(value)
        }
    }

    /// Whether the bytes of the value lie within the entry.
    #[inline]
    pub fn is_embedded(&self) -> bool {
        self.kind() == KIND_EMBEDDED
    }

    /// Embeds a value that has been edited, or gives up the room of one that no longer fits. The entry may move.
    #[inline]
    pub fn compact(&mut self) {
        if self.kind() != KIND_VALUE {
            return;
        }
        let offset = self.value_offset();
        // SAFETY: the kind says that a `V` lies here, which owns its memory and may be moved as bytes. The allocation has the
        // class of `size` before the room is used.
        unsafe {
            let room = embedded_len(&*self.value_at(offset));
            let (old, size) = (self.size(), offset + size_of::<V>() + room);
            if class_size(size) != class_size(old) {
                let at = allocate(size);
                at.copy_from_nonoverlapping(self.at, size - room);
                dealloc(self.at.as_ptr(), layout(old));
                self.at = at;
            }
            self.embed(offset, room);
        }
    }

    /// Notes that `room` bytes follow the value at `offset`, and moves its run there unless they are none.
    ///
    /// # Safety
    /// A `V` that owns its memory lies at `offset`, `room` is its `embedded_len`, and the allocation has the class of that size.
    #[inline]
    unsafe fn embed(&mut self, offset: usize, room: usize) {
        // SAFETY: promised by the caller. The kind keeps the run from being changed or dropped.
        unsafe {
            self.put(6, room as u16);
            if room > 0 {
                let run = (*self.value_at(offset)).run_mut();
                let run = run.filter(|run| run.len() == room);
                let run = run.expect("`run` and `run_mut` agree");
                run.embed(self.at.add(offset + size_of::<V>()));
                self.put(4, KIND_EMBEDDED);
            }
        }
    }

    /// Offers the entry and a long string for defragmentation, but not the memory of a `V`.
    pub fn relocate(&mut self, relocator: &mut Relocator) {
        // SAFETY: it was allocated with this layout and is borrowed exclusively; only an embedded value points into it.
        self.at = unsafe { relocator.raw(self.at, layout(self.size())) };
        self.follow_move();
        self.relocate_cached(relocator);
        if let Some(mut text) = self.take_text() {
            text.relocate(relocator);
            // SAFETY: the pointer goes back to where it was, over the integer that took its place.
            unsafe {
                self.put(4, KIND_LONG);
                self.put_value(self.value_offset(), NewValue::Long(text));
            }
        }
    }

    /// Points an embedded value to its run again, after the entry's bytes have moved.
    fn follow_move(&mut self) {
        if self.is_embedded() {
            let offset = self.value_offset();
            // SAFETY: the kind says that a `V` lies here, followed by its run.
            unsafe {
                let run = (*self.value_at(offset)).run_mut().expect("it was embedded");
                run.embedded_at(self.at.add(offset + size_of::<V>()));
            }
        }
    }

    #[inline]
    fn value_at(&self, offset: usize) -> *mut V {
        self.at.as_ptr().wrapping_add(offset).cast()
    }

    /// Takes a resident value of a type other than string out and leaves a string: the caller is about to drop the entry.
    pub fn take_boxed(&mut self) -> Option<Box<V>> {
        if self.is_cold() || self.is_string() {
            return None;
        }
        match self.take_value() {
            Taken::Owned(NewValue::Boxed(value)) => Some(value),
            _ => None,
        }
    }

    /// Whether the value has memory of its own: a long string, or another type that is not embedded.
    #[inline]
    pub fn lies_apart(&self) -> bool {
        matches!(self.kind(), KIND_LONG | KIND_VALUE | KIND_SHARED)
    }

    /// Whether the entry holds a string.
    #[inline]
    pub fn is_string(&self) -> bool {
        self.kind() < KIND_VALUE || self.is_cold() && self.is_cold_string()
    }

    /// The LRU or LFU clock, 24 bits.
    #[inline]
    pub fn clock(&self) -> u32 {
        self.word() & 0x00ff_ffff
    }

    /// Sets the LRU or LFU clock, 24 bits.
    #[inline]
    pub fn set_clock(&mut self, clock: u32) {
        self.set_word(self.word() & 0xff00_0000 & !AGE_MASK | clock & 0x00ff_ffff);
    }

    /// When the key expires, in Unix milliseconds.
    #[inline]
    pub fn expire_at(&self) -> Option<i64> {
        if !self.flag(FLAG_EXPIRE) {
            return None;
        }
        // SAFETY: the flag says that the field is there.
        Some(unsafe { self.take(HEADER) })
    }

    /// Sets or removes the expiry. Adding or removing it moves the entry to an allocation of the right size.
    pub fn set_expire_at(&mut self, expire_at: Option<i64>) {
        match (self.flag(FLAG_EXPIRE), expire_at) {
            (false, None) => {}
            // SAFETY: the flag says that the field is there.
            (true, Some(at)) => unsafe { self.put(HEADER, at) },
            _ => self.add_or_remove_expiry(expire_at),
        }
    }

    /// Moves the entry to an allocation with the expiry field if it has none, and without it otherwise.
    fn add_or_remove_expiry(&mut self, expire_at: Option<i64>) {
        let (from, to) = match expire_at {
            Some(_) => (HEADER, HEADER + 8),
            None => (HEADER + 8, HEADER),
        };
        let old = self.size();
        let at = allocate(old - from + to);
        // SAFETY: the header and what follows the expiry are copied within both sizes, and only the copy is used from here on.
        unsafe {
            at.copy_from_nonoverlapping(self.at, HEADER);
            at.add(to)
                .copy_from_nonoverlapping(self.at.add(from), old - from);
            dealloc(self.at.as_ptr(), layout(old));
            self.at = at;
            if let Some(expire_at) = expire_at {
                self.put(HEADER, expire_at);
            }
        }
        self.set_flag(FLAG_EXPIRE, expire_at.is_some());
        self.follow_move();
    }

    /// The string was made by an edit and reports encoding `raw` however short it is.
    pub fn is_raw(&self) -> bool {
        self.flag(FLAG_RAW) || self.kind() == KIND_LONG
    }

    /// See `is_raw`.
    pub fn set_raw(&mut self, raw: bool) {
        self.set_flag(FLAG_RAW, raw);
    }

    /// The stamp of the walk that last dealt with this entry, below [`STAMPS`] (see `shard/snapshot_scan.rs`).
    #[inline]
    pub fn stamp(&self) -> u8 {
        self.flags() >> STAMP_SHIFT
    }

    /// See `stamp`.
    #[inline]
    pub fn set_stamp(&mut self, stamp: u8) {
        debug_assert!(stamp < STAMPS);
        let rest = self.flags() & ((1 << STAMP_SHIFT) - 1);
        // SAFETY: the flags are a byte of the header.
        unsafe { self.put(3, stamp << STAMP_SHIFT | rest) };
    }

    /// Replaces the value, in place when it fits the allocation; key, clock and expiry stay. Clears `raw`.
    #[inline(always)]
    pub fn set_value(&mut self, value: NewValue<'_, V>) {
        self.set_raw(false);
        let offset = self.value_offset();
        let (old, new) = (self.size(), offset + value.tail());
        if self.kind() <= KIND_INLINE && (new == old || class_size(new) == class_size(old)) {
            // SAFETY: the class of the new size is the class of the allocation, so the value fits behind the key; what
            // was there (an integer or bytes) needs no drop.
            unsafe {
                self.put(4, value.kind());
                self.put_value(offset, value);
            }
        } else {
            self.rebuild(value);
        }
    }

    /// Takes a string out as bytes that can be edited and grown; put them back with `set_string`.
    pub fn take_string(&mut self) -> Option<Vec<u8>> {
        self.make_resident();
        let offset = self.value_offset();
        match self.kind() {
            KIND_INT => {
                // SAFETY: the kind says that an integer lies here.
                let value: i64 = unsafe { self.take(offset) };
                Some(itoa::Buffer::new().format(value).as_bytes().to_vec())
            }
            KIND_INLINE => match self.payload() {
                Payload::Bytes(bytes) => Some(bytes.to_vec()),
                _ => None,
            },
            KIND_LONG => self
                .take_text()
                .map(|mut text| std::mem::take(text.make_mut())),
            _ => None,
        }
    }

    /// Takes a resident long string out and leaves an integer.
    pub fn take_text(&mut self) -> Option<Text> {
        if self.kind() != KIND_LONG {
            return None;
        }
        let offset = self.value_offset();
        // SAFETY: the pointer came from `Text::into_raw`; the integer written over it, which needs the same eight bytes,
        // keeps the entry from letting go of it again.
        unsafe {
            let text = Text::from_raw(self.take(offset));
            self.put(4, KIND_INT);
            self.put(offset, 0i64);
            Some(text)
        }
    }

    /// A resident long string, to be read on when the entry has changed.
    pub fn text(&self) -> Option<Text> {
        self.with_text(Text::clone)
    }

    /// A resident long string, for a reply that is sent from it.
    #[inline]
    pub fn text_reader(&self) -> Option<TextReader> {
        self.with_text(Text::reader)
    }

    /// Calls `read` with a resident long string.
    #[inline]
    fn with_text<R>(&self, read: impl FnOnce(&Text) -> R) -> Option<R> {
        if self.kind() != KIND_LONG {
            return None;
        }
        // SAFETY: the pointer came from `Text::into_raw`, and the entry keeps its own share.
        let text = ManuallyDrop::new(unsafe { Text::from_raw(self.take(self.value_offset())) });
        Some(read(&text))
    }

    /// Puts edited bytes in as the value; long ones keep their allocation.
    pub fn set_string(&mut self, bytes: Vec<u8>) {
        if bytes.len() > INLINE_MAX {
            self.set_value(NewValue::Long(Text::new(bytes)));
        } else {
            self.set_value(NewValue::Bytes(&bytes));
        }
    }

    /// So many bytes of it are copied when it is changed and `length` long then: all, where it is shared or has no room.
    pub fn copied_for(&self, length: usize) -> usize {
        let copied = self.with_text(|text| match text.is_shared() || text.capacity() < length {
            true => text.len(),
            false => 0,
        });
        copied.unwrap_or(0)
    }

    /// The bytes of a string that is not an integer, to change without changing the length.
    pub fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        self.make_resident();
        let offset = self.value_offset();
        // SAFETY: as in `payload`, with exclusive access.
        unsafe {
            match self.kind() {
                KIND_INLINE => Some(std::slice::from_raw_parts_mut(
                    self.at.as_ptr().add(offset),
                    self.inline_len(),
                )),
                KIND_LONG => Some(self.own_text(offset)),
                _ => None,
            }
        }
    }

    /// The vector of a long string, to append to.
    pub fn long_mut(&mut self) -> Option<&mut Vec<u8>> {
        self.make_resident();
        if self.kind() != KIND_LONG {
            return None;
        }
        // SAFETY: the kind says that a long string lies here.
        unsafe { Some(self.own_text(self.value_offset())) }
    }

    /// The vector of a long string, which is copied if somebody else reads it.
    ///
    /// # Safety
    /// The value at `offset` is a long string.
    unsafe fn own_text(&mut self, offset: usize) -> &mut Vec<u8> {
        // SAFETY: the pointer came from `Text::into_raw`, and the one to the same or to the copied text takes its place.
        // What it points to is only this entry's, which is borrowed exclusively.
        unsafe {
            let mut text = Text::from_raw(self.take(offset));
            text.make_mut();
            let own = text.into_raw();
            self.put(offset, own);
            &mut (*own.cast_mut()).bytes
        }
    }

    /// Overwrites an integer in place; false when the value is not one.
    #[inline]
    pub fn set_int_in_place(&mut self, value: i64) -> bool {
        if self.kind() != KIND_INT {
            return false;
        }
        // SAFETY: the kind says that eight bytes lie here.
        unsafe { self.put(self.value_offset(), value) };
        true
    }

    /// A second entry like this one. A long string is shared; a value of another type is copied by `copy`.
    pub fn duplicate(&self, copy: impl FnOnce(&V) -> Box<V>) -> Self {
        if self.needs_load()
            && let Some((store, stub)) = self.share_cold()
        {
            return self.with_stub(store, stub);
        }
        let value = match (self.payload(), self.text()) {
            (_, Some(text)) => NewValue::Long(text),
            (Payload::Int(value), _) => NewValue::Int(value),
            (Payload::Bytes(bytes), _) => NewValue::Bytes(bytes),
            (Payload::Boxed(value), _) => NewValue::Boxed(copy(value)),
        };
        let mut entry = Entry::new(self.key(), value, self.clock(), self.expire_at());
        entry.set_flag(FLAG_RAW, self.flag(FLAG_RAW));
        entry.set_stamp(self.stamp());
        entry
    }

    /// The same value under another key; a value of its own allocation is not copied.
    pub fn renamed(mut self, key: &[u8]) -> Self {
        let (clock, expire_at, raw) = (self.clock(), self.expire_at(), self.is_raw());
        let value = self.take_value();
        let mut entry = match value {
            Taken::Owned(value) => Entry::new(key, value, clock, expire_at),
            Taken::Inline(bytes) => Entry::new(key, NewValue::Bytes(&bytes), clock, expire_at),
        };
        entry.set_flag(FLAG_RAW, raw);
        entry
    }

    /// Bytes this entry asked of the allocator, a boxed value's own aside.
    pub fn allocated_bytes(&self) -> usize {
        if self.is_cold() {
            return class_size(self.size()) + self.cached_bytes();
        }
        let long = match self.payload() {
            Payload::Bytes(bytes) if self.kind() == KIND_LONG => {
                class_size(bytes.len()) + Text::HEADER_BYTES
            }
            _ => 0,
        };
        class_size(self.size()) + long
    }

    /// Moves everything into an allocation that fits the new value.
    #[cold]
    fn rebuild(&mut self, value: NewValue<'_, V>) {
        *self = self.with_value(value);
    }

    fn with_value(&self, value: NewValue<'_, V>) -> Self {
        let mut new = Entry::new(self.key(), value, 0, self.expire_at());
        new.set_word(self.word());
        new
    }

    /// Takes the value out and leaves a string of the same size, so that dropping the entry frees the value no second time.
    fn take_value(&mut self) -> Taken<V> {
        self.make_resident();
        let offset = self.value_offset();
        // SAFETY: the kind says what lies at the offset; what is owned there is turned into a harmless integer or zero bytes
        // of the same size.
        unsafe {
            match self.kind() {
                KIND_INT => Taken::Owned(NewValue::Int(self.take(offset))),
                KIND_INLINE => Taken::Inline(
                    std::slice::from_raw_parts(self.at.as_ptr().add(offset), self.inline_len())
                        .to_vec(),
                ),
                KIND_LONG => {
                    let long = Text::from_raw(self.take(offset));
                    self.put(4, KIND_INT);
                    Taken::Owned(NewValue::Long(long))
                }
                _ => {
                    let value = self.boxed_mut().expect("it is no string");
                    let boxed = Box::new(std::ptr::read(value));
                    let len = size_of::<V>() + self.inline_len();
                    self.at.add(offset).write_bytes(0, len);
                    self.put(4, KIND_INLINE);
                    self.put(6, len as u16);
                    Taken::Owned(NewValue::Boxed(boxed))
                }
            }
        }
    }

    /// Writes the value at `offset`; what was there must need no drop.
    ///
    /// # Safety
    /// The allocation has room for the value's tail at `offset`, and the kind byte is already the value's.
    #[inline(always)]
    unsafe fn put_value(&mut self, offset: usize, value: NewValue<'_, V>) {
        // SAFETY: the caller has made the room.
        unsafe {
            match value {
                NewValue::Int(value) => self.put(offset, value),
                NewValue::Bytes(bytes) if bytes.len() <= INLINE_MAX => {
                    self.put(6, bytes.len() as u16);
                    self.at
                        .as_ptr()
                        .add(offset)
                        .copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                }
                NewValue::Bytes(bytes) => {
                    self.put(offset, Text::new(bytes.to_vec()).into_raw());
                }
                NewValue::Long(long) => self.put(offset, long.into_raw()),
                NewValue::Boxed(boxed) => {
                    let room = embedded_len(&*boxed);
                    self.value_at(offset).write(*boxed);
                    self.embed(offset, room);
                }
            }
        }
    }

    #[inline]
    fn key_place(&self) -> (usize, usize) {
        let offset = HEADER + if self.flag(FLAG_EXPIRE) { 8 } else { 0 };
        // SAFETY: the header is always there; the long length is when the short one says so.
        unsafe {
            match self.take::<u8>(5) {
                LONG_KEY => (offset + 4, self.take::<u32>(offset) as usize),
                short => (offset, usize::from(short)),
            }
        }
    }

    #[inline]
    fn value_offset(&self) -> usize {
        let (offset, length) = self.key_place();
        offset + length
    }

    #[inline]
    fn size(&self) -> usize {
        self.value_offset()
            + match self.kind() {
                KIND_INLINE => self.inline_len(),
                KIND_INT | KIND_LONG => 8,
                KIND_COLD | KIND_CACHED => 8 + self.inline_len(),
                _ => size_of::<V>() + self.inline_len(),
            }
    }

    #[inline]
    fn kind(&self) -> u8 {
        // SAFETY: the header is always there.
        unsafe { self.take(4) }
    }

    #[inline]
    fn inline_len(&self) -> usize {
        // SAFETY: the header is always there.
        usize::from(unsafe { self.take::<u16>(6) })
    }

    #[inline]
    fn word(&self) -> u32 {
        // SAFETY: the header is always there.
        unsafe { self.take(0) }
    }

    #[inline]
    fn set_word(&mut self, word: u32) {
        // SAFETY: the header is always there.
        unsafe { self.put(0, word) }
    }

    #[inline]
    fn flags(&self) -> u8 {
        (self.word() >> 24) as u8
    }

    #[inline]
    fn flag(&self, flag: u8) -> bool {
        self.flags() & flag != 0
    }

    #[inline]
    fn set_flag(&mut self, flag: u8, on: bool) {
        let bit = u32::from(flag) << 24;
        let word = self.word();
        self.set_word(if on { word | bit } else { word & !bit });
    }

    /// # Safety
    /// A `T` was written at `offset` before.
    #[inline]
    unsafe fn take<T: Copy>(&self, offset: usize) -> T {
        // SAFETY: promised by the caller; the read may be unaligned.
        unsafe { self.at.as_ptr().add(offset).cast::<T>().read_unaligned() }
    }

    /// # Safety
    /// The allocation has room for a `T` at `offset`.
    #[inline]
    unsafe fn put<T: Copy>(&mut self, offset: usize, value: T) {
        // SAFETY: promised by the caller; the write may be unaligned.
        unsafe {
            self.at
                .as_ptr()
                .add(offset)
                .cast::<T>()
                .write_unaligned(value)
        }
    }
}

enum Taken<V> {
    Owned(NewValue<'static, V>),
    Inline(Vec<u8>),
}

/// Bytes between the header and the key.
const fn prefix(key_len: usize, expires: bool) -> usize {
    (if expires { 8 } else { 0 }) + (if key_len >= LONG_KEY as usize { 4 } else { 0 })
}

impl<V: Held> Drop for Entry<V> {
    fn drop(&mut self) {
        let size = self.size();
        match self.kind() {
            KIND_LONG => drop(self.take_text()),
            KIND_SHARED => drop(self.take_shared()),
            // SAFETY: the kind says that a `V` lies here that owns its memory. An embedded one owns nothing.
            KIND_VALUE => unsafe { self.value_at(self.value_offset()).drop_in_place() },
            // SAFETY: it is deallocated below.
            KIND_COLD | KIND_CACHED => unsafe { self.drop_cold() },
            _ => {}
        }
        // SAFETY: every allocation is made with the layout of its class, and every change of size keeps the class.
        unsafe { dealloc(self.at.as_ptr(), layout(size)) };
    }
}

impl<V: Held> Element for Entry<V> {
    #[inline]
    fn key(&self) -> &[u8] {
        Entry::key(self)
    }

    fn hash(&self) -> u64 {
        hash(Entry::key(self))
    }

    fn address(&self) -> *const u8 {
        self.at.as_ptr()
    }

    #[inline]
    fn prefetch_rest(&self) {
        let start = self.at.as_ptr();
        let here = LINE - start.addr() % LINE;
        let size = self.size();
        let mut behind = here;
        while behind < size.min(REST_MAX) {
            prefetch(start.wrapping_add(behind));
            behind += LINE;
        }
        if self.kind() == KIND_CACHED {
            // SAFETY: the kind says that a pointer lies at the value's offset.
            prefetch(unsafe { self.take(self.value_offset()) });
        } else if self.lies_apart() && size <= here {
            prefetch(match self.boxed() {
                Some(value) => std::ptr::without_provenance(value.heap_address()),
                // SAFETY: the kind says that a pointer lies at the value's offset.
                None => unsafe { self.take(size - 8) },
            });
        }
    }
}

impl<V: Held + std::fmt::Debug> std::fmt::Debug for Entry<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry")
            .field("key", &String::from_utf8_lossy(self.key()))
            .field("payload", &self.payload())
            .field("expire_at", &self.expire_at())
            .finish()
    }
}

#[cfg(test)]
mod tests;
