//! A node's side of the catalog that a cluster shares: stamping its own changes, and merging those of other nodes with FT._MERGE.
//!
//! `distributed/catalog.rs` carries the entries between primaries. Replicas and the AOF get FT._MERGE too.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::define::{edit_catalog, install, record, uninstall};
use super::equivalent::{self, Request};
use super::{command, docs};
use slotwise_dispatch::spec::{Argument, Arity, Behavior, Command, Flags, Run};
use slotwise_foundation::base::wire::{decode, encode, wire_struct};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::catalog::{Catalog, Definition};
use slotwise_search::codec::write_catalog;
use slotwise_search::schema::Schema;
use slotwise_search::stamps::{Flushed, Kind, Name, RANDOM_BITS, Stamp};
use slotwise_shard::search::DB;
use slotwise_shard::{Shard, Shards};
use slotwise_store::persistence::rdb::{Event, Limits, Newer, Reader, Writer};

/// The command and the format number that precede encoded entries.
pub const MERGE_WORDS: [&[u8]; 2] = [b"FT._MERGE", b"1"];
/// A node that learns of a drop later than this keeps its documents, which may be newer.
const DELETION_AGE_MS_MAX: i64 = 60_000;
/// An older index may be complete on the other nodes, so queries wait for its backfill.
const NEW_INDEX_AGE_MS_MAX: i64 = 5000;

pub(super) const MERGE: Command = Command {
    behavior: Behavior::MergesCatalog,
    ..command(
        "FT._MERGE",
        Arity::Exactly(3),
        Flags::WRITE
            .and(Flags::ADMIN)
            .and(Flags::SYSTEM)
            .and(Flags::NOSCRIPT),
        Run::whole(merge),
        docs(
            "8.8.0",
            "O(N) in the size of the entries",
            "An internal command that copies index definitions between cluster nodes.",
            &[Argument::integer("format"), Argument::string("entries")],
        ),
    )
};

/// One version of an entry of the catalog.
pub struct Entry {
    pub name: Name,
    pub stamp: Stamp,
    /// An index as a snapshot, the target of an alias, or the terms of a dictionary; empty for a tombstone.
    /// `None` if another command makes the change.
    pub content: Option<Vec<Box<[u8]>>>,
    /// The terms are added to (true) or removed from (false) the previous version.
    pub delta: Option<bool>,
}

wire_struct!(Entry {
    name,
    stamp,
    content,
    delta
});

impl Entry {
    fn is_newer(&self, old: Stamp) -> bool {
        self.stamp.version > old.version
            && (self.delta.is_none() || self.stamp.previous == old.version)
    }

    /// The current version, if it has a stamp.
    pub fn export(catalog: &Catalog, name: Name) -> Option<Entry> {
        let stamp = *catalog.stamps.get(&name)?;
        let content = match name.0 {
            _ if !stamp.is_live => Vec::new(),
            Kind::Index => vec![write_definition(catalog.indexes.get(&name.1)?)],
            Kind::Alias => vec![catalog.aliases.get(&name.1)?.into()],
            Kind::Dictionary => catalog.dictionaries.get(&name.1)?.iter().cloned().collect(),
        };
        Some(Entry {
            name,
            stamp,
            content: Some(content),
            delta: None,
        })
    }
}

fn write_definition(definition: &Arc<Definition>) -> Box<[u8]> {
    let (mut catalog, mut writer) = (Catalog::default(), Writer::new(false));
    catalog.insert(definition.clone());
    writer.magic(Newer::default());
    write_catalog(&mut writer, &catalog);
    writer.out.into()
}

fn read_schema(shard: &Shard, name: &[u8], snapshot: &[u8]) -> Option<Schema> {
    let mut reader = Reader::new(Limits::of(&shard.config), false);
    reader.feed(snapshot);
    match reader.next_event() {
        Ok(Event::Catalog(catalog)) => Some(Schema::clone(&catalog.indexes.get(name)?.schema)),
        _ => None,
    }
}

/// Whether the running command comes from a log or a primary, which also supply its stamps and deletions.
fn is_follower(shard: &Shard) -> bool {
    shard.replaying || shard.is_replica
}

/// Gives an entry that has just changed a new version, if other nodes may have it.
pub(super) fn stamp(shards: &mut Shards<'_>, kind: Kind, name: &[u8], affects_documents: bool) {
    let (any, name) = (shards.any(), (kind, name.into()));
    let old = any.catalog().stamp(&name);
    if is_follower(any) || old.version == 0 && !any.shares_catalog() {
        return;
    }
    let least = old.version.saturating_add(2).max(any.now << RANDOM_BITS);
    let version = least.saturating_add_unsigned(any.random.below(1 << RANDOM_BITS));
    let stamp = Stamp {
        version,
        previous: old.version,
        created: if old.is_live { old.created } else { version },
        is_live: any.catalog().contains(&name),
        affects_documents,
    };
    set_stamps(shards, vec![(name, stamp)]);
}

