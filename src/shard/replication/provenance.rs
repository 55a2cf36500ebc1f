//! Decides whether a full sync may destroy data that only the replica still has.
//!
//! A new replication ID does not tell: a primary also takes one when it restarts from a complete AOF. Neither does a comparison of the
//! data, because clients write as soon as the primary is back. So the replica asks where the primary's data come from, which is
//! their *provenance*. Slotwise answers `REPLCONF capa provenance`, which every replica may send. Other servers are asked for INFO.
//!
//! A needless safety copy costs a file and a warning, while a missing one costs the data. So doubt counts as a loss.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;

use super::Replid;
use crate::ServerState;

/// The capability by which a replica asks.
pub const CAPABILITY: &[u8] = b"provenance";
/// The beginning of Slotwise's reply. Fields of the form `name:value` follow, separated by spaces.
const STATUS: &str = "OK provenance";

/// The most bytes that the handshakes of a few replicas add to `total_net_input_bytes`.
const HANDSHAKE_BYTES: u64 = 2048;

/// Who has chosen the primary of a replica's next sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChosenBy {
    /// It is the primary that the replica had before, or the one that it was started with.
    #[default]
    Nobody,
    /// An operator, who thereby asks for its data.
    Operator,
    /// A Sentinel or the cluster. A failover may drop the last writes, which is no reason for a safety copy.
    Failover,
}

/// What a replica knows about the origin of its own data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lineage {
    /// Who has chosen its primary since its link was last up.
    pub chosen_by: ChosenBy,
    /// The history that it has last followed.
    pub history: Option<Replid>,
    /// An offset of that history after which the data did not change. PINGs and messages advance the replica's own offset beyond it.
    pub changed_until: Option<u64>,
    /// An earlier history and such an offset of it, if the replica has changed histories since its data last changed.
    pub unchanged_since: Option<(Replid, u64)>,
    /// When its link last came up, in milliseconds on the steady clock.
    pub linked_ms: Option<i64>,
}

/// The data that a full sync is about to replace.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaData {
    /// Their origin.
    pub lineage: Lineage,
    /// The number of keys.
    pub keys: u64,
    /// How many of them have no TTL. The others may have expired on the primary.
    pub persistent_keys: u64,
}

/// Where a primary's data come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// It is itself a replica, so its own files say nothing about its data.
    is_replica: bool,
    /// The history that it continues, and the first offset of it that it lacks.
    previous: Option<(Replid, u64)>,
    /// Histories that it has left without losing data.
    superseded: Vec<Replid>,
    /// Its uptime, for a server that does not list such histories.
    uptime_s: Option<u64>,
    /// It started from an AOF that should have all acknowledged writes.
    has_complete_aof: bool,
    /// The number of keys with which it started.
    startup_keys: u64,
    /// The number of keys that it has now.
    keys: u64,
}

/// The status with which this server replies to [`CAPABILITY`].
pub fn status(server: &ServerState) -> String {
    let replication = &server.replication;
    let persistence = &server.persistence;
    let role = match replication.is_replica.load(Relaxed) {
        true => "slave",
        false => "master",
    };
    let superseded = replication.superseded();
    let superseded: Vec<String> = superseded.iter().map(Replid::to_string).collect();
    let mut status = format!(
        "{STATUS} role:{role} complete_aof:{} startup_keys:{} keys:{} superseded:{}",
        u8::from(persistence.started_from_complete_aof.load(Relaxed)),
        persistence.startup_keys(),
        server.observatory.keys(),
        superseded.join(",")
    );
    let report = replication.last_report();
    if let Some((id, until)) = report.and_then(|report| report.history.previous) {
        status.push_str(&format!(" master_replid2:{id} second_repl_offset:{until}"));
    }
    status
}

/// The fields of such a status, or of INFO.
struct Fields<'a>(HashMap<&'a str, &'a str>);

impl<'a> Fields<'a> {
    fn parse(text: &'a str) -> Self {
        let words = text.split_whitespace();
        Fields(words.filter_map(|word| word.split_once(':')).collect())
    }

