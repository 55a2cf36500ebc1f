//! Producers that may repeat themselves: the options of XADD that tell who sends an entry under which id of its own, XCFGSET, and
//! XIDMPRECORD, by which logs and replicas learn what a producer has added.

use xxhash_rust::xxh3::Xxh3Default;

use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{Extras, Memory, Stream, StreamId};
use slotwise_shard::Shard;

use super::id;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

/// The producer that sends an entry, and the id that it gives the entry.
pub(super) struct Sender<'a> {
    producer: &'a [u8],
    /// None: the entry's content stands for it.
    own_id: Option<&'a [u8]>,
}

/// An own id that is made from an entry's content.
pub(super) type ContentId = [u8; 16];

impl<'a> Sender<'a> {
    /// IDMP and IDMPAUTO of XADD, and how many arguments they take.
    pub(super) fn option(
        args: &Args<'a>,
        at: usize,
    ) -> Result<Option<(Sender<'a>, usize)>, ErrorReply> {
        let more = args.len() - 1 - at;
        if args.is(at, "IDMP") && more >= 2 {
            let (producer, own_id) = (args.get(at + 1), args.get(at + 2));
            if producer.is_empty() {
                return Err(ErrorReply::IDMP_PRODUCER_EMPTY);
            }
            if own_id.is_empty() {
                return Err(ErrorReply::IDMP_ID_EMPTY);
            }
            let own_id = Some(own_id);
            return Ok(Some((Sender { producer, own_id }, 3)));
        }
        if args.is(at, "IDMPAUTO") && more >= 1 {
            let producer = args.get(at + 1);
            if producer.is_empty() {
                return Err(ErrorReply::IDMPAUTO_PRODUCER_EMPTY);
            }
            let own_id = None;
            return Ok(Some((Sender { producer, own_id }, 2)));
        }
        Ok(None)
    }

    /// Names the own id of an entry with these names and values.
    pub(super) fn of_entry<'f>(
        self,
        fields: impl Iterator<Item = &'f [u8]>,
        room: &'a mut ContentId,
    ) -> Sent<'a> {
        let own_id = self.own_id.unwrap_or_else(|| {
            *room = content_id(fields);
            room
        });
        Sent {
            producer: self.producer,
            own_id,
            is_derived: self.own_id.is_none(),
        }
    }
}

/// An own id for an entry that has none: the same for the same names and values in any order.
///
/// Snapshots and replicas hold it, so it is Redis's function: a retry is recognized across a switch between the two servers.
fn content_id<'f>(mut fields: impl Iterator<Item = &'f [u8]>) -> ContentId {
    let (mut sums, mut xors) = ([0_u64; 2], [0_u64; 2]);
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        let mut pair = Xxh3Default::new();
        pair.update(name);
        pair.update(&(name.len() as u64).to_le_bytes());
        pair.update(value);
        let hash = pair.digest128();
        for (half, bits) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(bits);
            xors[half] ^= bits;
        }
    }
    let [low, high] = [0, 1].map(|half| u128::from(sums[half] ^ xors[1 - half].rotate_left(1)));
    (high << 64 | low).to_le_bytes()
}

/// The function of version 0.2, whose results a stream may still hold.
fn legacy_content_id<'f>(mut fields: impl Iterator<Item = &'f [u8]>) -> ContentId {
    let mut sum = 0_u128;
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        let mut pair = Xxh3Default::new();
        pair.update(&(name.len() as u64).to_le_bytes());
        pair.update(name);
        pair.update(value);
        sum = sum.wrapping_add(pair.digest128());
    }
    sum.to_le_bytes()
}

/// A producer, and the own id of what it sends.
#[derive(Clone, Copy)]
pub(super) struct Sent<'a> {
    producer: &'a [u8],
    own_id: &'a [u8],
    /// The id is a hash of the entry.
    is_derived: bool,
}

