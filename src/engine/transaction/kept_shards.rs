//! Runs several transactions with the same shards.
//!
//! Gathering the shards for a transaction from other cores takes many times as long as most transactions do. So a core that has
//! gathered them first runs more of its own transactions that need exactly the same shards, and then returns the shards:
//! transactions of other connections that are scheduled already, and later requests in the pipelines of all of them. Scripts depend
//! on this, because they need every shard.
//!
//! **Order.** A transaction with kept shards runs while all its shards are held, between its request and its reply, so it may pass
//! other exclusive transactions in their queues. It must not pass a split transaction that was scheduled before it: that one has
//! happened already, as far as other shards can tell (`Links::barrier`).
//!
//! **Bounds.** The other cores wait for their shards, so this ends after [`KEEP_NS`].

use std::sync::Arc;

use crate::base::clock::{Moment, ticks};
use crate::command::spec::Flags;
use crate::command::table::Registered;
use crate::net::{Awaited, Connection};
use crate::resp::request::Args;
use crate::shard::Shard;
use crate::transaction::{Transaction, Work};

use crate::engine::clients::connections::Connections;
use crate::engine::clients::monitor::feed_monitors;
use crate::engine::cluster::slots::redirection_on_shard;
use crate::engine::context::{Context, Held};
use crate::engine::core::Core;
use crate::engine::persistence::log::Aof;
use crate::engine::transaction::pending::{Pending, ShardsTask, Transactions};

/// No transaction begins when the other cores' shards have been kept for this long: a few times what it takes to gather them.
pub(super) const KEEP_NS: u64 = 300_000;

/// Other cores' shards that are kept between two transactions. The core's own shard is back in its place then.
pub(crate) struct KeptShards {
    others: Held,
    /// Clock ticks after which no further transaction begins.
    until: u64,
    /// The present requests have begun with these shards and keep them, however long they take.
    pinned: bool,
    /// Number of requests at the beginning of the present input for which these shards were gathered.
    known: usize,
    /// The sum of the shards' change counts at the last fence in their logs, or when they were acquired.
    changes: u64,
    /// Their logs have fences that are not written yet.
    has_fences: bool,
    /// Other connections that are ready may use them too; otherwise they are returned at the end of the present input.
    stays: bool,
}

impl ShardsTask {
    /// Whether it may be one of several tasks that run with the same shards.
    pub(super) fn may_share(&self, connection: &Connection) -> bool {
        use ShardsTask::{Exec, Input, Plan, Script, Watch};
        matches!(self, Script(..) | Plan(..) | Exec(_) | Watch(..) | Input(_))
            && !connection.client.primary
    }
}

impl Transactions {
    /// A transaction of this core that needs exactly these shards and has not run on any of them.
    fn take_follower(
        &mut self,
        cx: &Context,
        connections: &mut Connections,
        participants: &[u16],
    ) -> Option<Arc<Transaction>> {
        let follows = |transaction: &Arc<Transaction>| {
            let index = transaction.place.index;
            let connection = connections.get(index as usize)?;
            let Pending::Lent(step) = self.pending.get(&index)? else {
                return None;
            };
            let is_here = connection.place == transaction.place;
            let wants =
                matches!(transaction.work, Work::Lend) && transaction.participants == participants;
            let mut queues = participants
                .iter()
                .map(|it| cx.links.core(usize::from(*it)));
            let may_run = queues.all(|queue| queue.has_passed(transaction.barrier()));
            (is_here && wants && may_run && step.may_share(connection)).then_some(())
        };
        let at = self
            .under_way
            .iter()
            .position(|transaction| follows(transaction).is_some())?;
        let transaction = self.under_way.swap_remove(at);
        transaction.take();
        Some(transaction)
    }

    /// Forwards what all held shards have recorded to the replicas, so that it precedes the next request's writes.
    fn stream_kept_writes(&mut self, cx: &mut Context) {
        let others = self.kept.iter_mut().flat_map(|it| &mut it.others);
        let mut has_handed = false;
        for shard in cx.shard.iter_mut().chain(others) {
            if let Some(flow) = &mut shard.flow {
                has_handed |= flow.hand_on(&mut shard.effects);
            }
        }
        if has_handed {
            cx.links.control().wake_by_event();
        }
    }

