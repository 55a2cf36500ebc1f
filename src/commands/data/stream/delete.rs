//! Entries that go by their ids: XDEL, XDELEX, XACKDEL, and what groups keep of an entry that has gone.
//!
//! Replicas and logs read XDEL, XTRIM and XACK, which every server knows, and not the words of Redis 8.2.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{Stream, StreamId};
use slotwise_shard::{Class, Shard};

use super::id;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

/// Most ids in one recorded command.
const RECORDED_MAX: usize = 1024;

/// The reply for each id.
const NOT_THERE: i64 = -1;
const DELETED: i64 = 1;
const STILL_AWAITED: i64 = 2;

/// How references of groups to a removed entry are treated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: it stays pending where it is.
    Keep,
    /// DELREF: it is pending no more.
    Drop,
    /// ACKED: it only goes once every group has read and acknowledged it.
    Await,
}

impl References {
    /// The word at `index`, if it is one of these.
    pub fn of(args: &Args<'_>, index: usize) -> Option<References> {
        let words = [
            ("KEEPREF", References::Keep),
            ("DELREF", References::Drop),
            ("ACKED", References::Await),
        ];
        let found = words.iter().find(|(word, _)| args.is(index, word));
        found.map(|(_, references)| *references)
    }
}

pub(super) const REFERENCES: Argument = Argument::one_of(
    "condition",
    &[
        Argument::word("keepref", "KEEPREF"),
        Argument::word("delref", "DELREF"),
        Argument::word("acked", "ACKED"),
    ],
)
.optional();

/// `IDS numids id ...`
pub(super) const IDS: Argument = Argument::block(
    "ids",
    &[
        Argument::integer("numids"),
        Argument::string("id").multiple(),
    ],
)
.token("IDS");

/// The options of a propagated XSETID that reset the highest deleted id to 0-0. Redis ignores that id and takes the last one, and no
/// entry is below 0-1 either.
pub(super) const NONE_DELETED: [&[u8]; 4] = [b"MAXDELETEDID", b"0-0", b"MAXDELETEDID", b"0-1"];

/// The numbers of a stream that a replica has to end up with.
pub(super) struct Position {
    pub length: u64,
    pub last_id: StreamId,
    pub max_deleted_id: StreamId,
}

/// Entries that a command removes one by one, and what groups forget of them: collected while the stream is borrowed,
/// and recorded afterwards.
pub(super) struct Removal {
    references: References,
    entries: Vec<StreamId>,
    /// The pending entries of each group, by its name.
    forgotten: BTreeMap<Box<[u8]>, Vec<StreamId>>,
    /// An entry stayed that others may stand behind.
    has_spared: bool,
}

impl Removal {
    pub fn new(references: References) -> Removal {
        Removal {
            references,
            entries: Vec::new(),
            forgotten: BTreeMap::new(),
            has_spared: false,
        }
    }

    /// Whether entries cannot go without a look at the groups.
    pub fn minds_groups(&self) -> bool {
        self.references != References::Keep
    }

    /// Whether this entry may go. If so, the groups forget it where they have to.
    pub fn takes(&mut self, stream: &mut Stream, id: StreamId) -> bool {
        match self.references {
            References::Keep => {}
            References::Drop => {
                let forgotten = &mut self.forgotten;
                stream.forget(id, |group| match forgotten.get_mut(group) {
                    Some(ids) => ids.push(id),
                    None => _ = forgotten.insert(group.into(), vec![id]),
                });
            }
            References::Await if stream.is_awaited(id) => {
                self.has_spared = true;
                return false;
            }
            References::Await => {}
        }
        self.entries.push(id);
        true
    }

    /// Deletes an entry if it may go; what the reply says of it.
    fn delete(&mut self, stream: &mut Stream, id: StreamId) -> i64 {
        if !self.takes(stream, id) {
            return STILL_AWAITED;
        }
        if stream.delete([id].into_iter()) == 0 {
            self.entries.pop();
            return NOT_THERE;
        }
        DELETED
    }

