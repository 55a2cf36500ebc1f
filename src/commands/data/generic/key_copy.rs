//! The keys of a MIGRATE: serializes their values as RESTORE requests, and deletes them once the other server has stored them.
//!
//! Other requests run meanwhile, so the keys are claimed first: their clients are not redirected, and another MIGRATE of them waits.
//! A key that has changed is sent again, and one that was deleted is deleted on the other server. One that keeps changing would
//! never be moved, so from the third try on the core keeps its shards until the other server has answered, as Redis does with the
//! whole server at each try. In lossless mode it stops the writers instead. In EXEC the shards are held anyway.
//!
//! Hashes in which fields expire go in the form of Redis 7.4 first, and again in that of Valkey 9.0 if the other server does not
//! read it.
//!
//! A large value is copied in pieces, one in each turn of the core, while its key is watched. If the key changes, copying
//! starts again, from the third time on without a break. The pieces are sent when all are there, since the value's length comes
//! first.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use slotwise_cluster::SlotMap;
use slotwise_cluster::node_id::NodeId;
use slotwise_dispatch::client::Migration;
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Caller, Key, write_parts};
use slotwise_foundation::resp::{ErrorReply, Reply, write_command};
use slotwise_foundation::structures::entry::Payload;
use slotwise_shard::held::{Held, shard_for};
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::watch::WatchToken;
use slotwise_store::keyspace::{KeyEntry, Peer, Value, series_in};
use slotwise_store::persistence::rdb::{self, Dialect, Dumping};

/// Requests are sent in pieces of about this many bytes.
pub const PIECE_BYTES: usize = 64 * 1024;
/// Tries after which the keys are kept from changing until the other server has answered.
pub const TRIES_UNLOCKED: u32 = 2;

/// How a server begins that does not know the version of a payload.
const UNREAD: &[u8] = b"-ERR DUMP payload version";
/// The reply of a server that cannot decode a value, for example because it lacks its type.
const UNDECODED: &[u8] = b"-ERR Bad data format";

/// The keys of a running MIGRATE.
pub struct KeyCopy {
    what: Migration,
    is_in_exec: bool,
    /// Whether the MIGRATE began on a primary, and not on a writable replica.
    was_primary: bool,
    /// This node, if the target shall refuse the requests once it has lost their slot.
    source: Option<NodeId>,
    /// The fencing token to send with `source`. In a cluster, all keys are on one shard.
    fencing_token: i64,
    has_claimed: bool,
    /// The claimed keys, each with whether the other server has stored a copy. With an intent, whether it may have.
    claimed: HashMap<Box<[u8]>, bool>,
    /// The other server has refused a RESTORE for lack of memory.
    is_target_full: bool,
    /// The sent keys whose request is preceded by ASKING.
    asking: HashSet<Box<[u8]>>,
    /// Keys that were sent, each with the token that tells whether it has changed since.
    sent: Vec<(Box<[u8]>, Arc<WatchToken>)>,
    /// Requests for those keys, to be sent.
    out: Vec<Vec<u8>>,
    /// A large value that is partly copied.
    copying: Option<Box<Copying>>,
    /// How often such a value has changed while it was copied.
    restarts: u32,
    tries: u32,
    /// The form that the other server reads, as far as is known.
    dialect: Dialect,
    /// The link broke before the first reply, and another one was tried.
    retried: bool,
    /// The error to reply with.
    error: Option<ErrorReply>,
}

/// A large value that is copied in pieces.
struct Copying {
    name: Box<[u8]>,
    token: Arc<WatchToken>,
    dumping: Dumping,
    pieces: Vec<Vec<u8>>,
}

/// What a MIGRATE needs next.
pub enum Progress {
    /// Another try later: a key is claimed by another MIGRATE, or writes are paused.
    Waiting,
    /// Another turn, in which a large value is copied further.
    Copying,
    /// These requests have to be sent, and this many reply lines read.
    Send(Vec<Vec<u8>>, usize),
    /// Nothing; this is its reply.
    Done(Result<&'static str, ErrorReply>),
}

/// The other server's replies to the requests that were sent together.
pub struct Answer {
    /// One line for each request, as far as they came.
    pub lines: Vec<Vec<u8>>,
    /// Why the others are missing.
    pub failure: Option<Failure>,
}

/// Why a link has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No connection could be made.
    Connect,
    /// Sending failed.
    Write,
    /// Receiving failed.
    Read,
    /// The replies did not come in time.
    Timeout,
}