    /// Whether all these shards are held: kept, or the core's own.
    pub fn are_kept(&self, cx: &Context, participants: &[u16]) -> bool {
        let Some(kept) = &self.kept else {
            return false;
        };
        let is_committed = |own: &Shard| cx.links.commits.includes(own.uncommitted);
        let is_held = |one: usize| match one == cx.index {
            true => cx.shard.as_deref().is_some_and(is_committed),
            false => kept.others.iter().any(|shard| shard.index == one),
        };
        let may_pass = |one: usize| cx.links.core(one).has_passed(cx.links.barrier());
        let mut shards = participants.iter().map(|one| usize::from(*one));
        (kept.pinned || ticks() < kept.until)
            && shards.all(|one| is_held(one) && (kept.pinned || may_pass(one)))
    }

    /// The same for several requests that run one after the other with these shards, which are kept until their input ends.
    pub fn pin_if_kept(&mut self, cx: &Context, participants: &[u16]) -> bool {
        let has_all = self.are_kept(cx, participants);
        if let Some(kept) = &mut self.kept {
            kept.pinned |= has_all;
        }
        has_all
    }

    /// Called after each request that has run while shards are kept. If it has written, a fence in their logs keeps a crash from
    /// preserving later writes without it.
    #[cold]
    pub fn order_kept_writes(&mut self, cx: &mut Context, aof: &mut Aof) {
        self.stream_kept_writes(cx);
        let Some(kept) = self.kept.as_mut().filter(|it| !it.others.is_empty()) else {
            return;
        };
        let all = || kept.others.iter().chain(&cx.shard);
        let changes = changes(all());
        // What has been appended to a log survives the process, but a sync or a writer thread may still be outstanding.
        let may_be_lost = |shard: &Shard| {
            let log = shard.log.as_ref();
            log.is_some_and(|log| aof.is_always() || log.is_slow() || !shard.effects.is_empty())
        };
        if kept.changes != changes && all().any(|it| may_be_lost(it)) {
            (kept.changes, kept.has_fences) = (changes, true);
            let mut shards: Vec<_> = kept.others.iter_mut().chain(&mut cx.shard).collect();
            fence(&mut shards, cx.observatory.snapshots.log.number());
        }
    }

    /// Writes the logs of all shards that share fences together, before any of them is used elsewhere.
    fn flush_kept(&mut self, cx: &mut Context, aof: &mut Aof) {
        let Some(mut kept) = self.kept.take_if(|it| it.has_fences) else {
            return;
        };
        let mut held = std::mem::take(&mut kept.others);
        let is_blocked = cx.reserved_shard.is_some();
        held.extend(cx.shard.take().or_else(|| cx.reserved_shard.take()));
        // A log that was written in between has to wait for the others too.
        let mut shards: Vec<_> = held.iter_mut().collect();
        fence(&mut shards, cx.observatory.snapshots.log.number());
        aof.flush_all(cx, &mut held);
        match held.pop_if(|shard| shard.index == cx.index) {
            Some(own) if is_blocked => cx.reserved_shard = Some(own),
            own => cx.shard = own,
        }
        (kept.others, kept.has_fences) = (held, false);
        self.kept = Some(kept);
    }

    /// Limits the time of the next request to one that all pinned shards may have, because a later request may use them together.
    /// Returns the previous limit, which the caller restores.
    #[cold]
    pub fn share_time(&self, cx: &mut Context) -> Option<Moment> {
        let now = cx.clock.refresh(cx.observatory.scale);
        let held = self
            .kept
            .iter()
            .flat_map(|kept| &kept.others)
            .chain(&cx.shard);
        let time = cx.common_time(held.map(|shard| &**shard), now);
        cx.clock.limit.replace(time)
    }

    /// Takes one of the kept shards, for one command; `return_to_hand` must follow.
    pub fn take_kept(&mut self, owner: usize) -> Option<Box<Shard>> {
        let others = &mut self.kept.as_mut()?.others;
        let at = others.iter().position(|shard| shard.index == owner)?;
        Some(others.remove(at))
    }
}

