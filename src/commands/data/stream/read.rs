//! Reading what is new in several streams: XREAD for any client, XREADGROUP for a consumer of a group.

use std::ops::Range;

use hashbrown::HashSet;
use smallvec::SmallVec;

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::{Args, Key, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{
    Group as StreamGroup, IdText, Pending, Stream, StreamEntry, StreamId,
};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::Downcast;
use slotwise_store::keyspace::blocked::{Awaits, Wait};

use super::claims::Claims;
use super::{id, reply_bytes, write_content, write_entry};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Begin, Command, Docs, Find, Flags, Group, KeySpec, Run,
};

/// Options before the word STREAMS, with the number of arguments each takes.
const PAST: &[(&str, u8)] = &[
    ("BLOCK", 1),
    ("CLAIM", 1),
    ("COUNT", 1),
    ("GROUP", 2),
    ("MAXCOUNT", 1),
    ("MAXSIZE", 1),
];

const MAXCOUNT: Argument = Argument::integer("maxcount")
    .token("MAXCOUNT")
    .optional()
    .since("8.10.0");
const MAXSIZE: Argument = Argument::integer("maxsize")
    .token("MAXSIZE")
    .optional()
    .since("8.10.0");

const STREAMS: Argument = Argument::block(
    "streams",
    &[
        Argument::key("key").multiple(),
        Argument::string("id").multiple(),
    ],
)
.token("STREAMS");

pub(super) const XREAD: Command = Command {
    name: "XREAD",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY
        .and(Flags::BLOCKING)
        .and(Flags::MOVABLE_KEYS),
    acl: Acl::STREAM,
    keys: &[KeySpec {
        begin: Begin::Keyword {
            word: "STREAMS",
            from: 1,
            past: PAST,
            in_place_of: None,
        },
        find: Find::Range {
            last: -1,
            step: 1,
            limit: 2,
        },
        access: Access::RO.and(Access::ACCESS),
        notes: "",
    }],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "",
        summary: "Reads the entries after given IDs from streams, optionally blocking.",
        arguments: &[
            Argument::integer("count").token("COUNT").optional(),
            MAXCOUNT,
            MAXSIZE,
            Argument::integer("milliseconds").token("BLOCK").optional(),
            STREAMS,
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(xread)),
    ..Command::PLAIN
};

pub(super) const XREADGROUP: Command = Command {
    name: "XREADGROUP",
    arity: Arity::AtLeast(7),
    flags: Flags::WRITE
        .and(Flags::BLOCKING)
        .and(Flags::MOVABLE_KEYS)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec {
        begin: Begin::Keyword {
            word: "STREAMS",
            from: 4,
            past: PAST,
            in_place_of: None,
        },
        find: Find::Range {
            last: -1,
            step: 1,
            limit: 2,
        },
        access: Access::RO.and(Access::ACCESS),
        notes: "",
    }],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(M) per stream for M entries returned. XADD takes O(N) to serve N blocked clients.",
        summary: "Reads new or pending entries as a consumer of a group, optionally blocking.",
        arguments: &[
            Argument::block(
                "group-block",
                &[Argument::string("group"), Argument::string("consumer")],
            )
            .token("GROUP"),
            Argument::integer("count").token("COUNT").optional(),
            MAXCOUNT,
            MAXSIZE,
            Argument::integer("milliseconds").token("BLOCK").optional(),
            Argument::integer("min-idle-time")
                .token("CLAIM")
                .optional()
                .since("8.4.0"),
            Argument::word("noack", "NOACK").optional(),
            STREAMS,
        ],
        history: &[("8.4.0", "Added the `CLAIM` option.")],
        ..Docs::PLAIN
    },
    run: Run::plan(xreadgroup),
    ..Command::PLAIN
};