    fn text(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    /// A missing field counts as zero.
    fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// The part of a provenance for which both kinds of reply have the same fields.
    fn history(&self) -> Provenance {
        let previous = Replid::parse(self.text("master_replid2").as_bytes());
        Provenance {
            is_replica: self.text("role") != "master",
            previous: previous.zip(self.text("second_repl_offset").parse().ok()),
            ..Provenance::default()
        }
    }

    /// The keys of all databases in INFO.
    fn keys(&self) -> u64 {
        let count = |value: &&str| -> Option<u64> {
            value.strip_prefix("keys=")?.split(',').next()?.parse().ok()
        };
        self.0.values().filter_map(count).sum()
    }
}

impl Provenance {
    /// The number of keys with which the primary started.
    pub fn startup_keys(&self) -> u64 {
        self.startup_keys
    }

    /// Parses the status of a Slotwise primary. `None` for the plain OK of another server.
    pub fn of_status(status: &str) -> Option<Self> {
        let fields = Fields::parse(status.strip_prefix(STATUS)?);
        let superseded = fields.text("superseded").split(',');
        Some(Provenance {
            superseded: superseded
                .filter_map(|id| Replid::parse(id.as_bytes()))
                .collect(),
            has_complete_aof: fields.number("complete_aof") == 1,
            startup_keys: fields.number("startup_keys"),
            keys: fields.number("keys"),
            ..fields.history()
        })
    }

    /// Estimates the provenance from INFO, which does not say what a server has loaded from its AOF.
    pub fn of_info(info: &str) -> Self {
        let fields = Fields::parse(info);
        let has_aof = fields.number("aof_enabled") == 1;
        let keys = fields.keys();
        let removed = ["expired_keys", "evicted_keys", "rdb_last_load_keys_expired"];
        let removed: u64 = removed.iter().map(|name| fields.number(name)).sum();
        // Without keys in the AOF's base, the requests since startup may explain the whole AOF. A record can be longer than its request.
        let received = fields.number("total_net_input_bytes");
        let may_have_begun_empty = fields.number("rdb_last_load_keys_loaded") == 0
            && fields.number("aof_current_size") <= 2 * received.saturating_sub(HANDSHAKE_BYTES);
        Provenance {
            uptime_s: Some(fields.number("uptime_in_seconds")),
            has_complete_aof: has_aof && !may_have_begun_empty,
            startup_keys: keys + removed,
            keys,
            ..fields.history()
        }
    }
}

impl ReplicaData {
    /// Whether a full sync at `position` may lack some of these data. `ask` fetches the primary's provenance, if that is needed.
    pub fn may_be_lost(
        &self,
        position: Option<(Replid, u64)>,
        now_ms: i64,
        ask: impl FnOnce() -> Option<Provenance>,
    ) -> bool {
        let lineage = &self.lineage;
        let is_same_history = position.is_some_and(|(id, _)| Some(id) == lineage.history);
        if self.keys == 0 || lineage.chosen_by == ChosenBy::Operator || is_same_history {
            return false;
        }
        let history = lineage.history;
        let Some(history) = history.filter(|_| lineage.chosen_by == ChosenBy::Nobody) else {
            // The two histories are not expected to match, so only a loss of most keys shows.
            return ask().is_some_and(|primary| self.exceed(2 * primary.keys));
        };
        let Some(primary) = ask() else {
            return true;
        };
        // The primary has restarted from the same snapshot again.
        if let Some((id, first_missing)) = primary.previous
            && lineage
                .unchanged_since
                .is_some_and(|(earlier, until)| earlier == id && until < first_missing)
        {
            return false;
        }
        let is_superseded = primary.superseded.contains(&history);
        if let Some((_, first_missing)) = primary.previous.filter(|(id, _)| *id == history) {
            return match lineage.changed_until {
                Some(changed_until) => first_missing <= changed_until,
                // The replica has restarted from its AOF. The primary has been promoted, or has restarted from a snapshot.
                None => !is_superseded && self.exceed(primary.startup_keys),
            };
        }
        if is_superseded {
            return false;
        }
        if primary.is_replica {
            return true;
        }
        let offset = position.map_or(0, |(_, offset)| offset);
        if self.has_kept_running(&primary, offset, now_ms) {
            return false;
        }
        !primary.has_complete_aof || self.exceed(primary.startup_keys)
    }

