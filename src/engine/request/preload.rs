//! The preload stage: reads the values that the next requests need from the disk tier, before any of them is planned.
//!
//! All execution paths follow this stage, so none of them has to wait for the disk. The connection waits without holding anything,
//! and its requests are admitted afterwards. Correctness does not depend on it: a value that is still missing is read on use.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashMap;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::admit;
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_io::ring::Completion;
use slotwise_shard::Shard;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::mesh::preload::{Requester, ValueRead, WantedKey};
use slotwise_store::tier::{Disk, FileRead, Stat, Tier};

use crate::clients::Clients;
use crate::context::Context;
use crate::request::backpressure::hold_unsized;
use crate::request::parse::Item;
use crate::request::pipeline::Disposition;

/// The most bytes that a core reads at a time, where each read counts as at least the second size.
const IN_FLIGHT_BYTES: usize = 2 << 20;
const READ_BYTES_MIN: usize = 8 << 10;
/// The most key lookups per background step.
const STEP_KEYS: usize = 256;

/// A core's reads from the disk tier.
#[derive(Default)]
pub(crate) struct Preloads {
    /// They take turns, so that a large request does not delay the small ones.
    queue: VecDeque<Preload>,
    /// The reads that the ring performs, by token.
    in_ring: HashMap<u64, (Box<ValueRead>, FileRead)>,
    last_token: u64,
    in_flight_bytes: usize,
}

/// What one connection needs from this core's shard.
struct Preload {
    requester: Requester,
    keys: std::vec::IntoIter<WantedKey>,
    bytes: usize,
}

