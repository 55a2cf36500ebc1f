//! SORT and SORT_RO: the elements of a list, a set or a sorted set in the order of numbers or texts, which other keys may
//! hold, with what yet other keys hold.
//!
//! The elements are copied first, since BY and GET look up keys, which moves clocks and deletes what has expired, on any
//! shard. What is sorted are their numbers; equal elements keep their places.

use std::cmp::Ordering;
use std::ops::Range;

use crate::base::collate::Collation;
use crate::base::number::parse_f64;
use crate::base::slot::{Slot, hash_tag, key_slot};
use crate::command::decimal;
use crate::command::list::fill;
use crate::command::parse;
use crate::command::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Begin, Command, Docs, Find, Flags, Group, KeySpec,
    Run,
};
use crate::command::spec::{Extent, Scope};
use crate::command::string::with_bytes;
use crate::config::CompatVersion;
use crate::keyspace::{Downcast, Value};
use crate::resp::request::{Args, Key};
use crate::resp::{ErrorReply, Reply};
use crate::shard::offload;
use crate::shard::{Class, Shards};
use crate::structures::entry::NewValue;
use crate::structures::hash::Hash;
use crate::structures::list::List;
use crate::structures::listpack::{Item, TextBuffer};
use crate::structures::quicklist::End;

const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).";
/// The least that a list needs for an element besides its bytes.
const ELEMENT_OVERHEAD: usize = 2;
/// Keys that the elements name.
const BY_PATTERNS: KeySpec = KeySpec {
    begin: Begin::Unknown,
    find: Find::Unknown,
    access: Access::RO.and(Access::ACCESS),
    notes: "The keys of BY and GET depend on the elements, so they are not known in advance",
};
/// The arguments of both; SORT has one more.
const ARGUMENTS: [Argument; 6] = [
    Argument::key("key"),
    pattern("by-pattern")
        .token("BY")
        .shown("pattern")
        .optional(),
    Argument::LIMIT,
    pattern("get-pattern")
        .token("GET")
        .shown("pattern")
        .optional()
        .multiple()
        .multiple_token(),
    Argument::ORDER,
    Argument::word("sorting", "ALPHA").optional(),
];

pub(super) const SORT: Command = Command {
    name: "SORT",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
    acl: Acl::SET
        .and(Acl::SORTEDSET)
        .and(Acl::LIST)
        .and(Acl::DANGEROUS),
    keys: &[
        KeySpec::one(1, Access::RO.and(Access::ACCESS)),
        BY_PATTERNS,
        KeySpec {
            begin: Begin::Computed {
                place: stored_under,
                word: "",
                from: 0,
            },
            find: Find::Range {
                last: 0,
                step: 1,
                limit: 0,
            },
            access: Access::OW.and(Access::UPDATE),
            notes: "STORE can appear anywhere among the options, so its key has no fixed position",
        },
    ],
    docs: Docs {
        group: Group::Generic,
        since: "1.0.0",
        complexity: COMPLEXITY,
        summary: "Sorts the elements of a list, a set or a sorted set, and may store the result.",
        arguments: &[
            ARGUMENTS[0],
            ARGUMENTS[1],
            ARGUMENTS[2],
            ARGUMENTS[3],
            ARGUMENTS[4],
            ARGUMENTS[5],
            Argument::key_of("destination", 2).token("STORE").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Plan(sort, Extent::ByArguments(scope)),
    ..Command::PLAIN
};

pub(super) const SORT_RO: Command = Command {
    name: "SORT_RO",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
    acl: Acl::SET
        .and(Acl::SORTEDSET)
        .and(Acl::LIST)
        .and(Acl::DANGEROUS),
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS)), BY_PATTERNS],
    docs: Docs {
        group: Group::Generic,
        since: "7.0.0",
        complexity: COMPLEXITY,
        summary: "Sorts the elements of a list, a set or a sorted set.",
        arguments: &ARGUMENTS,
        ..Docs::PLAIN
    },
    run: Run::Plan(sort_ro, Extent::ByArguments(scope)),
    ..Command::PLAIN
};

