//! MIGRATE as a core performs it. Values are copied while the core holds the shards, sent while other requests run, and deleted
//! in another step, unless they have changed since they were copied.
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
//! `target_links.rs` has the connections to the other servers.

use std::collections::HashMap;
use std::sync::Arc;

use crate::command::client::Migration;
use crate::command::table::Registered;
use crate::config::Config;
use crate::keyspace::watch::WatchToken;
use crate::mesh::Place;
use crate::net::{Awaited, Connection};
use crate::persistence::rdb::{self, Dialect, Dumping};
use crate::resp::request::{Args, Caller, Key, OwnedArgs, write_parts};
use crate::resp::{ErrorReply, write_command};
use crate::shard::Class;
use crate::transaction::Owners;

use crate::engine::cluster::target_links::{Answer, Failure, PIECE_BYTES};
use crate::engine::context::{Context, Held, find_shard};
use crate::engine::core::Core;
use crate::engine::persistence::log::{begin_unit_on, end_unit_on};
use crate::engine::transaction::multi::Exec;
use crate::engine::transaction::pending::ShardsTask;

/// Tries after which the core keeps the shards until the other server has answered.
const TRIES_IN_PASSING: u32 = 2;

/// How a server begins that does not know the version of a payload.
const UNREAD: &[u8] = b"-ERR DUMP payload version";

/// How soon the next MIGRATE follows where a tool moves a slot, nanoseconds: on this machine or one beside it.
const SPIN_NS: u64 = 200_000;

/// Keeps the core awake after a MIGRATE. A tool that moves a slot sends the next MIGRATE as soon as it has the reply, thousands
/// of times, and most of that time is spent on falling asleep and waking up. So once one MIGRATE has followed another this
/// quickly, the core polls for the next one instead of sleeping, for no longer than that.
#[derive(Default)]
pub(crate) struct SpinAfterMigrate {
    /// Ticks until which the next MIGRATE would count as following quickly.
    soon: u64,
    /// Ticks until which the core stays awake.
    until: u64,
}

impl SpinAfterMigrate {
    /// A MIGRATE that began at `begun` has been answered.
    fn begin(&mut self, begun: u64, now: u64, length: u64) {
        let was_soon = begun < self.soon;
        self.soon = now + length;
        self.until = if was_soon { self.soon } else { 0 };
    }

    /// Stops, since the core has something else to wait for.
    fn end(&mut self) {
        self.until = 0;
    }

    /// Whether the core stays awake.
    #[inline]
    pub fn is_on(&self, now: u64) -> bool {
        now < self.until
    }
}

/// Keys on their way to other servers.
#[derive(Default)]
pub(crate) struct Migrations {
    /// Running MIGRATEs, by the index of the connection's place.
    under_way: HashMap<u32, Box<Migrating>>,
    /// Keeps the core awake for the next MIGRATE.
    spin: SpinAfterMigrate,
    /// Connections whose MIGRATE continues copying in the next turn.
    copying: Vec<Place>,
}

impl Migrations {
    /// Whether no MIGRATE is running.
    pub fn is_idle(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Whether a MIGRATE continues copying in the next turn.
    pub fn copies(&self) -> bool {
        !self.copying.is_empty()
    }

    /// Whether the core stays awake for the next MIGRATE. `now` is in ticks.
    #[inline]
    pub fn spins(&self, now: u64) -> bool {
        self.spin.is_on(now)
    }
}

/// A running MIGRATE.
pub(crate) struct Migrating {
    what: Migration,
    command: &'static Registered,
    args: OwnedArgs,
    /// Clock ticks when it began.
    begun: u64,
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
    /// What the other server has replied to the keys sent.
    answer: Option<Answer>,
    /// The error to reply with.
    error: Option<ErrorReply>,
    /// Shards that the core keeps until the other server has answered.
    held: Held,
    exec: Option<Box<Exec>>,
}

/// A large value that is copied in pieces.
struct Copying {
    name: Box<[u8]>,
    token: Arc<WatchToken>,
    dumping: Dumping,
    pieces: Vec<Vec<u8>>,
}

impl Core {
    /// MIGRATE: gathers the shards of its keys and copies the values.
    pub(crate) fn migrate(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        what: Migration,
        exec: Option<Box<Exec>>,
    ) {
        self.migrations.spin.end();
        let mut migrating = Box::new(Migrating {
            what,
            command,
            args: OwnedArgs::copy_of(args),
            begun: self.cx.clock.last(),
            sent: Vec::new(),
            out: Vec::new(),
            copying: None,
            restarts: 0,
            tries: 0,
            dialect: Dialect::Redis,
            retried: false,
            answer: None,
            error: None,
            held: Held::new(),
            exec,
        });
        match &mut migrating.exec {
            Some(exec) => {
                let held = std::mem::take(&mut exec.held);
                connection.state.wait_for(Awaited::Task);
                self.migrate_held(connection, migrating, held);
            }
            None => self.gather_for(connection, migrating),
        }
    }

