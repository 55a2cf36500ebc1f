//! The dashboard's recent events: failovers, full syncs, slot migrations and the start of eviction.
//!
//! Events are derived by comparing the published state once a second, so the cores do no work for them. A change that is undone
//! between two comparisons is not seen.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value, json};

use slotwise_cluster::standalone::GroupView;
use slotwise_foundation::base::slot::Slot;
use slotwise_shard::ServerState;
use slotwise_shard::observe::{ClusterView, Health, Shown};
use slotwise_shard::replication::report::{LinkState, Report};

use super::incident::name_nodes;

/// Older events are dropped.
const EVENTS_MAX: usize = 50;
/// Evictions, or slot moves between the same nodes, count as one event until they have paused for this long.
const PAUSE_S: i64 = 60;

/// What happened.
struct Change {
    kind: &'static str,
    /// Names cluster nodes by their IDs.
    text: String,
    /// The number of slots that a migration has moved, otherwise 0.
    slots: usize,
}

impl Change {
    fn new(kind: &'static str, text: impl Into<String>) -> Self {
        Change {
            kind,
            text: text.into(),
            slots: 0,
        }
    }
}

struct Event {
    change: Change,
    first_s: i64,
    last_s: i64,
    /// The text with short node IDs, and with the addresses that the nodes had then.
    texts: [String; 2],
}

/// The recent events, newest first, and the state at the last comparison.
#[derive(Default)]
pub(super) struct Timeline {
    events: VecDeque<Event>,
    shown: Option<Arc<Shown>>,
    full_syncs: u64,
    evicted: u64,
    last_eviction_s: Option<i64>,
}

impl Timeline {
    /// Records what has changed since the previous call. `now_s` is Unix time.
    pub fn update(&mut self, server: &ServerState, now_s: i64) {
        let Some(now) = server.window.look() else {
            return;
        };
        let mut changes = Vec::new();
        if let Some(before) = self.shown.replace(now.clone()) {
            if let (Some(before), Some(now)) = (&before.cluster, &now.cluster) {
                compare_clusters(before, now, &mut changes);
            }
            if let (Some(before), Some(now)) = (&before.group, &now.group) {
                compare_groups(before, now, &mut changes);
            }
            if let (Some(before), Some(now)) = (&before.replication, &now.replication) {
                compare_links(before, now, &mut changes);
            }
            if let (Some(before), Some(now)) = (&before.sentinel, &now.sentinel) {
                compare_primaries(before, now, &mut changes);
            }
        }
        match advance(
            &mut self.full_syncs,
            server.replication.syncs_full.load(Relaxed),
        ) {
            0 => {}
            1 => changes.push(Change::new(
                "full sync",
                "A replica or backup requested a full sync.",
            )),
            count => changes.push(Change::new(
                "full sync",
                format!("Replicas or backups requested {count} full syncs."),
            )),
        }
        if advance(
            &mut self.evicted,
            server.observatory.sum(|core| core.evicted.get()),
        ) > 0
        {
            let previous_s = self.last_eviction_s.replace(now_s);
            if previous_s.is_none_or(|it| now_s - it > PAUSE_S) {
                let policy = now.config.maxmemory_policy.name();
                changes.push(Change::new(
                    "eviction",
                    format!("Eviction started, with the policy {policy}."),
                ));
            }
        }
        for change in changes {
            self.add(change, now.cluster.as_deref(), now_s);
        }
    }

    fn add(&mut self, change: Change, cluster: Option<&ClusterView>, now_s: i64) {
        let mut running = self
            .events
            .iter_mut()
            .filter(|it| it.change.slots > 0 && now_s - it.last_s <= PAUSE_S);
        if let Some(event) = running.find(|it| it.change.text == change.text) {
            event.change.slots += change.slots;
            event.last_s = now_s;
            return;
        }
        let texts = [false, true].map(|shows_addresses| match cluster {
            Some(view) => name_nodes(&change.text, view, shows_addresses),
            None => change.text.clone(),
        });
        self.events.truncate(EVENTS_MAX - 1);
        self.events.push_front(Event {
            change,
            first_s: now_s,
            last_s: now_s,
            texts,
        });
    }

    /// The events. `shows_addresses` says whether the user may run CLUSTER NODES.
    pub fn json(&self, shows_addresses: bool) -> Value {
        let events = self.events.iter().map(|event| {
            let text = &event.texts[usize::from(shows_addresses)];
            let text = match event.change.slots {
                0 => text.clone(),
                1 => format!("1 slot {text}"),
                slots => format!("{slots} slots {text}"),
            };
            json!({ "at": event.first_s, "kind": event.change.kind, "text": text })
        });
        events.collect()
    }
}

/// Stores a counter's value and returns its growth. CONFIG RESETSTAT makes a counter fall.
fn advance(counter: &mut u64, now: u64) -> u64 {
    now.saturating_sub(std::mem::replace(counter, now))
}

