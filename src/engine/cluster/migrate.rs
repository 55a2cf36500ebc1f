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
//!
//! Each core has its own links to other servers. All MIGRATEs to the same server share a link in turn, and it is closed when it
//! has not been used for a while. A link has a place among the connections, for the ring's tokens, but is none: its input is
//! the other server's replies, one line for each request, in order.

use std::collections::{HashMap, VecDeque};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{IntoRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use socket2::Socket;

use crate::command::client::Migration;
use crate::command::table::Registered;
use crate::keyspace::watch::WatchToken;
use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::persistence::rdb::{self, Dialect, Dumping};
use crate::resp::request::{Args, Caller, Key, OwnedArgs, write_parts};
use crate::resp::{ErrorReply, write_command};
use crate::ring::Completion;
use crate::shard::Class;
use crate::tls::{self, Channel, Context, Peer};
use crate::transaction::Work;

use crate::engine::core::{Core, Held};
use crate::engine::transaction::multi::Exec;
use crate::engine::transaction::pending::{Pending, ShardsTask};
use crate::transaction::Owners;

/// Milliseconds after which an unused link is closed (Redis: MIGRATE_SOCKET_CACHE_TTL).
const LINK_IDLE_MS: i64 = 10_000;
/// Tries after which the core keeps the shards until the other server has answered.
const TRIES_IN_PASSING: u32 = 2;
/// Requests to be sent are kept in pieces of about this many bytes.
const PIECE_BYTES: usize = 64 * 1024;
/// Longest line of a reply in bytes. No server that speaks the protocol sends more.
const LINE_MAX: usize = 64 * 1024;

/// How a server begins that does not know the version of a payload.
const UNREAD: &[u8] = b"-ERR DUMP payload version";

/// How soon the next MIGRATE follows where a tool moves a slot, nanoseconds: on this machine or one beside it.
const SPIN_NS: u64 = 200_000;

/// Keeps the core awake after a MIGRATE. A tool that moves a slot sends the next MIGRATE as soon as it has the reply, thousands
/// of times, and most of that time is spent on falling asleep and waking up. So once one MIGRATE has followed another this
/// quickly, the core polls for the next one instead of sleeping, for no longer than that.
#[derive(Default)]
pub(in crate::engine) struct SpinAfterMigrate {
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
    pub(in crate::engine) fn is_on(&self, now: u64) -> bool {
        now < self.until
    }
}

/// Keys on their way to other servers.
#[derive(Default)]
pub(in crate::engine) struct Migrations {
    /// Running MIGRATEs, by the index of the connection's place.
    under_way: HashMap<u32, Box<Migrating>>,
    /// Keeps the core awake for the next MIGRATE.
    spin: SpinAfterMigrate,
    /// Connections whose MIGRATE continues copying in the next turn.
    copying: Vec<Place>,
    /// Links to other servers.
    targets: Vec<Box<Target>>,
}

impl Migrations {
    /// Whether no MIGRATE is running.
    pub(in crate::engine) fn is_idle(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Whether a MIGRATE continues copying in the next turn.
    pub(in crate::engine) fn copies(&self) -> bool {
        !self.copying.is_empty()
    }

    /// Whether the core stays awake for the next MIGRATE. `now` is in ticks.
    #[inline]
    pub(in crate::engine) fn spins(&self, now: u64) -> bool {
        self.spin.is_on(now)
    }
}

/// A running MIGRATE.
pub(in crate::engine) struct Migrating {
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

/// The outcome of a batch.
enum Answer {
    /// A line for each request before the keys, and for each key, as far as they came; if some are missing, the reason.
    Lines(Vec<Vec<u8>>, Option<Failure>),
    /// The other server had closed the link before its first reply: try again.
    Again,
}

/// Why a link has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Failure {
    Connect,
    Write,
    Read,
    Timeout,
}

/// Requests that were sent together on a link.
struct Batch {
    client: Place,
    /// Number of lines in the reply.
    lines_due: usize,
    lines: Vec<Vec<u8>>,
    /// Unix milliseconds.
    deadline: i64,
}

/// A link to another server.
pub(in crate::engine) struct Target {
    name: (Vec<u8>, Vec<u8>),
    place: Place,
    /// `None` while connecting.
    fd: Option<RawFd>,
    /// The TLS channel, if the target uses TLS.
    tls: Option<Box<Channel>>,
    receiving: bool,
    sending: bool,
    failed: Option<Failure>,
    batches: VecDeque<Batch>,
    /// Requests that have not been passed to the ring.
    out: VecDeque<Vec<u8>>,
    /// How many bytes of the ring's current block are sent.
    sent: usize,
    input: Vec<u8>,
    used_ms: i64,
}

impl Core {
    /// MIGRATE: gathers the shards of its keys and copies the values.
    pub(in crate::engine) fn migrate(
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
            begun: self.clock.last(),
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
            self.add_owner(&mut owners, key);
        }
        owners.sort_unstable();
        let step = Pending::Lent(ShardsTask::Migrate(migrating));
        self.begin(connection, owners.to_vec(), step, Work::Lend);
    }

    /// With the shards held: deletes the keys that have arrived, and copies those still to be sent. Returns `None` if the
    /// shards are kept.
    pub(in crate::engine) fn migrate_held(
        &mut self,
        connection: &mut Connection,
        mut migrating: Box<Migrating>,
        mut held: Held,
    ) -> Option<Held> {
        let is_first = migrating.tries == 0;
        if let Some(answer) = migrating.answer.take() {
            self.take_answer(&mut migrating, answer, &mut held);
        }
        let has_keys = !migrating.what.keys.is_empty() || migrating.copying.is_some();
        if migrating.error.is_none() && has_keys {
            if !self.copy_keys(connection, &mut migrating, &mut held) {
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
                self.send_keys(connection.place, &mut migrating);
                let given = if keeps {
                    self.settle_all(&mut held);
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
            Some(error) => self.failed(command, error, &mut out, 0),
            None => out.extend_from_slice(reply.as_bytes()),
        }
        self.ran_since(command, &args.args(connection.client.caller()), begun, 0);
        let length = self.observatory.scale.ticks(SPIN_NS);
        self.migrations.spin.begin(begun, self.clock.last(), length);
        match exec {
            Some(mut exec) => {
                exec.held = held;
                let start = exec.out.len();
                exec.out.extend_from_slice(&out);
                exec.mute(connection.client.reply_mode, start);
                if let Some(held) = self.run_exec(connection, exec) {
                    self.give_back(held);
                }
                None
            }
            None => {
                connection.state.end_wait(Awaited::Task);
                self.write_reply(connection, |reply| reply.buffer().extend_from_slice(&out));
                self.resume(connection);
                Some(held)
            }
        }
    }

    /// Copies the values of the keys that exist, and watches them. False if copying continues in the next turn.
    fn copy_keys(
        &mut self,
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
            if !self.copy_on_with(migrating, held, &caller, replaces) {
                return false;
            }
            let Some(name) = migrating.next_key() else {
                return true;
            };
            let key = Key::new(&name);
            let owner = usize::from(key.slot) % self.shards;
            let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) else {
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
            let mut words: Vec<&[u8]> = vec![self.restore_word(), &name, left.as_bytes(), &payload];
            if replaces {
                words.push(b"REPLACE");
            }
            write_command(migrating.last_piece(), &words);
            shard.watched.add(db, &name, &token);
            migrating.sent.push((name, token));
        }
    }

    /// RESTORE, or its form for a cluster node that is still importing the slot.
    fn restore_word(&self) -> &'static [u8] {
        match self.config.cluster_enabled {
            true => b"RESTORE-ASKING",
            false => b"RESTORE",
        }
    }

    /// Continues with a large value if one is being copied: one piece of it, or all if the shards are kept anyway. False if the
    /// copy is not complete.
    fn copy_on_with(
        &mut self,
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
        let owner = usize::from(key.slot) % self.shards;
        let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) else {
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
        let words: [&[u8]; 3] = [self.restore_word(), &name, left.as_bytes()];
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

    /// Continues the copies of large values, once a turn.
    pub(in crate::engine) fn copy_on(&mut self) {
        for client in std::mem::take(&mut self.migrations.copying) {
            let Some(mut connection) = self.take_connection(client) else {
                // The connection has ended, and another one may have its place.
                if self.connections.get(client.index as usize).is_none()
                    && let Some(migrating) = self.migrations.under_way.remove(&client.index)
                {
                    self.forget_migration(migrating);
                }
                continue;
            };
            if let Some(migrating) = self.migrations.under_way.remove(&client.index) {
                self.gather_for(&mut connection, migrating);
            }
            self.put_back(connection);
        }
    }

    /// Drops a MIGRATE whose connection has ended. (A client that disconnects keeps its place until the MIGRATE is over.)
    fn forget_migration(&mut self, migrating: Box<Migrating>) {
        let Migrating {
            what,
            sent,
            copying,
            held,
            ..
        } = *migrating;
        self.give_back(held);
        let copied = copying.map(|copying| (copying.name, copying.token));
        let watches: Vec<_> = sent.into_iter().chain(copied).collect();
        self.begin_all_shards_task(move |core, held| {
            for (name, token) in watches {
                let owner = usize::from(Key::new(&name).slot) % core.shards;
                if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                    shard.watched.remove(what.db as usize, &name, &token);
                }
            }
        });
    }

    /// Handles the other server's replies: deletes the keys that it has stored, and sends those again that have changed since.
    fn take_answer(&mut self, migrating: &mut Migrating, answer: Answer, held: &mut Held) {
        let db = migrating.what.db as usize;
        let (lines, failure) = match answer {
            Answer::Lines(lines, failure) => (lines, failure),
            Answer::Again => {
                migrating.tries -= 1; // as if it had not been sent
                for (name, token) in std::mem::take(&mut migrating.sent) {
                    let owner = usize::from(Key::new(&name).slot) % self.shards;
                    if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                        shard.watched.remove(db, &name, &token);
                    }
                    migrating.what.keys.push_back(name);
                }
                return;
            }
        };
        let is_unit = Self::begin_unit_on(held);
        let before = lines.len().min(migrating.lines_before());
        let refused = |line: &&Vec<u8>| line.first() == Some(&b'-');
        let refusal = lines[..before].iter().find(refused).cloned();
        let mut of_keys = lines[before..].iter();
        let mut first_error = refusal.clone();
        let may_ask_again = migrating.dialect == Dialect::Redis;
        for (name, token) in std::mem::take(&mut migrating.sent) {
            let key = Key::new(&name);
            let owner = usize::from(key.slot) % self.shards;
            let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) else {
                continue;
            };
            shard.watched.remove(db, &name, &token);
            match of_keys.next() {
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
            self.end_unit_on(held);
        }
        migrating.error = match (first_error, failure) {
            (Some(line), _) => Some(ErrorReply::target_replied(&line[1..])),
            (None, None) => None,
            (None, Some(Failure::Connect)) => Some(ErrorReply::MIGRATE_CONNECT),
            (None, Some(Failure::Write)) => Some(ErrorReply::MIGRATE_WRITE),
            (None, Some(Failure::Read | Failure::Timeout)) => Some(ErrorReply::MIGRATE_READ),
        };
    }

    // Links.

    /// Puts a batch on the link to its server.
    fn send_keys(&mut self, client: Place, migrating: &mut Migrating) {
        let what = &migrating.what;
        let at = match self
            .migrations
            .targets
            .iter()
            .position(|target| target.name == what.target)
        {
            Some(at) => at,
            None => self.begin_link(&what.target, what.timeout_ms),
        };
        let now = self.clock.steady_ms();
        let target = &mut self.migrations.targets[at];
        let mut bytes = Vec::new();
        if !what.auth.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            words.extend(what.auth.iter().map(|word| &word[..]));
            write_command(&mut bytes, &words);
        }
        // Selected for each batch, since an earlier one may have selected another database, or failed.
        let db = what.target_db.to_string();
        write_command(&mut bytes, &[b"SELECT", db.as_bytes()]);
        let mut pieces = std::mem::take(&mut migrating.out).into_iter();
        if let Some(first) = pieces.next() {
            bytes.extend_from_slice(&first);
        }
        target.out.push_back(bytes);
        target.out.extend(pieces);
        target.used_ms = now;
        target.batches.push_back(Batch {
            client,
            lines_due: migrating.lines_before() + migrating.sent.len(),
            lines: Vec::new(),
            deadline: now + what.timeout_ms,
        });
        self.cron.bring_forward(now + crate::engine::core::TICK_MS);
        self.send_on_link(at);
    }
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

