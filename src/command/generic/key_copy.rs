//! The keys of a MIGRATE: serializes their values as RESTORE requests, and deletes them once the other server has stored them.
//!
//! A key that has changed is sent again. One that keeps changing would never be moved, so from the third try on the core keeps
//! its shards until the other server has answered, as Redis does with the whole server at each try. In EXEC the shards are held
//! anyway.
//!
//! Hashes in which fields expire go in the form of Redis 7.4 first, and again in that of Valkey 9.0 if the other server does not
//! read it.
//!
//! A large value is copied in pieces, one in each turn of the core, while its key is watched. If the key changes, copying
//! starts again, from the third time on without a break. The pieces are sent when all are there, since the value's length comes
//! first.

use std::sync::Arc;

use crate::command::client::Migration;
use crate::config::Config;
use crate::keyspace::watch::WatchToken;
use crate::keyspace::{KeyEntry, Peer, Value};
use crate::persistence::rdb::{self, Dialect, Dumping};
use crate::resp::request::{Caller, Key, write_parts};
use crate::resp::{ErrorReply, write_command};
use crate::shard::Class;
use crate::shard::held::{Held, shard_for};

/// Requests are sent in pieces of about this many bytes.
pub const PIECE_BYTES: usize = 64 * 1024;
/// Tries after which the core keeps the shards until the other server has answered.
const TRIES_UNLOCKED: u32 = 2;

/// How a server begins that does not know the version of a payload.
const UNREAD: &[u8] = b"-ERR DUMP payload version";
/// The reply of a server that cannot decode a value, for example because it lacks its type.
const UNDECODED: &[u8] = b"-ERR Bad data format";

/// The keys of a running MIGRATE.
pub struct KeyCopy {
    what: Migration,
    is_in_exec: bool,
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
    pub fn new(what: Migration, is_in_exec: bool) -> Self {
        KeyCopy {
            what,
            is_in_exec,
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
        let sent = self.sent.iter().map(|(name, _)| name);
        let copied = self.copying.iter().map(|copying| &copying.name);
        let all = self.what.keys.iter().chain(sent).chain(copied);
        all.map(|name| &name[..])
    }

    /// Whether the shards stay locked until the other server has answered.
    pub fn keeps_shards(&self) -> bool {
        self.is_in_exec || self.tries > TRIES_UNLOCKED
    }

    /// Copies the keys that have still to be sent.
    pub fn advance(&mut self, caller: &Caller, held: &mut Held) -> Progress {
        if let Some(error) = self.error.take() {
            return Progress::Done(Err(error));
        }
        if !self.copy_keys(caller, held) {
            return Progress::Copying;
        }
        if self.sent.is_empty() {
            let has_sent = self.tries > 0 || self.retried;
            return Progress::Done(Ok(if has_sent { "OK" } else { "NOKEY" }));
        }
        self.tries += 1;
        let lines = self.lines_before() + self.sent.len();
        Progress::Send(std::mem::take(&mut self.out), lines)
    }

    /// Copies the values of the keys that exist, and watches them. False if copying continues in the next turn.
    fn copy_keys(&mut self, caller: &Caller, held: &mut Held) -> bool {
        let (db, replaces) = (self.what.db as usize, self.what.replace || self.tries > 0);
        loop {
            if !self.continue_copy(held, caller, replaces) {
                return false;
            }
            let Some(name) = self.what.keys.pop_front() else {
                return true;
            };
            let key = Key::new(&name);
            let Some(shard) = shard_for(held, key.bytes) else {
                continue;
            };
            let (now, compress) = (shard.now, shard.config.rdbcompression);
            let restore = restore_command(&shard.config);
            let Some(entry) = shard.read(caller, &key) else {
                continue;
            };
            let token = Arc::new(WatchToken::strict());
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
            let mut words: Vec<&[u8]> = vec![restore, &name, left.as_bytes(), &payload];
            if replaces {
                words.push(b"REPLACE");
            }
            write_command(self.last_piece(), &words);
            shard.watched.add(db, &name, &token);
            self.sent.push((name, token));
        }
    }

    /// Continues with a large value if one is being copied: one piece of it, or all if the shards are kept anyway. False if the
    /// copy is not complete.
    fn continue_copy(&mut self, held: &mut Held, caller: &Caller, replaces: bool) -> bool {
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
            false => shard.peek(caller.db as usize, &key),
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
        let length: usize = pieces.iter().map(Vec::len).sum();
        let words: [&[u8]; 3] = [restore, &name, left.as_bytes()];
        let out = self.last_piece();
        let count = words.len() + 1 + usize::from(replaces);
        write_parts(out, count, words.into_iter());
        out.extend_from_slice(format!("${length}\r\n").as_bytes());
        self.out.extend(pieces);
        let out = self.last_piece();
        out.extend_from_slice(b"\r\n");
        if replaces {
            out.extend_from_slice(b"$7\r\nREPLACE\r\n");
        }
        self.sent.push((name, token));
        true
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
        for (name, token) in std::mem::take(&mut self.sent) {
            let key = Key::new(&name);
            let Some(shard) = shard_for(held, key.bytes) else {
                continue;
            };
            shard.watched.remove(db, &name, &token);
            match of_keys.next() {
                None if tries_again => self.what.keys.push_back(name),
                None => {}
                Some(line) if may_ask_again && line.starts_with(UNREAD) => {
                    self.dialect = Dialect::Valkey;
                    self.what.keys.push_back(name);
                }
                Some(line) if line.first() == Some(&b'-') => {
                    let value = shard.keyspace.find(db, &key).and_then(KeyEntry::boxed);
                    first_error.get_or_insert_with(|| explained(line, value));
                }
                Some(_) if refusal.is_some() || self.what.copy => {}
                Some(_) if token.is_broken() => self.what.keys.push_back(name),
                Some(_) if shard.delete(db, &key) => {
                    shard.changed(db, &key, Class::Generic, "del");
                    shard.effects.count(1);
                    shard.effects.record_aside(db, &[b"DEL", &name]);
                }
                Some(_) => {} // it has expired since it was copied
            }
        }
        self.error = match (first_error, failure.filter(|_| !tries_again)) {
            (Some(line), _) => Some(ErrorReply::target_replied(&line[1..])),
            (None, None) => None,
            (None, Some(Failure::Connect)) => Some(ErrorReply::MIGRATE_CONNECT),
            (None, Some(Failure::Write)) => Some(ErrorReply::MIGRATE_WRITE),
            (None, Some(Failure::Read | Failure::Timeout)) => Some(ErrorReply::MIGRATE_READ),
        };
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
