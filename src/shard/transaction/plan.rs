//! The planner: chooses the execution path for requests of one connection that were parsed together.
//!
//! It keeps two promises. Requests take effect in pipeline order. And the requests for one hash slot run
//! without other clients in between, up to the first that cannot join a batch. docs/internals/design/shards.md has the table of paths.

use smallvec::SmallVec;

use slotwise_foundation::base::slot::{Slot, shard_of};

/// Shard indexes, ascending, each once.
pub type Owners = SmallVec<u16, 16>;
/// The hash slots of a request's keys.
pub type Slots = SmallVec<Slot, 16>;

/// This many consecutive requests that can run in parallel are worth a batch of their own.
const PARALLEL_MIN: usize = 24;
/// The costs of passing a batch to another core and of gathering its shards on one, in key accesses.
const HOP_COST: usize = 8;
const GATHER_COST: usize = 60;

/// The order that a request needs among its neighbors, from the weakest to the strongest. A batch has the strongest of its requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// It can run in parallel with its neighbors, within one transaction: no data flows between shards.
    #[default]
    Split,
    /// It runs after earlier requests have finished, and before later ones begin.
    Sequential,
    /// The same, and it may block. Later requests are then taken back, so they must not change the state of the client.
    Blocking,
    /// It is sequential, and later requests cannot even be admitted before it has finished.
    Last,
    /// It runs by itself, between batches.
    Alone,
}

/// What a request needs.
#[derive(Clone, Debug, Default)]
pub struct Need {
    /// The slots of its keys.
    pub slots: Slots,
    /// Their shards, or all if it may use other keys.
    pub owners: Owners,
}

impl Need {
    /// What a request needs whose keys are all in this slot, on a server with this many shards.
    pub fn of_slot(slot: Slot, shards: usize) -> Need {
        Need {
            slots: Slots::from(&[slot]),
            owners: Owners::from(&[shard_of(slot, shards) as u16]),
        }
    }
}

/// Returns how many of the requests with these `orders` run next, and in which order; `None` if the connection's open `batch` has to
/// finish first. `home` is its core's shard if requests can run on it now. `need` is called as rarely as possible.
pub fn plan<'a>(
    orders: &[Order],
    batch: Option<Order>,
    home: Option<u16>,
    need: impl Fn(usize) -> &'a Need,
) -> Option<(usize, Order)> {
    let end = match orders.iter().position(|order| *order >= Order::Last) {
        Some(at) => at + usize::from(orders[at] == Order::Last),
        None => orders.len(),
    };
    if end == 0 {
        let alone = orders.iter().take_while(|order| **order == Order::Alone);
        return batch.is_none().then(|| (alone.count(), Order::Alone));
    }
    let is_local = |index| need(index).owners.iter().all(|it| Some(*it) == home);
    if batch.is_none() && home.is_some() && (0..end).all(is_local) {
        return Some((end, Order::Alone));
    }
    // The connection waits between two batches, so no slot may be in both.
    let may_cut = |at: usize| {
        let before: Vec<Slot> = (0..at).flat_map(|it| need(it).slots.clone()).collect();
        let mut after = (at..end).flat_map(|index| &need(index).slots);
        before.len() <= SLOTS_MAX && !after.any(|slot| before.contains(slot))
    };
    let is_sequential = |order: &Order| *order >= Order::Sequential;
    let first = orders[..end].iter().position(is_sequential);
    let (count, order) = match first.filter(|at| *at < PARALLEL_MIN || !may_cut(*at)) {
        Some(_) => {
            let last = orders[..end].iter().rposition(is_sequential).unwrap_or(0);
            let has_tail = end - last > PARALLEL_MIN && may_cut(last + 1);
            let strongest = orders[..end]
                .iter()
                .copied()
                .fold(Order::Sequential, Order::max);
            (if has_tail { last + 1 } else { end }, strongest)
        }
        None => (first.unwrap_or(end), Order::Split),
    };
    let fits = match batch {
        Some(Order::Sequential | Order::Blocking) => is_sequential(&order) || count < PARALLEL_MIN,
        Some(_) => !is_sequential(&order),
        None => true,
    };
    fits.then(|| (count, batch.map_or(order, |open| open.max(order))))
}

/// Above this many slots, requests are assumed to share one, which saves comparing them.
const SLOTS_MAX: usize = 256;

/// Whether sequential requests return to a slot after they have left its shard. Other clients could then run in between, unless
/// the shards are held together.
pub fn revisits_a_slot<'a>(needs: impl Iterator<Item = &'a Need>) -> bool {
    let mut slots = SmallVec::<Slot, 64>::new();
    let (mut left, mut shard) = (0, None);
    for need in needs.filter(|need| !need.owners.is_empty()) {
        if shard.replace(need.owners[0]) != Some(need.owners[0]) {
            left = slots.len();
        }
        if left > SLOTS_MAX || need.slots.iter().any(|it| slots[..left].contains(it)) {
            return true;
        }
        slots.extend_from_slice_copy(&need.slots);
    }
    false
}