impl Core {
    /// Creates a link and connects on a thread, which may wait for names to be resolved.
    fn begin_link(&mut self, name: &(Vec<u8>, Vec<u8>), timeout_ms: i64) -> usize {
        let place = self.connections.new_place();
        self.migrations.targets.push(Box::new(Target {
            name: name.clone(),
            place,
            fd: None,
            tls: None,
            receiving: false,
            sending: false,
            failed: None,
            batches: VecDeque::new(),
            out: VecDeque::new(),
            sent: 0,
            input: Vec::new(),
            used_ms: self.clock.steady_ms(),
        }));
        let (links, home, name) = (self.links.clone(), self.index, name.clone());
        let timeout = Duration::from_millis(timeout_ms.clamp(1, i64::from(i32::MAX)) as u64);
        // As in Redis, which takes it that keys move within a cluster.
        let tls = self
            .observatory
            .tls
            .get()
            .filter(|_| self.config.tls_cluster);
        let connecting = move || {
            let link = connect(&name, timeout, tls.as_deref());
            let core = links.core(home);
            core.mail(CoreMessage::Linked { place, link });
            core.wake_by_event();
        };
        let thread = std::thread::Builder::new().name("migrate".to_owned());
        if let Err(error) = thread.spawn(connecting) {
            log::warn!("Can't connect to another server for MIGRATE: {error}");
            let core = self.link();
            core.mail(CoreMessage::Linked { place, link: None });
        }
        self.count_links();
        self.migrations.targets.len() - 1
    }

