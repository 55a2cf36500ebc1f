//! One shard's part of a search: counts the matches, keeps the best (`best.rs`), and has them loaded.
//!
//! A result is loaded at the end of the step that found it, so its content is the one that matched. Slow loading continues in
//! further steps, and the search restarts if such a result changes meanwhile. A loader may also just note the document's
//! revision, and leave the rest to its caller.
//!
//! A search that does not have to count its matches skips those that cannot become results (`shortlist.rs`).

use std::sync::Arc;

use super::best::Best;
use super::shortlist::ShortlistRequest;
use super::{Hit, Hits, Order, Scan, Selection, Statistics};
use crate::{DocId, Error, Index, Query, Source};

/// After this many restarts loading no longer pauses, so that writes cannot starve a search.
const RESTARTS_MAX: u8 = 2;

/// What a search holds when it loads a result.
#[derive(Clone, Copy)]
pub struct Holdings {
    /// The size of the results so far.
    pub bytes: usize,
    /// The number of results, once no further match can replace any of them.
    pub final_count: Option<usize>,
}

/// Reads the content of results.
pub trait Loader<T> {
    /// The content and its size.
    fn load(&mut self, hit: &Hit, holdings: Holdings) -> (T, usize);

    /// Whether the step should end before the next result is loaded.
    fn should_pause(&self) -> bool {
        false
    }
}

impl<T, F: FnMut(&Hit) -> T> Loader<T> for F {
    fn load(&mut self, hit: &Hit, _: Holdings) -> (T, usize) {
        (self(hit), size_of::<T>())
    }
}

/// One shard's part of FT.SEARCH. `T` is what the caller loads for a result.
pub struct Search<T> {
    scan: Scan,
    best: Best<T>,
    /// The index's version at the first step.
    version: Option<u64>,
    /// The keys of results that were written during the search. They may have been found before, under another ID.
    rewritten: hashbrown::HashMap<Vec<u8>, DocId>,
    /// The index's version when the results that wait to be loaded were found.
    fresh_version: u64,
    is_scanned: bool,
    restarts: u8,
    /// The number of matches at the first step, if the index stores it.
    stored_total: Option<u64>,
}

impl<T> Search<T> {
    /// Starts a search with the merged statistics of all shards.
    pub fn new(query: Arc<Query>, statistics: Arc<Statistics>, mut selection: Selection) -> Self {
        let knn = query.knn();
        let mut scan = Scan::new(query, statistics, selection.is_scored());
        if let Some(knn) = knn
            && selection.limit > 0
        {
            // Only the merge can tell which of them are among the nearest of all shards.
            selection.limit = knn.k;
        }
        if selection.order == Order::Score && selection.limit > 0 {
            scan.keep_best_scores(selection.limit);
        }
        let best = Best::new(selection, knn);
        Search {
            scan,
            best,
            version: None,
            rewritten: Default::default(),
            fresh_version: 0,
            is_scanned: false,
            restarts: 0,
            stored_total: None,
        }
    }

    /// Works for about `budget` nanoseconds. Returns true when done.
    pub fn step(
        &mut self,
        index: &Index,
        source: &dyn Source,
        budget: usize,
        mut load: &mut dyn FnMut(&Hit) -> T,
    ) -> bool {
        self.step_with(index, source, budget, &mut load)
    }