impl KeyCopy {
    /// Begins a MIGRATE.
    pub fn new(
        what: Migration,
        is_in_exec: bool,
        is_primary: bool,
        source: Option<NodeId>,
    ) -> Self {
        KeyCopy {
            what,
            is_in_exec,
            was_primary: is_primary,
            source,
            fencing_token: 0,
            has_claimed: false,
            is_target_full: false,
            asking: HashSet::new(),
            claimed: HashMap::new(),
            sent: Vec::new(),
            out: Vec::new(),
            copying: None,
            restarts: 0,
            tries: 0,
            dialect: Dialect::Redis,
            retried: false,
            error: None,
        }
    }

    /// The target and the options.
    pub fn request(&self) -> &Migration {
        &self.what
    }

    /// The keys whose shards the next call needs.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let all = self.what.keys.iter().chain(self.claimed.keys());
        all.map(|name| &name[..])
    }

    /// How often keys have been sent.
    pub fn tries(&self) -> u32 {
        self.tries
    }

    /// Copies the keys that have still to be sent.
    pub fn advance(&mut self, caller: &Caller, held: &mut Held) -> Progress {
        self.was_primary |= held.iter().any(|shard| !shard.is_replica);
        if held.iter().any(|shard| self.is_demoted(shard)) {
            return self.finish(held, Err(ErrorReply::READONLY));
        }
        if self.is_in_exec && self.source.is_some() {
            return Progress::Done(Err(ErrorReply::MIGRATE_IN_MULTI));
        }
        if !self.has_claimed && !self.claim_keys(caller, held) {
            return match self.is_in_exec {
                true => Progress::Done(Err(ErrorReply::KEY_IS_MIGRATING)),
                false => Progress::Waiting,
            };
        }
        if !self.copy_keys(held) {
            return Progress::Copying;
        }
        if self.sent.is_empty() {
            let has_sent = self.tries > 0 || self.retried;
            let status = if has_sent { "OK" } else { "NOKEY" };
            let outcome = self.error.take().map_or(Ok(status), Err);
            return self.finish(held, outcome);
        }
        self.tries += 1;
        let lines = self.lines_before() + self.sent.len() + self.asking.len();
        Progress::Send(std::mem::take(&mut self.out), lines)
    }

    /// Whether the server has become a replica, whose keys only its primary may delete.
    fn is_demoted(&self, shard: &Shard) -> bool {
        self.was_primary && shard.is_replica
    }

    /// Whether a key has an intent while its copy may be on the other server. Redis and Valkey replicas cannot apply one.
    fn leaves_intent(&self, shard: &Shard, name: &[u8]) -> bool {
        let is_supported = |map: &SlotMap| map.is_migrating(key_slot(name)) && !map.is_mixed();
        // The keys of a split slot cannot change, so their copies stay current.
        self.source.is_some() && !shard.is_split(key_slot(name))
            || !self.what.copy && shard.slot_map.as_deref().is_some_and(is_supported)
    }

    /// Claims the keys that exist or have an intent, and drops the others. If another MIGRATE has one, it claims none, which avoids deadlocks.
    fn claim_keys(&mut self, caller: &Caller, held: &mut Held) -> bool {
        let mut names = self.what.keys.iter();
        if names.any(|name| shard_for(held, name).is_some_and(|it| it.claimed.contains(name))) {
            return false;
        }
        self.has_claimed = true;
        held.iter_mut()
            .for_each(|shard| shard.end_obsolete_intents());
        let mut keys = std::mem::take(&mut self.what.keys);
        keys.retain(|name| {
            let Some(shard) = shard_for(held, name) else {
                return false;
            };
            let was_interrupted = !self.what.copy && shard.has_intent(name);
            let exists = shard.read(caller, &Key::new(name)).is_some();
            if !(exists || was_interrupted) || !shard.claimed.insert(name.clone()) {
                return false;
            }
            if self.leaves_intent(shard, name) {
                shard.set_intent(name, true);
            }
            if was_interrupted {
                shard.migration_fence.advance(shard.now);
            }
            self.claimed.insert(name.clone(), was_interrupted);
            true
        });
        self.what.keys = keys;
        true
    }

    /// Removes the remaining watches and claims. Only keys that may have been copied have an intent afterwards.
    fn finish(&mut self, held: &mut Held, outcome: Result<&'static str, ErrorReply>) -> Progress {
        let copying = self.copying.take().map(|it| (it.name, it.token));
        for (name, token) in self.sent.drain(..).chain(copying) {
            let shard = shard_for(held, &name).expect("watched keys are claimed");
            shard.watched.remove(self.what.db as usize, &name, &token);
        }
        for (name, is_copied) in std::mem::take(&mut self.claimed) {
            let shard = shard_for(held, &name).expect("the shards of all claimed keys are held");
            shard.release_claim(&name);
            if self.leaves_intent(shard, &name) && !shard.is_replica {
                shard.set_intent(&name, is_copied);
            }
        }
        Progress::Done(outcome)
    }

    /// Copies the values of the keys, and watches them. False if copying continues in the next turn.
    fn copy_keys(&mut self, held: &mut Held) -> bool {
        let db = self.what.db as usize;
        loop {
            if !self.continue_copy(held) {
                return false;
            }
            let Some(name) = self.what.keys.pop_front() else {
                return true;
            };
            let key = Key::new(&name);
            let Some(shard) = shard_for(held, key.bytes) else {
                continue;
            };
            self.fencing_token = shard.migration_fence.token();
            let (now, compress) = (shard.now, shard.config.rdbcompression);
            let restore = restore_command(&shard.config);
            let token =
                Arc::new(WatchToken::strict().postponing_expiry(self.tries >= TRIES_UNLOCKED));
            if !self.what.copy {
                shard.drop_ended_links(&key);
            }
            let Some(entry) = shard.peek(db, &key) else {
                // A key that has vanished with its slot was not deleted by a client.
                let has_slot = shard
                    .slot_map
                    .as_ref()
                    .is_none_or(|map| map.is_here(key.slot));
                if has_slot && self.claimed[&name] {
                    self.write_deletion(restore, &name);
                    shard.watched.add(db, &name, &token);
                    self.sent.push((name, token));
                }
                continue;
            };
            if let Err(error) = entry.loaded() {
                self.error.get_or_insert(error);
                continue;
            }
            if let Some(dumping) = Dumping::begin(&entry.payload(), compress, self.dialect) {
                shard.watched.add(db, &name, &token);
                self.copying = Some(Box::new(Copying {
                    name,
                    token,
                    dumping,
                    pieces: Vec::new(),
                }));
                continue;
            }
            let left = time_left(entry.expire_at(), now);
            let payload = rdb::dump_for(&entry.payload(), compress, self.dialect);
            self.write_restore([restore, &name, left.as_bytes()], vec![payload], &[]);
            shard.watched.add(db, &name, &token);
            self.sent.push((name, token));
        }
    }

    /// Continues with a large value if one is being copied: one piece of it, or all if it keeps changing, or in EXEC. False if the
    /// copy is not complete.
    fn continue_copy(&mut self, held: &mut Held) -> bool {
        let Some(mut copying) = self.copying.take() else {
            return true;
        };
        let db = self.what.db as usize;
        let key = Key::new(&copying.name);
        let Some(shard) = shard_for(held, key.bytes) else {
            return true;
        };
        let is_incremental =
            !self.is_in_exec && self.tries < TRIES_UNLOCKED && self.restarts < TRIES_UNLOCKED;
        let (now, restore) = (shard.now, restore_command(&shard.config));
        let entry = match copying.token.is_broken() {
            true => None,
            false => shard.peek(db, &key).and_then(|it| it.loaded().ok()),
        };
        let Some(entry) = entry else {
            // The key has changed or was deleted: copy whatever it is now from the beginning.
            shard.watched.remove(db, &copying.name, &copying.token);
            self.restarts += 1;
            self.what.keys.push_back(copying.name);
            return true;
        };
        let left = time_left(entry.expire_at(), now);
        loop {
            let is_done = copying.dumping.go_on(&entry.payload());
            copying.pieces.push(copying.dumping.take());
            if is_done {
                break;
            }
            if is_incremental {
                self.copying = Some(copying);
                return false;
            }
        }
        let Copying {
            name,
            token,
            pieces,
            ..
        } = *copying;
        self.write_restore([restore, &name, left.as_bytes()], pieces, &[]);
        self.sent.push((name, token));
        true
    }

    /// Appends a request that deletes a key. Restoring an expired value is preferred: DEL needs another permission.
    fn write_deletion(&mut self, restore: &[u8], name: &[u8]) {
        if self.is_target_full {
            write_command(self.last_piece(), &[b"ASKING"]);
            write_command(self.last_piece(), &[b"DEL", name]);
            self.asking.insert(name.into());
        } else {
            let payload = rdb::dump(&Payload::Int(0), false);
            self.write_restore([restore, name, b"1"], vec![payload], &[b"ABSTTL"]);
        }
    }

    /// Appends a request. `head` is the command, the key and its TTL.
    fn write_restore(&mut self, head: [&[u8]; 3], payload: Vec<Vec<u8>>, options: &[&[u8]]) {
        let (source, token) = (self.source, format_i64(self.fencing_token));
        let mut options = options.to_vec();
        if self.what.replace || self.claimed[head[1]] {
            options.push(b"REPLACE");
        }
        if let Some(id) = &source {
            options.extend([b"SOURCE", id.as_bytes(), &token]);
        }
        let length: usize = payload.iter().map(Vec::len).sum();
        let out = self.last_piece();
        write_parts(out, head.len() + 1 + options.len(), head.into_iter());
        out.extend_from_slice(format!("${length}\r\n").as_bytes());
        match &payload[..] {
            [piece] if length < PIECE_BYTES => out.extend_from_slice(piece),
            _ => self.out.extend(payload),
        }
        let out = self.last_piece();
        out.extend_from_slice(b"\r\n");
        for option in options {
            Reply::new(out, false).bulk(option);
        }
    }

    /// Handles the other server's replies: deletes the keys that it has stored, and sends those again that have changed since.
    pub fn take_answer(&mut self, answer: Answer, held: &mut Held) {
        let db = self.what.db as usize;
        let Answer { lines, failure } = answer;
        // The other server may have closed an idle link.
        let was_closed =
            lines.is_empty() && matches!(failure, Some(Failure::Read | Failure::Write));
        let tries_again = was_closed && !std::mem::replace(&mut self.retried, true);
        self.tries -= u32::from(tries_again);
        let before = lines.len().min(self.lines_before());
        let refused = |line: &&Vec<u8>| line.first() == Some(&b'-');
        let refusal = lines[..before].iter().find(refused).cloned();
        let mut of_keys = lines[before..].iter();
        let mut first_error = refusal.clone();
        let may_ask_again = self.dialect == Dialect::Redis;
        // DEL cannot be fenced. With an intent, the deletion waits until the target has memory.
        let may_use_del = !self.is_target_full && self.source.is_none();
        let broken = self.sent.iter().filter(|(_, token)| token.is_broken());
        let changed: HashSet<Box<[u8]>> = broken.map(|(name, _)| name.clone()).collect();
        for (name, token) in std::mem::take(&mut self.sent) {
            let key = Key::new(&name);
            let Some(shard) = shard_for(held, key.bytes) else {
                continue;
            };
            shard.watched.remove(db, &name, &token);
            let line = of_keys.nth(self.asking.remove(&name).into());
            let may_be_stored = line.map_or(failure != Some(Failure::Connect), |it| !refused(&it));
            if may_be_stored && self.leaves_intent(shard, &name) {
                self.claimed.insert(name.clone(), true);
            }
            let superseding = line.and_then(|line| ErrorReply::superseding_token(line));
            if let Some(reported) = superseding {
                shard.migration_fence.catch_up(reported);
            }
            match line {
                None if tries_again => {
                    shard.migration_fence.advance(shard.now);
                    self.what.keys.push_back(name);
                }
                None => {}
                Some(_) if superseding.is_some() && self.tries <= TRIES_UNLOCKED => {
                    self.what.keys.push_back(name)
                }
                Some(line) if may_ask_again && line.starts_with(UNREAD) => {
                    self.dialect = Dialect::Valkey;
                    self.what.keys.push_back(name);
                }
                Some(line) if line.starts_with(b"-OOM") && self.claimed[&name] && may_use_del => {
                    self.is_target_full = true;
                    self.what.keys.push_back(name);
                }
                Some(line) if line.first() == Some(&b'-') => {
                    let value = shard
                        .keyspace
                        .find(db, &key)
                        .and_then(KeyEntry::boxed_in_memory);
                    first_error.get_or_insert_with(|| explained(line, value));
                }
                Some(_) if refusal.is_some() || self.what.copy || self.is_demoted(shard) => {}
                Some(_) if token.is_broken() || compacts_into(shard, db, &key, &changed) => {
                    self.claimed.insert(name.clone(), true);
                    self.what.keys.push_back(name);
                }
                Some(_) => {
                    self.claimed.remove(&name);
                    shard.release_claim(&name);
                    shard.set_intent(&name, false);
                    shard.note_moved_key(&key);
                    if shard.delete(db, &key) {
                        shard.changed(db, &key, Class::Generic, "del");
                        shard.effects.count(1);
                        shard.effects.record_aside(db, &[b"DEL", &name]);
                    }
                }
            }
        }
        // The refusal of one key does not stop the others, whose outdated copies would remain.
        let failure = failure.filter(|_| !tries_again);
        if failure.is_some() {
            self.what.keys.clear();
        }
        let error = match (first_error, failure) {
            (Some(line), _) => Some(ErrorReply::target_replied(&line[1..])),
            (None, None) => None,
            (None, Some(Failure::Connect)) => Some(ErrorReply::MIGRATE_CONNECT),
            (None, Some(Failure::Write)) => Some(ErrorReply::MIGRATE_WRITE),
            (None, Some(Failure::Read | Failure::Timeout)) => Some(ErrorReply::MIGRATE_READ),
        };
        self.error = self.error.take().or(error);
    }

    /// The piece to which the next request is appended.
    fn last_piece(&mut self) -> &mut Vec<u8> {
        let is_full = self.out.last().is_none_or(|last| last.len() >= PIECE_BYTES);
        if is_full {
            self.out.push(Vec::new());
        }
        self.out.last_mut().expect("there is one now")
    }

    /// Number of requests that are answered before those for keys: AUTH, SELECT.
    fn lines_before(&self) -> usize {
        1 + usize::from(!self.what.auth.is_empty())
    }
}

