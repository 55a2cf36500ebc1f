//! Finds one page of the best documents: the shards rank their matches first, and then load only that page.
//!
//! While ranking, a shard notes the revision of each result. It loads a document only if that revision is still current, so the
//! content is the one that has matched. If a document of the page has changed, the search runs again, and each shard then loads
//! its results in the step that finds them. That takes more work, but no write can make it fail.

use std::sync::Arc;
use std::time::Duration;

use super::matching::{Evaluation, Matching, STEP_NS};
use super::meter::Meter;
use super::pipeline::Then;
use slotwise_dispatch::query::{Origin, Outcome, Part, Phase, Slice};
use slotwise_foundation::base::wire::{Wire, wire_struct};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::{
    Hit, Hits, Holdings, Index, Loader, Revision, Search, Selection, Statistics,
};
use slotwise_shard::search::Documents;

/// A step pauses the loading of its results after this time. Doing so sooner would risk more restarts.
const LOADING_TIME_MAX: Duration = Duration::from_millis(5);

/// Gets the size of a row so far, and fails if the request has run out of time or memory.
pub(super) type CheckLimits<'a> = dyn FnMut(usize) -> Result<(), ErrorReply> + 'a;

/// What a command reads from each document of its page.
pub(super) trait Content: Send + Sync + 'static {
    type Row: Wire + Default + Send + 'static;

    /// Calls `check` before each field that may be costly.
    fn load(
        &self,
        hit: &Hit,
        index: &Index,
        documents: Documents<'_>,
        check: &mut CheckLimits<'_>,
    ) -> Result<Self::Row, ErrorReply>;

    fn bytes(row: &Self::Row) -> usize;

    /// False if loading is too cheap to deserve a phase of its own.
    fn is_costly(&self) -> bool;
}

/// The results of all shards from the offset on.
pub(super) struct FoundPage<R> {
    pub hits: Hits<R>,
    /// The caller concludes it.
    pub matching: Matching,
}

/// A search for one page.
pub(super) struct PageSearch<C: Content> {
    selection: Selection,
    offset: usize,
    content: Arc<C>,
    defers_loading: bool,
    /// A shard with at most this many results loads them at once. If all shards do, the query saves a phase.
    shard_share: usize,
}

impl<C: Content> PageSearch<C> {
    /// The page has the results from `offset` up to the limit of the selection.
    pub fn new(origin: &Origin<'_>, selection: Selection, offset: usize, content: Arc<C>) -> Self {
        let shards = origin.shard.keyspace.shards();
        PageSearch {
            selection,
            offset,
            defers_loading: content.is_costly() && !origin.has_phases_of_version_0_5(),
            shard_share: match offset {
                0 => selection.limit.div_ceil(shards),
                _ => 0,
            },
            content,
        }
    }

    pub fn run(self, mut matching: Matching, then: Then<FoundPage<C::Row>>) -> Phase {
        matching.wants_scores = self.selection.is_scored();
        matching.survey(Box::new(move |matching, statistics| {
            if self.defers_loading {
                self.rank(matching, statistics, then)
            } else {
                self.rank_and_load(matching, statistics, then)
            }
        }))
    }

    /// Merges the shards' results, and drops those before the page.
    fn merge<T>(&self, parts: Vec<Hits<T>>, matching: &Matching) -> Hits<T> {
        let mut page = Hits::merge(parts, &matching.query, &self.selection);
        page.hits.drain(..self.offset.min(page.hits.len()));
        page
    }

    fn rank(
        self,
        matching: Matching,
        statistics: Arc<Statistics>,
        then: Then<FoundPage<C::Row>>,
    ) -> Phase {
        let query = matching.query.clone();
        let shared_statistics = statistics.clone();
        let content = self.content.clone();
        let make = move || Ranking {
            search: Search::new(query.clone(), shared_statistics.clone(), self.selection),
            content: content.clone(),
            shard_share: self.shard_share,
        };
        matching.scatter(make, move |matching, parts, slice, reply| {
            let parts = parts.into_iter().flat_map(|part| part.lists).collect();
            let page = self.merge(parts, &matching);
            if is_loaded(&page) {
                return finish(page, matching, then, slice, reply);
            }
            Ok(self.load(page, matching, statistics, then))
        })
    }

