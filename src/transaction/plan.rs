//! The planner: chooses the execution path for requests of one connection that were parsed together.
//!
//! It keeps two promises. Requests that are not plain take effect in pipeline order. And the requests for one shard run there
//! without other clients in between. docs/design/shards.md has the table of paths.

use smallvec::SmallVec;

/// Shard indexes, ascending, each once.
pub type Owners = SmallVec<[u16; 16]>;

/// How a request can be combined with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It has one key and may overtake plain requests for other shards.
    Plain,
    /// It can join a batch, which it makes ordered: no data flows between shards.
    Ordered,
    /// It runs by itself, after all earlier requests have finished.
    Alone,
}

/// What the planner knows beside the requests.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// The shard of the connection's core.
    pub home: u16,
    /// Requests can run on the home shard now.
    pub is_home_ready: bool,
    /// The connection has a batch that has not been launched.
    pub has_batch: bool,
    /// An ordered batch may span several shards.
    pub may_split: bool,
    /// The requests for one shard have to run together, for which the connection may acquire shards.
    pub may_acquire: bool,
    /// Writes go to an append-only file, which must keep their order across shards.
    pub is_logged: bool,
}

/// The path for the first requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Run this many now, one by one.
    Direct(usize),
    /// Add this many to the connection's batch.
    Batch {
        /// The number of requests.
        count: usize,
        /// Whether they make the batch ordered.
        is_ordered: bool,
    },
    /// Acquire these shards, then run all requests with them.
    Exclusive(Owners),
    /// Launch the connection's batch and plan again when it has finished.
    Flush,
}

/// Plans requests of these kinds. `owners` computes the shards of a request, and is called as rarely as possible.
pub fn plan(kinds: &[Kind], at: Situation, mut owners: impl FnMut(usize) -> Owners) -> Plan {
    let is_local = |owners: &Owners| at.is_home_ready && owners.iter().all(|it| *it == at.home);
    let batch = |kinds: &[Kind]| Plan::Batch {
        count: kinds.len(),
        is_ordered: kinds.contains(&Kind::Ordered),
    };
    let is_one_batch = match at.may_split {
        true => !kinds.contains(&Kind::Alone),
        false => !at.has_batch && kinds.iter().all(|kind| *kind == Kind::Plain),
    };
    if is_one_batch {
        let is_direct = !at.has_batch && (0..kinds.len()).all(|index| is_local(&owners(index)));
        return match is_direct {
            true => Plan::Direct(kinds.len()),
            false => batch(kinds),
        };
    }
    if at.has_batch {
        return Plan::Flush;
    }
    let runs = runs(kinds, at.may_split, owners);
    if runs.iter().all(|run| is_local(&run.owners)) {
        return Plan::Direct(kinds.len());
    }
    // Other clients can run whenever the connection waits for another core: after each run that is not local, and also before it
    // unless it is plain, because only plain requests for the home shard run at once.
    let (mut all, mut finished, mut is_torn) = (Owners::new(), Owners::new(), false);
    for run in &runs {
        if run.is_ordered && !is_local(&run.owners) {
            finished.clone_from(&all);
        }
        is_torn |= run.owners.iter().any(|shard| finished.contains(shard));
        merge(&mut all, &run.owners);
        if !is_local(&run.owners) {
            finished.clone_from(&all);
        }
    }
    let keyed_runs = runs.iter().filter(|run| !run.owners.is_empty()).count();
    if at.may_acquire && (is_torn || at.is_logged && keyed_runs > 1 && all.len() > 1) {
        merge(&mut all, &[at.home]);
        return Plan::Exclusive(all);
    }
    let first = &runs[0];
    match first.is_batch && !is_local(&first.owners) {
        true => batch(&kinds[..first.count]),
        false => Plan::Direct(first.count),
    }
}

/// Consecutive requests that can run as one batch, or a single one that cannot.
struct Run {
    count: usize,
    owners: Owners,
    is_batch: bool,
    is_ordered: bool,
}

fn runs(kinds: &[Kind], may_split: bool, mut owners: impl FnMut(usize) -> Owners) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::new();
    for (index, &kind) in kinds.iter().enumerate() {
        let (owners, is_ordered) = (owners(index), kind != Kind::Plain);
        let is_batch = kind != Kind::Alone && (may_split || owners.len() < 2);
        if let Some(last) = runs.last_mut().filter(|last| last.is_batch && is_batch) {
            let mut joined = last.owners.clone();
            merge(&mut joined, &owners);
            if may_split || joined.len() < 2 || !(is_ordered || last.is_ordered) {
                last.count += 1;
                last.owners = joined;
                last.is_ordered |= is_ordered;
                continue;
            }
        }
        runs.push(Run {
            count: 1,
            owners,
            is_batch,
            is_ordered,
        });
    }
    runs
}