    /// Gathers the shards of its keys.
    fn gather_for(&mut self, connection: &mut Connection, migrating: Box<Migrating>) {
        let mut owners = Owners::new();
        let sent = migrating.sent.iter().map(|(name, _)| name);
        let copied = migrating.copying.iter().map(|copying| &copying.name);
        for key in migrating.what.keys.iter().chain(sent).chain(copied) {
            self.cx.add_owner(&mut owners, key);
        }
        self.run_exclusive(connection, owners.to_vec(), ShardsTask::Migrate(migrating));
    }

    /// With the shards held: deletes the keys that have arrived, and copies those still to be sent. Returns `None` if the
    /// shards are kept.
    pub(crate) fn migrate_held(
        &mut self,
        connection: &mut Connection,
        mut migrating: Box<Migrating>,
        mut held: Held,
    ) -> Option<Held> {
        let is_first = migrating.tries == 0;
        if let Some(answer) = migrating.answer.take() {
            take_answer(&self.cx, &mut migrating, answer, &mut held);
        }
        let has_keys = !migrating.what.keys.is_empty() || migrating.copying.is_some();
        if migrating.error.is_none() && has_keys {
            if !copy_keys(&self.cx, connection, &mut migrating, &mut held) {
                // Other requests run before the next piece.
                connection.state.wait_for(Awaited::Task);
                self.migrations.copying.push(connection.place);
                self.migrations
                    .under_way
                    .insert(connection.place.index, migrating);
                return Some(held);
            }
            if !migrating.sent.is_empty() {
                migrating.tries += 1;
                connection.state.wait_for(Awaited::Task);
                let keeps = migrating.exec.is_some() || migrating.tries > TRIES_IN_PASSING;
                let (pieces, lines) = (
                    std::mem::take(&mut migrating.out),
                    migrating.lines_before() + migrating.sent.len(),
                );
                self.target_links.send_keys(
                    &mut self.cx,
                    &mut self.clients.connections,
                    connection.place,
                    &migrating.what,
                    pieces,
                    lines,
                );
                let given = if keeps {
                    self.aof.flush_all(&mut self.cx, &mut held);
                    migrating.held = held;
                    None
                } else {
                    Some(held)
                };
                self.migrations
                    .under_way
                    .insert(connection.place.index, migrating);
                return given;
            }
            if is_first {
                return self.end_migration(connection, migrating, held, "+NOKEY\r\n");
            }
        }
        self.end_migration(connection, migrating, held, "+OK\r\n")
    }

    /// Replies, and resumes the connection.
    fn end_migration(
        &mut self,
        connection: &mut Connection,
        migrating: Box<Migrating>,
        held: Held,
        reply: &str,
    ) -> Option<Held> {
        let Migrating {
            command,
            args,
            begun,
            error,
            exec,
            ..
        } = *migrating;
        let mut out = Vec::new();
        match &error {
            Some(error) => self.cx.failed(command, error, &mut out, 0),
            None => out.extend_from_slice(reply.as_bytes()),
        }
        self.command_log.ran_since(
            &mut self.cx,
            command,
            &args.args(connection.client.caller()),
            begun,
            0,
        );
        let length = self.cx.observatory.scale.ticks(SPIN_NS);
        self.migrations
            .spin
            .begin(begun, self.cx.clock.last(), length);
        match exec {
            Some(mut exec) => {
                exec.held = held;
                self.resume_exec(connection, exec, &out);
                None
            }
            None => {
                connection.state.end_wait(Awaited::Task);
                self.clients.finish_with(&mut self.cx, connection, &out);
                Some(held)
            }
        }
    }