impl Preloads {
    /// Whether more reads can begin.
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() && self.in_flight_bytes < IN_FLIGHT_BYTES
    }

    pub fn add(&mut self, requester: Requester, keys: Vec<WantedKey>) {
        self.queue.push_back(Preload {
            requester,
            keys: keys.into_iter(),
            bytes: 0,
        });
    }

    /// Makes a connection wait if these requests need values from disk, or memory that demotion is about to free.
    #[inline(never)]
    pub(super) fn preload(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> Option<Disposition> {
        let client = &connection.client;
        if cx.refuses_most() || !client.authenticated {
            return None;
        }
        let preloaded = std::mem::take(&mut connection.preloaded).into();
        let wanted = wanted_keys(cx, connection, all, items, preloaded);
        let allocates = |it: &'static Registered| {
            it.spec.flags.has(Flags::DENYOOM)
                || matches!(it.spec.run, Run::Script { .. })
                || admit::needs_memory(it, &connection.client)
        };
        // Preloaded values can only be demoted after their requests have run.
        if cx.awaits_demotion
            && preloaded == 0
            && (!wanted.is_empty() || items.iter().any(|it| it.command.is_some_and(allocates)))
        {
            return Some(clients.suspended.defer(cx, connection, Awaited::Demotion));
        }
        if wanted.is_empty() {
            return None;
        }
        if connection.batch.is_none() {
            let keys = wanted.iter().map(|it| it.1.len()).sum::<usize>();
            let on_disk = |stat| cx.tiers.stats.sum(Tier::Disk, stat) as usize;
            // Each value is needed as a copy, and again in a reply.
            let bytes = (2 * keys * (on_disk(Stat::ValueBytes) / on_disk(Stat::Values).max(1)))
                .min(cx.allowance.limit / 2);
            if let Some(disposition) = hold_unsized(cx, connection, bytes) {
                return Some(disposition);
            }
            if bytes >= cx.allowance.large && !connection.client.primary {
                connection.pacing.grant = Some(Reserved::new(bytes));
            }
            connection.timing.waits_since = ticks();
            connection.state.wait_for(Awaited::Values);
            connection.preloaded = items.len() as u8;
            let requesters =
                std::iter::repeat_n(Arc::new((cx.index, connection.place)), wanted.len());
            for ((owner, keys), requester) in wanted.into_iter().zip(requesters) {
                match owner == cx.index {
                    true => self.add(requester, keys),
                    false => cx.send(owner, CoreMessage::Preload(requester, keys)),
                }
            }
        }
        Some(Disposition::Wait)
    }

    /// Looks up the next wanted keys, and begins their reads.
    pub(crate) fn continue_preloads(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Some(disk) = cx.tiers.disk.get().cloned() else {
            return;
        };
        if let Some(mut shard) = cx.shard.take() {
            for _ in 0..STEP_KEYS {
                if !self.has_work() {
                    break;
                }
                self.preload_next(cx, clients, &disk, &mut shard);
            }
            cx.shard = Some(shard);
        }
    }

    fn preload_next(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        disk: &Disk,
        shard: &mut Shard,
    ) {
        let Some(mut preload) = self.queue.pop_front() else {
            return;
        };
        if let Some(key) = preload.keys.next()
            && let Some(record) = shard.begin_preload(disk, key.0, &Key::new(&key.1))
        {
            preload.bytes += record.length();
            disk.awaited_reads.fetch_add(1, Relaxed);
            self.in_flight_bytes += record.length().max(READ_BYTES_MIN);
            let (requester, begun) = (preload.requester.clone(), cx.clock.last());
            self.begin_read(
                cx,
                clients,
                disk,
                shard,
                Box::new(ValueRead {
                    requester,
                    key,
                    record,
                    begun,
                    bytes: None,
                }),
            );
        }
        match preload.keys.len() > 0
            && shard
                .reply_budget()
                .check(preload.bytes * cx.shards)
                .is_ok()
        {
            true => self.queue.push_back(preload),
            false => clients.release_requester(cx, preload.requester),
        }
    }

    fn begin_read(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        disk: &Disk,
        shard: &mut Shard,
        mut read: Box<ValueRead>,
    ) {
        let Some(ring) = cx
            .ring
            .for_files()
            .filter(|_| disk.read_delay_us.load(Relaxed) == 0)
        else {
            return read_on_thread(cx, read);
        };
        match read.record.begin_read() {
            Ok(bytes) => {
                read.bytes = Some(bytes);
                self.on_value_read(cx, clients, shard, *read);
            }
            Err(mut io) => {
                self.last_token += 1;
                let token = self.last_token;
                ring.read(
                    io.fd,
                    io.offset,
                    (std::mem::take(&mut io.buffer), io.range.clone()),
                    token,
                );
                self.in_ring.insert(token, (read, io));
            }
        }
    }

    /// Returns a read that the ring has completed. After a failure a thread repeats it, since the cause may lie in io_uring.
    pub(crate) fn on_file_read(
        &mut self,
        cx: &mut Context,
        completion: &Completion,
    ) -> Option<Box<ValueRead>> {
        let (mut read, mut io) = self
            .in_ring
            .remove(&completion.token)
            .expect("a read completes once");
        io.buffer = cx
            .ring
            .for_files()
            .expect("it has performed the read")
            .take_read(completion.token);
        if usize::try_from(completion.result) == Ok(io.range.len()) {
            read.bytes = read.record.end_read(&io);
        }
        match read.bytes {
            Some(_) => return Some(read),
            None => read_on_thread(cx, read),
        }
        None
    }

    /// Caches a value that has been read. After a failure the request runs anyway, tries again, and reports the error.
    pub(crate) fn on_value_read(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        shard: &mut Shard,
        read: ValueRead,
    ) {
        self.in_flight_bytes -= read.record.length().max(READ_BYTES_MIN);
        let disk = cx.tiers.disk.get().expect("the value is on disk");
        disk.awaited_reads.fetch_sub(1, Relaxed);
        if let Some(bytes) = read.bytes {
            let (db, key) = (read.key.0, Key::new(&read.key.1));
            read.record.store.count_load(read.begun);
            if !shard.end_preload(db, &key, &read.record, bytes) && !cx.config.tier_stress {
                return self.add(read.requester, vec![read.key]); // compaction has moved it meanwhile
            }
        }
        clients.release_requester(cx, read.requester);
    }
}

