//! Loads the fields of a cursor's page that no step has used, so that the cursor need not hold a copy of its documents.
//!
//! A key may have been overwritten since its row was built, and the new content may belong to another user. So each row carries
//! the revision of its document, and fields are added only from that revision. A document that has changed is tested against the
//! query again, and its whole row is rebuilt. Dropping the row would make an export lose the documents that are written often.

use std::sync::Arc;

use super::matching::refresh;
use super::meter::Meter;
use super::pipeline::{Found, Input};
use slotwise_dispatch::query::{Slice, Task};
use slotwise_dispatch::routing::require_whole_slots;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Caller, Key};
use slotwise_search::aggregate::Plan;
use slotwise_search::catalog::Definition;
use slotwise_search::value::{Value, total_bytes};
use slotwise_search::{DocId, Index, Query, Revision};
use slotwise_shard::Shard;
use slotwise_shard::search::Documents;

/// What completes the rows of a cursor. It must not refer to the index's definition, which owns the cursor.
pub(super) struct LateColumns {
    pub query: Arc<Query>,
    pub plan: Arc<Plan>,
    /// All inputs of the plan, including the deferred ones.
    pub inputs: Vec<Input>,
    /// The columns that [`Plan::defer_loading`] has named.
    pub deferred: Vec<usize>,
}

/// The document from which a row was built. It is the last value of a row with deferred columns.
pub(super) struct Provenance<'a> {
    id: DocId,
    revision: Revision,
    key: &'a [u8],
}

impl<'a> Provenance<'a> {
    /// The provenance of a document as one value, which takes one allocation.
    pub fn encode(found: &Found<'_>, index: &Index) -> Value {
        let revision = index.revision(found.id).to_bytes();
        let head = found.id.to_le_bytes().into_iter().chain(revision);
        Value::Text(head.chain(found.key.iter().copied()).collect())
    }

    fn parse(value: &'a Value) -> Option<Provenance<'a>> {
        let Value::Text(bytes) = value else {
            return None;
        };
        let (id, rest) = bytes.split_first_chunk()?;
        let (revision, key) = rest.split_first_chunk()?;
        Some(Provenance {
            id: DocId::from_le_bytes(*id),
            revision: Revision::from_bytes(*revision),
            key,
        })
    }
}

/// A value that a shard has loaded for a page. A row without any is left out.
#[derive(Clone)]
pub(super) struct Cell {
    pub row: usize,
    pub column: usize,
    pub value: Value,
}

/// Loads the fields of a page's documents on one shard.
#[derive(Clone)]
pub(super) struct Loading {
    definition: Arc<Definition>,
    /// Zero for the last page, which has already ended its cursor.
    cursor_id: u64,
    late: Arc<LateColumns>,
    /// The [`Provenance`] of each row.
    provenances: Arc<[Value]>,
    /// The first row that it has not looked at.
    next: usize,
    loaded: Vec<Cell>,
    bytes: usize,
    meter: Meter,
}

impl Loading {
    pub fn new(
        definition: Arc<Definition>,
        cursor_id: u64,
        late: Arc<LateColumns>,
        provenances: Arc<[Value]>,
        meter: Meter,
    ) -> Loading {
        Loading {
            definition,
            cursor_id,
            late,
            provenances,
            next: 0,
            loaded: Vec::new(),
            bytes: 0,
            meter,
        }
    }

    /// Loads one row, unless its document is gone or no longer matches.
    fn load_row(
        &mut self,
        row: usize,
        provenance: &Provenance<'_>,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
    ) -> Result<(), ErrorReply> {
        let late = &*self.late;
        let is_unchanged = index.has_revision(provenance.id, provenance.revision);
        let id = match is_unchanged {
            true => provenance.id,
            false => match index.id(provenance.key) {
                Some(id) if late.query.matches(index, &documents, id)? => id,
                _ => return Ok(()),
            },
        };
        let Some(document) = documents.get(provenance.key) else {
            return Ok(());
        };
        // A plan with scores or distances defers nothing.
        let found = Found {
            id,
            key: provenance.key,
            score: 0.0,
            distances: &[],
            scanned: None,
        };
        let mut read = |column: usize| -> Result<Value, ErrorReply> {
            self.meter.check_time(slice)?;
            let value = match &late.inputs[column] {
                Input::Document(fetch) => fetch.read(&document)?,
                input => input.read(&found, index, |_| Value::Null),
            };
            self.bytes += value.bytes();
            self.meter.hold(self.bytes)?;
            Ok(value)
        };
        if is_unchanged {
            for &column in &late.deferred {
                let value = read(column)?;
                self.loaded.push(Cell { row, column, value });
            }
            return Ok(());
        }
        // The last input is the provenance, which the caller has removed from the rows.
        let columns = 0..late.inputs.len() - 1;
        let mut values = columns.map(read).collect::<Result<Vec<_>, _>>()?;
        self.bytes -= total_bytes(&values);
        if late.plan.repeat_steps(&mut values)? {
            self.bytes += total_bytes(&values);
            let cells = values.into_iter().enumerate();
            self.loaded
                .extend(cells.map(|(column, value)| Cell { row, column, value }));
        }
        self.meter.hold(self.bytes)
    }

    /// Loads this shard's rows until the slice is over. Returns their values after the last row.
    fn load_rows(
        &mut self,
        shard: &mut Shard,
        slice: &Slice,
    ) -> Result<Option<Vec<Cell>>, ErrorReply> {
        require_whole_slots(shard, self.definition.slot, &Caller::default())
            .map_err(|_| ErrorReply::CURSOR_SLOTS_MOVED)?;
        if !refresh(shard, &self.definition, slice)? {
            return Ok(None);
        }
        let (local, documents) = shard.local_index(&self.definition)?;
        let provenances = self.provenances.clone();
        for (row, provenance) in provenances.iter().enumerate().skip(self.next) {
            let provenance = Provenance::parse(provenance)
                .expect("a row with deferred columns ends with a provenance");
            self.next = row + 1;
            if Key::new(provenance.key).shard(shard.keyspace.shards()) == shard.index
                && documents.shows(provenance.key)
            {
                self.meter.begin_step(slice);
                self.load_row(row, &provenance, &local.index, documents, slice)?;
                // A document that the disk tier cannot read looks like a deleted one.
                if let Some(error) = shard.keyspace.read_error.take() {
                    return Err(error);
                }
                if slice.is_over() {
                    return Ok(None);
                }
            }
        }
        Ok(Some(std::mem::take(&mut self.loaded)))
    }
}

impl Task for Loading {
    type Output = Vec<Cell>;

    /// An error ends the cursor. The page has already left it, so a client that continued would miss these rows without knowing.
    fn run(&mut self, shard: &mut Shard, slice: &Slice) -> Result<Option<Vec<Cell>>, ErrorReply> {
        let outcome = self.load_rows(shard, slice);
        if outcome.is_err() {
            self.definition.cursors.close(self.cursor_id);
        }
        outcome
    }
}
