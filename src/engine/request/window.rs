//! Describes parsed requests of one connection to the planner (`transaction/plan.rs`): the order and the shards that each needs.

use std::cell::{Cell, OnceCell};
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use slotwise_dispatch::client::Client;
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::{Behavior, Flags, Run, Scope};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::request::Args;
use slotwise_script::{Known, Length};
use slotwise_shard::transaction::plan::{Need, Order, Slots, merge};

use crate::clients::permissions::may_still_run;
use crate::context::Context;
use crate::core::Core;
use crate::request::parse::{Item, LOOKAHEAD};
use crate::request::plan::{Conditions, ScriptSummary, may_batch};

/// Most watched keys of a client whose WATCH joins a batch. Its home core has to look for duplicates among them.
const WATCHED_MAX: usize = 64;

/// See the module documentation.
pub(super) struct Window<'a> {
    core: &'a Core,
    client: &'a Client,
    all: &'a Args<'a>,
    items: &'a [Item],
    pub orders: SmallVec<Order, LOOKAHEAD>,
    roles: SmallVec<Role, LOOKAHEAD>,
    needs: &'a [OnceCell<Need>],
    /// Requests with these flags have to be checked for an observer; `None` if all have to.
    observed: Option<Flags>,
    /// Neither the client's state nor an observer affects the order of requests.
    is_usual: bool,
    /// An earlier request has selected a database.
    has_selected: bool,
    /// The client watches keys, or an earlier request is a WATCH.
    may_watch: bool,
    /// Some request is a PUBLISH of a client, or follows one in a transaction.
    pub publishes: bool,
    pub scripts: Cell<ScriptSummary>,
}

