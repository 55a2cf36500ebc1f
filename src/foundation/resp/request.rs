//! A request as a handler sees it: arguments that point into the bytes as they arrived, copied nowhere.

use std::ops::Range;

use super::reply::Reply;
use crate::base::hash::hash;
use crate::base::in_flight::allocated;
use crate::base::slot::{Slot, key_slot, shard_of};
use crate::structures::entry::Text;

/// From here on the start of a span is no offset but says which of the long arguments it is that lie apart.
pub const APART_FROM: u32 = u32::MAX - APART_MAX as u32;
/// So many of them a request has at most.
pub const APART_MAX: usize = 1 << 20;
/// From this size on, a request is not copied more often than it must be, even if that takes some time or parallelism.
pub const LARGE_REQUEST_BYTES: usize = 4 << 20;

/// Where an argument lies within the bytes of its request or batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Offset of the first byte.
    pub start: u32,
    /// Length in bytes.
    pub length: u32,
}

/// A key with what routing and look-up need of it, computed once.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The name.
    pub bytes: &'a [u8],
    /// Its hash, for the table.
    pub hash: u64,
    /// Its slot, for the owner.
    pub slot: Slot,
}

impl<'a> Key<'a> {
    /// Computes hash and slot.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Key {
            bytes,
            hash: hash(bytes),
            slot: key_slot(bytes),
        }
    }

    /// The hash and the slot.
    #[inline]
    pub fn hashed(&self) -> KeyHash {
        KeyHash::new(self.hash, self.slot)
    }

    /// The shard that owns the key, out of `shards`.
    #[inline]
    pub fn shard(&self, shards: usize) -> usize {
        shard_of(self.slot, shards)
    }
}

/// The hash and the slot of a key, without its name.
#[derive(Clone, Copy, Debug)]
pub struct KeyHash {
    /// See [`Key::hash`].
    pub hash: u64,
    /// See [`Key::slot`].
    pub slot: Slot,
    /// In one shard's share of a multi-key request: the key's argument index in the whole request. Otherwise zero.
    pub index: u32,
}

const _: () = assert!(size_of::<KeyHash>() == 16);

impl KeyHash {
    /// For a key that is not in a share.
    #[inline]
    pub fn new(hash: u64, slot: Slot) -> Self {
        KeyHash {
            hash,
            slot,
            index: 0,
        }
    }
}

/// The keys of a request that routing has hashed already.
#[derive(Clone, Copy)]
enum Hashed<'a> {
    None,
    /// The key at this argument index.
    One(u32, u64, Slot),
    /// All keys: they start at argument 1, and the number is the base-2 logarithm of their distance.
    All(&'a [KeyHash], u32),
}

/// What a handler may know of the client behind a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    /// The client's id, zero for the server itself.
    pub client: u64,
    /// The selected database.
    pub db: u32,
    /// CLIENT NO-TOUCH is on: reading a key leaves its clock alone.
    pub no_touch: bool,
    /// The command runs inside EXEC or a script: it must not block.
    pub deny_blocking: bool,
    /// It runs inside a script.
    pub from_script: bool,
    /// The reply is written in RESP3.
    pub resp3: bool,
    /// It speaks TLS: ports of the cluster are those for TLS.
    pub tls: bool,
    /// It is connected over IPv6, which selects the cluster addresses that it is given.
    pub ipv6: bool,
    /// It wants to hear when keys change that it reads: CLIENT TRACKING.
    pub remembers: bool,
    /// It is the stream of this server's primary.
    pub primary: bool,
    /// It has just sent ASKING: a slot that comes here is served.
    pub asking: bool,
    /// It has sent READONLY: slots of this replica's primary are served to it.
    pub readonly: bool,
    /// Its user may write some keys that it may not read.
    pub has_write_only_keys: bool,
    /// Long strings can be inserted into its reply without a copy (`Shard::shared_strings`).
    pub borrows: bool,
    /// The request can wait for a worker thread (`shard/job.rs`).
    pub waits: bool,
    /// Its batch was admitted below `maxmemory`, so it may exceed that limit slightly (`engine/eviction.rs`).
    pub may_overshoot: bool,
}

impl Caller {
    /// The same caller, for a second look at a key within one command: that it was used is noted already.
    pub fn again(self) -> Self {
        Self {
            no_touch: true,
            ..self
        }
    }
}

/// The arguments of one command, the name being number zero.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
    /// Long arguments, each in memory of its own, which can become the value of a key.
    apart: &'a [Text],
    hashed: Hashed<'a>,
    /// Who asks.
    pub caller: Caller,
}

impl<'a> Args<'a> {
    /// Arguments at `spans` within `bytes`.
    #[inline]
    pub fn new(bytes: &'a [u8], spans: &'a [Span], caller: Caller) -> Self {
        Args {
            bytes,
            spans,
            apart: &[],
            hashed: Hashed::None,
            caller,
        }
    }

    /// The same, with these long arguments.
    #[inline]
    pub fn with_apart(mut self, apart: &'a [Text]) -> Self {
        self.apart = apart;
        self
    }