    fn count_links(&self) {
        let kept = self
            .migrations
            .targets
            .iter()
            .filter(|target| target.failed.is_none());
        self.counters().migrate_links.set(kept.count() as u64);
    }

    fn target_at(&self, place: Place) -> Option<usize> {
        self.migrations
            .targets
            .iter()
            .position(|target| target.place == place)
    }

    /// A link is connected, or could not be.
    pub(in crate::engine) fn on_linked(
        &mut self,
        place: Place,
        link: Option<(RawFd, Option<Box<Peer>>)>,
    ) {
        let Some(at) = self.target_at(place) else {
            link.into_iter()
                .for_each(|(fd, _)| crate::base::sys::close(fd)); // the link was dropped while it was connecting
            return;
        };
        let Some((fd, peer)) = link else {
            self.fail_link(at, Failure::Connect);
            return;
        };
        let target = &mut self.migrations.targets[at];
        target.fd = Some(fd);
        target.tls = peer.map(|peer| peer.channel);
        target.receiving = true;
        self.ring.receive(fd, place.token());
        self.send_on_link(at);
    }

    /// Passes the requests that wait on a link to the ring, unless a send is running.
    fn send_on_link(&mut self, at: usize) {
        let target = &mut self.migrations.targets[at];
        let Some(fd) = target
            .fd
            .filter(|_| !target.sending && target.failed.is_none())
        else {
            return;
        };
        let Some(mut bytes) = target.out.pop_front() else {
            return;
        };
        while let Some(next) = target.out.front()
            && bytes.len() + next.len() <= PIECE_BYTES
        {
            bytes.extend_from_slice(next);
            target.out.pop_front();
        }
        if !bytes.is_empty() {
            if let Some(channel) = &mut target.tls {
                channel.seal(&mut bytes);
            }
            (target.sending, target.sent) = (true, 0);
            self.connections.follow_up(!target.out.is_empty());
            self.ring.send(fd, target.place.token(), bytes, 0, false);
        }
    }

