//! Messages from other cores, and the answers to their questions.

use std::collections::VecDeque;

use crate::net::{Connection, Hold};
use slotwise_commands::server::connection::{is_selected, list_lines};
use slotwise_dispatch::client::Client;
use slotwise_foundation::base::slot::key_slot;
use slotwise_shard::Shard;
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::mesh::message::{
    Accepted, ClientFilter, ClientsAsk, CoreAnswer, CoreAsk, CoreMessage,
};
use slotwise_shard::pubsub::Topic;
use slotwise_store::persistence::loading::Load;

use crate::clients::Clients;
use crate::cluster::slots::{on_drop_all_keys, on_drop_shared_catalog};
use crate::context::Context;
use crate::core::Core;
use crate::persistence::load::load_keys;
use crate::persistence::snapshot::save_between;
use crate::replication::full_sync::{end_full_sync, save_safety_copy};
use crate::request::long_input::resume_reading;
use crate::request::pause::Pause;
use crate::request::suspend::Continuation;
use crate::transaction::busy::register_late_watches;

/// The core that has asked a question, and its ticket.
pub type Asker = (u16, u64);

/// Messages from other cores.
#[derive(Default)]
pub(super) struct Mail {
    /// Taken from the inbox and not handled yet.
    inbox: VecDeque<CoreMessage>,
    /// Messages that need the shard, which is lent.
    deferred: Vec<CoreMessage>,
    /// Messages that wait for the running script. They are handled before any newer message, with or without the shard.
    postponed: Vec<CoreMessage>,
    /// `Forget` and `RemoveWaiter` for other shards, until the end of the iteration.
    pub deregistrations: Vec<(usize, CoreMessage)>,
}

impl Mail {
    /// Keeps a message until the shard is back.
    pub(super) fn defer(&mut self, message: CoreMessage) {
        self.deferred.push(message);
    }

    /// Whether messages have waited for a script.
    pub(super) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Whether messages wait for the shard.
    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Takes the pushes that have left the inbox and are not handled yet.
    pub(super) fn take_pushes(&mut self) -> VecDeque<CoreMessage> {
        let pushes;
        (pushes, self.inbox) = self.inbox.drain(..).partition(CoreMessage::is_push);
        pushes
    }

    /// Takes these messages.
    pub(super) fn take_deferred(&mut self) -> Vec<CoreMessage> {
        std::mem::take(&mut self.deferred)
    }
}

impl Core {
    /// Handles the messages in the inbox.
    pub(crate) fn take_mail(&mut self) {
        self.clients.outbox.on_inbox_read();
        for message in self.cx.mail.postponed.drain(..).rev() {
            self.cx.mail.inbox.push_front(message);
        }
        // A script that runs too long handles messages from within: the order stays.
        self.cx
            .mail
            .inbox
            .extend(self.cx.links.core(self.cx.index).take_mail());
        while let Some(message) = self.cx.mail.inbox.pop_front() {
            self.on_message(message);
        }
    }

    /// Removes ended watches and waiters from other shards: directly if those are parked, which saves waking their cores.
    pub(crate) fn send_deregistrations(&mut self) {
        while let Some((owner, message)) = self.cx.mail.deregistrations.pop() {
            match (!self.cx.round.is_gating())
                .then(|| self.try_acquire(&[owner as u16]))
                .flatten()
            {
                Some(mut held) => {
                    deregister(&mut held[0], &message);
                    self.release_shards(held);
                }
                None => self.cx.send(owner, message),
            }
        }
    }