/// The options of a request.
struct Options<'a> {
    /// Waits if there is nothing: until then (Unix milliseconds) or for ever.
    block: Option<Option<i64>>,
    /// Entries of each stream at most.
    count: usize,
    /// MAXCOUNT: entries of all streams at most.
    total_count: usize,
    /// MAXSIZE: the bytes of the reply after which no entry is added.
    total_bytes: usize,
    no_ack: bool,
    /// CLAIM: the least time in milliseconds that entries of other consumers have been pending to be taken over.
    claim: Option<i64>,
    /// Group and consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    /// The first key among the arguments.
    keys_at: usize,
    /// How many keys there are; as many ids follow.
    keys: usize,
}

fn options<'a>(
    shards: &mut Shards<'_>,
    args: &Args<'a>,
    is_group: bool,
) -> Result<Options<'a>, ErrorReply> {
    let mut found = Options {
        block: None,
        count: usize::MAX,
        total_count: usize::MAX,
        total_bytes: usize::MAX,
        no_ack: false,
        claim: None,
        group: None,
        keys_at: 0,
        keys: 0,
    };
    let version = shards.any().config.compat_version;
    let mut at = 1;
    while at < args.len() {
        let more = args.len() - 1 - at;
        if args.is(at, "BLOCK") && more > 0 {
            if args.caller.from_script && !version.is_at_least(CompatVersion::Redis7_4) {
                return Err(ErrorReply::block_in_script(args.get(0)));
            }
            found.block = Some(parse::timeout_ms(args, at + 1, shards.any().steady_ms)?);
            at += 2;
        } else if args.is(at, "COUNT") && more > 0 {
            found.count = match parse::integer(args, at + 1)? {
                count @ 1.. => count as usize,
                _ => usize::MAX,
            };
            at += 2;
        } else if args.is(at, "MAXCOUNT") && more > 0 {
            found.total_count = positive(args, at + 1, ErrorReply::MAXCOUNT_NOT_POSITIVE)?;
            at += 2;
        } else if args.is(at, "MAXSIZE") && more > 0 {
            found.total_bytes = positive(args, at + 1, ErrorReply::MAXSIZE_NOT_POSITIVE)?;
            at += 2;
        } else if args.is(at, "STREAMS") && more > 0 {
            if !more.is_multiple_of(2) {
                return Err(ErrorReply::unbalanced_streams(
                    is_group,
                    version.is_at_least(CompatVersion::Redis8_2),
                ));
            }
            (found.keys_at, found.keys) = (at + 1, more / 2);
            break;
        } else if args.is(at, "GROUP") && more >= 2 {
            if !is_group {
                return Err(ErrorReply::GROUP_IN_XREAD);
            }
            found.group = Some((args.get(at + 1), args.get(at + 2)));
            at += 3;
        } else if args.is(at, "NOACK") {
            if !is_group {
                return Err(ErrorReply::NOACK_IN_XREAD);
            }
            found.no_ack = true;
            at += 1;
        } else if args.is(at, "CLAIM") && more > 0 {
            if !is_group {
                return Err(ErrorReply::CLAIM_IN_XREAD);
            }
            found.claim = match parse_i64(args.get(at + 1)) {
                Some(idle @ 0..) => Some(idle),
                Some(_) => return Err(ErrorReply::CLAIM_NEGATIVE),
                None => return Err(ErrorReply::CLAIM_NOT_INTEGER),
            };
            at += 2;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    if found.keys == 0 {
        return Err(ErrorReply::SYNTAX);
    }
    if is_group && found.group.is_none() {
        return Err(ErrorReply::XREADGROUP_NEEDS_GROUP);
    }
    if found.count != usize::MAX && found.count > found.total_count {
        return Err(ErrorReply::MAXCOUNT_BELOW_COUNT);
    }
    Ok(found)
}

fn positive(args: &Args<'_>, at: usize, error: ErrorReply) -> Result<usize, ErrorReply> {
    match parse::integer(args, at)? {
        number @ 1.. => Ok(number as usize),
        _ => Err(error),
    }
}

impl Options<'_> {
    /// Where the keys are among the arguments.
    fn key_places(&self) -> Range<usize> {
        self.keys_at..self.keys_at + self.keys
    }

    /// There was nothing to read: waits if the request says so, until `retry_at` at most before it looks again.
    fn wait(&self, shards: &mut Shards<'_>, again: Option<OwnedArgs>, retry_at: Option<i64>) {
        if let Some(until) = self.block {
            shards.block(Wait {
                awaits: Awaits::Stream,
                keys: self.key_places().map(|place| place as u32).collect(),
                target: None,
                until,
                wake_on_delete: self.group.is_some(),
                retry_at,
                again,
            });
        }
    }
}