/// Stores and propagates stamps.
fn set_stamps(shards: &mut Shards<'_>, stamps: Vec<(Name, Stamp)>) {
    let mut entries = Vec::new();
    for (name, stamp) in stamps {
        edit_catalog(shards, |catalog| catalog.set_stamp(name.clone(), stamp));
        entries.push(Entry {
            name,
            stamp,
            content: None,
            delta: None,
        });
    }
    record_entries(shards, entries);
}

fn record_entries(shards: &mut Shards<'_>, entries: Vec<Entry>) {
    if !entries.is_empty() {
        record(shards, &[MERGE_WORDS[0], MERGE_WORDS[1], &encode(&entries)]);
    }
}

/// Propagates a merge as ordinary commands too, if a replica may be Redis. Other replicas then apply the FT._MERGE on top.
fn record_for_redis(shards: &mut Shards<'_>, requests: impl FnOnce(&Catalog) -> Vec<Request>) {
    let any = shards.any();
    let is_mixed = any.slot_map.as_ref().is_some_and(|map| map.is_mixed());
    if !is_follower(any) && (is_mixed || any.snapshots.has_redis_8_replica.load(Relaxed)) {
        for request in requests(any.catalog()) {
            record(
                shards,
                &request.0.iter().map(Vec::as_slice).collect::<Vec<_>>(),
            );
        }
    }
}

/// Keeps what must outlast a flush of the catalog `old`. A node without slots keeps nothing, so that it can be emptied before its removal.
pub fn note_flush(shards: &mut Shards<'_>, old: &Catalog) {
    let any = shards.any();
    let has_slots = any
        .slot_map
        .as_ref()
        .is_some_and(|map| map.own_digest() != 0);
    if !has_slots || is_follower(any) {
        return;
    }
    let mut flushed = Flushed {
        tombstones: old.undecided(),
        at_ms: any.now,
    };
    let mut deleted = Vec::new();
    for (name, stamp) in &old.stamps {
        match stamp.is_live && any.shares_catalog() {
            true => _ = flushed.tombstones.insert(name.clone(), stamp.deleted()),
            false => deleted.push((name.clone(), stamp.deleted())),
        }
    }
    edit_catalog(shards, |catalog| catalog.flushed = flushed);
    set_stamps(shards, deleted);
}

/// Gives the entries without a stamp versions below those of all changes.
fn stamp_loaded_entries(shards: &mut Shards<'_>) {
    let any = shards.any();
    let stamp = Stamp {
        version: 1 + any.random.below(1 << 40) as i64,
        is_live: true,
        affects_documents: true,
        ..Stamp::default()
    };
    let stamps = any
        .catalog()
        .unstamped()
        .map(|name| (name, stamp))
        .collect();
    set_stamps(shards, stamps);
}

fn entries_of(args: &Args<'_>) -> Option<Vec<Entry>> {
    decode(args.get(2)).filter(|_| args.get(1) == MERGE_WORDS[1] && args.db() == DB)
}

/// Whether this node knows no other. After CLUSTER RESET, they may still know it.
fn is_alone(shard: &Shard) -> bool {
    let map = shard.slot_map.as_ref();
    !is_follower(shard) && map.is_some_and(|map| map.facts().members.len() == 1)
}

/// The indexes that an FT._MERGE would drop with their documents.
pub fn purged_by_merge(shard: &Shard, args: &Args<'_>) -> Vec<Arc<Definition>> {
    let purged = |entry: Entry| {
        let old = shard.catalog().stamp(&entry.name);
        let is_drop = entry.name.0 == Kind::Index && entry.content.as_ref()?.is_empty();
        let deletes = is_drop && entry.is_newer(old) && deletes_documents(shard, entry.stamp, old);
        shard
            .catalog()
            .indexes
            .get(&entry.name.1)
            .filter(|_| deletes)
            .cloned()
    };
    let entries = entries_of(args).filter(|_| !is_alone(shard));
    entries.into_iter().flatten().filter_map(purged).collect()
}

/// Applies the entries that are newer. An empty list asks the node to stamp its own.
fn merge(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let entries = entries_of(args).ok_or(ErrorReply::NODE_MESSAGE)?;
    if is_alone(shards.any()) {
        return Err(ErrorReply::TOPOLOGY_CHANGED);
    }
    if entries.is_empty() {
        stamp_loaded_entries(shards);
    }
    let mut applied = Vec::new();
    let outcome = entries.into_iter().try_for_each(|entry| {
        let old = shards.any().catalog().stamp(&entry.name);
        if entry.is_newer(old) {
            apply(shards, &entry, old)?;
            applied.push(entry);
        }
        Ok(())
    });
    record_entries(shards, applied);
    outcome.map(|()| reply.ok())
}