fn compare_links(before: &Report, now: &Report, changes: &mut Vec<Change>) {
    let Some(link) = &now.link else {
        if before.link.is_some() {
            changes.push(Change::new("role", "This server became a primary."));
        }
        return;
    };
    let primary = format!("{}:{}", link.host, link.port);
    let same_link = before
        .link
        .as_ref()
        .filter(|it| it.host == link.host && it.port == link.port);
    if same_link.is_none() {
        changes.push(Change::new(
            "role",
            format!("This server became a replica of {primary}."),
        ));
    }
    changes.push(match (same_link.map(|it| it.state), link.state) {
        (Some(old), new) if old == new => return,
        (_, LinkState::Sync) => {
            Change::new("full sync", format!("A full sync from {primary} started."))
        }
        (_, LinkState::Connected) => {
            Change::new("replication", format!("The link to {primary} came up."))
        }
        (Some(LinkState::Connected), _) => {
            Change::new("replication", format!("The link to {primary} went down."))
        }
        _ => return,
    });
}

fn compare_clusters(before: &ClusterView, now: &ClusterView, changes: &mut Vec<Change>) {
    for node in &now.nodes {
        let id = node.id;
        let old = before.nodes.iter().find(|it| it.id == id);
        match (
            old.is_some_and(|it| it.health == Health::Failed),
            node.health == Health::Failed,
        ) {
            (false, true) => {
                changes.push(Change::new("node", format!("{id} was marked as failed.")))
            }
            (true, false) => changes.push(Change::new(
                "node",
                format!("{id} is no longer marked as failed."),
            )),
            _ => {}
        }
        if node.slots.is_empty() || old.is_some_and(|it| it.slots == node.slots) {
            continue;
        }
        if let Some(primary) = old.and_then(|it| it.primary) {
            changes.push(Change::new(
                "failover",
                format!("{id} took over from {primary}."),
            ));
            continue;
        }
        for source in before.nodes.iter().filter(|it| it.id != id) {
            let slots = overlap(&source.slots, &node.slots);
            if slots > 0 {
                let text = format!("moved from {} to {id}.", source.id);
                changes.push(Change {
                    kind: "migration",
                    text,
                    slots,
                });
            }
        }
    }
}

fn compare_groups(before: &GroupView, now: &GroupView, changes: &mut Vec<Change>) {
    let Some(primary) = now.members.iter().find(|it| it.is_primary) else {
        return;
    };
    let (name, address) = (&now.name, &primary.address);
    let Some(old_primary) = before.members.iter().find(|it| it.is_primary) else {
        let text = format!("This server joined the group {name}, whose primary is {address}.");
        return changes.push(Change::new("group", text));
    };
    for member in &now.members {
        let Some(old) = (before.members.iter()).find(|it| it.address == member.address) else {
            continue;
        };
        let change = match (old.is_up, member.is_up, old.is_in_sync, member.is_in_sync) {
            (true, false, ..) => "went down",
            (false, true, _, true) => "came up, and is in sync",
            (false, true, ..) => "came up",
            (true, true, false, true) => "is in sync",
            (true, true, true, false) => "is no longer in sync",
            _ => continue,
        };
        changes.push(Change::new(
            "member",
            format!("{} {change}.", member.address),
        ));
    }
    if old_primary.id != primary.id {
        let text = format!("{address} took over from {}.", old_primary.address);
        changes.push(Change::new("failover", text));
    }
}

/// The number of slots in both lists of ascending, inclusive ranges.
fn overlap(mut left: &[(Slot, Slot)], mut right: &[(Slot, Slot)]) -> usize {
    let mut slots = 0;
    while let ([a, left_rest @ ..], [b, right_rest @ ..]) = (left, right) {
        slots += (a.0.max(b.0)..=a.1.min(b.1)).len();
        if a.1 < b.1 {
            left = left_rest;
        } else {
            right = right_rest;
        }
    }
    slots
}

fn compare_primaries(
    before: &slotwise_sentinel::Status,
    now: &slotwise_sentinel::Status,
    changes: &mut Vec<Change>,
) {
    for new in &now.primaries {
        let old = before.primaries.iter().find(|it| it.name == new.name);
        if let Some(old) = old.filter(|it| it.address != new.address) {
            let text = format!(
                "{}: {} took over from {}.",
                new.name, new.address, old.address
            );
            changes.push(Change::new("failover", text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_events_are_kept() {
        let mut timeline = Timeline::default();
        let newest = EVENTS_MAX as i64 + 10;
        for second in 1..=newest {
            timeline.add(Change::new("full sync", "text"), None, second);
        }
        let times = Vec::from_iter(timeline.events.iter().map(|event| event.first_s));
        assert_eq!(times, Vec::from_iter((11..=newest).rev()));
    }
}