/// A pattern of keys, which belong to the second specification.
const fn pattern(name: &'static str) -> Argument {
    Argument {
        key_spec: Some(1),
        ..Argument::new(name, ArgumentKind::Pattern)
    }
}

/// The key behind the last STORE, as Redis's GETKEYS finds it.
fn stored_under(args: &Args<'_>) -> Option<usize> {
    let mut last = None;
    let mut at = 2;
    while at < args.len() {
        at += match () {
            () if args.is(at, "LIMIT") => 2,
            () if args.is(at, "GET") || args.is(at, "BY") => 1,
            () if args.is(at, "STORE") && at + 1 < args.len() => {
                last = Some(at + 1);
                1
            }
            () => 0,
        };
        at += 1;
    }
    last
}

/// Whether a request looks up keys that follow from the elements.
fn reaches_everything(args: &Args<'_>) -> bool {
    Request::read(args, true).is_ok_and(|request| request.reaches_everything())
}

/// What BY and GET look up for an element.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element itself.
    Element,
    /// Names no key: nothing is found.
    Nothing,
    /// A key, or a field of a hash.
    Key {
        before: &'a [u8],
        behind: &'a [u8],
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    /// As C reads it: what makes the pattern one must come before any NUL byte.
    fn read(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let end = memchr::memchr(0, text).unwrap_or(text.len());
        let Some(star) = memchr::memchr(b'*', &text[..end]) else {
            return Pattern::Nothing;
        };
        let (before, behind) = (&text[..star], &text[star + 1..]);
        let arrow = memchr::memmem::find(&text[star + 1..end], b"->");
        // An arrow at the end is a part of the key's name.
        match arrow.filter(|arrow| star + 1 + arrow + 2 < end) {
            Some(arrow) => Pattern::Key {
                before,
                behind: &behind[..arrow],
                field: Some(&behind[arrow + 2..]),
            },
            None => Pattern::Key {
                before,
                behind,
                field: None,
            },
        }
    }

    fn is_key(self) -> bool {
        matches!(self, Pattern::Key { .. })
    }

    /// The slot of all its keys, if a complete hash tag precedes the element.
    fn slot(self) -> Option<Slot> {
        match self {
            Pattern::Key { before, .. } if hash_tag(before) != before => Some(key_slot(before)),
            _ => None,
        }
    }

    /// Calls `use_value` with what is found for an element.
    fn look_up<R>(
        self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        element: &[u8],
        use_value: impl FnOnce(Option<&[u8]>) -> R,
    ) -> R {
        let (before, behind, field) = match self {
            Pattern::Element => return use_value(Some(element)),
            Pattern::Nothing => return use_value(None),
            Pattern::Key {
                before,
                behind,
                field,
            } => (before, behind, field),
        };
        let name = [before, element, behind].concat();
        let key = Key::new(&name);
        let shard = shards.of(&key);
        let now = shard.fields_now();
        let Some(entry) = shard.read(&args.caller, &key) else {
            return use_value(None);
        };
        let Some(field) = field else {
            if !entry.is_string() {
                return use_value(None);
            }
            return with_bytes(Some(entry), |bytes| use_value(Some(bytes)))
                .unwrap_or_else(|_| unreachable!("a string has bytes"));
        };
        let hash = entry.boxed().and_then(Hash::of);
        let value = hash.and_then(|hash| hash.get(field, now));
        if value.is_none() && hash.is_some_and(|hash| hash.earliest() <= now) {
            shard.expire_read_fields(args.db(), &key, std::iter::once(field));
            return use_value(None);
        }
        let mut digits = TextBuffer::new();
        use_value(value.as_ref().map(|value| value.text(&mut digits)))
    }
}

/// What a request asks for.
struct Request<'a> {
    descending: bool,
    texts: bool,
    offset: i64,
    count: i64,
    by: Option<Pattern<'a>>,
    get: Vec<Pattern<'a>>,
    /// The argument that names the destination.
    store: Option<usize>,
}