    /// Whether these data have more keys than `keys`, apart from those that may have expired, or more than twice as many in all.
    fn exceed(&self, keys: u64) -> bool {
        keys < self.persistent_keys || 2 * keys < self.keys
    }

    /// Whether the primary is the process that this replica has followed. It takes a new ID when it frees its backlog.
    fn has_kept_running(&self, primary: &Provenance, offset: u64, now_ms: i64) -> bool {
        let linked_s = self.lineage.linked_ms.map(|ms| (now_ms - ms) as u64 / 1000);
        let is_older = (primary.uptime_s.zip(linked_s))
            .is_some_and(|(uptime_s, linked_s)| uptime_s >= linked_s);
        let continues = |changed_until| (1..=offset).contains(&changed_until);
        is_older && self.lineage.changed_until.is_some_and(continues)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(digit: u8) -> Replid {
        Replid::parse(&[digit; 40]).unwrap()
    }

    /// A replica with 100 keys, which history `a` last changed at offset 500. Its link came up a minute ago.
    fn replica() -> ReplicaData {
        let lineage = Lineage {
            chosen_by: ChosenBy::Nobody,
            history: Some(id(b'a')),
            changed_until: Some(500),
            unchanged_since: None,
            linked_ms: Some(0),
        };
        ReplicaData {
            lineage,
            keys: 100,
            persistent_keys: 80,
        }
    }

    fn loses(replica: ReplicaData, fields: &str) -> bool {
        let primary = Provenance::of_status(&format!("{STATUS} role:master {fields}"));
        replica.may_be_lost(Some((id(b'b'), 0)), 60_000, || primary)
    }

    #[test]
    fn a_snapshot_must_have_the_last_change() {
        let from = |offset| format!("master_replid2:{} second_repl_offset:{offset}", id(b'a'));
        assert!(loses(replica(), &from(500)));
        assert!(!loses(replica(), &from(501)));
        assert!(loses(replica(), "startup_keys:100 keys:100"));
    }

    #[test]
    fn an_aof_must_be_complete_and_have_the_keys_without_a_ttl() {
        assert!(!loses(replica(), "complete_aof:1 startup_keys:80 keys:1"));
        assert!(loses(replica(), "complete_aof:1 startup_keys:79 keys:900"));
        assert!(loses(replica(), "complete_aof:0 startup_keys:100 keys:100"));
    }

    #[test]
    fn a_failover_must_lose_most_keys() {
        let mut replica = replica();
        replica.lineage.chosen_by = ChosenBy::Failover;
        assert!(!loses(replica, "keys:40"));
        assert!(loses(replica, "keys:39"));
    }

    #[test]
    fn the_primary_is_not_asked_without_need() {
        let unasked = || panic!("the primary was asked");
        assert!(!replica().may_be_lost(Some((id(b'a'), 900)), 0, unasked));
        let mut replica = replica();
        replica.lineage.chosen_by = ChosenBy::Operator;
        assert!(!replica.may_be_lost(Some((id(b'b'), 0)), 0, unasked));
    }

    #[test]
    fn info_tells_a_restart_from_a_freed_backlog() {
        let loses = |uptime_s, offset| {
            let info = format!(
                "role:master\r\nuptime_in_seconds:{uptime_s}\r\ndb0:keys=100,expires=0\r\n"
            );
            let ask = || Some(Provenance::of_info(&info));
            replica().may_be_lost(Some((id(b'b'), offset)), 60_000, ask)
        };
        assert!(!loses(60, 500));
        assert!(loses(5, 900) && loses(60, 499));
    }
}
