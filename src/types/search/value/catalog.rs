//! The catalog: the definitions of indexes, their aliases, and the spelling dictionaries. It is all that search persists.
//!
//! All shards share one catalog, which only changes while they are all held.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use super::aliases::Aliases;
use super::cursors::Cursors;
use super::expression::Expression;
use super::schema::{Field, FieldKind, KeyType, Schema};
use super::selector::Selector;
use super::stamps::{Flushed, Kind, Stamps};
use crate::error_texts;
use slotwise_foundation::base::slot::{Slot, hash_tag, key_slot};
use slotwise_foundation::resp::ErrorReply;
use slotwise_vector::{Algorithm, EF_MAX, M_MAX};

/// The terms of each spelling dictionary.
pub type Dictionaries = BTreeMap<Box<[u8]>, Arc<BTreeSet<Box<[u8]>>>>;

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The indexes by name.
    pub indexes: BTreeMap<Box<[u8]>, Arc<Definition>>,
    /// The name of each alias's index.
    pub aliases: Aliases,
    /// The spelling dictionaries.
    pub dictionaries: Dictionaries,
    /// In a cluster: the versions of all these, and of deleted ones.
    pub stamps: Stamps,
    /// In a cluster: the entries that a flush has removed from this node only. This is not persisted.
    pub flushed: Flushed,
}

impl Catalog {
    /// Whether there is nothing to persist.
    pub fn is_empty(&self) -> bool {
        !self.has_entries() && self.stamps.is_empty()
    }

    /// Whether it has more than tombstones.
    pub fn has_entries(&self) -> bool {
        !self.indexes.is_empty() || !self.dictionaries.is_empty()
    }

    /// The index with this name or alias.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<Definition>> {
        self.indexes
            .get(name)
            .or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    /// The aliases of an index.
    pub fn aliases_of(&self, name: &[u8]) -> Vec<&[u8]> {
        self.aliases.of_index(name)
    }

    /// Adds an index, or replaces the one of the same name.
    pub fn insert(&mut self, definition: Arc<Definition>) {
        self.indexes
            .insert(definition.schema.name[..].into(), definition);
    }

    /// Removes an index with its aliases.
    pub fn remove(&mut self, name: &[u8]) {
        self.indexes.remove(name);
        for alias in self.aliases.remove_index(name) {
            if let Some(stamp) = self.stamps.get_mut(&(Kind::Alias, alias)) {
                *stamp = stamp.deleted();
            }
        }
    }

    /// Adds the entries of `other`, which replace those of the same names.
    pub fn extend(&mut self, other: Catalog) {
        self.indexes.extend(other.indexes);
        self.aliases.extend(other.aliases);
        self.dictionaries.extend(other.dictionaries);
        self.stamps.extend(other.stamps);
    }
}

/// An index's schema with its paths and filter parsed, and the state that its shards share.
pub struct Definition {
    /// Unique within the process. It stays the same when the schema is altered.
    pub id: u64,
    /// What FT.CREATE has specified.
    pub schema: Arc<Schema>,
    /// Where each field of the schema is in a document.
    pub fields: Vec<Selector>,
    /// FILTER, and where each of its fields is.
    pub filter: Option<(Expression, Vec<Selector>)>,
    /// SCORE_FIELD.
    pub score: Option<Selector>,
    /// LANGUAGE_FIELD.
    pub language: Option<Selector>,
    /// PAYLOAD_FIELD.
    pub payload: Option<Selector>,
    /// The slot of all its keys, if its name and prefixes have one hash tag.
    pub slot: Option<Slot>,
    /// The open cursors of FT.AGGREGATE.
    pub cursors: Arc<Cursors>,
    /// How it has been used.
    pub usage: Arc<Usage>,
}

/// Counters that all cores update.
#[derive(Debug, Default)]
pub struct Usage {
    /// Commands that have opened the index.
    pub uses: AtomicU64,
    /// Finished queries.
    pub queries: AtomicU64,
    /// Their total latency, with that of their cursors.
    pub query_us: AtomicU64,
    /// Those of them that have timed out.
    pub timeouts: AtomicU64,
    /// Pages that FT.CURSOR READ has returned.
    pub cursor_reads: AtomicU64,
    /// A bit for each dialect that a query has used.
    pub dialects: AtomicU64,
    /// The purge for which a drop has waited is over, so the drop can run.
    pub is_purged: AtomicBool,
    /// For a temporary index: the Unix time in milliseconds of the last query or write.
    last_use_ms: AtomicI64,
}