impl<'a> Request<'a> {
    fn read(args: &Args<'a>, may_store: bool) -> Result<Request<'a>, ErrorReply> {
        let mut request = Request {
            descending: false,
            texts: false,
            offset: 0,
            count: -1,
            by: None,
            get: Vec::new(),
            store: None,
        };
        let mut at = 2;
        while at < args.len() {
            let left = args.len() - at - 1;
            match () {
                () if args.is(at, "ASC") => request.descending = false,
                () if args.is(at, "DESC") => request.descending = true,
                () if args.is(at, "ALPHA") => request.texts = true,
                () if args.is(at, "LIMIT") && left >= 2 => {
                    request.offset = parse::integer(args, at + 1)?;
                    request.count = parse::integer(args, at + 2)?;
                    at += 2;
                }
                () if may_store && args.is(at, "STORE") && left >= 1 => {
                    request.store = Some(at + 1);
                    at += 1;
                }
                () if args.is(at, "BY") && left >= 1 => {
                    request.by = Some(Pattern::read(args.get(at + 1)));
                    at += 1;
                }
                () if args.is(at, "GET") && left >= 1 => {
                    request.get.push(Pattern::read(args.get(at + 1)));
                    at += 1;
                }
                () => return Err(ErrorReply::SYNTAX),
            }
            at += 1;
        }
        Ok(request)
    }

    fn reaches_everything(&self) -> bool {
        self.by
            .iter()
            .chain(&self.get)
            .any(|pattern| pattern.is_key())
    }

    /// Sorts places by their heads and, where these are equal, by `compare`. Equal ones keep their order, as far as the
    /// elements are concerned that LIMIT leaves.
    fn arrange(
        &self,
        heads: impl Iterator<Item = u64>,
        compare: impl Fn(usize, usize) -> Ordering,
    ) -> Vec<usize> {
        let mut order: Vec<(u64, usize)> = heads.zip(0..).collect();
        let window = self.window(order.len());
        let full = |one: &(u64, usize), other: &(u64, usize)| {
            let ascending = one.0.cmp(&other.0).then_with(|| compare(one.1, other.1));
            let turned = match self.descending {
                true => ascending.reverse(),
                false => ascending,
            };
            turned.then(one.1.cmp(&other.1))
        };
        if window.end < order.len() && !window.is_empty() {
            order.select_nth_unstable_by(window.end, full);
        }
        order.truncate(window.end);
        order.sort_unstable_by(full);
        let wanted = order.into_iter().skip(window.start);
        wanted.map(|(_, place)| place).collect()
    }

    /// The elements that LIMIT leaves, of so many.
    fn window(&self, len: usize) -> Range<usize> {
        let len = len as i64;
        let start = self.offset.clamp(0, len);
        let end = match self.count {
            count if count < 0 => len,
            count => (start + count.min(len)).min(len),
        };
        start as usize..end as usize
    }
}

/// Elements one after another in one allocation.
#[derive(Default)]
struct Elements {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Elements {
    fn push(&mut self, item: Item<'_>) {
        self.bytes
            .extend_from_slice(item.text(&mut TextBuffer::new()));
        self.ends.push(self.bytes.len());
    }

    fn len(&self) -> usize {
        self.ends.len()
    }

    fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[index]]
    }
}

/// What is sorted, and whether its own order stands.
struct Loaded {
    elements: Elements,
    keeps_order: bool,
}

fn sort(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    sort_any(shards, args, true, reply)
}

fn sort_ro(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    sort_any(shards, args, false, reply)
}