impl Core {
    /// Called after a scheduled transaction has run. Runs other waiting transactions that need exactly the same shards, then
    /// returns the shards.
    pub(crate) fn run_followers(&mut self, participants: &[u16], mut held: Held) {
        let until = ticks() + self.cx.observatory.scale.ticks(KEEP_NS);
        while ticks() < until
            && !held.iter().any(|shard| shard.blocked.has_ready())
            && let Some(transaction) = self.transactions.take_follower(
                &self.cx,
                &mut self.clients.connections,
                participants,
            )
        {
            let index = transaction.place.index;
            let pending = self.transactions.pending.remove(&index);
            let connection = self.clients.connections.take(transaction.place);
            let (Some(Pending::Lent(step)), Some(mut connection)) = (pending, connection) else {
                unreachable!("a follower has been found with its connection and its step");
            };
            let back = self.run_task(&mut connection, step, held);
            held = match back {
                Some(mut held) => {
                    self.end_transaction(&mut held);
                    self.clients.put_back(&mut self.cx, connection);
                    held
                }
                None => return self.clients.put_back(&mut self.cx, connection), // it continues later with the shards, or has returned them
            };
        }
        self.keep_shards(held, until, true);
        for _ in 0..self.clients.connections.ready() {
            match &self.transactions.kept {
                Some(kept) if ticks() < kept.until => self.run_first_ready(),
                _ => break,
            }
        }
        self.release_kept_shards();
    }

    /// Keeps the shards of a transaction for the next one.
    pub(crate) fn keep_shards(&mut self, held: Held, until: u64, stays: bool) {
        let kept = KeptShards {
            others: Held::new(),
            until,
            pinned: false,
            known: 0,
            changes: changes(held.iter().chain(&self.cx.shard)),
            has_fences: false,
            stays,
        };
        self.keep_shards_again(kept, held);
        self.transactions.stream_kept_writes(&mut self.cx);
    }

    /// The same with the limits of `kept`, to which these shards belong.
    fn keep_shards_again(&mut self, mut kept: KeptShards, mut held: Held) {
        let own = held.iter().position(|shard| shard.index == self.cx.index);
        if let Some(own) = own.map(|at| held.remove(at)) {
            self.on_shard_returned(own);
        }
        kept.others = held;
        self.transactions.kept = Some(kept);
    }

    /// Runs a transaction with the kept shards, if it needs no others. Otherwise returns the transaction, and gives the shards back.
    pub(crate) fn run_with_kept_shards(
        &mut self,
        connection: &mut Connection,
        participants: &[u16],
        step: ShardsTask,
    ) -> Option<ShardsTask> {
        if self.transactions.kept.is_none() {
            return Some(step);
        }
        let fits = step.may_share(connection) && self.transactions.are_kept(&self.cx, participants);
        self.transactions.flush_kept(&mut self.cx, &mut self.aof);
        let mut kept = self.transactions.kept.take()?;
        if !fits {
            self.release_shards(kept.others);
            return Some(step);
        }
        let wants = |shard: &mut Box<Shard>| participants.contains(&(shard.index as u16));
        let mut held: Held = kept.others.extract_if(.., wants).collect();
        if participants.contains(&(self.cx.index as u16))
            && let Some(own) = self.cx.shard.take()
        {
            put_among(&mut held, own);
        }
        if held.iter().any(|shard| shard.blocked.has_ready()) {
            held.append(&mut kept.others);
            self.release_shards(held);
            return Some(step);
        }
        match self.run_task(connection, step, held) {
            Some(mut held) => {
                self.end_transaction(&mut held);
                held.append(&mut kept.others);
                held.sort_unstable_by_key(|shard| shard.index);
                self.keep_shards_again(kept, held);
            }
            None => self.release_shards(kept.others),
        }
        None
    }

    /// Runs the kept input of a connection with the shards that were gathered for its first `known` requests. Returns the shards,
    /// unless they have been returned to their cores already.
    pub(crate) fn run_input_held(
        &mut self,
        connection: &mut Connection,
        held: Held,
        known: usize,
    ) -> Option<Held> {
        connection.state.end_wait(Awaited::Task);
        self.keep_shards(held, u64::MAX, true);
        if let Some(kept) = &mut self.transactions.kept {
            kept.known = known;
        }
        self.run_buffered(connection);
        self.transactions.flush_kept(&mut self.cx, &mut self.aof);
        let mut held = self.transactions.kept.take()?.others;
        let Some(own) = self.cx.shard.take() else {
            self.release_shards(held);
            return None;
        };
        put_among(&mut held, own);
        Some(held)
    }

