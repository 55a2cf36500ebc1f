//! A series: its samples, options, labels and links. Retention is measured from the newest sample, so nothing here needs a clock.

use super::DuplicatePolicy;
use super::Link;
use super::chunk::{Chunk, Sample};
use super::labels::Labels;
use super::rule::{Compacted, Rule};
use super::samples::Samples;
use super::{Aggregator, Buckets};
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::structures::thin::Packed;

/// The options that TS.ALTER can change, apart from the labels.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The greatest age of a sample in milliseconds, or zero for no limit.
    pub retention: i64,
    /// The greatest size of a chunk's data.
    pub chunk_bytes: u32,
    /// `None` stands for the server's default, in series that Redis 7 has created.
    pub duplicate_policy: Option<DuplicatePolicy>,
    /// Under the policy `Last`, a sample this close to the newest in both time and value is dropped.
    pub ignore: (i64, f64),
}

/// Why a sample was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It is beyond retention.
    TooOld,
    /// Its time is taken, under the policy `Block`.
    Duplicate,
    /// The policy would have to combine NaN with a number.
    MixedNan,
}

/// How a sample was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Added {
    /// After all others.
    Appended,
    /// Among the others, or in the place of one.
    Inserted,
}

#[derive(Clone, Debug, Default)]
struct Links {
    source: Option<Link>,
    rules: Vec<Rule>,
}

/// See the module documentation.
#[derive(Debug)]
pub struct Series {
    /// Its options.
    pub options: Options,
    /// Its labels. In a keyspace, only `Keyspace::relabel` may change them.
    pub labels: Labels,
    /// The name of its key, which Redis's format repeats in the value.
    name: Box<[u8]>,
    samples: Samples,
    links: Option<Box<Links>>,
    has_had_nan: bool,
    /// During a walk: the series at its start, and the next chunk to write.
    walk: Option<Box<(Series, usize)>>,
}

impl Series {
    /// An empty series for the key `name`.
    pub fn new(name: &[u8], options: Options, is_compressed: bool) -> Self {
        Series {
            options,
            labels: Labels::default(),
            name: name.into(),
            samples: Samples::new(is_compressed),
            links: None,
            has_had_nan: false,
            walk: None,
        }
    }