    /// A send on a link to another server has ended.
    #[cold]
    pub(in crate::engine) fn on_link_sent(&mut self, completion: &Completion, bytes: Vec<u8>) {
        let Some(at) = self.target_at(Place::of_token(completion.token)) else {
            return;
        };
        let target = &mut self.migrations.targets[at];
        let sent = completion.result.max(0) as usize;
        let retry = completion.result == -libc::EAGAIN || completion.result == -libc::EINTR;
        if let Some(fd) = target.fd
            && target.failed.is_none()
            && (retry || completion.result > 0)
            && target.sent + sent < bytes.len()
        {
            target.sent += sent;
            let from = target.sent;
            self.ring.send(fd, completion.token, bytes, from, true);
            return;
        }
        target.sending = false;
        if completion.result <= 0 && !bytes.is_empty() {
            self.fail_link(at, Failure::Write);
        } else if target.failed.is_some() {
            self.drop_link(at);
        } else {
            self.send_on_link(at);
        }
    }

    /// Data arrived on a link to another server, not from a client: reads its replies line by line.
    #[cold]
    pub(in crate::engine) fn on_link_received(&mut self, completion: &mut Completion) {
        let Some(at) = self.target_at(Place::of_token(completion.token)) else {
            return;
        };
        let target = &mut self.migrations.targets[at];
        target.receiving &= completion.more;
        let bytes = completion.received.as_deref_mut().unwrap_or_default();
        if bytes.is_empty() {
            match -completion.result {
                libc::ENOBUFS => self.ring.grow_buffers(),
                libc::EINTR | libc::EAGAIN => {}
                _ => {
                    self.fail_link(at, Failure::Read);
                    return;
                }
            }
        }
        let target = &mut self.migrations.targets[at];
        let mut has_ended = false;
        match &mut target.tls {
            None => target.input.extend_from_slice(bytes),
            Some(channel) => {
                let opened = channel.open(bytes);
                let parts = opened.parts();
                parts
                    .iter()
                    .for_each(|part| target.input.extend_from_slice(part));
                has_ended = opened.ending.is_some();
            }
        }
        let mut taken = 0;
        let mut done = Vec::new();
        while let Some(end) = memchr::memchr(b'\n', &target.input[taken..]) {
            let line = target.input[taken..taken + end].trim_ascii_end().to_vec();
            taken += end + 1;
            let Some(batch) = target.batches.front_mut() else {
                break; // more replies than requests
            };
            batch.lines.push(line);
            if batch.lines.len() == batch.lines_due
                && let Some(batch) = target.batches.pop_front()
            {
                done.push((batch.client, Answer::Lines(batch.lines, None)));
            }
        }
        target.input.drain(..taken);
        let is_over = has_ended || target.input.len() > LINE_MAX;
        if let (false, Some(fd)) = (target.receiving, target.fd) {
            target.receiving = true;
            self.ring.receive(fd, target.place.token());
        }
        if is_over {
            self.fail_link(at, Failure::Read);
        }
        for (client, answer) in done {
            self.on_migrated(client, answer);
        }
    }