/// By shard, the keys that may need a read, except for those of the first `skipped` requests.
fn wanted_keys(
    cx: &mut Context,
    connection: &Connection,
    all: &Args<'_>,
    items: &[Item],
    skipped: usize,
) -> Vec<(usize, Vec<WantedKey>)> {
    let mut wanted = Vec::<(usize, Vec<_>)>::new();
    let Some(disk) = cx.tiers.disk.get().filter(|it| it.used_bytes() > 0) else {
        return wanted;
    };
    let mut db = all.db();
    items.iter().for_each(|it| disk.hints.prefetch(db, it.hash));
    let is_hot = |it: &Item| {
        it.command.is_some_and(|it| it.has_one_key()) && disk.hints.contains(db, it.hash)
    };
    if items.iter().all(is_hot) {
        return wanted;
    }
    let mut add = |command: &'static Registered, args: &Args<'_>, is_skipped: bool| {
        let subcommand = || command.subcommand(args.opt(1)?);
        let command = if command.subcommands.is_empty() {
            command
        } else {
            subcommand().unwrap_or(command)
        };
        if !command.spec.arity.accepts(args.len()) {
            return;
        }
        if command.is(Behavior::Select) {
            db = parse_i64(args.get(1)).map_or(db, |it| it as usize);
        } else if !is_skipped && command.needs_values(args) {
            command.for_each_key(args, |key| {
                if disk.hints.contains(db, key.hash) {
                    return;
                }
                let owner = key.shard(cx.shards);
                let home = cx.shard.as_mut().filter(|_| owner == cx.index);
                if home.is_none_or(|shard| shard.begin_preload(disk, db, &key).is_some()) {
                    match wanted.iter_mut().find(|it| it.0 == owner) {
                        Some((_, keys)) => keys.push((db, key.bytes.into())),
                        None => wanted.push((owner, vec![(db, key.bytes.into())])),
                    }
                }
            });
        }
    };
    let mut first = 0;
    if let Some(multi) = &connection.client.multi {
        let exec = items.iter().position(|it| it.command.is_some_and(is_exec));
        match exec {
            Some(exec) => multi
                .queue
                .iter()
                .for_each(|it| add(it.command, &it.args(all.caller), exec < skipped)),
            None => {
                first = items
                    .iter()
                    .position(|it| {
                        it.command
                            .is_some_and(|it| it.spec.flags.has(Flags::IMMEDIATE))
                    })
                    .unwrap_or(items.len())
            }
        }
    }
    for (index, item) in items.iter().enumerate().skip(first) {
        if let Some(command) = item.command {
            add(command, &item.hashed_args(all), index < skipped);
        }
    }
    wanted
}

fn read_on_thread(cx: &mut Context, mut read: Box<ValueRead>) {
    let (links, owner) = (cx.links.clone(), cx.index);
    let job = move || {
        read.bytes = read.record.read().ok();
        links.core(owner).mail(CoreMessage::ValueRead(read));
        links.core(owner).wake_by_event();
    };
    match cfg!(test) {
        true => cx.simulated_jobs.push_back(Box::new(job)),
        false => cx
            .tiers
            .disk
            .get()
            .expect("the value is on disk")
            .spawn(job),
    }
}

impl Clients {
    fn release_requester(&mut self, cx: &mut Context, requester: Requester) {
        match Arc::into_inner(requester) {
            Some((home, place)) if home == cx.index => self.on_preloaded(cx, place),
            Some((home, place)) => cx.send(home, CoreMessage::Preloaded(place)),
            None => {}
        }
    }

    /// Resumes a connection whose values are in memory.
    pub(crate) fn on_preloaded(&mut self, cx: &mut Context, place: Place) {
        if let Some(mut connection) = self.connections.take(place) {
            connection.state.end_wait(Awaited::Values);
            connection.timing.disk += connection.timing.end_wait(ticks());
            self.resume(cx, &mut connection);
            self.put_back(cx, connection);
        }
    }
}
