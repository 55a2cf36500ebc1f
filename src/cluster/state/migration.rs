//! Replicas move to primaries that have lost all of theirs (specification, 5.5).

use super::super::flags::NodeFlags;
use super::Cluster;
use super::table::NodeKey;

/// How long a primary has to be without replicas before one comes, milliseconds.
const DELAY_MS: i64 = 5000;

impl Cluster {
    /// Moves this replica if it is the one to move.
    pub(super) fn migrate_if_needed(&mut self) {
        let Some(primary) = self.me().primary.filter(|_| self.me().is_replica()) else {
            return;
        };
        if !self.env.settings.allow_replica_migration || !self.lossless.is_spare_copy(&self.env) {
            return;
        }
        let mut any_orphan = false;
        let mut most = 0;
        for (key, node) in self.members.nodes.iter() {
            let counts = !node.is_myself()
                && !node.flags.has(NodeFlags::NO_ADDRESS | NodeFlags::HANDSHAKE)
                && node.is_primary()
                && !node.has_failed();
            if counts {
                let working = self.members.working_replicas(key);
                most = most.max(working);
                any_orphan |= self.members.is_orphan(key) && node.slot_count > 0;
            }
        }
        let is_of_the_best = most >= 2
            && !self.members.nodes[primary].has_failed()
            && self.members.working_replicas(primary) == most;
        if any_orphan && is_of_the_best {
            self.migrate(primary, most);
        }
    }

    fn migrate(&mut self, primary: NodeKey, most: usize) {
        if self.health.is_down {
            return;
        }
        let reachable = self.members.nodes[primary].replicas.iter().filter(|key| {
            let flags = self.members.nodes[**key].flags;
            !flags.has(NodeFlags::PFAIL | NodeFlags::FAIL)
        });
        if reachable.count() as i64 <= self.env.settings.migration_barrier {
            return;
        }
        let mut target: Option<NodeKey> = None;
        let mut candidate = self.my_id();
        for key in self.members.nodes.keys() {
            let (is_orphan, now_ms) = (self.members.is_orphan(key), self.env.now_ms);
            let node = &mut self.members.nodes[key];
            if is_orphan {
                node.orphaned_ms.get_or_insert(now_ms);
                if node.slot_count > 0 {
                    target.get_or_insert(key);
                }
            } else {
                node.orphaned_ms = None;
            }
            // Of all replicas of the primaries with the most replicas, the one with the smallest name moves.
            if self.members.nodes[key].is_primary() && self.members.working_replicas(key) == most {
                let replicas = self.members.nodes[key].replicas.iter();
                let smallest = replicas
                    .map(|replica| self.members.nodes[*replica].id)
                    .min();
                candidate = smallest.map_or(candidate, |id| id.min(candidate));
            }
        }
        let Some(target) = target.filter(|_| candidate == self.my_id()) else {
            return;
        };
        let since_ms = self.members.nodes[target].orphaned_ms;
        if since_ms.is_some_and(|since_ms| self.env.now_ms - since_ms > DELAY_MS) {
            let name = self.members.nodes[target].name_for_log();
            self.env.note(
                log::Level::Info,
                format!("Migrating to orphaned master {name}"),
            );
            self.lossless.leave_group(&mut self.env);
            self.replicate_from(target);
        }
    }
}