fn sort_any(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    may_store: bool,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let mut request = Request::read(args, may_store)?;
    if shards.any().config.cluster_enabled {
        let knows_tags = shards
            .any()
            .config
            .compat_version
            .is_at_least(CompatVersion::Redis7_4);
        let slot = args.key(1).slot;
        let is_denied = |it: &Pattern<'_>| it.is_key() && !(knows_tags && it.slot() == Some(slot));
        if request.by.iter().any(is_denied) {
            return Err(ErrorReply::cluster_sort("BY", knows_tags));
        }
        if request.get.iter().any(is_denied) {
            return Err(ErrorReply::cluster_sort("GET", knows_tags));
        }
    }
    if request.reaches_everything() && shards.held() < shards.total() {
        return Err(ErrorReply::NOT_FROM_HERE); // keys out of reach must not look missing
    }
    let source = args.key(1);
    let found = shards
        .at(&source)
        .keyspace
        .find(args.db(), &source)
        .and_then(|it| it.boxed());
    let size = match found {
        // A worker has no other keys. Without sorting, only the range of LIMIT is read.
        _ if request.reaches_everything() => 0,
        Some(value @ (Value::List(_) | Value::Zset(_) | Value::Set(_))) => match request.by {
            Some(_) => request.window(value.elements()).len(),
            None => value.elements(),
        },
        _ => 0,
    };
    let is_long = size >= offload::LONG_ELEMENTS
        && (!args.caller.waits || shards.of(&source).read(&args.caller, &source).is_some());
    let size = if is_long { size } else { 0 };
    let Some(destination) = request.store else {
        offload::read(args, size)?;
        let (elements, order) = load_in_order(shards, args, &mut request)?;
        reply.set_budget(shards.any().reply_budget());
        reply.array(order.len() * request.get.len().max(1));
        for &index in &order {
            let element = elements.get(index);
            if request.get.is_empty() {
                reply.bulk(element);
            }
            for pattern in &request.get {
                pattern.look_up(shards, args, element, |value| match value {
                    Some(value) => reply.bulk(value),
                    None => reply.null(),
                });
                reply.check()?;
            }
        }
        return Ok(());
    };
    let (result, is_portable) =
        offload::prepare(args, size, || sorted_list(shards, args, &mut request))??;
    reply.count(result.len());
    let destination = args.key(destination);
    let together =
        shards.together(&source, &destination) && !request.reaches_everything() && is_portable;
    store(shards, args, &destination, result, together);
    Ok(())
}

/// Puts the result in place of whatever the key held; an empty one deletes the key.
fn store(shards: &mut Shards<'_>, args: &Args<'_>, key: &Key<'_>, result: List, together: bool) {
    let shard = shards.of(key);
    if !result.is_empty() {
        let elements = result.len() as u64;
        let value = NewValue::<Value>::Boxed(Box::new(result.into_value()));
        shard.put(&args.caller, key, value, false);
        shard.changed_by(args.db(), key, Class::List, "sortstore", elements);
        if !together {
            shard.record_value(args.db(), key);
        }
    } else if shard.delete(args.db(), key) {
        shard.changed(args.db(), key, Class::Generic, "del");
        if !together {
            shard.effects.record(args.db(), &[b"DEL", key.bytes]);
        }
    }
}

/// Copies the elements. Where nothing is to be sorted they come in the order asked for, and only those that LIMIT leaves.
fn load(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    request: &mut Request<'_>,
) -> Result<Loaded, ErrorReply> {
    let source = args.key(1);
    let mut loaded = Loaded {
        elements: Elements::default(),
        // A BY that names no key says that nothing is to be sorted.
        keeps_order: request.by.is_some_and(|by| !by.is_key()),
    };
    let Some(entry) = shards.of(&source).read(&args.caller, &source) else {
        return Ok(loaded);
    };
    let Some(value @ (Value::List(_) | Value::Zset(_) | Value::Set(_))) = entry.boxed() else {
        return Err(ErrorReply::WRONG_TYPE);
    };
    // A set has no order of its own: what is stored, or what a script sees, must not depend on chance.
    let is_told = request.store.is_some() || args.caller.deny_blocking;
    if loaded.keeps_order && is_told && matches!(value, Value::Set(_)) {
        loaded.keeps_order = false;
        request.texts = true;
        request.by = None;
    }
    let elements = &mut loaded.elements;
    let backwards = loaded.keeps_order && request.descending;
    let len = value.elements();
    let wanted = match loaded.keeps_order {
        true => request.window(len),
        false => 0..len,
    };
    if wanted.is_empty() {
        return Ok(loaded);
    }
    match value {
        Value::List(list) => {
            let (start, towards) = match backwards {
                true => (len - 1 - wanted.start, End::Head),
                false => (wanted.start, End::Tail),
            };
            list.for_each(start, towards, wanted.len(), |item| elements.push(item));
        }
        Value::Zset(zset) if backwards => {
            let items = zset.iter(len - wanted.end..len - wanted.start).rev();
            items.for_each(|(name, _)| elements.push(name));
        }
        Value::Zset(zset) => zset.iter(wanted).for_each(|(name, _)| elements.push(name)),
        Value::Set(set) => {
            let items = set.iter().skip(wanted.start).take(wanted.len());
            items.for_each(|item| elements.push(item));
        }
        _ => unreachable!("refused above"),
    }
    Ok(loaded)
}