    fn load(
        self,
        mut page: Hits<Ranked<C::Row>>,
        matching: Matching,
        statistics: Arc<Statistics>,
        then: Then<FoundPage<C::Row>>,
    ) -> Phase {
        let wanted: Arc<[Wanted]> = (page.hits.iter().enumerate())
            .filter(|(_, (_, ranked))| ranked.row.is_none())
            .map(|(position, (hit, ranked))| Wanted {
                position,
                hit: hit.without_explanation(),
                revision: ranked.revision,
            })
            .collect();
        let content = self.content.clone();
        let make = move || Loading {
            wanted: wanted.clone(),
            next: 0,
            content: content.clone(),
            loaded: LoadedRows { rows: Vec::new() },
            bytes: 0,
        };
        matching.scatter(make, move |matching, parts, slice, reply| {
            for (position, row) in parts.into_iter().flat_map(|part| part.rows) {
                let place = page.hits.get_mut(position);
                let (_, ranked) = place.ok_or(ErrorReply::NODE_MESSAGE)?;
                ranked.row = Some(row);
            }
            // After a timeout the reply has a warning, and the results that are ready.
            if is_loaded(&page) || matching.has_timed_out() {
                return finish(page, matching, then, slice, reply);
            }
            Ok(self.rank_and_load(matching, statistics, then))
        })
    }

    fn rank_and_load(
        self,
        matching: Matching,
        statistics: Arc<Statistics>,
        then: Then<FoundPage<C::Row>>,
    ) -> Phase {
        let query = matching.query.clone();
        let content = self.content.clone();
        let make = move || RankingAndLoading {
            search: Search::new(query.clone(), statistics.clone(), self.selection),
            content: content.clone(),
        };
        matching.scatter(make, move |matching, parts, slice, reply| {
            let hits = self.merge(parts, &matching);
            then(FoundPage { hits, matching }, slice, reply)
        })
    }
}

fn is_loaded<R>(page: &Hits<Ranked<R>>) -> bool {
    page.hits.iter().all(|(_, ranked)| ranked.row.is_some())
}

fn finish<R>(
    page: Hits<Ranked<R>>,
    matching: Matching,
    then: Then<FoundPage<R>>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    let hits = page.filter_map(|ranked| ranked.row);
    then(FoundPage { hits, matching }, slice, reply)
}

/// What a shard has noted for a result.
struct Ranked<R> {
    revision: Revision,
    /// `None` until it is loaded.
    row: Option<R>,
}

wire_struct!(impl<R> Ranked<R> { revision, row });

/// The output of [`Ranking`].
struct RankedHits<R> {
    /// The results of one shard, or in a summary those of each.
    lists: Vec<Hits<Ranked<R>>>,
}

wire_struct!(impl<R> RankedHits<R> { lists });

impl<R: Wire + Send + 'static> Part for RankedHits<R> {
    /// All results without their content. Another node merges them to learn which of its documents are on the page.
    fn summary(parts: &[&Self]) -> Option<Self> {
        let without_content = |(hit, ranked): &(Hit, Ranked<R>)| {
            let unloaded = Ranked {
                revision: ranked.revision,
                row: None,
            };
            (hit.without_explanation(), unloaded)
        };
        let lists = parts.iter().flat_map(|part| &part.lists);
        let lists = lists.map(|list| Hits {
            hits: list.hits.iter().map(without_content).collect(),
            ..Hits::default()
        });
        Some(RankedHits {
            lists: lists.collect(),
        })
    }
}

/// Ranks one shard's matches.
struct Ranking<C: Content> {
    search: Search<Ranked<C::Row>>,
    content: Arc<C>,
    shard_share: usize,
}

impl<C: Content> Evaluation for Ranking<C> {
    type Output = RankedHits<C::Row>;

    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply> {
        let mut loader = DeferringLoader {
            rows: RowLoader::new(&*self.content, index, documents, slice, meter),
            shard_share: self.shard_share,
        };
        let is_done = (self.search).step_with(index, &documents, STEP_NS, &mut loader);
        self.search.check()?;
        loader.rows.error.map_or(Ok(is_done), Err)
    }

    fn rows(&self) -> usize {
        self.search.visited_matches()
    }

    fn finish(self) -> Self::Output {
        RankedHits {
            lists: vec![self.search.finish()],
        }
    }
}

/// Ranks one shard's matches, and loads each result in the step that finds it.
struct RankingAndLoading<C: Content> {
    search: Search<C::Row>,
    content: Arc<C>,
}

impl<C: Content> Evaluation for RankingAndLoading<C> {
    type Output = Hits<C::Row>;

    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply> {
        let mut loader = RowLoader::new(&*self.content, index, documents, slice, meter);
        let is_done = (self.search).step_with(index, &documents, STEP_NS, &mut loader);
        self.search.check()?;
        loader.error.map_or(Ok(is_done), Err)
    }

