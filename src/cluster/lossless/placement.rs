//! Which nodes are keepers: an odd number, spread so that the loss of one host leaves a majority wherever that is possible.

use crate::cluster::NodeId;
use crate::cluster::address::IpText;

const KEEPERS_MAX: usize = 5;

/// A node that is or could be a keeper.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub node: NodeId,
    pub disk: u64,
    pub host: IpText,
    pub is_keeper: bool,
    /// It stays a keeper only while no other node can replace it.
    pub has_failed: bool,
}

/// Chooses the keepers, and returns them with their `disk` numbers. Among equals, current keepers stay.
pub fn choose(mut candidates: Vec<Candidate>) -> Vec<(NodeId, u64)> {
    let on_host = |chosen: &[Candidate], of: &Candidate| {
        chosen.iter().filter(|other| other.host == of.host).count()
    };
    let mut chosen = Vec::new();
    while chosen.len() < KEEPERS_MAX {
        let rank = |it: &Candidate| (it.has_failed, on_host(&chosen, it), !it.is_keeper, it.node);
        let Some(best) = (0..candidates.len()).min_by_key(|at| rank(&candidates[*at])) else {
            break;
        };
        chosen.push(candidates.swap_remove(best));
    }
    if chosen.len().is_multiple_of(2) {
        chosen.pop();
    }
    let survives_any_host =
        |set: &[Candidate]| set.iter().all(|it| 2 * on_host(set, it) < set.len());
    if chosen.len() == KEEPERS_MAX && !survives_any_host(&chosen) && survives_any_host(&chosen[..3])
    {
        chosen.truncate(3);
    }
    chosen.iter().map(|it| (it.node, it.disk)).collect()
}