/// The places of the elements that LIMIT leaves, in order.
fn put_in_order(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    request: &Request<'_>,
    elements: &Elements,
) -> Result<Vec<usize>, ErrorReply> {
    if !request.texts {
        let scores = scores(shards, args, request, elements)?;
        let heads = scores.into_iter().map(head_of_score);
        return Ok(request.arrange(heads, |one, other| {
            elements.get(one).cmp(elements.get(other))
        }));
    }
    // What is stored must not depend on the locale either.
    let collation = match request.store {
        Some(_) => Collation::bytes(),
        None => Collation::named(&shards.any().config.locale_collate),
    };
    if let Some(by) = request.by {
        let mut budget = shards.any().budget();
        let values: Vec<Option<Vec<u8>>> = (0..elements.len())
            .map(|index| {
                by.look_up(shards, args, elements.get(index), |value| {
                    budget.charge(value.map_or(0, <[u8]>::len))?;
                    Ok(value.map(|value| collation.key(value)))
                })
            })
            .collect::<Result<_, ErrorReply>>()?;
        let heads = heads(
            values
                .iter()
                .map(|value| value.as_deref().unwrap_or_default()),
        );
        return Ok(request.arrange(heads, |one, other| values[one].cmp(&values[other])));
    }
    if request.store.is_some() {
        let heads = heads((0..elements.len()).map(|index| elements.get(index)));
        return Ok(request.arrange(heads, |one, other| {
            elements.get(one).cmp(elements.get(other))
        }));
    }
    let keys: Vec<Vec<u8>> = (0..elements.len())
        .map(|index| collation.key(elements.get(index)))
        .collect();
    let heads = heads(keys.iter().map(Vec::as_slice));
    Ok(request.arrange(heads, |one, other| keys[one].cmp(&keys[other])))
}

/// A number that orders scores as they are. There is no NaN among them.
fn head_of_score(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits(); // minus zero is zero
    match bits >> 63 {
        0 => bits | 1 << 63,
        _ => !bits,
    }
}

/// The first eight bytes in which texts differ, as numbers: most comparisons then need no look at the texts, which lie
/// anywhere in memory.
fn heads<'a>(texts: impl Iterator<Item = &'a [u8]> + Clone) -> impl Iterator<Item = u64> {
    let first = texts.clone().next().unwrap_or_default();
    let common = texts.clone().fold(first.len(), |common, text| {
        let same = first[..common].iter().zip(text);
        same.take_while(|(one, other)| one == other).count()
    });
    texts.map(move |text| {
        let rest = &text[common..];
        let mut head = [0; 8];
        let length = rest.len().min(head.len());
        head[..length].copy_from_slice(&rest[..length]);
        u64::from_be_bytes(head)
    })
}