    /// The same, with the hash and the slot of the key at `index` known.
    #[inline]
    pub fn with_key(mut self, index: usize, hash: u64, slot: Slot) -> Self {
        self.hashed = Hashed::One(index as u32, hash, slot);
        self
    }

    /// The same, with all keys hashed and prefetched. They start at argument 1 and are `step` arguments apart. Unless that is a power
    /// of two, they are hashed again, which spares the other commands a division.
    #[inline]
    pub fn with_keys(mut self, keys: &'a [KeyHash], step: u8) -> Self {
        if step.is_power_of_two() {
            self.hashed = Hashed::All(keys, step.trailing_zeros());
        }
        self
    }

    /// The argument index and the hash of the key that was given to `with_key`.
    #[inline]
    pub fn hashed_key(&self) -> Option<(usize, KeyHash)> {
        match self.hashed {
            Hashed::One(index, hash, slot) if index > 0 => {
                Some((index as usize, KeyHash::new(hash, slot)))
            }
            _ => None,
        }
    }

    /// If this is one shard's share of a multi-key request: a slice that begins with its keys, and their distance.
    #[inline]
    pub fn share(&self) -> Option<(&'a [KeyHash], usize)> {
        match self.hashed {
            Hashed::All(keys, shift) if keys.first()?.index > 0 => Some((keys, 1 << shift)),
            _ => None,
        }
    }

    /// Whether the keys were given to `with_keys`.
    #[inline]
    pub fn are_keys_prefetched(&self) -> bool {
        matches!(self.hashed, Hashed::All(..))
    }

    /// How many arguments there are, the name included.
    #[inline]
    #[allow(clippy::len_without_is_empty)] // a request always has its name
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Argument `index`; panics when there is none, which arity has excluded.
    #[inline]
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.at(self.spans[index])
    }

    #[inline]
    fn at(&self, span: Span) -> &'a [u8] {
        let start = span.start as usize;
        // What lies apart starts behind the end of all bytes.
        match self.bytes.get(start..start + span.length as usize) {
            Some(bytes) => bytes,
            None => self.lies_apart(span),
        }
    }

    #[cold]
    fn lies_apart(&self, span: Span) -> &'a [u8] {
        &self.apart[(span.start - APART_FROM) as usize]
    }

    /// Argument `index` with its memory, if it has some of its own.
    #[inline]
    pub fn text(&self, index: usize) -> Option<&'a Text> {
        let place = self.spans[index].start.checked_sub(APART_FROM)?;
        Some(&self.apart[place as usize])
    }

    /// Whether one of these arguments has memory of its own.
    #[inline]
    pub fn has_long(&self) -> bool {
        !self.apart.is_empty() && self.spans.iter().any(|span| span.start >= APART_FROM)
    }

    /// Whether one of these arguments has memory of its own, or all together have [`LARGE_REQUEST_BYTES`].
    #[inline]
    pub fn is_large(&self) -> bool {
        match self.spans {
            _ if self.has_long() => true,
            [first, .., last] => (last.start - first.start) as usize >= LARGE_REQUEST_BYTES,
            _ => false,
        }
    }

    /// All arguments that lie apart.
    #[inline]
    pub fn apart(&self) -> &'a [Text] {
        self.apart
    }

    /// Argument `index` when there is one.
    #[inline]
    pub fn opt(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.spans.len()).then(|| self.get(index))
    }

    /// Argument `index` as a key.
    #[inline(always)]
    pub fn key(&self, index: usize) -> Key<'a> {
        let bytes = self.get(index);
        match self.hashed {
            Hashed::One(known, hash, slot) if known as usize == index => Key { bytes, hash, slot },
            Hashed::All(keys, shift) => {
                let KeyHash { hash, slot, .. } = keys[(index - 1) >> shift];
                Key { bytes, hash, slot }
            }
            _ => Key::new(bytes),
        }
    }

    /// Whether argument `index` is `word`, case ignored.
    #[inline]
    pub fn is(&self, index: usize, word: &str) -> bool {
        self.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    /// The arguments from `index` on as a command of their own: COMMAND GETKEYS.
    pub fn from(&self, index: usize) -> Args<'a> {
        self.part(index..self.spans.len())
    }

    /// Some of the arguments as a command of their own.
    #[inline]
    pub fn part(&self, places: Range<usize>) -> Args<'a> {
        Args::new(self.bytes, &self.spans[places], self.caller).with_apart(self.apart)
    }

    /// The arguments from `index` on.
    pub fn iter_from(&self, index: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + '_ {
        let from = index.min(self.spans.len());
        self.spans[from..].iter().map(move |span| self.at(*span))
    }

    /// The database the client has selected.
    #[inline]
    pub fn db(&self) -> usize {
        self.caller.db as usize
    }

    /// How long the request is on the wire, as an array of bulk strings.
    pub fn wire_bytes(&self) -> usize {
        wire_bytes(self.spans)
    }

    /// The raw parts, to copy the request into a batch.
    pub fn parts(&self) -> (&'a [u8], &'a [Span]) {
        (self.bytes, self.spans)
    }
}