impl Sent<'_> {
    /// The entry that the producer has added under this id before. That counts and is recorded.
    pub(super) fn find(
        &self,
        shard: &mut Shard,
        args: &Args<'_>,
        id_at: usize,
    ) -> Result<Option<StreamId>, ErrorReply> {
        // In a log and a primary's stream the entry has its id if it is new, and `*` if it had been added before.
        let is_told = args.caller.client == 0;
        if is_told && args.get(id_at) != b"*" {
            return Ok(None);
        }
        let (key, now, memory) = (args.key(1), shard.now, memory(shard));
        let stream = shard.write_as::<Stream>(&args.caller.again(), &key)?;
        let Some(stream) = stream else {
            return Ok(is_told.then_some(StreamId::MIN));
        };
        let legacy = self
            .is_derived
            .then(|| legacy_content_id(args.iter_from(id_at + 1)));
        let mut own_ids = std::iter::once(self.own_id).chain(legacy.as_ref().map(|it| &it[..]));
        let known =
            own_ids.find_map(|it| Some((stream.producers()?.find(self.producer, it, now)?, it)));
        let Some((id, own_id)) = known.or(is_told.then_some((StreamId::MIN, self.own_id))) else {
            return Ok(None);
        };
        let producers = stream.producers_or(memory);
        producers.duplicates = producers.duplicates.wrapping_add(1);
        shard.count_metadata_change(args.db(), &key, 1);
        if shard.effects.wanted() {
            let head = [b"XADD", key.bytes, b"IDMP", self.producer, own_id, b"*"];
            let parts: Vec<&[u8]> = head.into_iter().chain(args.iter_from(id_at + 1)).collect();
            shard.effects.record(args.db(), &parts);
        }
        Ok(Some(id))
    }

    /// Remembers the entry that the producer has added, and records that.
    pub(super) fn remember(
        &self,
        shard: &mut Shard,
        args: &Args<'_>,
        id: StreamId,
    ) -> Result<(), ErrorReply> {
        let (key, now, memory) = (args.key(1), shard.now, memory(shard));
        let stream = shard.write_as::<Stream>(&args.caller.again(), &key)?;
        let stream = stream.expect("the entry has just been added");
        if stream.producers().is_none() {
            record_memory(shard, args.db(), &key, memory);
        }
        let stream = shard.write_as::<Stream>(&args.caller.again(), &key)?;
        let stream = stream.expect("it is still there");
        stream
            .producers_or(memory)
            .add(self.producer, self.own_id, id, now);
        note(shard, args.db(), &key);
        let (key, id) = (key.bytes, id.text());
        let effect = [
            b"XIDMPRECORD",
            key,
            self.producer,
            self.own_id,
            id.as_bytes(),
        ];
        shard.effects.record(args.db(), &effect);
        Ok(())
    }
}

/// How long and how much a stream remembers that has had no producer yet.
pub(super) fn memory(shard: &Shard) -> Memory {
    Memory {
        seconds: shard.config.stream_idmp_duration,
        ids_max: shard.config.stream_idmp_maxsize,
    }
}

/// Notes that a stream has producers, for snapshots and active expiry.
fn note(shard: &mut Shard, db: usize, key: &Key<'_>) {
    let extras = Extras {
        producers: true,
        ..Extras::default()
    };
    shard.keyspace.record_stream_extras(db, extras);
    shard.schedule_field_expiry(db, key);
}

fn record_memory(shard: &mut Shard, db: usize, key: &Key<'_>, memory: Memory) {
    let (seconds, ids) = (
        format_i64(memory.seconds.into()),
        format_i64(memory.ids_max.into()),
    );
    let effect = [
        b"XCFGSET",
        key.bytes,
        b"IDMP-DURATION",
        &seconds,
        b"IDMP-MAXSIZE",
        &ids,
    ];
    shard.effects.record(db, &effect);
}

/// IDMP and IDMPAUTO, as COMMAND DOCS shows them.
pub(super) const SENDER: Argument = Argument::one_of(
    "idmp",
    &[
        Argument::string("pid").token("IDMPAUTO"),
        Argument::block("idmp", &[Argument::string("pid"), Argument::string("iid")]).token("IDMP"),
    ],
)
.optional()
.since("8.6.0");