/// The number of each element, or of what BY finds for it; where that is nothing, zero.
fn scores(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    request: &Request<'_>,
    elements: &Elements,
) -> Result<Vec<f64>, ErrorReply> {
    let by = request.by.unwrap_or(Pattern::Element);
    // All are looked up even where one is no number, since looking up is a use of the key.
    let scores: Vec<Option<f64>> = (0..elements.len())
        .map(|index| {
            by.look_up(shards, args, elements.get(index), |value| {
                value.map_or(Some(0.0), score_of)
            })
        })
        .collect();
    let scores: Option<Vec<f64>> = scores.into_iter().collect();
    scores.ok_or(ErrorReply::SORT_SCORES)
}

/// A number as C's `strtod` reads a whole string: nothing is zero, blanks may come first, a NUL byte ends it, and what a
/// double cannot hold is refused.
fn score_of(text: &[u8]) -> Option<f64> {
    let end = memchr::memchr(0, text).unwrap_or(text.len());
    if end == 0 {
        return Some(0.0);
    }
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let blanks = text[..end].iter().take_while(|byte| is_blank(byte)).count();
    parse_f64(&text[blanks..end])
}

fn scope(args: &Args<'_>) -> Scope {
    if reaches_everything(args) {
        Scope::All
    } else {
        Scope::Keys
    }
}

/// The elements of the source, and their indexes in the requested order.
fn load_in_order(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    request: &mut Request<'_>,
) -> Result<(Elements, Vec<usize>), ErrorReply> {
    let Loaded {
        elements,
        keeps_order,
    } = load(shards, args, request)?;
    let order = match keeps_order {
        true => (0..elements.len()).collect(),
        false => put_in_order(shards, args, request, &elements)?,
    };
    Ok((elements, order))
}

