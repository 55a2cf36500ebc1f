//! SORT and SORT_RO: the elements of a list, a set or a sorted set in the order of numbers or texts, which other keys may
//! hold, with what yet other keys hold.
//!
//! The elements are copied first, since BY and GET look up keys, which moves clocks and deletes what has expired, on any
//! shard. What is sorted are their numbers; equal elements keep their places.

use std::cmp::Ordering;
use std::ops::Range;

use slotwise_dispatch::handlers::{derived, parse};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Begin, Behavior, Command, Docs, Extent, Find,
    Flags, Group, KeySpec, Needs, Run, Scope,
};
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::listpack::{Item, TextBuffer};
use slotwise_foundation::structures::quicklist::End;
use slotwise_shard::job::{self, Handled, Values, long};
use slotwise_shard::{Class, Shards};
use slotwise_store::keyspace::{Downcast, KeyEntry, Value};

use pattern::{Lookups, Pattern};
use stages::{Settings, Sorted};

mod pattern;
mod stages;

const COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set to sort, and M the number of returned elements. When the elements are not sorted, complexity is O(N).";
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
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
    needs: Needs::KeysByPattern,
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
    run: Run::Plan(long!(sort), Extent::ByArguments(scope)),
    ..Command::PLAIN
};

pub(super) const SORT_RO: Command = Command {
    name: "SORT_RO",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
    needs: Needs::KeysByPattern,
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
    run: Run::Plan(long!(sort_ro), Extent::ByArguments(scope)),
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

    /// A set has no order of its own: what is stored, or what a script sees, must not depend on chance.
    fn for_source(mut self, args: &Args<'_>, source: Option<&KeyEntry>) -> Self {
        let needs_order = self.store.is_some() || args.caller.deny_blocking;
        if self.keeps_order()
            && needs_order
            && matches!(source.and_then(KeyEntry::boxed), Some(Value::Set(_)))
        {
            (self.texts, self.by) = (true, None);
        }
        self
    }

    fn patterns(&self) -> impl Iterator<Item = Pattern<'a>> {
        self.by.iter().chain(&self.get).copied()
    }

    fn reaches_everything(&self) -> bool {
        self.patterns().any(Pattern::is_key)
    }

    /// A BY that names no key says that nothing is to be sorted.
    fn keeps_order(&self) -> bool {
        self.by.is_some_and(|by| !by.is_key())
    }

    /// Whether the elements are sorted by their own bytes.
    fn compares_bytes(&self) -> bool {
        self.texts && self.by.is_none() && self.store.is_some()
    }

    /// The number of elements or values that it reads, for a source of this length.
    fn work(&self, len: usize) -> usize {
        let sorted = if self.keeps_order() { 0 } else { len };
        sorted.max(self.window(len).len() * self.get.len().max(1))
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
    /// They come from a set, whose order differs after a restart.
    is_unordered: bool,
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

    #[inline]
    fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[index]]
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.len()).map(|index| self.get(index))
    }
}

fn sort(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    sort_any(shards, args, true, reply)
}

fn sort_ro(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    sort_any(shards, args, false, reply)
}

fn sort_any(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    may_store: bool,
    reply: &mut Reply<'_>,
) -> Handled {
    let request = Request::read(args, may_store)?;
    // The log may be from before the server became a cluster node.
    if shards.any().config.cluster_enabled && !shards.any().replays_own_log {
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
    let (source, settings) = (args.key(1), Settings::of(shards.any()));
    reply.set_budget(shards.any().reply_budget());
    let entry = shards.of(&source).read(&args.caller, &source);
    let request = request.for_source(args, entry);
    if request.reaches_everything() {
        let elements = load(entry, &request)?;
        let sorted = settings.sort(&request, &elements, Lookups::new(Some(shards), args), reply)?;
        if let Some(key) = request.store.map(|at| args.key(at))
            && store(shards, args, &key, sorted.list, reply)
        {
            derived::record_result_of_all_shards(shards, args, &key, sorted.replayable);
        }
        return Ok(None);
    }
    let work = request.work(entry.and_then(KeyEntry::boxed).map_or(0, Value::elements));
    let sort = move |values: &Values<'_, '_>, args: &Args<'_>, reply: &mut Reply<'_>| {
        let entry = values.entry(&args.key(1));
        let request = Request::read(args, may_store)?.for_source(args, entry);
        settings.sort(
            &request,
            &load(entry, &request)?,
            Lookups::new(None, args),
            reply,
        )
    };
    let Some(at) = request.store else {
        return job::scan_keys(shards, args, reply, move |values, args, reply, limit| {
            if limit.allows(work) {
                sort(values, args, reply)?;
            }
            Ok(())
        });
    };
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            limit
                .allows(work)
                .then(|| sort(values, args, &mut Reply::new(&mut Vec::new(), false)))
        },
        move |shards, args, reply, sorted| {
            let (Sorted { list, replayable }, key) = (sorted?, args.key(at));
            if store(shards, args, &key, list, reply) {
                derived::record_result(shards, args, (args.db(), &key), replayable);
            }
            Ok(())
        },
    )
}

/// Puts the result in place of whatever the key held; an empty one deletes the key. False if nothing has changed.
fn store(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    key: &Key<'_>,
    result: List,
    reply: &mut Reply<'_>,
) -> bool {
    reply.count(result.len());
    let shard = shards.of(key);
    if !result.is_empty() {
        let elements = result.len() as u64;
        let value = NewValue::<Value>::Boxed(Box::new(result.into_value()));
        shard.put(&args.caller, key, value, false);
        shard.changed_by(args.db(), key, Class::List, "sortstore", elements);
    } else if shard.delete(args.db(), key) {
        shard.changed(args.db(), key, Class::Generic, "del");
    } else {
        return false;
    }
    true
}

/// Copies the elements. Where nothing is to be sorted they come in the order asked for, and only those that LIMIT leaves.
fn load(entry: Option<&KeyEntry>, request: &Request<'_>) -> Result<Elements, ErrorReply> {
    let mut elements = Elements::default();
    let Some(entry) = entry else {
        return Ok(elements);
    };
    let Some(value @ (Value::List(_) | Value::Zset(_) | Value::Set(_))) = entry.boxed() else {
        return Err(ErrorReply::WRONG_TYPE);
    };
    let backwards = request.keeps_order() && request.descending;
    let len = value.elements();
    let wanted = match request.keeps_order() {
        true => request.window(len),
        false => 0..len,
    };
    if wanted.is_empty() {
        return Ok(elements);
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
            elements.is_unordered = true;
            let items = set.iter().skip(wanted.start).take(wanted.len());
            items.for_each(|item| elements.push(item));
        }
        _ => unreachable!("refused above"),
    }
    Ok(elements)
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

/// A number as C's `strtod` reads a whole string: nothing is zero, blanks may come first, a NUL byte ends it, and what a
/// double cannot hold is refused.
#[inline]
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

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_dispatch::harness::Harness;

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
            let words = slotwise_foundation::resp::request::OwnedArgs::from_iter(
                line.split(' ').map(str::as_bytes),
            );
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