pub(super) const XCFGSET: Command = Command {
    name: "XCFGSET",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Stream,
        since: "8.6.0",
        complexity: "O(1)",
        summary: "Sets the duration and size limits of a stream's idempotency records.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("idmp-duration")
                .token("IDMP-DURATION")
                .optional(),
            Argument::integer("idmp-maxsize")
                .token("IDMP-MAXSIZE")
                .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(xcfgset),
    ..Command::PLAIN
};

fn xcfgset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, unless_told) = (args.key(1), memory(shard));
    let stream = shard
        .write_as::<Stream>(&args.caller, &key)?
        .ok_or(ErrorReply::NO_SUCH_KEY)?;
    if args.len() == 2 {
        return Err(ErrorReply::XCFGSET_NOTHING);
    }
    let (mut seconds, mut ids_max) = (None, None);
    let mut at = 2;
    while at < args.len() {
        let (number, most, twice, beyond) = if args.is(at, "IDMP-DURATION") {
            let (twice, beyond) = (ErrorReply::IDMP_DURATION_TWICE, ErrorReply::IDMP_DURATION);
            (&mut seconds, Memory::MAX.seconds, twice, beyond)
        } else if args.is(at, "IDMP-MAXSIZE") {
            let (twice, beyond) = (ErrorReply::IDMP_MAXSIZE_TWICE, ErrorReply::IDMP_MAXSIZE);
            (&mut ids_max, Memory::MAX.ids_max, twice, beyond)
        } else {
            return Err(ErrorReply::SYNTAX);
        };
        if at + 1 == args.len() {
            return Err(ErrorReply::SYNTAX);
        }
        if number.is_some() {
            return Err(twice);
        }
        let given = u32::try_from(parse::integer(args, at + 1)?);
        *number = given.ok().filter(|given| (1..=most).contains(given));
        if number.is_none() {
            return Err(beyond);
        }
        at += 2;
    }
    let is_first = stream.producers().is_none();
    let producers = stream.producers_or(unless_told);
    let memory = Memory {
        seconds: seconds.unwrap_or(producers.memory().seconds),
        ids_max: ids_max.unwrap_or(producers.memory().ids_max),
    };
    if producers.remember(memory) || is_first {
        note(shard, args.db(), &key);
        shard.count_metadata_change(args.db(), &key, 1);
        record_memory(shard, args.db(), &key, memory);
    }
    reply.ok();
    Ok(())
}

pub(super) const XIDMPRECORD: Command = Command {
    name: "XIDMPRECORD",
    arity: Arity::Exactly(5),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Stream,
        since: "8.6.2",
        complexity: "O(1)",
        summary: "Records the producer ID and idempotent ID of an entry. Used by replication.",
        arguments: &[
            Argument::key("key"),
            Argument::string("pid"),
            Argument::string("iid"),
            Argument::string("stream-id"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(xidmprecord),
    ..Command::PLAIN
};

fn xidmprecord(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (key, producer, own_id) = (args.key(1), args.get(2), args.get(3));
    let id = id::strict(args.get(4))?;
    if producer.is_empty() {
        return Err(ErrorReply::XIDMPRECORD_PRODUCER_EMPTY);
    }
    if own_id.is_empty() {
        return Err(ErrorReply::XIDMPRECORD_ID_EMPTY);
    }
    let (now, memory) = (shard.now, memory(shard));
    let stream = shard
        .write_as::<Stream>(&args.caller, &key)?
        .ok_or(ErrorReply::NO_SUCH_KEY)?;
    // In a log and a primary's stream the entry may have been trimmed at once.
    if args.caller.client != 0 && stream.get(id).is_none() {
        return Err(ErrorReply::XIDMPRECORD_NO_ENTRY);
    }
    let producers = stream.producers_or(memory);
    match producers.find(producer, own_id, now) {
        Some(known) if known != id => return Err(ErrorReply::XIDMPRECORD_TAKEN),
        Some(_) => {}
        None => {
            producers.add(producer, own_id, id, now);
            note(shard, args.db(), &key);
            shard.count_metadata_change(args.db(), &key, 1);
        }
    }
    reply.ok();
    Ok(())
}
