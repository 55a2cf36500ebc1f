//! A parsed pipeline, in which names have become column numbers.

use super::memory::MemoryLimit;
use super::order::SortKey;
use super::reducer::Reducer;
use crate::error_texts;
use crate::expression::Expression;
use crate::value::Value;
use slotwise_foundation::resp::ErrorReply;

/// The property that holds a document's key.
pub const KEY: &[u8] = b"__key";
/// The property that holds a document's score.
pub const SCORE: &[u8] = b"__score";

/// Where the first value of a column comes from.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// A later APPLY; until then it is null.
    Computed,
    /// The document's key.
    Key,
    /// Its key and revision, with which a cursor loads the deferred columns.
    Provenance,
    /// Its score.
    Score,
    /// One of the vector distances that the query yields.
    Distance(usize),
    /// The query's terms that the document contains.
    MatchedTerms,
    /// An attribute, hash field or JSON path that LOAD names.
    Loaded(Box<[u8]>),
    /// An attribute that is used without LOAD, and so may come from the index.
    Attribute(Box<[u8]>),
    /// `LOAD *`: a map of all fields.
    AllFields,
    /// In FT.HYBRID: the text score (0), the similarity (1) or their combination (2).
    Fused(usize),
    /// In FT.HYBRID: the explanation of the text score, and after the fusion that of the combined score.
    Explanation,
}

#[derive(Clone, Debug)]
pub(super) struct Column {
    pub name: Box<[u8]>,
    pub source: Source,
    /// Whether a step reads or writes it. Other columns are loaded only for the rows that are kept.
    pub is_used: bool,
}

/// An expression, and the column of each of its fields.
#[derive(Debug)]
pub(super) struct Formula {
    pub expression: Expression,
    pub columns: Vec<usize>,
}

#[derive(Debug)]
pub(super) enum RowStep {
    Apply(Formula, usize),
    Filter(Formula),
}

/// SORTBY and LIMIT. Without keys, the order stays as it is.
#[derive(Debug, Default)]
pub(super) struct Sort {
    pub keys: Vec<SortKey>,
    pub offset: usize,
    pub count: Option<usize>,
}

impl Sort {
    pub fn best(column: usize, descending: bool, count: usize) -> Sort {
        Sort {
            keys: vec![SortKey { column, descending }],
            offset: 0,
            count: Some(count),
        }
    }

    /// How many rows must be kept until all have been seen.
    pub fn capacity(&self) -> usize {
        self.count.unwrap_or(usize::MAX).saturating_add(self.offset)
    }
}

#[derive(Debug)]
pub(super) struct Grouping {
    pub keys: Vec<usize>,
    pub reducers: Vec<Reducer>,
    pub groups_max: usize,
}

/// A step that needs all rows before it can produce one.
#[derive(Debug)]
pub(super) enum Barrier {
    Sort(Sort),
    Group(Grouping),
}

#[derive(Debug)]
pub(super) struct Segment {
    pub steps: Vec<RowStep>,
    pub barrier: Barrier,
}

impl From<Sort> for Segment {
    fn from(sort: Sort) -> Segment {
        Segment {
            steps: Vec::new(),
            barrier: Barrier::Sort(sort),
        }
    }
}

/// A first sort or limit that every match reaches, with at most one key.
pub struct LeadingSort {
    /// No step has written its column. Without a key, the rows stay in the order of their documents' keys.
    pub key: Option<SortKey>,
    /// The rows that it skips.
    pub offset: usize,
    /// The rows that it keeps after those.
    pub count: usize,
}

/// A pipeline, which all shards share.
#[derive(Debug)]
pub struct Plan {
    pub(super) inputs: Vec<Column>,
    /// The last one ends with a sort.
    pub(super) segments: Vec<Segment>,
    /// The final columns that the client sees, with their numbers.
    pub(super) outputs: Vec<(usize, Column)>,
    /// The k of a KNN query: further candidates of the shards are not matches.
    pub(super) matches_max: usize,
    /// A column that is divided by its maximum after the first segment.
    pub(super) normalized: Option<usize>,
    pub(super) memory: MemoryLimit,
}