fn apply(shards: &mut Shards<'_>, entry: &Entry, old: Stamp) -> Result<(), ErrorReply> {
    let (kind, name) = &entry.name;
    if let (Kind::Index, Some(content)) = (kind, &entry.content) {
        match content.first() {
            Some(snapshot) => define_index(shards, entry, snapshot, old)?,
            None => drop_index(shards, entry, old)?,
        }
    }
    record_for_redis(shards, |catalog| equivalent::of_entry(catalog, entry));
    edit_catalog(shards, |catalog| {
        match (kind, entry.content.as_deref()) {
            (Kind::Index, _) | (_, None) => {}
            (Kind::Alias, Some([index])) if catalog.indexes.contains_key(index) => {
                catalog.aliases.insert(name.clone(), index.clone());
            }
            (Kind::Alias, Some(_)) => catalog.aliases.remove(name),
            (Kind::Dictionary, Some(terms)) => merge_terms(catalog, name, terms, entry.delta),
        }
        // For example, an alias whose index has been dropped meanwhile.
        let is_void = entry.stamp.is_live && !catalog.contains(&entry.name);
        let stamp = if is_void {
            entry.stamp.deleted()
        } else {
            entry.stamp
        };
        catalog.set_stamp(entry.name.clone(), stamp);
    });
    Ok(())
}

fn merge_terms(catalog: &mut Catalog, name: &[u8], terms: &[Box<[u8]>], delta: Option<bool>) {
    let old = catalog.dictionaries.remove(name);
    let mut dictionary = old.filter(|_| delta.is_some()).unwrap_or_default();
    let all = Arc::make_mut(&mut dictionary);
    match delta {
        Some(false) => terms.iter().for_each(|term| _ = all.remove(term)),
        _ => all.extend(terms.iter().cloned()),
    }
    if !all.is_empty() {
        catalog.dictionaries.insert(name.into(), dictionary);
    }
}

fn deletes_documents(shard: &Shard, tombstone: Stamp, old: Stamp) -> bool {
    tombstone.affects_documents
        && tombstone.created == old.created
        && tombstone.age_ms(shard.now) < DELETION_AGE_MS_MAX
        && !is_follower(shard)
}

fn drop_index(shards: &mut Shards<'_>, entry: &Entry, old: Stamp) -> Result<(), ErrorReply> {
    let any = shards.any();
    let deletes = deletes_documents(any, entry.stamp, old);
    if let Some(definition) = any.catalog().indexes.get(&entry.name.1).cloned() {
        uninstall(shards, &definition, deletes)?;
        record_for_redis(shards, |_| vec![equivalent::of_drop(&entry.name.1)]);
    }
    Ok(())
}

fn define_index(
    shards: &mut Shards<'_>,
    entry: &Entry,
    snapshot: &[u8],
    old: Stamp,
) -> Result<(), ErrorReply> {
    let (any, name, stamp) = (shards.any(), &entry.name.1, entry.stamp);
    let schema = read_schema(any, name, snapshot).ok_or(ErrorReply::NODE_MESSAGE)?;
    let is_late = stamp.age_ms(any.now) > NEW_INDEX_AGE_MS_MAX;
    let backfills = stamp.affects_documents || is_late || stamp.previous > old.version;
    let known = any.catalog().indexes.get(name).cloned();
    if let Some(known) = known
        .as_ref()
        .filter(|it| stamp.created == old.created && extends(&schema, &it.schema))
    {
        if schema != *known.schema {
            let definition = known.altered(schema)?;
            record_for_redis(shards, |catalog| {
                equivalent::of_index(catalog, &definition.schema, backfills)
            });
            install(shards, definition, backfills);
        }
        return Ok(());
    }
    let definition = Definition::new(schema)?;
    record_for_redis(shards, |catalog| {
        equivalent::of_index(catalog, &definition.schema, backfills)
    });
    if let Some(known) = known {
        shards.iter_mut().for_each(|shard| shard.drop_index(&known));
    }
    let id = definition.id;
    install(shards, definition, backfills);
    if is_late {
        shards
            .iter_mut()
            .for_each(|shard| shard.require_backfill(id));
    }
    Ok(())
}

/// Whether FT.ALTER and FT.SYNUPDATE can turn `old` into `new`.
pub(super) fn extends(new: &Schema, old: &Schema) -> bool {
    let mut reverted = new.clone();
    reverted.fields.truncate(old.fields.len());
    reverted.synonyms.clone_from(&old.synonyms);
    reverted.options.max_text_fields = old.options.max_text_fields; // snapshots derive it from the fields
    reverted == *old
}