    /// Closes a link that has failed, and reports that to the MIGRATEs that wait for it.
    fn fail_link(&mut self, at: usize, failure: Failure) {
        let target = &mut self.migrations.targets[at];
        target.failed = Some(failure);
        target.name = Default::default(); // the next MIGRATE makes a new link
        if let Some(fd) = target.fd {
            crate::base::sys::shutdown_socket(fd);
        }
        target.out.clear();
        let batches = std::mem::take(&mut target.batches);
        self.drop_link(at);
        self.count_links();
        for batch in batches {
            let untouched = batch.lines.is_empty() && failure != Failure::Timeout;
            let migrating = self.migrations.under_way.get_mut(&batch.client.index);
            let answer = match migrating {
                Some(migrating)
                    if untouched && failure != Failure::Connect && !migrating.retried =>
                {
                    migrating.retried = true;
                    Answer::Again
                }
                _ => Answer::Lines(batch.lines, Some(failure)),
            };
            self.on_migrated(batch.client, answer);
        }
    }

    /// Frees a failed link's place once the ring has finished its operations.
    fn drop_link(&mut self, at: usize) {
        let target = &self.migrations.targets[at];
        if target.receiving || target.sending {
            return;
        }
        let target = self.migrations.targets.swap_remove(at);
        target.fd.into_iter().for_each(crate::base::sys::close);
        self.connections.free_place(target.place);
    }