    /// Handles one message.
    pub(crate) fn on_message(&mut self, message: CoreMessage) {
        if self.cx.scripting.runs() && waits_for_script(&self.cx, &message) {
            return self.cx.mail.postponed.push(message);
        }
        match message {
            CoreMessage::Accept(accepted) => self.accept(accepted),
            CoreMessage::MoveClients { to, count } => {
                self.clients.move_clients(&mut self.cx, to, count)
            }
            CoreMessage::TakeOver(arrivals) => self.take_over(arrivals),
            CoreMessage::Settled(place) => self.clients.moving.on_settled(&self.cx, place),
            CoreMessage::Ask { from, ticket, ask } => self.on_ask((from, ticket), ask),
            CoreMessage::Transfer(order) => {
                self.cx
                    .slots
                    .transfers
                    .take(order, self.cx.index, self.cx.shards);
            }
            CoreMessage::DismissWriter { client_id } => {
                self.clients.dismiss_writer_by_id(&mut self.cx, client_id)
            }
            CoreMessage::DropAllKeys => on_drop_all_keys(&mut self.cx),
            CoreMessage::DropSharedCatalog => on_drop_shared_catalog(&mut self.cx),
            CoreMessage::Answer { ticket, answer } => self.on_answer(ticket, answer),
            CoreMessage::Forget { .. } | CoreMessage::RemoveWaiter(_) => {
                self.cx.deregister_on(self.cx.index, message)
            }
            CoreMessage::BusDeliver(_)
            | CoreMessage::TermChanged
            | CoreMessage::Load(_)
            | CoreMessage::ValueRead(_)
            | CoreMessage::LateWatch
            | CoreMessage::CloseReplacedLogs
            | CoreMessage::KeepLog(_)
            | CoreMessage::Adopt(_) => self.on_shard_message(message),
            // This confirms that the shard has seen all earlier messages.
            CoreMessage::Arrived(_) if self.cx.shard.is_none() || self.cx.mail.has_deferred() => {
                self.cx.mail.defer(message)
            }
            CoreMessage::Arrived(done) => _ = done.send(()), // the sender may have given up
            CoreMessage::Served {
                place,
                waiter,
                reply,
            } => self.clients.on_served(&mut self.cx, place, waiter, reply),
            CoreMessage::Preload(requester, keys) => self.preloads.add(requester, keys),
            CoreMessage::Preloaded(place) => self.clients.on_preloaded(&mut self.cx, place),
            CoreMessage::Watched(place) => self.clients.on_watched(&mut self.cx, place),
            CoreMessage::Unlocked(hash) => {
                super::claims::on_unlocked(&mut self.cx, hash);
                self.long.on_unlocked(&mut self.cx, &mut self.clients, hash)
            }
            CoreMessage::Complete | CoreMessage::Evict => {} // checked in every iteration
            CoreMessage::Push(pushes, needs) => {
                self.clients
                    .on_pushes(&mut self.cx, pushes, &needs, &mut None)
            }
            CoreMessage::Marked(place) => self.continue_batch(place),
            CoreMessage::PushAck(places) => self.clients.outbox.acks.receive(places),
            CoreMessage::DrainInput { from, number } => self.clients.answer_after_input(
                &mut self.cx,
                from,
                CoreMessage::InputDrained { number },
            ),
            CoreMessage::InputDrained { number } => self.clients.on_drained(&mut self.cx, number),
            CoreMessage::Monitor {
                monitors,
                lines,
                hold,
            } => {
                self.cx.monitor_queue.push(monitors, lines, hold);
                if !matches!(
                    self.cx.mail.inbox.front(),
                    Some(CoreMessage::Monitor { .. })
                ) {
                    self.clients.write_monitor_lines(&mut self.cx);
                }
            }
            CoreMessage::Stall { until } => {
                std::thread::sleep(until.saturating_duration_since(std::time::Instant::now()));
            }

            CoreMessage::CutLogs(rewrite) => self.rewriting.cut_logs(&mut self.cx, rewrite),
            CoreMessage::AwaitSync(waiter) => self.aof.add_sync_waiter(&mut self.cx, *waiter),
            CoreMessage::SyncStatus(waiter, is_synced) => {
                self.clients
                    .on_sync_status(&mut self.cx, *waiter, is_synced);
            }
            CoreMessage::Linked { place, link } => self.target_links.on_linked(
                &mut self.cx,
                &mut self.clients.connections,
                place,
                link,
            ),
            CoreMessage::CutStream(cut) => {
                self.stream_cuts
                    .cut_stream(&mut self.cx, &mut self.following, cut)
            }

            CoreMessage::Resume(place) => self.resume(place),
            CoreMessage::Granted(place, grant) => self.on_granted(place, grant),
            CoreMessage::LoadingChanged => self.on_loading_changed(),
            CoreMessage::Feed(message) => self.on_feed(message),
            CoreMessage::BeginCopy {
                empties,
                refuses,
                done,
            } => self.begin_full_sync(empties, refuses, done),
            CoreMessage::SaveSafetyCopy(done) => save_safety_copy(&mut self.cx, done),
            CoreMessage::EndCopy { whole, done } => end_full_sync(&mut self.cx, whole, done),
            CoreMessage::ReplicasHave {
                place,
                number,
                have,
            } => self
                .clients
                .replicas_have(&mut self.cx, place, number, have),
            CoreMessage::Stop => self.cx.stopping = true,
        }
    }