impl Plan {
    /// The source of each input column.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.inputs.iter().map(|column| &column.source)
    }

    /// Whether a step reads or writes an input column.
    pub fn uses(&self, column: usize) -> bool {
        self.inputs[column].is_used
    }

    /// The first sort, if the documents that it keeps can be chosen without running any step.
    pub fn leading_sort(&self) -> Option<LeadingSort> {
        let Segment {
            steps,
            barrier: Barrier::Sort(sort),
        } = &self.segments[0]
        else {
            return None;
        };
        let key = sort.keys.first().copied();
        let affects_choice = |step: &RowStep| match step {
            RowStep::Filter(_) => true,
            RowStep::Apply(_, column) => key.is_some_and(|key| key.column == *column),
        };
        // KNN and normalized scores put a sort of their own first.
        let is_own_sort = self.matches_max != usize::MAX || self.normalized.is_some();
        if is_own_sort || sort.keys.len() > 1 || steps.iter().any(affects_choice) {
            return None;
        }
        Some(LeadingSort {
            key,
            offset: sort.offset,
            count: sort.count?,
        })
    }

    /// Whether the rows of the first sort are the final rows.
    pub fn has_one_segment(&self) -> bool {
        self.segments.len() == 1
    }

    fn is_grouped(&self) -> bool {
        self.segments
            .iter()
            .any(|it| matches!(it.barrier, Barrier::Group(_)))
    }

    /// Adds the output of EXPLAINSCORE.
    pub fn explain_scores(&mut self) -> Result<(), ErrorReply> {
        if self.is_grouped() {
            return Err(error_texts::search_argument(
                "EXPLAINSCORE is not supported with GROUPBY",
            ));
        }
        let column = Column {
            name: b"score"[..].into(),
            source: Source::Explanation,
            is_used: false,
        };
        if self.inputs.iter().any(|it| it.name == column.name) {
            return Err(error_texts::property_repeated(&column.name));
        }
        self.outputs.insert(0, (self.inputs.len(), column.clone()));
        self.inputs.push(column);
        Ok(())
    }

    /// Leaves the fields that no step uses to the caller, who loads them for the final rows. Returns their columns. If there
    /// are any, each row ends with a [`Source::Provenance`].
    ///
    /// The caller has to build a row again if its document changes. So a plan defers nothing if it has a value that only the search
    /// for matches can give, such as a score or the distance of a KNN query.
    pub fn defer_loading(&mut self) -> Vec<usize> {
        let is_late = |column: &Column| {
            !column.is_used
                && matches!(
                    column.source,
                    Source::Loaded(_) | Source::AllFields | Source::Key
                )
        };
        let late: Vec<_> = (0..self.inputs.len())
            .filter(|it| is_late(&self.inputs[*it]))
            .collect();
        let needs_search = self.sources().any(|source| {
            matches!(
                source,
                Source::Score | Source::Distance(_) | Source::MatchedTerms
            )
        });
        if late.is_empty() || self.is_grouped() || needs_search {
            return Vec::new();
        }
        self.inputs.push(Column {
            name: Box::default(),
            source: Source::Provenance,
            is_used: false,
        });
        late
    }

    /// A final row as the map that the client sees. Fields that the document lacks are omitted.
    pub fn present(&self, mut row: Vec<Value>) -> Vec<Value> {
        let mut map = Vec::with_capacity(2 * self.outputs.len());
        let is_output = |name: &Value| matches!(name, Value::Text(name) if self.outputs.iter().any(|(_, it)| *it.name == **name));
        for (number, column) in &self.outputs {
            match (&column.source, std::mem::take(&mut row[*number])) {
                (Source::AllFields, Value::Map(fields)) => {
                    map.extend(
                        fields
                            .chunks(2)
                            .filter(|pair| !is_output(&pair[0]))
                            .flatten()
                            .cloned(),
                    );
                }
                (source, Value::Null) if *source != Source::Computed => {}
                (_, value) => map.extend([Value::text(&column.name), value]),
            }
        }
        map
    }
}