    /// Continues the MIGRATEs that have their answer, and those that copy a large value.
    #[cold]
    pub(crate) fn continue_migrations(&mut self) {
        let answered = self
            .target_links
            .take_answers()
            .into_iter()
            .map(|(place, answer)| (place, Some(answer)));
        let copying = std::mem::take(&mut self.migrations.copying)
            .into_iter()
            .map(|place| (place, None));
        for (place, answer) in answered.chain(copying) {
            let migrating = self.migrations.under_way.remove(&place.index);
            let (Some(mut migrating), Some(mut connection)) =
                (migrating, self.clients.connections.take(place))
            else {
                unreachable!("a connection keeps its place until its MIGRATE has ended");
            };
            migrating.answer = answer;
            let held = std::mem::take(&mut migrating.held);
            if held.is_empty() {
                self.gather_for(&mut connection, migrating);
            } else if let Some(held) = self.migrate_held(&mut connection, migrating, held) {
                self.release_shards(held);
            }
            self.clients.put_back(&mut self.cx, connection);
        }
    }
}

/// Copies the values of the keys that exist, and watches them. False if copying continues in the next turn.
fn copy_keys(
    cx: &Context,
    connection: &Connection,
    migrating: &mut Migrating,
    held: &mut Held,
) -> bool {
    let caller = connection.client.caller();
    let (db, replaces) = (
        migrating.what.db as usize,
        migrating.what.replace || migrating.tries > 0,
    );
    loop {
        if !continue_copy(cx, migrating, held, &caller, replaces) {
            return false;
        }
        let Some(name) = migrating.next_key() else {
            return true;
        };
        let key = Key::new(&name);
        let owner = key.shard(cx.shards);
        let Some(shard) = find_shard(held, owner) else {
            continue;
        };
        let (now, compress) = (shard.now, shard.config.rdbcompression);
        let Some(entry) = shard.read(&caller, &key) else {
            continue;
        };
        let token = Arc::new(WatchToken::of_copy());
        if let Some(dumping) = Dumping::begin(&entry.payload(), compress, migrating.dialect) {
            shard.watched.add(db, &name, &token);
            migrating.copying = Some(Box::new(Copying {
                name,
                token,
                dumping,
                pieces: Vec::new(),
            }));
            continue;
        }
        let left = time_left(entry.expire_at(), now);
        let payload = rdb::dump_for(&entry.payload(), compress, migrating.dialect);
        let mut words: Vec<&[u8]> = vec![
            restore_command(&cx.config),
            &name,
            left.as_bytes(),
            &payload,
        ];
        if replaces {
            words.push(b"REPLACE");
        }
        write_command(migrating.last_piece(), &words);
        shard.watched.add(db, &name, &token);
        migrating.sent.push((name, token));
    }
}

/// Continues with a large value if one is being copied: one piece of it, or all if the shards are kept anyway. False if the
/// copy is not complete.
fn continue_copy(
    cx: &Context,
    migrating: &mut Migrating,
    held: &mut Held,
    caller: &Caller,
    replaces: bool,
) -> bool {
    let Some(mut copying) = migrating.copying.take() else {
        return true;
    };
    let db = migrating.what.db as usize;
    let key = Key::new(&copying.name);
    let owner = key.shard(cx.shards);
    let Some(shard) = find_shard(held, owner) else {
        return true;
    };
    let in_passing = migrating.exec.is_none()
        && migrating.tries < TRIES_IN_PASSING
        && migrating.restarts < TRIES_IN_PASSING;
    let now = shard.now;
    let entry = match copying.token.is_broken() {
        true => None,
        false => shard.peek(caller.db as usize, &key),
    };
    let Some(entry) = entry else {
        // The key has changed or was deleted: copy whatever it is now from the beginning.
        shard.watched.remove(db, &copying.name, &copying.token);
        migrating.restarts += 1;
        migrating.what.keys.push_back(copying.name);
        return true;
    };
    let left = time_left(entry.expire_at(), now);
    loop {
        let is_done = copying.dumping.go_on(&entry.payload());
        copying.pieces.push(copying.dumping.take());
        if is_done {
            break;
        }
        if in_passing {
            migrating.copying = Some(copying);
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
    let words: [&[u8]; 3] = [restore_command(&cx.config), &name, left.as_bytes()];
    let out = migrating.last_piece();
    let count = words.len() + 1 + usize::from(replaces);
    write_parts(out, count, words.into_iter());
    out.extend_from_slice(format!("${length}\r\n").as_bytes());
    migrating.out.extend(pieces);
    let out = migrating.last_piece();
    out.extend_from_slice(b"\r\n");
    if replaces {
        out.extend_from_slice(b"$7\r\nREPLACE\r\n");
    }
    migrating.sent.push((name, token));
    true
}

/// Handles the other server's replies: deletes the keys that it has stored, and sends those again that have changed since.
fn take_answer(cx: &Context, migrating: &mut Migrating, answer: Answer, held: &mut Held) {
    let db = migrating.what.db as usize;
    let Answer { lines, failure } = answer;
    // The other server may have closed an idle link.
    let was_closed = lines.is_empty() && matches!(failure, Some(Failure::Read | Failure::Write));
    let tries_again = was_closed && !std::mem::replace(&mut migrating.retried, true);
    migrating.tries -= u32::from(tries_again);
    let is_unit = begin_unit_on(held);
    let before = lines.len().min(migrating.lines_before());
    let refused = |line: &&Vec<u8>| line.first() == Some(&b'-');
    let refusal = lines[..before].iter().find(refused).cloned();
    let mut of_keys = lines[before..].iter();
    let mut first_error = refusal.clone();
    let may_ask_again = migrating.dialect == Dialect::Redis;
    for (name, token) in std::mem::take(&mut migrating.sent) {
        let key = Key::new(&name);
        let owner = key.shard(cx.shards);
        let Some(shard) = find_shard(held, owner) else {
            continue;
        };
        shard.watched.remove(db, &name, &token);
        match of_keys.next() {
            None if tries_again => migrating.what.keys.push_back(name),
            None => {}
            Some(line) if may_ask_again && line.starts_with(UNREAD) => {
                migrating.dialect = Dialect::Valkey;
                migrating.what.keys.push_back(name);
            }
            Some(line) if line.first() == Some(&b'-') => {
                first_error.get_or_insert_with(|| line.clone());
            }
            Some(_) if refusal.is_some() || migrating.what.copy => {}
            Some(_) if token.is_broken() => migrating.what.keys.push_back(name),
            Some(_) if shard.delete(db, &key) => {
                shard.changed(db, &key, Class::Generic, "del");
                shard.effects.count(1);
                shard.effects.record_aside(db, &[b"DEL", &name]);
            }
            Some(_) => {} // it has expired since it was copied
        }
    }
    if is_unit {
        end_unit_on(cx, held);
    }
    migrating.error = match (first_error, failure.filter(|_| !tries_again)) {
        (Some(line), _) => Some(ErrorReply::target_replied(&line[1..])),
        (None, None) => None,
        (None, Some(Failure::Connect)) => Some(ErrorReply::MIGRATE_CONNECT),
        (None, Some(Failure::Write)) => Some(ErrorReply::MIGRATE_WRITE),
        (None, Some(Failure::Read | Failure::Timeout)) => Some(ErrorReply::MIGRATE_READ),
    };
}

/// Milliseconds until a key expires, in the form of RESTORE.
fn time_left(expire_at: Option<i64>, now: i64) -> String {
    expire_at.map_or(0, |at| (at - now).max(1)).to_string()
}

impl Migrating {
    /// The key that is to be copied next.
    fn next_key(&mut self) -> Option<Box<[u8]>> {
        self.what.keys.pop_front()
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

/// RESTORE, or its form for a cluster node that is still importing the slot.
fn restore_command(config: &Config) -> &'static [u8] {
    match config.cluster_enabled {
        true => b"RESTORE-ASKING",
        false => b"RESTORE",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_stays_awake_only_once_migrates_follow_each_other_and_not_for_long() {
        let mut spin = SpinAfterMigrate::default();
        spin.begin(1000, 1100, 200);
        assert!(!spin.is_on(1100), "the first one says nothing");
        spin.begin(1200, 1250, 200);
        assert!(spin.is_on(1449) && !spin.is_on(1450));
        spin.end();
        assert!(!spin.is_on(1300));
        spin.begin(1700, 1800, 200);
        assert!(!spin.is_on(1800), "it came late");
    }
}