/// Writes the header of the reply once there is something, and what belongs to each stream.
struct Streams {
    header: slotwise_foundation::resp::reply::Deferred,
    written: usize,
    /// The number of entries so far, and their limit.
    entries: usize,
    entries_max: usize,
    /// The length of the reply's buffer at which MAXSIZE is reached.
    full_at: usize,
}

impl Streams {
    fn begin(options: &Options<'_>, reply: &mut Reply<'_>) -> Self {
        Streams {
            header: reply.deferred(),
            written: 0,
            entries: 0,
            entries_max: options.total_count,
            full_at: reply.written().saturating_add(options.total_bytes),
        }
    }

    /// Whether MAXCOUNT or MAXSIZE is reached. The first entry always fits.
    fn is_full(&self, reply: &Reply<'_>) -> bool {
        self.entries == self.entries_max || self.entries > 0 && reply.written() >= self.full_at
    }

    /// Counts another entry, if it fits.
    fn admit(&mut self, reply: &Reply<'_>) -> bool {
        let fits = !self.is_full(reply);
        self.entries += usize::from(fits);
        fits
    }

    /// The entries of this stream follow.
    fn key(&mut self, reply: &mut Reply<'_>, key: &[u8]) {
        if !reply.is_resp3() {
            reply.array(2);
        }
        reply.bulk(key);
        self.written += 1;
    }

    /// False when there was nothing.
    fn end(self, reply: &mut Reply<'_>) -> bool {
        match self.written {
            0 => reply.null_array(),
            written if reply.is_resp3() => reply.map_at(self.header, written),
            written => reply.array_at(self.header, written),
        }
        self.written > 0
    }
}

fn xread(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let options = options(shards, args, false)?;
    reply.set_budget(shards.any().reply_budget()); // also when a blocked client is served
    if options.keys == 1 || repeated_keys(args, &options).next().is_none() {
        reply.lift_budget();
    }

    let mut after = SmallVec::<StreamId, 8>::new();
    for nth in options.key_places() {
        let key = args.key(nth);
        let stream = match shards.get(&key) {
            Some(shard) => shard.read_as::<Stream>(&args.caller, &key)?,
            None => None,
        };
        after.push(match args.get(nth + options.keys) {
            b"$" => stream.map_or(StreamId::MIN, |stream| stream.last_id),
            b"+" => stream.map_or(StreamId::MIN, |stream| {
                let last = stream.last_entry_id().and_then(StreamId::previous);
                last.unwrap_or(stream.last_id)
            }),
            b">" => return Err(ErrorReply::NEW_ID_IN_XREAD),
            text => id::strict(text)?,
        });
    }
    // The index of each key that has new entries, and the first ID to read.
    let mut starts = SmallVec::<(usize, StreamId), 4>::new();
    // A second use of each key, as OBJECT FREQ counts it in Redis too.
    for (nth, after) in options.key_places().zip(&after) {
        let key = args.key(nth);
        if let Some(shard) = shards.get(&key)
            && let Some(stream) = shard.read_as::<Stream>(&args.caller, &key)?
            && stream.last_entry_id() > Some(*after)
        {
            starts.extend(after.next().map(|start| (nth, start)));
        }
    }
    if starts.is_empty() {
        reply.null_array();
        options.wait(shards, from_now_on(args, &options, &after), None);
        return Ok(None);
    }
    let options: Options<'static> = Options {
        group: None,
        ..options
    };
    job::scan_keys(shards, args, reply, move |values, args, reply, limit| {
        let mut streams = Streams::begin(&options, reply);
        for &(nth, start) in &starts {
            if streams.is_full(reply) {
                break;
            }
            let stream: &Stream = values
                .get(&args.key(nth))
                .expect("the stream has been read");
            streams.key(reply, args.get(nth));
            let (header, before) = (reply.deferred(), streams.entries);
            for entry in stream.range(start, StreamId::MAX).take(options.count) {
                if !(streams.admit(reply)
                    && limit.allows(streams.entries)
                    && limit.allows_more(reply))
                {
                    break;
                }
                write_entry(reply, &entry);
            }
            reply.array_at(header, streams.entries - before);
            reply.check()?;
        }
        streams.end(reply);
        Ok(reply.check()?)
    })
}