    /// A copy, which shares the closed chunks.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        Series {
            labels: self.labels.clone(),
            name: self.name.clone(),
            samples: self.samples.clone(),
            links: self.links.clone(),
            walk: None,
            ..*self
        }
    }

    /// The name of its key.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Its samples, which may include some before [`Series::oldest_retained`].
    #[inline]
    pub fn samples(&self) -> &Samples {
        &self.samples
    }

    /// Whether it may have a NaN, or a rule that counts them. Redis supports these from 8.6.
    pub fn uses_nan(&self) -> bool {
        let counts_nan =
            |rule: &Rule| matches!(rule.aggregator, Aggregator::CountNan | Aggregator::CountAll);
        self.has_had_nan || self.rules().iter().any(counts_nan)
    }

    /// Bytes on the heap, including the series itself.
    pub fn memory_bytes(&self) -> usize {
        let links: usize = self
            .links()
            .map(|link| link.target().len() + size_of::<Rule>())
            .sum();
        size_of::<Self>() + self.name.len() + self.labels.0.len() + self.samples.allocated() + links
    }

    /// The earliest time within retention.
    pub fn oldest_retained(&self) -> i64 {
        let last = self.samples.last().filter(|_| self.options.retention > 0);
        last.map_or(0, |last| (last.time - self.options.retention).max(0))
    }

    /// Appends a loaded chunk. False if it does not follow the others in time.
    pub fn push_chunk(&mut self, chunk: Chunk, has_nan: bool) -> bool {
        self.has_had_nan |= has_nan;
        self.samples.push_chunk(chunk)
    }

    /// The time of the newest sample, if IGNORE drops `sample` as a repetition of it.
    #[inline]
    pub fn repeats(&self, sample: Sample, policy: DuplicatePolicy) -> Option<i64> {
        let (last, (time, value)) = (self.samples.last()?, self.options.ignore);
        let is_ignored = policy == DuplicatePolicy::Last
            && (0..=time).contains(&(sample.time - last.time))
            && (sample.value - last.value).abs() <= value
            && self.source().is_none();
        is_ignored.then_some(last.time)
    }

    /// Stores a sample. The caller passes the result to [`Series::compact`].
    #[inline]
    pub fn add(&mut self, sample: Sample, policy: DuplicatePolicy) -> Result<Added, Refusal> {
        let chunk_bytes = self.options.chunk_bytes;
        let added = if self
            .samples
            .last()
            .is_none_or(|last| last.time < sample.time)
        {
            if self.samples.push(sample, chunk_bytes) {
                self.trim();
            }
            Added::Appended
        } else if sample.time < self.oldest_retained() {
            return Err(Refusal::TooOld);
        } else {
            let chunks = self.samples.count_chunks();
            self.samples.upsert(sample, chunk_bytes, |old| {
                resolve_duplicate(policy, old, sample.value)
            })?;
            if self.samples.count_chunks() > chunks {
                self.trim();
            }
            Added::Inserted
        };
        self.has_had_nan |= sample.value.is_nan();
        Ok(added)
    }

    #[cold]
    fn trim(&mut self) {
        if self.samples.trim(self.oldest_retained()) {
            for rule in self.links.iter_mut().flat_map(|links| &mut links.rules) {
                rule.on_trim(&self.samples);
            }
        }
    }

    /// Removes the samples from `from` to `to`, inclusive, and returns their number. The caller then calls [`Series::revise`].
    pub fn remove(&mut self, from: i64, to: i64) -> usize {
        self.samples.remove(from, to, self.options.chunk_bytes)
    }

    /// Runs the rules for a stored sample, and returns the changes to their destinations.
    pub fn compact(&mut self, sample: Sample, added: Added) -> Vec<(Link, Compacted)> {
        if added == Added::Inserted {
            return self.revise(sample.time, sample.time);
        }
        let rules = self.links.iter_mut().flat_map(|links| &mut links.rules);
        rules
            .filter_map(|rule| {
                rule.append(sample)
                    .map(|closed| (rule.destination.clone(), Compacted::Put(closed)))
            })
            .collect()
    }

    /// The same for removed samples.
    pub fn revise(&mut self, from: i64, to: i64) -> Vec<(Link, Compacted)> {
        let mut all = Vec::new();
        for rule in self.links.iter_mut().flat_map(|links| &mut links.rules) {
            let changes = rule.revise(&self.samples, from, to).into_iter();
            all.extend(changes.map(|change| (rule.destination.clone(), change)));
        }
        all
    }

    /// Whether it has a source or a rule.
    #[inline]
    pub fn is_linked(&self) -> bool {
        self.links.is_some()
    }

    /// The series that it is a compaction of.
    pub fn source(&self) -> Option<&Link> {
        self.links.as_ref()?.source.as_ref()
    }

    /// Its rules, oldest first.
    pub fn rules(&self) -> &[Rule] {
        self.links.as_ref().map_or(&[], |links| &links.rules)
    }

    /// Its rule for a destination.
    pub fn rule_for(&self, destination: &[u8]) -> Option<&Rule> {
        self.rules()
            .iter()
            .find(|rule| rule.destination.target() == destination)
    }

    /// Its source and its destinations.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        self.rules()
            .iter()
            .map(|rule| &rule.destination)
            .chain(self.source())
    }

    /// Replaces all links.
    pub fn set_links(&mut self, source: Option<Link>, mut rules: Vec<Rule>) {
        rules.shrink_to_fit();
        self.links =
            (source.is_some() || !rules.is_empty()).then(|| Box::new(Links { source, rules }));
    }

    /// Makes it the source of a new rule, and thereby no destination.
    pub fn add_rule(&mut self, destination: &[u8], aggregator: Aggregator, buckets: Buckets) {
        self.unlink(destination);
        let mut rules = self.links.take().unwrap_or_default().rules;
        let destination = Link::new(&self.name, destination);
        rules.push(Rule::new(destination, aggregator, buckets, None));
        self.set_links(None, rules);
    }

    /// Removes its link to a key.
    pub fn unlink(&mut self, target: &[u8]) {
        let Links { source, mut rules } = *self.links.take().unwrap_or_default();
        rules.retain(|rule| rule.destination.target() != target);
        self.set_links(source.filter(|link| link.target() != target), rules);
    }

    /// Follows the renaming of a key: its own, or one that it has a link to.
    pub fn follow_rename(&mut self, old: &[u8], new: &[u8]) {
        if self.is_linked() {
            self.unlink(new); // that key has been replaced
        }
        if *self.name == *old {
            self.name = new.into();
        }
        if let Some(Links { source, rules }) = self.links.as_deref_mut() {
            for link in rules
                .iter_mut()
                .map(|rule| &mut rule.destination)
                .chain(source)
            {
                *link = Link::new(
                    &self.name,
                    if link.target() == old {
                        new
                    } else {
                        link.target()
                    },
                );
            }
        }
    }

    /// Called when it is stored under a key. Under another name it is another series, which no rule refers to.
    pub fn adopt_name(&mut self, name: &[u8]) {
        if *self.name != *name {
            (self.name, self.links) = (name.into(), None);
        }
    }

    /// Preserves the current content for a snapshot or an undo log.
    pub fn start_walk(&mut self) {
        self.walk = Some(Box::new((self.duplicate(), 0)));
    }

    /// The preserved series, and the next chunk of it to write.
    pub fn walk_mut(&mut self) -> Option<&mut (Series, usize)> {
        self.walk.as_deref_mut()
    }

    /// Bytes that only the preserved series holds, if there is one.
    pub fn preserved_bytes(&self) -> Option<usize> {
        Some(self.samples.bytes_only_in(&self.walk.as_ref()?.0.samples))
    }

    /// Ends the walk, and returns the preserved series.
    pub fn finish_walk(&mut self) -> Option<Series> {
        self.walk.take().map(|walk| walk.0)
    }

    /// Frees up to `budget` chunks; true when dropping the rest is cheap.
    pub fn free_chunks(&mut self, budget: usize) -> bool {
        self.walk.take_if(|walk| walk.0.free_chunks(budget));
        self.walk.is_none() && self.samples.free_some(budget)
    }
}

impl Relocate for Series {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if cursor.is_start() {
            relocator.slice(&mut self.name);
            relocator.slice(&mut self.labels.0);
            if let Some(links) = &mut self.links {
                relocator.boxed(links);
                relocator.vec(&mut links.rules);
            }
        }
        self.samples.relocate(cursor, relocator)
    }
}

impl Packed for Series {}

/// The value that remains when a sample is added at the time of an older one.
fn resolve_duplicate(policy: DuplicatePolicy, old: f64, new: f64) -> Result<f64, Refusal> {
    match policy {
        DuplicatePolicy::Block => Err(Refusal::Duplicate),
        DuplicatePolicy::First => Ok(old),
        DuplicatePolicy::Last => Ok(new),
        _ if old.is_nan() != new.is_nan() => Err(Refusal::MixedNan),
        DuplicatePolicy::Min => Ok(old.min(new)),
        DuplicatePolicy::Max => Ok(old.max(new)),
        DuplicatePolicy::Sum => Ok(old + new),
    }
}