    /// Answers a question of another data core, of the control core, or of this core.
    pub(crate) fn reply_to(&mut self, (from, ticket): Asker, answer: CoreAnswer) {
        match usize::from(from) {
            from if from == self.cx.index => self.on_answer(ticket, answer),
            from if from == self.cx.shards => self
                .cx
                .links
                .tell_control(ControlMessage::Answer { ticket, answer }),
            from => self.cx.send(from, CoreMessage::Answer { ticket, answer }),
        }
    }

    /// Starts serving a new connection.
    fn accept(&mut self, accepted: Accepted) {
        let Accepted {
            fd,
            client,
            peer,
            local,
            unix,
            tls,
        } = accepted;
        let now = self.cx.clock.steady_ms();
        let client = Client::new(client, peer, local, unix, fd, now, &self.cx.users);
        let mut connection = Box::new(Connection::new(
            self.clients.connections.new_place(),
            fd,
            client,
        ));
        if self.cx.round.is_gating() {
            connection.output.hold_new(Hold::Disk);
        }
        resume_reading(&mut self.cx, &mut connection);
        self.cx.counters().accepted.add(1);
        self.cx.counters().connected.add(1);
        match tls {
            Some(peer) => self.begin_tls(connection, *peer),
            None => self.clients.connections.put(connection),
        }
    }