/// Adds shards to a set.
pub fn merge(set: &mut Owners, shards: &[u16]) {
    for shard in shards {
        if let Err(at) = set.binary_search(shard) {
            set.insert(at, *shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Situation = Situation {
        home: 0,
        is_home_ready: true,
        has_batch: false,
        may_split: true,
        may_acquire: true,
        is_logged: false,
    };

    /// A request is the initial of its kind, followed by its shards.
    fn planned(requests: &str, situation: Situation) -> String {
        let requests: Vec<&[u8]> = requests.split(' ').map(str::as_bytes).collect();
        let kind = |request: &&[u8]| match request[0] {
            b'P' => Kind::Plain,
            b'O' => Kind::Ordered,
            _ => Kind::Alone,
        };
        let kinds: Vec<Kind> = requests.iter().map(kind).collect();
        let shard = |digit: &u8| u16::from(digit - b'0');
        let owners = |index: usize| requests[index][1..].iter().map(shard).collect();
        match plan(&kinds, situation, owners) {
            Plan::Direct(count) => format!("direct {count}"),
            Plan::Batch { count, is_ordered } if is_ordered => format!("ordered {count}"),
            Plan::Batch { count, .. } => format!("batch {count}"),
            Plan::Exclusive(shards) => format!("exclusive {shards:?}"),
            Plan::Flush => "flush".to_owned(),
        }
    }

    #[test]
    fn requests_without_data_flow_between_shards_form_one_batch() {
        assert_eq!(planned("P1 P0 P2 P1", USUAL), "batch 4");
        assert_eq!(planned("O1 O0 O12 P1", USUAL), "ordered 4");
        assert_eq!(planned("O0 P0 O", USUAL), "direct 3");
    }

    #[test]
    fn shards_are_acquired_if_other_clients_could_run_between_the_requests_for_one() {
        assert_eq!(planned("P1 A P1", USUAL), "exclusive [0, 1]");
        assert_eq!(planned("P0 P1 A P0", USUAL), "exclusive [0, 1]");
        assert_eq!(planned("A12 P1", USUAL), "exclusive [0, 1, 2]");
        assert_eq!(planned("A0 O01", USUAL), "exclusive [0, 1]");
        assert_eq!(planned("P0 A01", USUAL), "exclusive [0, 1]");
        assert_eq!(planned("P0 A P0", USUAL), "direct 3");
        assert_eq!(planned("P0 A P0 P1", USUAL), "direct 1");
        assert_eq!(planned("A12 P0", USUAL), "direct 1");
        assert_eq!(planned("P1 O2 A", USUAL), "ordered 2");
    }

    #[test]
    fn without_split_transactions_an_ordered_batch_stays_on_one_shard() {
        let unsplit = Situation {
            may_split: false,
            ..USUAL
        };
        assert_eq!(planned("P1 P2 P1", unsplit), "batch 3");
        assert_eq!(planned("O1 P1 O2", unsplit), "ordered 2");
        assert_eq!(planned("O12", unsplit), "direct 1");
        assert_eq!(planned("O1 O2 O1", unsplit), "exclusive [0, 1, 2]");
    }

    #[test]
    fn an_open_batch_takes_local_requests_but_precedes_those_that_run_alone() {
        let open = Situation {
            has_batch: true,
            ..USUAL
        };
        assert_eq!(planned("O0", open), "ordered 1");
        assert_eq!(planned("P1 A", open), "flush");
    }

    #[test]
    fn an_unavailable_home_shard_is_treated_like_a_remote_one() {
        let away = Situation {
            is_home_ready: false,
            ..USUAL
        };
        assert_eq!(planned("P0 P0", away), "batch 2");
        assert_eq!(planned("P0 A P0", away), "exclusive [0]");
    }

    #[test]
    fn logged_runs_on_different_shards_are_ordered_under_exclusive_access() {
        let logged = Situation {
            is_logged: true,
            ..USUAL
        };
        assert_eq!(planned("P0 A12", logged), "exclusive [0, 1, 2]");
        assert_eq!(planned("A P1 P2", logged), "direct 1");
    }
}