/// The request with the ids that `$` and `+` stand for now, if they were used: the client waits for what is added after them.
fn from_now_on(args: &Args<'_>, options: &Options<'_>, after: &[StreamId]) -> Option<OwnedArgs> {
    let ids_at = options.keys_at + options.keys;
    let is_last = |place: usize| place >= ids_at && matches!(args.get(place), b"$" | b"+");
    if options.block.is_none() || !(ids_at..args.len()).any(is_last) {
        return None;
    }
    let texts: Vec<IdText> = after.iter().map(|id| id.text()).collect();
    let words = (0..args.len()).map(|place| {
        if is_last(place) {
            texts[place - ids_at].as_bytes()
        } else {
            args.get(place)
        }
    });
    Some(words.collect())
}

fn xreadgroup(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let options = options(shards, args, true)?;
    let (group, consumer) = options.group.ok_or(ErrorReply::XREADGROUP_NEEDS_GROUP)?;
    // None for new entries, else the consumer's own from there on.
    let mut after = SmallVec::<Option<StreamId>, 8>::new();
    let mut has_news = false;
    for nth in options.key_places() {
        let key = args.key(nth);
        if let Some(shard) = shards.get(&key) {
            let stream = shard.read_as::<Stream>(&args.caller, &key)?;
            let found = stream.and_then(|stream| Some((stream, stream.group(group)?)));
            let Some((stream, group)) = found else {
                return Err(ErrorReply::no_group_to_read(key.bytes, group));
            };
            has_news |= first_news(stream, group).is_some();
        }
        after.push(match args.get(nth + options.keys) {
            b"$" => return Err(ErrorReply::LAST_ID_IN_XREADGROUP),
            b"+" => return Err(ErrorReply::LAST_ENTRY_IN_XREADGROUP),
            b">" => None,
            text => Some(id::strict(text)?).filter(|id| *id != StreamId::MAX),
        });
    }
    if options.keys > 1 {
        check_repeated_keys(shards, args, &options)?;
    }
    let mut retry_at: Option<i64> = None;
    for nth in options.key_places() {
        if let (Some(min_idle), b">") = (options.claim, args.get(nth + options.keys))
            && let key = args.key(nth)
            && let Some(shard) = shards.get(&key)
        {
            let next = next_claim(shard, args, &key, group, min_idle)?;
            has_news |= next.is_some_and(|next| next <= shard.now);
            let next = next.unwrap_or_else(|| shard.now.saturating_add(min_idle));
            retry_at = Some(retry_at.map_or(next, |known| known.min(next)));
        }
    }
    if shards.is_retry() {
        if !has_news {
            reply.null_array();
            options.wait(shards, None, retry_at);
            return Ok(());
        }
        if !shards.claim() {
            return Ok(());
        }
    }
    let mut streams = Streams::begin(&options, reply);
    for (nth, after) in options.key_places().zip(&after) {
        let key = args.key(nth);
        let Some(shard) = shards.get(&key) else {
            continue;
        };
        let mut reading = Reading {
            options: &options,
            group,
            consumer,
            streams: &mut streams,
            reply: &mut *reply,
        };
        reading.read(shard, args, &key, *after)?;
    }
    if !streams.end(reply) {
        options.wait(shards, None, retry_at);
    }
    Ok(())
}