    /// Answers a question, now or when the work that it asks for is done.
    fn on_ask(&mut self, asker: Asker, ask: CoreAsk) {
        let mut answer = CoreAnswer::Done;
        if let CoreAsk::Configure(_)
        | CoreAsk::SetRole(_)
        | CoreAsk::Pause { .. }
        | CoreAsk::TakeSlotMap(_) = ask
        {
            self.cx.settings_version += 1;
        }
        match ask {
            CoreAsk::FinalSave { force, followed } => {
                return self.save_finally(asker, force, followed);
            }
            CoreAsk::Save {
                background,
                schedule,
                followed,
            } => {
                return save_between(
                    &mut self.cx,
                    &mut self.following,
                    asker,
                    (background, schedule),
                    followed,
                );
            }
            CoreAsk::Pause {
                until_ms,
                writes_only,
                waits,
            } => return self.set_pause(Pause::new(until_ms, writes_only), waits, asker),
            CoreAsk::CountKeys(_) | CoreAsk::SlotsWithKeys | CoreAsk::MeasureSlots(_) => {
                let Some(shard) = &mut self.cx.shard else {
                    let (from, ticket) = asker;
                    return self.cx.mail.defer(CoreMessage::Ask { from, ticket, ask });
                };
                answer = match ask {
                    CoreAsk::CountKeys(Some(slot)) => {
                        CoreAnswer::Count(shard.keys_to_migrate(slot))
                    }
                    CoreAsk::CountKeys(None) => CoreAnswer::Count(shard.keyspace.db(0).keys()),
                    CoreAsk::MeasureSlots(range) => {
                        CoreAnswer::Loads(Box::new(shard.measure_slots(range)))
                    }
                    _ => CoreAnswer::Slots(Box::new(shard.slots_with_keys())),
                };
            }
            CoreAsk::Clients(ClientsAsk::List(filter)) => {
                answer = CoreAnswer::Lines(self.clients.list_clients(&mut self.cx, &filter))
            }
            CoreAsk::Clients(ClientsAsk::Kill(filter)) => {
                let fits = |connection: &Connection| {
                    is_selected(
                        &connection.client,
                        &connection.facts(self.cx.index),
                        &filter,
                    )
                };
                let places = self.clients.connections.find_among(&filter.ids, fits);
                answer = CoreAnswer::Count(places.len());
                for place in places {
                    if !self.following.cut_link(place)
                        && let Some(mut connection) = self.clients.connections.take(place)
                    {
                        self.clients.shut_down(&mut self.cx, &mut connection);
                        self.clients.put_back(&mut self.cx, connection);
                    }
                }
            }
            CoreAsk::Unblock { client, error } => {
                answer = CoreAnswer::Count(
                    self.clients
                        .unblock_client(&mut self.cx, client, error)
                        .into(),
                )
            }
            CoreAsk::FindClient(id) => {
                let connections = &mut self.clients.connections;
                let place = connections.find_among(&[id], |_| true).pop();
                if let Some(found) =
                    place.and_then(|place| connections.get_mut(place.index as usize))
                {
                    found.client.is_known = true;
                    answer = CoreAnswer::Found((self.cx.index as u16, found.place.token()));
                }
            }
            CoreAsk::PublishIndexes { note } => {
                self.publish_indexes();
                answer = CoreAnswer::Count(note as usize);
            }
            CoreAsk::CountClients => answer = CoreAnswer::Classes(self.clients.client_classes()),
            CoreAsk::Configure(config) => {
                if self.cx.index == 0 && self.cx.config.appendonly && !config.appendonly {
                    self.cx.server.persistence.log.rewrites.unschedule();
                }
                self.cx.config = config;
                self.configured();
            }
            CoreAsk::SetUsers { users, asker } => {
                self.clients.set_users(&mut self.cx, users, asker)
            }
            CoreAsk::TakeSlotMap(map) if self.cx.config.is_group() => {
                self.clients.take_member_map(&mut self.cx, map)
            }
            CoreAsk::TakeSlotMap(map) => self.clients.take_slot_map(&mut self.cx, map),
            CoreAsk::Notify(notice) => self.clients.deliver_notice(&mut self.cx, &notice),
            CoreAsk::SetRole(role) => self.set_role(role),
            CoreAsk::Monitors(monitors) => self.cx.monitors = monitors,
            CoreAsk::ResetStats => {
                self.cx.counters().reset();
                self.cx.slots.reset_later();
                self.cx.refresh_home();
                if self.cx.index == 0 {
                    self.cx.server.replication.reset_counts();
                    self.cx.server.persistence.safety_copy().has_failed = false;
                    self.cx.server.scripts.reset_stats();
                    self.cx.tiers.stats.reset();
                }
            }
        }
        self.reply_to(asker, answer);
    }

    /// Applies the configuration.
    pub(crate) fn configured(&mut self) {
        self.command_log
            .configure(&self.cx.config, self.cx.server.observatory.scale);
        self.cx.refresh_home();
        self.rewriting.switch_logs(&mut self.cx);
        self.cx.update_disk_trouble();
        self.cx.role_configured();
        self.tiering.configure(&mut self.cx);
        self.memory
            .memory_configured(&mut self.cx, &mut self.clients);
        self.clients.client_memory_configured(&mut self.cx);
        // `search-on-oom` applies to the next query, which may come before the next tick.
        self.memory.memory_tick(&mut self.cx, &mut self.clients);
        if let Some(shard) = &mut self.cx.shard {
            shard.pause_backfills(self.memory.is_exhausted());
        }
    }