    /// The number of changes: removed entries, or else references that groups have dropped.
    fn changes(&self) -> u64 {
        match self.entries.len() {
            0 => self.forgotten.values().map(|ids| ids.len() as u64).sum(),
            deleted => deleted as u64,
        }
    }

    /// Records entries that were deleted by their ids.
    fn record(&self, shard: &mut Shard, db: usize, key: &Key<'_>) {
        if shard.effects.wanted() {
            record_ids(shard, db, &[b"XDEL", key.bytes], &self.entries);
            self.record_forgotten(shard, db, key);
        }
    }

    /// Records entries that were trimmed, and after which the stream is at `now`.
    pub fn record_trim(&self, shard: &mut Shard, db: usize, key: &Key<'_>, now: &Position) {
        if !shard.effects.wanted() {
            return;
        }
        if self.has_spared {
            // XDEL moves the highest deleted id, and a trim does not.
            let (last, deleted) = (now.last_id.text(), now.max_deleted_id.text());
            let mut restore = vec![b"XSETID", key.bytes, last.as_bytes()];
            match now.max_deleted_id == StreamId::MIN {
                true => restore.extend(NONE_DELETED),
                false => restore.extend([b"MAXDELETEDID", deleted.as_bytes()]),
            }
            record_ids(shard, db, &[b"XDEL", key.bytes], &self.entries);
            shard.effects.record(db, &restore);
        } else {
            let length = format_i64(now.length as i64);
            shard
                .effects
                .record(db, &[b"XTRIM", key.bytes, b"MAXLEN", b"=", &length]);
        }
        self.record_forgotten(shard, db, key);
    }

    fn record_forgotten(&self, shard: &mut Shard, db: usize, key: &Key<'_>) {
        for (group, ids) in &self.forgotten {
            record_ids(shard, db, &[b"XACK", key.bytes, group], ids);
        }
    }
}

/// Records a command that ends with ids, as several if they are many, and none for no ids.
fn record_ids(shard: &mut Shard, db: usize, head: &[&[u8]], ids: &[StreamId]) {
    for some in ids.chunks(RECORDED_MAX) {
        let texts: Vec<_> = some.iter().map(|id| id.text()).collect();
        let ids = texts.iter().map(|text| text.as_bytes());
        let parts: Vec<&[u8]> = head.iter().copied().chain(ids).collect();
        shard.effects.record(db, &parts);
    }
}