/// What happens to a request when its turn comes.
#[derive(Clone, Copy)]
enum Role {
    /// It is refused, or only queued.
    Inert,
    Runs(&'static Registered),
    /// A script that starts with all shards.
    Wide(&'static Registered),
    Exec(Span),
}

/// Where a transaction has begun. `None` is before the window.
#[derive(Clone, Copy, Default)]
struct Span {
    multi: Option<u8>,
    /// The last request that has ended the client's watches.
    unwatch: Option<u8>,
}

impl<'a> Window<'a> {
    /// `needs` has an empty cell for each request.
    pub fn new(
        core: &'a Core,
        client: &'a Client,
        (all, items): (&'a Args<'a>, &'a [Item]),
        needs: &'a [OnceCell<Need>],
        Conditions {
            open,
            observed,
            after_removal,
            ..
        }: Conditions,
    ) -> Self {
        let is_usual = observed == Some(Flags::NONE)
            && !(client.subscribed || client.tracking.is_some() || client.heavy)
            && may_batch(&core.cx, client);
        let mut window = Window {
            core,
            client,
            all,
            items,
            orders: SmallVec::new(),
            roles: SmallVec::new(),
            needs,
            observed,
            is_usual,
            has_selected: false,
            may_watch: client.watching.is_some(),
            publishes: false,
            scripts: Cell::default(),
        };
        let (mut span, mut is_in_multi) = (Span::default(), client.multi.is_some());
        let mut may_block = open == Some(Order::Blocking);
        for (index, item) in items.iter().enumerate() {
            let command = window.command(item);
            if let Some(command) = command.filter(|_| is_usual && !is_in_multi)
                && command.has_one_key()
                && !core.cx.crosses_link(command, || item.hashed_args(all))
                && !command.may_be_long_write(|| item.args(all))
            {
                window.orders.push(Order::Split);
                window.roles.push(Role::Runs(command));
                continue;
            }
            if may_block && command.is_none_or(|it| matches!(it.spec.run, Run::Client(_))) {
                window.orders.push(Order::Alone);
                window.roles.push(Role::Inert);
                break;
            }
            window.publishes |= command.is_some_and(|command| {
                let mut queue = client.multi.iter().flat_map(|multi| &multi.queue);
                !client.primary
                    && (command.publishes()
                        || is_in_multi
                            && is_exec(command)
                            && queue.any(|it| it.command.publishes()))
            });
            let (order, role) = match command {
                None => (Order::Split, Role::Inert),
                Some(command) if command.spec.flags.has(Flags::IMMEDIATE) => {
                    let at = Some(index as u8);
                    let described = match is_in_multi && is_exec(command) {
                        true => (window.order_of_exec(span, index), Role::Exec(span)),
                        false => window.describe(command, &item.hashed_args(all), &needs[index]),
                    };
                    match command.behavior {
                        Behavior::Watch => window.may_watch = true,
                        Behavior::Multi if !is_in_multi => (is_in_multi, span.multi) = (true, at),
                        Behavior::Exec | Behavior::Discard if is_in_multi => {
                            (is_in_multi, span.unwatch) = (false, at)
                        }
                        _ => {}
                    }
                    described
                }
                Some(_) if is_in_multi => (Order::Split, Role::Inert),
                Some(command) => {
                    if matches!(command.spec.run, Run::Client(_)) {
                        window.has_selected |= command.is(Behavior::Select);
                        if command.is(Behavior::Unwatch) {
                            span.unwatch = Some(index as u8);
                        }
                    }
                    let (order, role) =
                        window.describe(command, &item.hashed_args(all), &needs[index]);
                    // A batch that spans shards in parallel cannot wait for a worker.
                    let has_neighbors = items.len() > 1 || open.is_some();
                    match has_neighbors && command.may_be_long_write(|| item.args(all)) {
                        true => (order.max(Order::Sequential), role),
                        false => (order, role),
                    }
                }
            };
            may_block |= order == Order::Blocking;
            window.orders.push(order);
            window.roles.push(role);
            if order >= Order::Last {
                break; // the plan ends here
            }
        }
        if let Some(from) = after_removal {
            window.make_sequential(from);
        }
        window
    }

    /// Makes the first request from index `from` on that uses data sequential. For a queued command, that is its EXEC.
    #[cold]
    fn make_sequential(&mut self, from: usize) {
        let uses_data = |index: &usize| match self.roles[*index] {
            Role::Inert => false,
            Role::Runs(command) | Role::Wide(command) => {
                !matches!(command.spec.run, Run::Client(_))
            }
            Role::Exec(_) => true,
        };
        if let Some(index) = (from..self.roles.len()).find(uses_data) {
            self.orders[index] = self.orders[index].max(Order::Sequential);
        }
    }

    /// The command of a well-formed request.
    #[inline]
    fn command(&self, item: &Item) -> Option<&'static Registered> {
        let command = match item.command? {
            container if !container.subcommands.is_empty() => {
                self.core.cx.table.resolve(&item.args(self.all))?
            }
            command => command,
        };
        command.spec.arity.accepts(item.len()).then_some(command)
    }

    /// The command of request `index`, if it runs and is no EXEC.
    pub fn running(&self, index: usize) -> Option<&'static Registered> {
        match self.roles[index] {
            Role::Runs(command) | Role::Wide(command) => Some(command),
            Role::Inert | Role::Exec(_) => None,
        }
    }

    /// The order and role of a request. If they depend on its shards, those are kept in `need`.
    #[inline]
    fn describe(
        &self,
        command: &'static Registered,
        args: &Args<'_>,
        need: &OnceCell<Need>,
    ) -> (Order, Role) {
        let (cx, client, flags) = (&self.core.cx, self.client, command.spec.flags);
        let on_one_shard = || match need
            .get_or_init(|| need_of(cx, command, args, false))
            .owners
            .len()
        {
            1 => Order::Split,
            _ => Order::Sequential,
        };
        let is_lone = self.items.len() == 1 && client.multi.is_none();
        let mut role = Role::Runs(command);
        let mut order = match command.spec.run {
            _ if !may_batch(cx, client) || client.heavy && flags.has(Flags::DECODES) => {
                Order::Alone
            }
            _ if command.is_global() || command.filtered_for(client).is_some() => Order::Alone,
            Run::Keys { .. } | Run::Plan(..)
                if is_lone
                    && prefers_home(cx, client, command)
                    && on_one_shard() != Order::Split =>
            {
                Order::Alone
            }
            Run::Shard(_) | Run::Any(_) | Run::Every { .. } => Order::Split,
            // The shares of a request cannot be refused, so a write that may be out of memory is not divided.
            Run::Keys { step, .. }
                if (args.len() - 1).is_multiple_of(step.into())
                    && !(args.is_large() || self.may_lack_memory(flags)) =>
            {
                // The events of its shares would have the same position.
                if self.has_listener(command, args) {
                    on_one_shard()
                } else {
                    Order::Split
                }
            }
            Run::Plan(..) if flags.has(Flags::BLOCKING) => {
                match client.is_plain() || client.is_plain_but_restricted() {
                    true => Order::Blocking,
                    false => Order::Last,
                }
            }
            Run::Plan(..) if command.query(args).is_some() => Order::Alone,
            Run::Plan(..) if command.scope(args) != Scope::Keys => Order::Sequential,
            Run::Keys { .. } => Order::Sequential,
            Run::Plan(..) => on_one_shard(),
            Run::Script { .. } if client.primary || client.wants_debugger => Order::Alone,
            Run::Script { source, .. } => {
                match self.note_script(cx.scripting.scripts().known(source, args)) {
                    Some(known) if known.is_wide => {
                        role = Role::Wide(command);
                        Order::Sequential
                    }
                    Some(known) if may_run_in_parallel(known) => match args.get(2) {
                        b"0" | b"1" => Order::Split,
                        _ => on_one_shard(),
                    },
                    _ => Order::Sequential,
                }
            }
            Run::Client(_) if command.is(Behavior::Watch) => {
                let watched = client.watching.as_ref().map_or(0, |it| it.keys.len());
                match args.len() {
                    count if count + watched > WATCHED_MAX => Order::Alone,
                    2 => Order::Split,
                    _ => on_one_shard(),
                }
            }
            Run::Client(_) if flags.any(Flags::BATCHABLE.and(Flags::IN_FRAGMENT)) => Order::Split,
            _ => Order::Alone,
        };
        if cx.crosses_link(command, || *args) {
            order = order.max(Order::Sequential);
        }
        if !self.is_usual {
            order = order.max(self.order_for_observers(order, command, args));
        }
        (order, role)
    }

    /// Whether commands with these flags are refused for lack of memory, unless earlier requests free some.
    #[inline]
    fn may_lack_memory(&self, flags: Flags) -> bool {
        self.core.memory.is_exhausted() && flags.has(Flags::DENYOOM)
    }

    /// The least order with which monitors, blocked clients and the client itself see a request in its place.
    fn order_for_observers(
        &self,
        order: Order,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Order {
        let (client, flags, run) = (self.client, command.spec.flags, command.spec.run);
        if self.core.cx.has_monitors() {
            // These are shown by their home core.
            let is_at_home =
                matches!(run, Run::Client(_)) && !runs_in_fragment(&self.core.cx, command);
            if is_at_home || flags.has(Flags::BLOCKING) || client.primary {
                return Order::Alone;
            }
            return if client.subscribed {
                Order::Last
            } else {
                Order::Sequential
            };
        }
        let may_publish =
            command.publishes() || matches!(run, Run::Script { .. }) && order > Order::Split;
        if client.subscribed && (may_publish || self.has_listener(command, args)) {
            return Order::Last; // its own messages precede the replies to its later requests
        }
        // The reply to a divided request leaves no place for the client's own invalidation.
        let invalidates_own =
            client.tracking.is_some() && matches!(run, Run::Keys { .. }) && flags.has(Flags::WRITE);
        match invalidates_own || order == Order::Split && self.is_observed(command, args) {
            true => Order::Sequential,
            false => order,
        }
    }

    /// Whether a blocked client could notice when this request runs.
    fn is_observed(&self, command: &'static Registered, args: &Args<'_>) -> bool {
        let (cx, flags) = (&self.core.cx, command.spec.flags);
        if self.observed.is_some_and(|observed| !flags.any(observed)) {
            return false;
        }
        // With a slow disk, a split write would make all replies of its shards wait for its commit.
        if matches!(command.spec.run, Run::Every { .. })
            || cx.restrictions.notes_reads && flags.any(Flags::CHANGES)
        {
            return true;
        }
        let slots = declared_need(cx, command, args, false).slots;
        slots.iter().any(|slot| cx.links.waiters.has(*slot))
    }

    /// Whether a request may cause a keyspace event that has a subscriber.
    #[inline]
    fn has_listener(&self, command: &'static Registered, args: &Args<'_>) -> bool {
        let listeners = &self.core.clients.subscribers.listeners;
        let events = self.core.cx.config.notify_keyspace_events;
        if !(listeners.may_hear(events) && command.spec.flags.any(Flags::CHANGES)) {
            return false;
        }
        let mut name = Vec::new();
        let mut hears = |key| listeners.hears(events, self.client.db, key, &mut name);
        // A script may write other keys of the slot, and select another database.
        matches!(command.spec.run, Run::Script { .. })
            || self.has_selected
            || key_places(command.spec, args)
                .is_some_and(|all| all.iter().any(|it| hears(args.get(it.0 as usize))))
    }

    /// The commands of the EXEC at index `exec`.
    fn queued(
        &self,
        span: Span,
        exec: usize,
    ) -> impl Iterator<Item = (&'static Registered, Args<'a>)> {
        let (client, all) = (self.client, self.all);
        let earlier = client.multi.iter().filter(move |_| span.multi.is_none());
        let earlier = earlier.flat_map(|multi| &multi.queue);
        let earlier = earlier.map(|queued| (queued.command, queued.args(all.caller)));
        let items = self.items[after(span.multi)..exec].iter();
        let later = items.filter_map(move |item| Some((self.command(item)?, item.args(all))));
        earlier.chain(later.filter(|(command, _)| !command.spec.flags.has(Flags::IMMEDIATE)))
    }

    /// The slots of the keys that are watched when the EXEC at index `exec` runs.
    fn watched(&self, span: Span, exec: usize) -> Slots {
        let earlier = self
            .client
            .watching
            .iter()
            .filter(|_| span.unwatch.is_none());
        let earlier = earlier.flat_map(|watching| &watching.keys);
        let mut slots: Slots = earlier.map(|(_, key)| key_slot(key)).collect();
        for index in after(span.unwatch)..exec {
            if self.running(index).is_some_and(|it| it.is(Behavior::Watch)) {
                slots.extend_from_slice_copy(&self.need(index).slots);
            }
        }
        slots
    }

    /// Adds a script to the summary. One that is not cached yet has not been analyzed, so it may publish.
    fn note_script(&self, known: Option<Known>) -> Option<Known> {
        let mut summary = self.scripts.get();
        summary.may_publish |= known.is_none() && !self.client.primary;
        self.scripts
            .set(known.map_or(summary, |it| summary.with(&it)));
        known
    }

    fn order_of_exec(&self, span: Span, exec: usize) -> Order {
        let (mut order, mut flags, mut count) = (Order::Split, Flags::NONE, 0);
        for (command, args) in self.queued(span, exec) {
            (flags, count) = (flags.and(command.spec.flags), count + 1);
            order = order.max(match command.spec.run {
                Run::Shard(_) if self.is_usual && !command.follows_links => Order::Split,
                Run::Client(_) if command.is(Behavior::OnlyReplies) => Order::Split,
                Run::Client(_) => Order::Alone,
                Run::Every { .. } if command.filtered_for(self.client).is_none() => {
                    Order::Sequential
                }
                _ if command.spec.flags.has(Flags::BLOCKING) && !self.client.subscribed => {
                    Order::Sequential
                }
                _ => self.describe(command, &args, &OnceCell::new()).0,
            });
        }
        let earlier = self.client.multi.as_ref().filter(|_| span.multi.is_none());
        // A transaction with a refused command only gets an error, and must not end the batch for that.
        if count == 0 && !earlier.is_some_and(|earlier| earlier.refused)
            || order == Order::Alone
            || self.core.cx.has_monitors()
            || !may_batch(&self.core.cx, self.client)
            || earlier.is_some_and(|earlier| !may_still_run(self.client, &earlier.queue))
        {
            return Order::Alone;
        }
        // Only an EXEC that runs in one place can be refused there: for a broken watch, or for memory that the batch has used up.
        // The same goes for following its reply with the client's own invalidations.
        let is_whole = self.may_watch && !self.watched(span, exec).is_empty()
            || self.core.memory.is_limited() && flags.any(Flags::EXPANDS.and(Flags::MAY_REPLICATE))
            || self.may_lack_memory(flags)
            || self.client.tracking.is_some() && flags.any(Flags::CHANGES);
        let need = || self.needs[exec].get_or_init(|| self.need_of_exec(span, exec));
        match is_whole && need().owners.len() != 1 {
            true => order.max(Order::Sequential),
            false => order,
        }
    }

    fn need_of_exec(&self, span: Span, exec: usize) -> Need {
        let cx = &self.core.cx;
        let slots = self.watched(span, exec);
        let (is_watched, owners) = (!slots.is_empty(), cx.owners_of_slots(&slots));
        let mut need = Need { slots, owners };
        for (command, args) in self.queued(span, exec) {
            // A rollback would not restore the watch.
            let is_wide = match command.spec.run {
                Run::Script { source, .. } => {
                    let known = cx.scripting.scripts().known(source, &args);
                    known.is_some_and(|it| it.is_wide)
                        || is_watched && !known.is_some_and(|it| it.is_confined)
                }
                _ => false,
            };
            let part = need_of(cx, command, &args, is_wide);
            need.slots.extend_from_slice_copy(&part.slots);
            merge(&mut need.owners, &part.owners);
        }
        need
    }

    /// Whether an EXEC has a script that may use undeclared keys. Outside a batch, it would wait for all shards, and let other
    /// clients into the pipeline.
    pub fn has_unconfined_exec(&self) -> bool {
        let is_unconfined = |(command, args): (&Registered, Args<'_>)| match command.spec.run {
            Run::Script { source, .. } => {
                let known = self.core.cx.scripting.scripts().known(source, &args);
                !known.is_some_and(|it| it.is_confined)
            }
            _ => false,
        };
        self.roles.iter().enumerate().any(|(index, role)| {
            matches!(role, Role::Exec(span) if self.queued(*span, index).any(is_unconfined))
        })
    }

    /// What request `index` needs.
    pub fn need(&self, index: usize) -> &'a Need {
        self.needs[index].get_or_init(|| {
            let (cx, item) = (&self.core.cx, &self.items[index]);
            match self.roles[index] {
                Role::Inert => Need::default(),
                Role::Runs(command) | Role::Wide(command) => {
                    let is_wide = matches!(self.roles[index], Role::Wide(_));
                    need_of(cx, command, &item.hashed_args(self.all), is_wide)
                }
                Role::Exec(span) => self.need_of_exec(span, index),
            }
        })
    }
}

/// Whether a command for several shards is better run by its home core than in a batch: that core can tell whether its reply depends
/// on a slow disk, and need not delay invalidations for a tracking client.
pub fn prefers_home(cx: &Context, client: &Client, command: &Registered) -> bool {
    let flags = command.spec.flags;
    !flags.has(Flags::BLOCKING)
        && (cx.restrictions.notes_reads || client.tracking.is_some() && flags.has(Flags::WRITE))
}

/// Whether a client command in a batch runs in a fragment. Monitors see PING and ECHO in their place only then.
pub fn runs_in_fragment(cx: &Context, command: &Registered) -> bool {
    command.spec.flags.has(Flags::IN_FRAGMENT)
        || cx.has_monitors() && command.is(Behavior::OnlyReplies)
}

fn after(index: Option<u8>) -> usize {
    index.map_or(0, |index| usize::from(index) + 1)
}

/// Whether later requests may run on other shards while this script runs: it is never rolled back, and is over before they could
/// tell by the time.
fn may_run_in_parallel(known: Known) -> bool {
    known.is_confined && !known.may_loop && known.length != Length::Long
}

/// The flags of the requests whose order some client may be able to observe; `None` for all requests.
#[inline]
pub(super) fn observed_flags(core: &Core) -> Option<Flags> {
    let (cx, waiters) = (&core.cx, &core.cx.links.waiters);
    if cx.has_monitors() || cx.restrictions.notes_reads || waiters.moving.load(Relaxed) > 0 {
        None
    } else if waiters.selecting.load(Relaxed) > 0 {
        Some(Flags::WAKES.and(Flags::MAY_REPLICATE))
    } else {
        Some(Flags::NONE)
    }
}

/// What a command needs. A script starts with the shards of its declared keys, unless it `is_wide`.
#[inline]
pub fn need_of(cx: &Context, command: &'static Registered, args: &Args<'_>, is_wide: bool) -> Need {
    let mut need = declared_need(cx, command, args, is_wide);
    cx.add_linked(&mut need.owners, command, args);
    need
}

/// The same without links, for a request that has been planned as having none.
#[inline]
pub fn declared_need(
    cx: &Context,
    command: &'static Registered,
    args: &Args<'_>,
    is_wide: bool,
) -> Need {
    let scope = command.scope(args);
    let has_one_key = match command.spec.run {
        Run::Script { .. } => args.get(2) == b"1",
        _ => command.has_one_key(),
    };
    let slots = match (scope, args.hashed_key()) {
        (Scope::Any, _) if !command.publishes() => Slots::new(),
        (Scope::Slot(slot), _) => Slots::from(&[slot]),
        (_, Some((_, key))) if has_one_key => Slots::from(&[key.slot]),
        _ => {
            let places = key_places(command.spec, args).unwrap_or_default();
            let slot = |place: usize| match args.hashed_key() {
                Some((index, key)) if index == place => key.slot,
                _ => key_slot(args.get(place)),
            };
            places.iter().map(|it| slot(it.0 as usize)).collect()
        }
    };
    let owners = match is_wide || scope == Scope::All {
        true => (0..cx.shards as u16).collect(),
        false => cx.owners_of_slots(&slots),
    };
    Need { slots, owners }
}