/// The list to store, and whether all servers read its elements as the same numbers.
fn sorted_list(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    request: &mut Request<'_>,
) -> Result<(List, bool), ErrorReply> {
    let (elements, order) = load_in_order(shards, args, request)?;
    let fill = fill(shards.any());
    let mut result = List::new();
    if request.get.is_empty() {
        let ordered = order.iter().map(|&index| elements.get(index));
        result.push_all(End::Tail, ordered, fill);
    } else {
        let mut budget = shards.any().budget().min(shards.any().value_budget());
        for (&index, pattern) in order
            .iter()
            .flat_map(|index| request.get.iter().map(move |pattern| (index, pattern)))
        {
            pattern.look_up(shards, args, elements.get(index), |value| {
                let value = value.unwrap_or_default();
                budget
                    .charge(ELEMENT_OVERHEAD + value.len())
                    .map(|()| result.push(End::Tail, value, fill))
            })?;
        }
    }
    Ok((
        result,
        (0..elements.len()).all(|index| decimal::is_portable(elements.get(index))),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::harness::Harness;

    fn harness(shards: usize) -> Harness {
        let mut h = Harness::new(shards);
        h.line("RPUSH l 3 1 2 10");
        h.line("SADD s banana apple cherry");
        h.line("ZADD z 3 one 2 two 1 three");
        for (name, weight) in [("1", "9"), ("2", "5"), ("3", "7"), ("10", "1")] {
            h.line(&format!("SET w_{name} {weight}"));
            h.line(&format!("HSET h_{name} f field{name}"));
        }
        h
    }

    #[test]
    fn numbers_and_texts_are_sorted_both_ways() {
        harness(1).dialogue(
            "
            SORT l => *4 $1 1 $1 2 $1 3 $2 10
            SORT l DESC => *4 $2 10 $1 3 $1 2 $1 1
            SORT l ALPHA => *4 $1 1 $2 10 $1 2 $1 3
            SORT l LIMIT 1 2 => *2 $1 2 $1 3
            SORT l LIMIT -5 1 => *1 $1 1
            SORT l LIMIT 4 9 => *0
            SORT l LIMIT 0 -7 => *4 $1 1 $1 2 $1 3 $2 10
            SORT_RO l LIMIT 3 100 => *1 $2 10
            SORT s ALPHA DESC => *3 $6 cherry $6 banana $5 apple
            SORT z ALPHA => *3 $3 one $5 three $3 two
            SORT z BY nosort => *3 $5 three $3 two $3 one
            SORT z BY nosort DESC LIMIT 0 2 => *2 $3 one $3 two
            SORT z BY nosort DESC LIMIT 1 5 => *2 $3 two $5 three
            SORT z BY nosort LIMIT 1 1 => *1 $3 two
            SORT z BY nosort LIMIT 3 1 => *0
            SORT l BY nosort DESC LIMIT 1 2 => *2 $1 2 $1 1
            SORT l BY nosort LIMIT 5 2 => *0
            SORT none => *0
            SORT s => -ERR One or more scores can't be converted into double
            SORT l LIMIT 0 => -ERR syntax error
            SORT l LIMIT 0 x => -ERR value is not an integer or out of range
            SORT_RO l STORE d => -ERR syntax error
            SORT w_1 => -WRONGTYPE Operation against a key holding the wrong kind of value
            ",
        );
    }

    #[test]
    fn other_keys_give_the_order_and_the_values() {
        for shards in [1, 4] {
            harness(shards).dialogue(
                "
                SORT l BY w_* => *4 $2 10 $1 2 $1 3 $1 1
                SORT l BY w_* DESC LIMIT 0 1 => *1 $1 1
                SORT l BY none_* => *4 $1 1 $2 10 $1 2 $1 3
                SORT l BY none_* ALPHA => *4 $1 3 $1 1 $1 2 $2 10
                SORT l BY h_*->f ALPHA => *4 $1 1 $2 10 $1 2 $1 3
                SORT l BY h_*->f => -ERR One or more scores can't be converted into double
                SORT l GET # GET h_*->f LIMIT 0 2 => *4 $1 1 $6 field1 $1 2 $6 field2
                SORT l GET h_* GET w_*-> GET w_ LIMIT 0 1 => *3 $-1 $-1 $-1
                SORT l GET w_*->f LIMIT 0 1 => *1 $-1
                ",
            );
        }
    }

    #[test]
    fn results_are_stored_as_lists() {
        for shards in [1, 4] {
            let mut h = harness(shards);
            h.dialogue(
                "
                SORT l STORE d => :4
                LRANGE d 0 -1 => *4 $1 1 $1 2 $1 3 $2 10
                OBJECT ENCODING d => $8 listpack
                SORT l BY w_* GET w_* GET none_* STORE d LIMIT 0 2 => :4
                LRANGE d 0 -1 => *4 $1 1 $0  $1 5 $0
                SORT s BY nosort STORE d => :3
                LRANGE d 0 -1 => *3 $5 apple $6 banana $6 cherry
                SORT s STORE d => -ERR One or more scores can't be converted into double
                LLEN d => :3
                SORT none STORE d => :0
                EXISTS d => :0
                ",
            );
            h.effects();
            h.line("SORT l STORE l");
            assert_eq!(h.effects(), ["SORT l STORE l"]);
        }
    }

    #[test]
    fn keys_are_found_behind_options_only() {
        let place = |line: &str| {
            let words =
                crate::resp::request::OwnedArgs::from_iter(line.split(' ').map(str::as_bytes));
            stored_under(&words.args(Default::default()))
        };
        assert_eq!(place("SORT k STORE a"), Some(3));
        assert_eq!(place("SORT k GET STORE BY STORE STORE a STORE b"), Some(9));
        assert_eq!(place("SORT k STORE"), None);
        assert_eq!(place("SORT k LIMIT STORE a"), None);
    }

    #[test]
    fn numbers_are_read_as_c_reads_them() {
        for (text, score) in [
            (&b""[..], Some(0.0)),
            (b" 5", Some(5.0)),
            (b"5 ", None),
            (b" ", None),
            (b"5\0x", Some(5.0)),
            (b"\0", Some(0.0)),
            (b"-inf", Some(f64::NEG_INFINITY)),
            (b"nan", None),
            (b"1e999", None),
            (b"0x10", Some(16.0)),
        ] {
            assert_eq!(score_of(text), score, "{text:?}");
        }
    }
}