pub(super) const XDEL: Command = Command {
    name: "XDEL",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(1) for each entry to delete.",
        summary: "Deletes stream entries by ID.",
        arguments: &[Argument::key("key"), Argument::string("id").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(xdel),
    ..Command::PLAIN
};

fn xdel(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let Some(stream) = shard.write_as::<Stream>(&args.caller, &key)? else {
        reply.integer(0);
        return Ok(());
    };
    let ids: SmallVec<StreamId, 8> = args
        .iter_from(2)
        .map(id::strict)
        .collect::<Result<_, _>>()?;
    let deleted = stream.delete(ids.into_iter());
    if deleted > 0 {
        shard.changed_by(args.db(), &key, Class::Stream, "xdel", deleted);
    }
    reply.integer(deleted as i64);
    Ok(())
}

/// The options of XDELEX and XACKDEL, which end with the ids: what groups keep, and the words that are ids.
fn options<'a>(
    args: &Args<'a>,
    from: usize,
) -> Result<(References, SmallVec<&'a [u8], 8>), ErrorReply> {
    let (mut references, mut ids) = (None, SmallVec::new());
    let mut at = from;
    while at < args.len() {
        if let (None, Some(found)) = (references, References::of(args, at)) {
            references = Some(found);
            at += 1;
        } else if args.is(at, "IDS") && at + 1 < args.len() {
            let number = parse_i64(args.get(at + 1)).filter(|number| *number > 0);
            let number = number.ok_or(ErrorReply::IDS_NUMBER_POSITIVE)?;
            at += 2;
            let number = usize::try_from(number)
                .ok()
                .filter(|number| *number <= args.len() - at)
                .ok_or(ErrorReply::IDS_NUMBER)?;
            ids = args.iter_from(at).take(number).collect();
            at += number;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    if ids.is_empty() {
        return Err(ErrorReply::SYNTAX);
    }
    Ok((references.unwrap_or(References::Keep), ids))
}

/// Replies that none of these ids was found.
fn reply_not_there(reply: &mut Reply<'_>, ids: &[&[u8]]) {
    reply.array(ids.len());
    ids.iter().for_each(|_| reply.integer(NOT_THERE));
}

fn parse_ids(ids: &[&[u8]]) -> Result<SmallVec<StreamId, 8>, ErrorReply> {
    ids.iter().map(|text| id::strict(text)).collect()
}

pub(super) const XDELEX: Command = Command {
    name: "XDELEX",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::Stream,
        since: "8.2.0",
        complexity: "O(1) for each entry to delete and each group.",
        summary: "Deletes stream entries, with a policy for their consumer group references.",
        arguments: &[Argument::key("key"), REFERENCES, IDS],
        ..Docs::PLAIN
    },
    run: Run::Shard(xdelex),
    ..Command::PLAIN
};

fn xdelex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let stream = shard.write_as::<Stream>(&args.caller, &key)?;
    let (references, ids) = options(args, 2)?;
    let Some(stream) = stream else {
        reply_not_there(reply, &ids);
        return Ok(());
    };
    let ids = parse_ids(&ids)?;
    let mut removal = Removal::new(references);
    reply.array(ids.len());
    for id in ids {
        reply.integer(removal.delete(stream, id));
    }
    if removal.changes() > 0 {
        if removal.entries.is_empty() {
            shard.effects.count(removal.changes());
        } else {
            shard.changed_by(args.db(), &key, Class::Stream, "xdel", removal.changes());
        }
        removal.record(shard, args.db(), &key);
    }
    Ok(())
}

pub(super) const XACKDEL: Command = Command {
    name: "XACKDEL",
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::UPDATE).and(Access::DELETE),
    )],
    docs: Docs {
        group: Group::Stream,
        since: "8.2.0",
        complexity: "O(1) for each entry and each group.",
        summary: "Acknowledges entries for a group and deletes them.",
        arguments: &[
            Argument::key("key"),
            Argument::string("group"),
            REFERENCES,
            IDS,
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(xackdel),
    ..Command::PLAIN
};

fn xackdel(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, name) = (args.key(1), args.get(2));
    let stream = shard.write_as::<Stream>(&args.caller, &key)?;
    let (references, ids) = options(args, 3)?;
    let Some(stream) = stream.filter(|stream| stream.group(name).is_some()) else {
        reply_not_there(reply, &ids);
        return Ok(());
    };
    let ids = parse_ids(&ids)?;
    let mut removal = Removal::new(references);
    let mut acknowledged = Vec::new();
    reply.array(ids.len());
    for id in ids {
        let group = stream.group_mut(name).expect("it was there");
        if !group.acknowledge(id) {
            reply.integer(NOT_THERE);
            continue;
        }
        acknowledged.push(id);
        // An entry that had been deleted before counts as well: it is there no more.
        reply.integer(match removal.delete(stream, id) {
            NOT_THERE => DELETED,
            outcome => outcome,
        });
    }
    if !acknowledged.is_empty() {
        let changes = acknowledged.len() as u64;
        if removal.entries.is_empty() {
            shard.effects.count(changes);
        } else {
            shard.changed_by(args.db(), &key, Class::Stream, "xdel", changes);
        }
        if shard.effects.wanted() {
            record_ids(shard, args.db(), &[b"XACK", key.bytes, name], &acknowledged);
        }
        removal.record(shard, args.db(), &key);
    }
    Ok(())
}