/// Whether a sequential batch is faster with all its shards on one core than going from shard to shard. It changes shards `hops`
/// times, its work is `weight` key accesses, and its shards' cores have `cpus` CPUs.
pub fn hops_cost_more(hops: usize, weight: usize, cpus: usize) -> bool {
    // While one core holds the shards, the other CPUs cannot work on them.
    hops * HOP_COST > (cpus - 1) * weight + GATHER_COST
}

/// Adds shards to a set.
#[inline]
pub fn merge(set: &mut Owners, shards: &[u16]) {
    if set.is_empty() && shards.is_sorted_by(|a, b| a < b) {
        return set.extend_from_slice_copy(shards);
    }
    for shard in shards {
        if let Err(at) = set.binary_search(shard) {
            set.insert(at, *shard);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request is O, S, L or A for the variants of `Order`, followed by its slots. Even slots are on shard 0, odd ones on shard 1.
    fn parse(requests: &str) -> (Vec<Order>, Vec<Need>) {
        let request = |text: &str| {
            let order = match text.as_bytes()[0] {
                b'O' => Order::Split,
                b'S' => Order::Sequential,
                b'L' => Order::Last,
                _ => Order::Alone,
            };
            let mut need = Need::default();
            for digit in text[1..].bytes() {
                need.slots.push(Slot::from(digit - b'0'));
                merge(&mut need.owners, &[u16::from(digit % 2)]);
            }
            (order, need)
        };
        requests.split(' ').map(request).unzip()
    }

    fn planned(requests: &str, batch: Option<Order>) -> Option<(usize, Order)> {
        let (orders, needs) = parse(requests);
        plan(&orders, batch, Some(0), |index| &needs[index])
    }

    #[test]
    fn the_most_demanding_request_decides_the_order_of_a_batch() {
        assert_eq!(planned("O1 O0 O3", None), Some((3, Order::Split)));
        assert_eq!(planned("O1 O01 O1", None), Some((3, Order::Split)));
        assert_eq!(planned("O1 S0 O1", None), Some((3, Order::Sequential)));
    }

    #[test]
    fn requests_for_the_home_shard_run_at_once_if_it_is_available() {
        assert_eq!(planned("O0 S2 O0 O", None), Some((4, Order::Alone)));
        let (orders, needs) = parse("O0 O0");
        let away = plan(&orders, None, None, |index| &needs[index]);
        assert_eq!(away, Some((2, Order::Split)));
    }

    #[test]
    fn a_batch_ends_before_a_request_that_runs_alone_and_after_a_last_one() {
        assert_eq!(planned("O1 A O1", None), Some((1, Order::Split)));
        assert_eq!(planned("O1 L1 O1", None), Some((2, Order::Last)));
        assert_eq!(planned("A A O1", None), Some((2, Order::Alone)));
        assert_eq!(planned("A", Some(Order::Split)), None);
    }

    #[test]
    fn long_parallel_runs_get_their_own_batch_unless_they_share_a_slot() {
        let run = ["O1 O2"; PARALLEL_MIN / 2].join(" ");
        let plan = |requests: String| planned(&requests, None);
        let together = Some((PARALLEL_MIN + 1, Order::Sequential));
        let apart = Some((PARALLEL_MIN, Order::Split));
        assert_eq!(plan(format!("{run} S3")), apart);
        assert_eq!(plan(format!("S3 {run}")), Some((1, Order::Sequential)));
        assert_eq!(plan(format!("{run} S2")), together);
        assert_eq!(plan(format!("S2 {run}")), together);
    }

    #[test]
    fn an_open_batch_takes_only_requests_that_fit_its_order() {
        let (split, sequential) = (Some(Order::Split), Some(Order::Sequential));
        assert_eq!(planned("O0", split), Some((1, Order::Split)));
        assert_eq!(planned("S0", split), None);
        assert_eq!(planned("O0", sequential), Some((1, Order::Sequential)));
        assert_eq!(planned(&["O0"; PARALLEL_MIN].join(" "), sequential), None);
    }

    #[test]
    fn only_many_hops_with_little_work_on_few_cpus_cost_more_than_holding_the_shards() {
        assert!(hops_cost_more(25, 100, 2));
        assert!(!hops_cost_more(3, 4, 2));
        assert!(!hops_cost_more(25, 250, 2));
        assert!(!hops_cost_more(44, 100, 8));
    }

    #[test]
    fn only_a_return_to_a_slot_from_another_shard_counts() {
        let revisits = |requests| revisits_a_slot(parse(requests).1.iter());
        assert!(revisits("S0 S1 S0") && revisits("S1 S2 O S31"));
        assert!(!revisits("S0 S1 S2 S3") && !revisits("S0 S2 O S0 S1"));
    }
}