    fn rows(&self) -> usize {
        self.search.visited_matches()
    }

    fn finish(self) -> Self::Output {
        self.search.finish()
    }
}

/// A result of the page that is not loaded yet.
struct Wanted {
    position: usize,
    hit: Hit,
    revision: Revision,
}

/// The output of [`Loading`]: each row with its position in the page.
struct LoadedRows<R> {
    rows: Vec<(usize, R)>,
}

wire_struct!(impl<R> LoadedRows<R> { rows });

impl<R: Wire + Send + 'static> Part for LoadedRows<R> {}

/// Loads the results of the page that are on one shard and have not changed.
struct Loading<C: Content> {
    wanted: Arc<[Wanted]>,
    /// The first result that it has not looked at.
    next: usize,
    content: Arc<C>,
    loaded: LoadedRows<C::Row>,
    bytes: usize,
}

impl<C: Content> Evaluation for Loading<C> {
    type Output = LoadedRows<C::Row>;

    /// Loads one document.
    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply> {
        let is_here = |wanted: &Wanted| {
            index.has_revision(wanted.hit.id, wanted.revision) && documents.shows(&wanted.hit.key)
        };
        let Some(skipped) = self.wanted[self.next..].iter().position(is_here) else {
            return Ok(true);
        };
        let wanted = &self.wanted[self.next + skipped];
        self.next += skipped + 1;
        let mut loader = RowLoader::new(&*self.content, index, documents, slice, meter);
        let row = loader.try_load(&wanted.hit, self.bytes)?;
        self.bytes += C::bytes(&row);
        self.loaded.rows.push((wanted.position, row));
        Ok(self.next == self.wanted.len())
    }

    fn finish(self) -> Self::Output {
        self.loaded
    }
}

/// Loads the results of one step within the limits of the request.
struct RowLoader<'a, C> {
    content: &'a C,
    index: &'a Index,
    documents: Documents<'a>,
    slice: &'a Slice,
    meter: &'a mut Meter,
    /// After an error, all further rows are empty, and the step fails.
    error: Option<ErrorReply>,
}

impl<'a, C: Content> RowLoader<'a, C> {
    fn new(
        content: &'a C,
        index: &'a Index,
        documents: Documents<'a>,
        slice: &'a Slice,
        meter: &'a mut Meter,
    ) -> Self {
        RowLoader {
            content,
            index,
            documents,
            slice,
            meter,
            error: None,
        }
    }

    /// `held_bytes` is the size of what the task holds apart from this row.
    fn try_load(&mut self, hit: &Hit, held_bytes: usize) -> Result<C::Row, ErrorReply> {
        let mut check = |row_bytes| {
            self.meter.check_time(self.slice)?;
            self.meter.hold(held_bytes + row_bytes)
        };
        let row = (self.content).load(hit, self.index, self.documents, &mut check)?;
        self.meter.hold(held_bytes + C::bytes(&row))?;
        Ok(row)
    }
}

impl<C: Content> Loader<C::Row> for RowLoader<'_, C> {
    fn load(&mut self, hit: &Hit, holdings: Holdings) -> (C::Row, usize) {
        if self.error.is_none() {
            match self.try_load(hit, holdings.bytes) {
                Ok(row) => {
                    let bytes = C::bytes(&row);
                    return (row, bytes);
                }
                Err(error) => self.error = Some(error),
            }
        }
        (C::Row::default(), 0)
    }

    fn should_pause(&self) -> bool {
        self.meter.step_time(self.slice) > LOADING_TIME_MAX || self.slice.is_full()
    }
}

/// Notes the revision of each result, and loads it only if the shard has no more than its share of the page.
struct DeferringLoader<'a, C> {
    rows: RowLoader<'a, C>,
    shard_share: usize,
}

impl<C: Content> Loader<Ranked<C::Row>> for DeferringLoader<'_, C> {
    fn load(&mut self, hit: &Hit, holdings: Holdings) -> (Ranked<C::Row>, usize) {
        let revision = self.rows.index.revision(hit.id);
        let has_few_results = holdings
            .final_count
            .is_some_and(|count| count <= self.shard_share);
        let (row, bytes) = if has_few_results {
            let (row, bytes) = self.rows.load(hit, holdings);
            (Some(row), bytes)
        } else {
            if let Err(error) = self.rows.meter.hold(holdings.bytes) {
                self.rows.error.get_or_insert(error);
            }
            (None, 0)
        };
        (Ranked { revision, row }, bytes)
    }

    fn should_pause(&self) -> bool {
        self.rows.should_pause()
    }
}
