//! Prefetches what the requests of a pipeline will read within their hashes, sets, sorted sets and Bloom filters, after their keys
//! have been prefetched. It too works in stages, so that the cache misses of all requests overlap. It is only a hint: nothing is
//! changed or counted, and a wrong guess costs only time.

use smallvec::SmallVec;

use slotwise_foundation::base::hash::hash;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::structures::blob::Blob;
use slotwise_foundation::structures::hash::{Hash, Small};
use slotwise_foundation::structures::listpack::Listpack;
use slotwise_foundation::structures::member::Member;
use slotwise_foundation::structures::set::Set;
use slotwise_foundation::structures::table::{Element, Table, prefetch_all};
use slotwise_foundation::structures::zset::Zset;
use slotwise_probabilistic::Bloom;
use slotwise_store::keyspace::{Downcast, KeyEntry, Keyspace};
use slotwise_timeseries::Series;

use super::spec::Flags;

/// What a command reads of the collection at its first key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Nothing that is worth prefetching.
    Nothing,
    /// Elements that it does not name.
    Elements,
    /// The element that argument 2 names.
    Second,
    /// The element that the last argument names.
    Last,
}

impl Reads {
    /// What a command's flags declare.
    pub fn of(flags: Flags) -> Reads {
        match () {
            () if flags.has(Flags::PREFETCH_SECOND) => Reads::Second,
            () if flags.has(Flags::PREFETCH_LAST) => Reads::Last,
            () if flags.has(Flags::PREFETCH_ELEMENTS) => Reads::Elements,
            () => Reads::Nothing,
        }
    }
}

/// Lookups in tables whose buckets have been prefetched.
struct Lookups<'a, E: Element>(SmallVec<(&'a Table<E>, u64), 32>);

impl<'a, E: Element> Lookups<'a, E> {
    /// A smaller table that a pipeline uses is likely to be in the cache, or not worth hashing a name twice.
    const ELEMENTS_MIN: usize = 1024;

    fn begin(&mut self, table: &'a Table<E>, name: Option<&[u8]>) {
        if let Some(name) = name.filter(|_| table.len() >= Self::ELEMENTS_MIN) {
            let hash = hash(name);
            table.prefetch_bucket(hash);
            self.0.push((table, hash));
        }
    }

    fn finish(&self) {
        for (table, hash) in &self.0 {
            table.prefetch_element(*hash);
        }
        for (table, hash) in &self.0 {
            table.prefetch_rest(*hash);
        }
    }
}

/// Prefetches for requests whose first keys belong to this keyspace.
#[inline(never)]
pub fn prefetch_elements<'a>(
    keyspace: &Keyspace,
    requests: impl Iterator<Item = (Reads, Args<'a>)>,
) {
    let mut in_tables = Lookups::<Blob>(SmallVec::new());
    let mut in_sorted_sets = Lookups::<Member>(SmallVec::new());
    let mut filters = SmallVec::<&Bloom, 32>::new();
    let mut series = SmallVec::<&Series, 32>::new();
    for (reads, args) in requests {
        let Some(value) = keyspace
            .find(args.db(), &args.key(1))
            .and_then(KeyEntry::boxed_in_memory)
        else {
            continue;
        };
        series.extend(Series::of(value).inspect(|it| prefetch_all(std::slice::from_ref(*it))));
        let name = match reads {
            Reads::Second => args.opt(2),
            Reads::Last => args.opt(args.len() - 1),
            Reads::Elements | Reads::Nothing => None,
        };
        match (Hash::of(value), Set::of(value), Zset::of(value)) {
            (Some(Hash::Small(Small::Listpack(pack))), ..) | (_, Some(Set::Listpack(pack)), _) => {
                pack.prefetch()
            }
            (Some(Hash::Table(members)), ..) => in_tables.begin(members, name),
            (_, Some(Set::Table(members)), _) => in_tables.begin(members, name),
            (.., Some(zset)) => match zset.as_table() {
                Some(table) => in_sorted_sets.begin(table, name),
                None => zset.as_listpack().into_iter().for_each(Listpack::prefetch),
            },
            _ => filters.extend(Bloom::of(value).inspect(|filter| filter.prefetch_header())),
        }
    }
    filters.iter().for_each(|filter| filter.prefetch_array());
    series.iter().for_each(|it| it.samples().prefetch_end());
    in_tables.finish();
    in_sorted_sets.finish();
}