    /// Runs a command with one key of another shard at once, if that shard is held, and writes its reply.
    #[inline(never)]
    pub(crate) fn run_on_kept(
        &mut self,
        connection: &mut Connection,
        owner: usize,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        if connection.client.primary || !self.transactions.are_kept(&self.cx, &[owner as u16]) {
            return false;
        }
        let Some(mut shard) = self.transactions.take_kept(owner) else {
            return false;
        };
        self.cx.advance_clock(&mut shard);
        feed_monitors(&mut self.cx, &connection.client, command, args);
        let out = connection.output.buffer();
        let start = out.len();
        let mut args = *args;
        args.caller.waits = false; // only the shard's own core writes a reply incrementally
        if self.memory.is_short() && command.spec.flags.has(Flags::DENYOOM) {
            self.memory
                .make_room_on(&mut self.cx, &mut self.clients, &mut shard);
        }
        match redirection_on_shard(&self.cx, &shard, command, &args) {
            Some(error) => self.cx.failed(command, &error, out, start),
            None => _ = self.run_on(&mut shard, command, &args, out),
        }
        if !shard.lent.is_empty() {
            connection.output.insert(&mut shard.lent);
        }
        connection.end_reply(start);
        self.put_back_kept(shard);
        true
    }

    /// Returns the shard after the command has run, and serves clients that were blocked on what it has changed. If that needs
    /// a shard that is not held, all shards are returned to their cores.
    pub(crate) fn put_back_kept(&mut self, shard: Box<Shard>) {
        let Some(mut kept) = self.transactions.kept.take() else {
            return self.release_shards(vec![shard]);
        };
        let has_ready = shard.blocked.has_ready();
        put_among(&mut kept.others, shard);
        if !has_ready {
            self.transactions.kept = Some(kept);
            return;
        }
        let mut held = std::mem::take(&mut kept.others);
        if let Some(own) = self.cx.shard.take() {
            put_among(&mut held, own);
        }
        if self.unblock_held(&mut held) {
            self.keep_shards_again(kept, held);
        } else {
            self.release_shards(held);
        }
    }

    /// Returns the kept shards to their cores.
    pub(crate) fn release_kept_shards(&mut self) {
        self.transactions.flush_kept(&mut self.cx, &mut self.aof);
        if let Some(kept) = self.transactions.kept.take() {
            self.release_shards(kept.others);
        }
    }
}

impl Transactions {
    /// Called before the next requests are planned. Returns their number if the kept shards were gathered for them.
    pub fn begin_run(&mut self) -> Option<usize> {
        let kept = self.kept.as_mut()?;
        let known = std::mem::take(&mut kept.known);
        kept.pinned = known > 0;
        kept.pinned.then_some(known)
    }

    /// Whether the current requests rely on kept shards.
    #[inline]
    pub fn is_pinned(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.pinned)
    }

    /// Whether they do, and were planned for fewer than all shards.
    pub fn pins_a_subset(&self, cx: &Context) -> bool {
        let is_subset = |kept: &KeptShards| kept.pinned && kept.others.len() + 1 < cx.shards;
        self.kept.as_ref().is_some_and(is_subset)
    }

    /// The next requests rely on the kept shards.
    pub fn pin(&mut self) {
        if let Some(kept) = &mut self.kept {
            kept.pinned = true;
        }
    }

    /// Ends the current input. True if the kept shards were borrowed for it alone and have to be released.
    #[inline]
    pub fn end_input(&mut self) -> bool {
        self.kept.as_mut().is_some_and(|kept| {
            (kept.pinned, kept.known) = (false, 0);
            !kept.stays
        })
    }
}

/// The sum of the change counts of these shards.
fn changes<'a>(shards: impl Iterator<Item = &'a Box<Shard>>) -> u64 {
    shards.map(|shard| shard.effects.changes()).sum()
}

/// Appends a fence with this transaction number to the logs of these shards.
fn fence(shards: &mut Vec<&mut Box<Shard>>, number: u64) {
    shards.retain(|shard| shard.log.is_some());
    let mut indexes: Vec<u16> = shards.iter().map(|shard| shard.index as u16).collect();
    indexes.sort_unstable();
    if indexes.len() > 1 {
        shards
            .iter_mut()
            .for_each(|shard| shard.effects.fence(number, &indexes));
    }
}

/// Inserts a shard in the order of their numbers.
fn put_among(held: &mut Held, shard: Box<Shard>) {
    let at = held.partition_point(|other| other.index < shard.index);
    held.insert(at, shard);
}