    /// The same with a loader that may pause.
    pub fn step_with(
        &mut self,
        index: &Index,
        source: &dyn Source,
        budget: usize,
        loader: &mut dyn Loader<T>,
    ) -> bool {
        let documents = &index.documents;
        let has_changed =
            |id, since: u64| !documents.contains(id) || *documents.keys.value(id) > since;
        if self
            .best
            .fresh
            .iter()
            .any(|entry| has_changed(entry.hit.id, self.fresh_version))
        {
            self.restart();
            self.restarts += 1;
        }
        if self.version.is_none() {
            self.allow_early_stop(index, source);
        }
        let version = *self.version.get_or_insert(index.version);
        if self.best.fresh.is_empty() {
            self.fresh_version = index.version;
            self.scan_step(index, source, budget);
        }
        let result_count = self.best.loaded.len() + self.best.fresh.len();
        let mut fresh = std::mem::take(&mut self.best.fresh).into_vec();
        while let Some(mut entry) = fresh.pop() {
            if has_changed(entry.hit.id, version) {
                self.rewritten.insert(entry.hit.key.to_vec(), entry.hit.id);
            }
            let holdings = Holdings {
                bytes: self.best.loaded_bytes + entry.bytes,
                final_count: self.is_scanned.then_some(result_count),
            };
            let (row, bytes) = loader.load(&entry.hit, holdings);
            entry.bytes += bytes;
            self.best.loaded_bytes += entry.bytes;
            self.best.loaded.insert(entry, row);
            if self.restarts < RESTARTS_MAX && loader.should_pause() {
                break;
            }
        }
        self.best.fresh = fresh.into();
        self.is_scanned && self.best.fresh.is_empty()
    }

    /// Lets the scan leave out matches that cannot become results, unless it has to count them.
    fn allow_early_stop(&mut self, index: &Index, source: &dyn Source) {
        let query = self.scan.query();
        let selection = &self.best.selection;
        // The stored number includes the documents in hidden slots.
        self.stored_total = query.stored_total(index).filter(|_| !source.hides_keys());
        if self.stored_total.is_some() || selection.caps_total {
            self.best.skips_later_keys = selection.order == Order::Key;
            self.scan.pass.shortlist_request = ShortlistRequest::first(query, selection, index);
        }
    }

    /// Collects matches for one step, and begins again if a shortlist proves useless.
    fn scan_step(&mut self, index: &Index, source: &dyn Source, budget: usize) {
        let shortlist = self.scan.pass.shortlist.as_ref();
        if shortlist.is_some_and(|shortlist| shortlist.version != index.version) {
            self.restart();
        }
        let mut candidates = Vec::new();
        self.is_scanned = self
            .scan
            .step_batches(index, source, budget, &mut |batch, budget| {
                self.best.collect(batch, &mut candidates, budget)
            });
        if let Some(shortlist) = &self.scan.pass.shortlist
            && self.is_scanned
            && self.best.worst().is_none()
        {
            let longer = shortlist.longer(self.best.loaded.len() + self.best.fresh.len());
            self.restart();
            self.scan.pass.shortlist_request = longer;
        }
    }

    /// Discards all results, and begins again with all documents.
    fn restart(&mut self) {
        self.scan.restart();
        self.best = Best::new(self.best.selection, self.best.knn);
        self.rewritten.clear();
        self.is_scanned = false;
    }

    /// The matches that it has looked at so far.
    pub fn visited_matches(&self) -> usize {
        self.scan.pass.total as usize
    }

    /// See [`Scan::check`].
    pub fn check(&self) -> Result<(), Error> {
        self.scan.check()
    }

    /// The results so far, for [`Hits::merge`].
    pub fn finish(self) -> Hits<T> {
        let mut hits: Vec<(Hit, T)> = self
            .best
            .loaded
            .into_iter()
            .map(|(entry, row)| (entry.hit, row))
            .collect();
        let found = hits.len();
        if !self.rewritten.is_empty() {
            hits.retain(|(hit, _)| {
                let latest_id = self.rewritten.get(&hit.key[..]);
                latest_id.is_none_or(|&latest_id| latest_id == hit.id)
            });
        }
        let counted = self.scan.pass.total - (found - hits.len()) as u64;
        let total = match self.stored_total {
            Some(stored) if self.scan.pass.is_partial() => stored.max(counted),
            _ => counted,
        };
        Hits {
            total,
            max_score: self.best.max_score,
            hits,
            profile: self.scan.pass.profile,
        }
    }
}