/// Each further occurrence of a key that a request has already named.
fn repeated_keys<'a>(args: &Args<'a>, options: &Options<'_>) -> impl Iterator<Item = &'a [u8]> {
    let mut seen = HashSet::with_capacity(options.keys);
    let keys = options.key_places().map(|at| args.get(at));
    keys.filter(move |key| !seen.insert(*key))
}

/// A key that is named again can deliver its entries again, so that the reply is not bounded by the data. Charges the most that
/// these repetitions can add, before anything is delivered.
fn check_repeated_keys(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    options: &Options<'_>,
) -> Result<(), ErrorReply> {
    let mut budget = shards.any().reply_budget();
    for key in repeated_keys(args, options).map(Key::new) {
        let entry = shards
            .get(&key)
            .and_then(|shard| shard.peek(args.db(), &key));
        if let Some(stream) = entry.and_then(|it| it.boxed()).and_then(Stream::of) {
            let mut entries = stream.range(StreamId::MIN, StreamId::MAX);
            entries.try_for_each(|entry| budget.charge(reply_bytes(&entry)))?;
        }
    }
    Ok(())
}

/// When the next entry of a group can be taken over that is pending now, in Unix milliseconds.
fn next_claim(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    group: &[u8],
    min_idle: i64,
) -> Result<Option<i64>, ErrorReply> {
    let Some(stream) = shard.write_as::<Stream>(&args.caller.again(), key)? else {
        return Ok(None);
    };
    let next = stream.with_group(group, |stream, group| {
        let is_there = |id| stream.get(id).is_some();
        let first = group.delivered_until(i64::MAX, 1, is_there);
        let pending = group.pending(*first.first()?)?;
        // An entry that its consumer has given back can be taken at once.
        Some(match pending.is_given_back() {
            true => 0,
            false => pending.delivery_time().saturating_add(min_idle),
        })
    });
    Ok(next.flatten())
}

/// The first id that a group has not read yet, if there is an entry from there on.
fn first_news(stream: &Stream, group: &StreamGroup) -> Option<StreamId> {
    let start = group.last_id.next()?;
    (stream.last_entry_id()? >= start).then_some(start)
}

/// XREADGROUP at one of its streams.
struct Reading<'r, 'o, 'a> {
    options: &'r Options<'a>,
    group: &'a [u8],
    consumer: &'a [u8],
    streams: &'r mut Streams,
    reply: &'r mut Reply<'o>,
}