/// Arguments that own their bytes: what MULTI queues, and what tests and inner calls build.
#[derive(Clone, Debug, Default)]
pub struct OwnedArgs {
    bytes: Vec<u8>,
    spans: Vec<Span>,
    /// Long arguments, which are shared and not copied.
    apart: Vec<Text>,
}

impl OwnedArgs {
    /// Copies the arguments.
    pub fn copy_of(args: &Args<'_>) -> Self {
        let lengths = args.spans.iter().filter(|span| span.start < APART_FROM);
        let mut owned = OwnedArgs {
            bytes: Vec::with_capacity(lengths.map(|span| span.length as usize).sum()),
            spans: Vec::with_capacity(args.len()),
            apart: Vec::new(),
        };
        for index in 0..args.len() {
            match args.text(index) {
                Some(text) => owned.push_apart(text),
                None => owned.push(args.get(index)),
            }
        }
        owned
    }

    /// Views them as the arguments of a request by `caller`.
    #[inline]
    pub fn args(&self, caller: Caller) -> Args<'_> {
        Args::new(&self.bytes, &self.spans, caller).with_apart(&self.apart)
    }

    fn push_apart(&mut self, text: &Text) {
        self.spans.push(Span {
            start: APART_FROM + self.apart.len() as u32,
            length: text.len() as u32,
        });
        self.apart.push(text.clone());
    }

    /// Appends an argument.
    #[inline]
    pub fn push(&mut self, part: &[u8]) {
        self.spans.push(Span {
            start: self.bytes.len() as u32,
            length: part.len() as u32,
        });
        self.bytes.extend_from_slice(part);
    }

    /// Takes all arguments out; the memory stays for the next ones.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.apart.clear();
    }

    /// Takes all arguments out and gives back the memory beyond so many bytes.
    pub fn clear_to(&mut self, kept: usize) {
        self.clear();
        self.bytes.shrink_to(kept);
        self.spans.shrink_to(kept / size_of::<Span>());
    }

    /// How many arguments there are.
    pub fn count(&self) -> usize {
        self.spans.len()
    }

    /// How long it was as a request, an array of bulk strings.
    pub fn wire_bytes(&self) -> usize {
        wire_bytes(&self.spans)
    }

    /// Bytes held.
    pub fn size(&self) -> usize {
        let apart: usize = self.apart.iter().map(|text| allocated(text)).sum();
        allocated(&self.bytes) + allocated(&self.spans) + apart
    }
}

impl<'a> FromIterator<&'a [u8]> for OwnedArgs {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(parts: I) -> Self {
        let mut owned = OwnedArgs::default();
        for part in parts {
            owned.push(part);
        }
        owned
    }
}

fn wire_bytes(spans: &[Span]) -> usize {
    let headed = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 1 + 3;
    let words = spans.iter().map(|span| span.length as usize);
    let words = words.map(|length| headed(length) + length + 2);
    headed(spans.len()) + words.sum::<usize>()
}

/// Appends a command of so many parts as RESP.
pub fn write_parts<'a>(out: &mut Vec<u8>, count: usize, parts: impl Iterator<Item = &'a [u8]>) {
    let mut out = Reply::new(out, false);
    out.array(count);
    parts.for_each(|part| out.bulk(part));
}

/// The same for parts that lie side by side.
pub fn write_command(out: &mut Vec<u8>, parts: &[&[u8]]) {
    write_parts(out, parts.len(), parts.iter().copied());
}

/// A command as RESP.
pub fn encode_command(parts: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    write_command(&mut out, parts);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owned_arguments_know_how_long_they_were_on_the_wire() {
        let owned: OwnedArgs = [&b"client"[..], b"list"].into_iter().collect();
        assert_eq!(
            owned.wire_bytes(),
            b"*2\r\n$6\r\nclient\r\n$4\r\nlist\r\n".len()
        );
        let owned: OwnedArgs = [&b"set"[..], b"", b"0123456789"].into_iter().collect();
        let wire = b"*3\r\n$3\r\nset\r\n$0\r\n\r\n$10\r\n0123456789\r\n";
        assert_eq!(owned.args(Caller::default()).wire_bytes(), wire.len());
    }

    #[test]
    fn a_known_key_is_used_for_its_own_index_only() {
        let owned: OwnedArgs = [&b"MSET"[..], b"a", b"1", b"b", b"2"].into_iter().collect();
        let args = owned.args(Caller::default()).with_key(1, 42, 7);
        assert_eq!((args.key(1).hash, args.key(1).slot), (42, 7));
        assert_eq!(args.key(3).slot, key_slot(b"b"));
        assert!(args.is(0, "mset") && args.opt(5).is_none());
        assert_eq!(args.iter_from(3).collect::<Vec<_>>(), [&b"b"[..], b"2"]);
    }
}