    /// Handles a message that needs the home shard, or defers it until the shard is back.
    fn on_shard_message(&mut self, message: CoreMessage) {
        let Some(mut shard) = self.cx.shard.take() else {
            return self.cx.mail.defer(message);
        };
        match message {
            CoreMessage::BusDeliver(message) => {
                let topic = if message.is_sharded {
                    Topic::Shard
                } else {
                    Topic::Channel
                };
                let outbox = &mut self.clients.outbox;
                if shard.pushes.has_some() {
                    outbox.collect_pushes(&self.cx, &mut shard, 0);
                }
                // Another node's message depends on no write of this one.
                shard.publish(topic, &message.channel, &message.message);
                for (_, outgoing) in shard.pushes.take() {
                    outbox.enqueue(&self.cx, outgoing, 0);
                }
            }
            CoreMessage::TermChanged => self.cx.adopt_term(&mut shard),
            CoreMessage::ValueRead(read) => {
                self.preloads
                    .on_value_read(&mut self.cx, &mut self.clients, &mut shard, *read)
            }
            CoreMessage::LateWatch => register_late_watches(&mut self.cx, &mut shard),
            CoreMessage::Load(shipment) => load_keys(&self.cx, &mut shard, shipment),
            CoreMessage::Adopt(keyspace) => {
                assert_eq!(
                    (keyspace.index(), keyspace.shards()),
                    (self.cx.index, self.cx.shards)
                );
                let load = self.cx.server.persistence.loading.current();
                assert_eq!(
                    load,
                    Some(Load::Startup),
                    "the data would replace newer data"
                );
                shard.set_keyspace(*keyspace);
            }
            CoreMessage::KeepLog(log) => {
                shard.log = Some(log);
                shard.effects.set_logged(true);
            }
            CoreMessage::CloseReplacedLogs => {
                if let Some(log) = &mut shard.log {
                    log.close_replaced_files();
                }
            }
            _ => unreachable!("the message needs no shard"),
        }
        self.cx.shard = Some(shard);
    }
}

/// Applies `Forget` or `RemoveWaiter` to a shard.
pub fn deregister(shard: &mut Shard, message: &CoreMessage) {
    match message {
        CoreMessage::Forget { token, keys } => {
            for (db, key) in keys {
                shard.watched.remove(*db as usize, key, token);
            }
        }
        CoreMessage::RemoveWaiter(waiter) => {
            for key in waiter.keys() {
                if shard.has_slot(key_slot(key)) {
                    shard.blocked.remove(waiter.caller.db, key, waiter);
                }
            }
        }
        _ => unreachable!("the message removes no registration"),
    }
}

/// Whether there are messages for `take_mail`.
#[inline]
pub fn has_mail(cx: &Context) -> bool {
    cx.link().has_mail() || cx.mail.has_postponed()
}

/// Whether a message must wait for the running script, whose client is not in the connection table. Past the script's time
/// limit only suspended requests wait, and ACL changes, because that client must not miss them.
fn waits_for_script(cx: &Context, message: &CoreMessage) -> bool {
    match message {
        CoreMessage::Ask {
            ask: CoreAsk::SetUsers { .. },
            ..
        }
        | CoreMessage::Resume(_) => true,
        CoreMessage::Ask { .. } | CoreMessage::Stop => !cx.restrictions.busy,
        _ => false,
    }
}

impl Clients {
    /// The lines of CLIENT LIST for this core's clients.
    fn list_clients(&mut self, cx: &mut Context, filter: &ClientFilter) -> Vec<(u64, Vec<u8>)> {
        self.limit_clients(cx);
        let (mut lines, now) = (Vec::new(), cx.clock.steady_ms());
        let places = self.connections.find_among(&filter.ids, |_| true);
        for connection in places
            .into_iter()
            .filter_map(|place| self.connections.at(place))
        {
            let mut facts = connection.facts(cx.index);
            // The request that asks has left its input buffer; Redis counts it while it runs.
            let pending = self.suspended.begun.get(&connection.place.index);
            if let Some(Continuation::Answers { requests, .. }) = pending
                && let [request, ..] = &requests[..]
            {
                facts.input_bytes += request.args.wire_bytes();
                facts.argument_bytes += request.args.size();
                facts.commands = facts.commands.saturating_sub(1);
            }
            list_lines(&connection.client, &facts, filter, now, &mut lines);
        }
        lines
    }
}