impl Reading<'_, '_, '_> {
    fn read(
        &mut self,
        shard: &mut Shard,
        args: &Args<'_>,
        key: &Key<'_>,
        after: Option<StreamId>,
    ) -> Result<(), ErrorReply> {
        let (now, db) = (shard.now, args.db());
        let mut claims = Claims::new(shard, db, key.bytes, self.group);
        let Some(stream) = shard.write_as::<Stream>(&args.caller, key)? else {
            return Ok(()); // it was there a moment ago
        };
        stream.with_group(self.group, |stream, group| {
            self.deliver(stream, group, &mut claims, (key, after), now)
        });
        claims.finish(shard, key);
        Ok(())
    }

    fn deliver(
        &mut self,
        stream: &Stream,
        group: &mut StreamGroup,
        claims: &mut Claims<'_>,
        (key, after): (&Key<'_>, Option<StreamId>),
        now: i64,
    ) {
        let place = claims.consumer(group, self.consumer, now);
        group.consumer_mut(place).seen_time = now;
        let is_served = match after {
            _ if self.streams.is_full(self.reply) => false,
            Some(after) => {
                self.streams.key(self.reply, key.bytes);
                self.history(stream, group, after, now);
                true
            }
            None => self.news(stream, group, claims, key, now),
        };
        claims.changes += u64::from(is_served);
    }

    /// The consumer's own pending entries behind `after`.
    fn history(&mut self, stream: &Stream, group: &mut StreamGroup, after: StreamId, now: i64) {
        let place = group
            .find_consumer(self.consumer)
            .expect("it was made if it was missing");
        let ids: Vec<StreamId> = match after.next() {
            None => Vec::new(),
            Some(start) => group
                .consumer(place)
                .pending_from(start)
                .take(self.options.count.min(self.options.total_count))
                .collect(),
        };
        let (header, before) = (self.reply.deferred(), self.streams.entries);
        for id in ids {
            if !self.streams.admit(self.reply) {
                break;
            }
            match stream.get(id) {
                Some(entry) => {
                    write_entry(self.reply, &entry);
                    group.deliver_again(id, now);
                }
                None => {
                    // The entry was deleted: the consumer is told so.
                    self.reply.array(2);
                    self.reply.bulk_id(id);
                    self.reply.null_array();
                }
            }
        }
        self.reply.array_at(header, self.streams.entries - before);
    }

    /// Entries that others have left pending, if they are asked for, then those that the group has not read yet; false when
    /// there is none.
    fn news(
        &mut self,
        stream: &Stream,
        group: &mut StreamGroup,
        claims: &mut Claims<'_>,
        key: &Key<'_>,
        now: i64,
    ) -> bool {
        let most = self.options.count.min(self.options.total_count);
        let left = match self.options.claim {
            None => Vec::new(),
            Some(min_idle) => {
                let until = now.saturating_sub(min_idle).max(0);
                group.delivered_until(until, most, |id| stream.get(id).is_some())
            }
        };
        let start = first_news(stream, group).filter(|_| left.len() < most);
        if start.is_none() && left.is_empty() {
            return false;
        }
        let place = group
            .find_consumer(self.consumer)
            .expect("it was made if it was missing");
        self.streams.key(self.reply, key.bytes);
        let (header, before) = (self.reply.deferred(), self.streams.entries);
        for id in &left {
            if !self.streams.admit(self.reply) {
                break;
            }
            let pending = *group.pending(*id).expect("it was found there");
            let entry = stream.get(*id).expect("what has gone was passed over");
            let idle = now.wrapping_sub(pending.delivery_time()).max(0);
            self.entry(&entry, idle, pending.deliveries);
            group.assign(*id, place, now, Pending::one_more(pending.deliveries));
            claims.claimed(group, *id);
        }
        if !self.options.no_ack || !left.is_empty() {
            group.consumer_mut(place).active_time = now;
        }
        if let Some(start) = start {
            for entry in stream.range(start, StreamId::MAX).take(most - left.len()) {
                if !self.streams.admit(self.reply) {
                    break;
                }
                group.entries_read = stream.entries_read_after(group, entry.id);
                group.last_id = entry.id;
                self.entry(&entry, 0, 0);
                if !self.options.no_ack {
                    group.assign(entry.id, place, now, 1);
                    claims.claimed(group, entry.id);
                }
            }
            claims.group_moved(group);
        }
        self.reply.array_at(header, self.streams.entries - before);
        true
    }

    /// Writes an entry; with CLAIM also for how long it was pending, and how often it had been delivered.
    fn entry(&mut self, entry: &StreamEntry<'_>, idle: i64, deliveries: u64) {
        if self.options.claim.is_none() {
            write_entry(self.reply, entry);
            return;
        }
        self.reply.array(4);
        write_content(self.reply, entry);
        self.reply.integer(idle);
        self.reply.integer(deliveries as i64);
    }
}