/// Whether a key is the source of a compaction rule for one of the `changed` keys. It must not move before these have been sent again,
/// or the other server would write buckets to copies that are about to be replaced.
fn compacts_into(shard: &Shard, db: usize, key: &Key<'_>, changed: &HashSet<Box<[u8]>>) -> bool {
    let series = shard.keyspace.find(db, key).and_then(series_in);
    let mut rules = series.into_iter().flat_map(|series| series.rules());
    rules.any(|rule| changed.contains(rule.destination.target()))
}

/// The target's error, with its likely cause if it could not decode a module type.
fn explained(line: &[u8], value: Option<&Value>) -> Vec<u8> {
    let value = value.filter(|_| line.starts_with(UNDECODED));
    match value.and_then(|value| value.unsupported_by(&Peer::default())) {
        Some(needs) => [line.trim_ascii_end(), b" (", needs.as_bytes(), b")"].concat(),
        None => line.to_vec(),
    }
}

/// Milliseconds until a key expires, in the form of RESTORE.
fn time_left(expire_at: Option<i64>, now: i64) -> String {
    expire_at.map_or(0, |at| (at - now).max(1)).to_string()
}

/// RESTORE, or its form for a cluster node that is still importing the slot.
fn restore_command(config: &Config) -> &'static [u8] {
    match config.cluster_enabled {
        true => b"RESTORE-ASKING",
        false => b"RESTORE",
    }
}
