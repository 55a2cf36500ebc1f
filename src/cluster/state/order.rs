//! The order of a turn's actions, in which the cores get them.
//!
//! Each core reads its mail in order, but may serve clients between two messages. A primary that has been replaced must
//! neither execute a write that was paused for the failover nor refuse it as a replica: it has to redirect the client.
//! It does that by the new map, so the map comes before writes are allowed again and before the node becomes a replica.
//! A node that takes over becomes a primary before the map sends clients to it; its actions arise in that order anyway.
//! Deleting keys and the steps of a slot migration rely on the map too: it pauses, hides and redirects their slots.

use crate::action::Action;
use slotwise_foundation::base::sort::ColdSort;

/// Orders the actions of a turn.
pub(super) fn in_order(mut actions: Vec<Action>) -> Vec<Action> {
    // If writes are paused again later in the turn, they are not allowed in between.
    let pauses = |action: &Action| matches!(action, Action::PauseWrites { .. });
    if let Some(last) = actions.iter().rposition(pauses) {
        let mut at = 0;
        actions.retain(|action| {
            at += 1;
            at > last || !matches!(action, Action::ResumeWrites)
        });
    }
    // The last role counts: a node that becomes a replica and is reset in one turn must not follow a primary in the end.
    let stops = |action: &Action| matches!(action, Action::StopReplicating);
    if let Some(last) = actions.iter().rposition(stops) {
        let mut at = 0;
        actions.retain(|action| {
            at += 1;
            at > last || !matches!(action, Action::Replicate { .. })
        });
    }
    actions.cold_sort_by_key(|action| match action {
        Action::Replicate { .. }
        | Action::DropKeys(_)
        | Action::DropSharedCatalog
        | Action::Migration(_) => 1,
        Action::ResumeWrites => 2,
        _ => 0,
    });
    actions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LinkId;
    use crate::address::Address;
    use crate::node_id::NodeId;

    fn letters(actions: Vec<Action>) -> String {
        let letter = |action: Action| match action {
            Action::Replicate { .. } => 'r',
            Action::ResumeWrites => 'w',
            Action::PauseWrites { .. } => 'p',
            Action::StopReplicating => 's',
            _ => '.',
        };
        in_order(actions).into_iter().map(letter).collect()
    }

    #[test]
    fn the_map_goes_before_writes_go_on_and_before_the_role() {
        let (id, address) = (NodeId::NONE, Address::NONE);
        let replicate = || Action::Replicate {
            id,
            address,
            has_its_data: false,
        };
        let other = || Action::CloseLink(LinkId(1));
        let pause = || Action::PauseWrites { until_ms: 1 };
        let found = letters(vec![replicate(), other(), Action::ResumeWrites, other()]);
        assert_eq!(found, "..rw");
        let found = letters(vec![Action::StopReplicating, other(), Action::DropAllKeys]);
        assert_eq!(found, "s..");
        let found = letters(vec![replicate(), other(), Action::StopReplicating, other()]);
        assert_eq!(found, ".s.", "the last role counts");
        let found = letters(vec![Action::StopReplicating, replicate(), other()]);
        assert_eq!(found, "s.r");
        assert_eq!(letters(vec![Action::ResumeWrites, pause(), other()]), "p.");
        assert_eq!(letters(vec![pause(), Action::ResumeWrites, other()]), "p.w");
    }
}