impl Usage {
    /// Notes that a valid query has used a dialect.
    pub fn add_dialect(&self, dialect: u8) {
        self.dialects.fetch_or(1 << dialect, Relaxed);
    }
}

impl std::fmt::Debug for Definition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.schema.fmt(f)
    }
}

impl Definition {
    /// Validates a schema.
    pub fn new(schema: Schema) -> Result<Definition, ErrorReply> {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        schema.validate()?;
        schema.fields.iter().try_for_each(validate_graph)?;
        let fields: Vec<_> = schema
            .fields
            .iter()
            .map(|field| Selector::of_field(&schema, field))
            .collect();
        if schema.key_type == KeyType::Json
            && let Some(at) = fields.iter().position(|it| it.json_path.is_none())
        {
            let (field, text) = (&schema.fields[at], ErrorReply::excerpt);
            let (path, name, index) = (text(&field.path), text(&field.name), text(&schema.name));
            let message =
                format!("Invalid JSONPath '{path}' in attribute '{name}' in index '{index}'");
            return Err(error_texts::search("SEARCH_PATH_BAD", message));
        }
        let filter = schema
            .filter
            .as_deref()
            .map(Expression::parse)
            .transpose()?;
        let filter = filter.map(|filter| {
            let fields = filter
                .fields()
                .iter()
                .map(|name| Selector::new(&schema, name))
                .collect();
            (filter, fields)
        });
        let special =
            |path: &Option<Vec<u8>>| path.as_ref().map(|path| Selector::of_path(&schema, path));
        let is_shared = |slot: &Slot| {
            schema
                .prefixes
                .iter()
                .all(|prefix| tagged_slot(prefix) == Some(*slot))
        };
        Ok(Definition {
            id: LAST_ID.fetch_add(1, Relaxed),
            fields,
            filter,
            score: special(&schema.score_field),
            language: special(&schema.language_field),
            payload: special(&schema.payload_field),
            slot: tagged_slot(&schema.name).filter(is_shared),
            schema: Arc::new(schema),
            cursors: Arc::default(),
            usage: Arc::default(),
        })
    }

    /// The same index with more fields or synonyms.
    pub fn altered(&self, schema: Schema) -> Result<Definition, ErrorReply> {
        let (id, cursors, usage) = (self.id, self.cursors.clone(), self.usage.clone());
        Ok(Definition {
            id,
            cursors,
            usage,
            ..Definition::new(schema)?
        })
    }

    /// Everything that indexing reads from a document.
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        let filtered = self.filter.iter().flat_map(|(_, fields)| fields);
        self.fields
            .iter()
            .chain(filtered)
            .chain(&self.score)
            .chain(&self.language)
    }

    /// Restarts the idle time of a temporary index.
    pub fn touch(&self, now: i64) {
        if self.schema.options.temporary_ms.is_some() {
            self.usage.last_use_ms.fetch_max(now, Relaxed);
        }
    }

    /// The milliseconds until a temporary index expires. Zero if it has.
    pub fn time_to_live_ms(&self, now: i64) -> Option<u64> {
        Some(
            self.schema
                .options
                .temporary_ms?
                .saturating_sub(self.idle_ms(now)?),
        )
    }

    /// The milliseconds since a temporary index was used.
    pub fn idle_ms(&self, now: i64) -> Option<u64> {
        self.schema.options.temporary_ms?;
        let last_use = &self.usage.last_use_ms;
        let since = last_use
            .compare_exchange(0, now, Relaxed, Relaxed)
            .map_or_else(|known| known, |_| now);
        Some((now - since).max(0) as u64)
    }
}

/// The slot of a name that has a hash tag, and so of all keys that start with it.
pub fn tagged_slot(name: &[u8]) -> Option<Slot> {
    (hash_tag(name).len() < name.len()).then(|| key_slot(name))
}

/// Checks the tuning of a vector graph, which may come from a file.
fn validate_graph(field: &Field) -> Result<(), ErrorReply> {
    if let FieldKind::Vector(vector) = &field.kind
        && let Algorithm::Hnsw(it) = vector.index_algorithm()
        && !((1..=M_MAX).contains(&it.m)
            && [it.ef_construction, it.ef_runtime]
                .iter()
                .all(|ef| (1..=EF_MAX).contains(ef))
            && it.epsilon >= 0.0)
    {
        return Err(error_texts::search_argument(
            "Invalid parameters of a vector index",
        ));
    }
    Ok(())
}

impl From<super::Error> for ErrorReply {
    fn from(error: super::Error) -> Self {
        error_texts::search(error.code, error.message)
    }
}