    /// A batch has been answered, or its link has failed: continues the MIGRATE.
    fn on_migrated(&mut self, client: Place, answer: Answer) {
        let Some(mut migrating) = self.migrations.under_way.remove(&client.index) else {
            return;
        };
        let Some(mut connection) = self.take_connection(client) else {
            self.forget_migration(migrating);
            return;
        };
        migrating.answer = Some(answer);
        if migrating.held.is_empty() {
            self.gather_for(&mut connection, migrating);
        } else {
            let held = std::mem::take(&mut migrating.held);
            if let Some(held) = self.migrate_held(&mut connection, migrating, held) {
                self.give_back(held);
            }
        }
        self.put_back(connection);
    }

    /// Regular work: closes links that have timed out or are unused.
    pub(in crate::engine) fn links_tick(&mut self) {
        let mut at = 0;
        while at < self.migrations.targets.len() {
            let (before, target) = (self.migrations.targets.len(), &self.migrations.targets[at]);
            let late = |batch: &Batch| batch.deadline <= self.clock.steady_ms();
            if target.failed.is_some() {
                // It is freed when the ring has finished its operations.
            } else if target.batches.front().is_some_and(late) {
                let failure = match target.fd {
                    Some(_) => Failure::Timeout,
                    None => Failure::Connect,
                };
                self.fail_link(at, failure);
            } else if target.batches.is_empty()
                && self.clock.steady_ms() - target.used_ms > LINK_IDLE_MS
            {
                self.fail_link(at, Failure::Read);
            }
            at += usize::from(self.migrations.targets.len() == before);
        }
    }
}

/// Connects within `timeout`; `None` if that fails. Runs on a thread of its own.
fn connect(
    (host, port): &(Vec<u8>, Vec<u8>),
    timeout: Duration,
    tls: Option<&Context>,
) -> Option<(RawFd, Option<Box<Peer>>)> {
    let host = std::str::from_utf8(host).ok()?;
    let port: u16 = std::str::from_utf8(port).ok()?.parse().ok()?;
    let addresses = (host, port).to_socket_addrs().ok()?;
    let stream = addresses
        .into_iter()
        .find_map(|address| TcpStream::connect_timeout(&address, timeout).ok())?;
    stream.set_nodelay(true).ok()?;
    let Some(context) = tls else {
        return Some((stream.into_raw_fd(), None));
    };
    stream.set_read_timeout(Some(timeout)).ok()?;
    let socket = Socket::from(stream);
    match tls::meet(&socket, context.outgoing.clone(), host, timeout) {
        Ok(peer) => Some((socket.into_raw_fd(), Some(Box::new(peer)))),
        Err(failure) => {
            log::warn!("MIGRATE can't connect to {host}:{port} over TLS: {failure}");
            None
        }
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
