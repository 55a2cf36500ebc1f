//! Messages from other cores, and the answers to their questions.

use std::collections::VecDeque;

use crate::command::client::Client;
use crate::command::connection::list_lines;
use crate::mesh::Place;
use crate::mesh::control_message::ControlMessage;
use crate::mesh::message::{Accepted, ClientsAsk, CoreAnswer, CoreAsk, CoreMessage};
use crate::net::Connection;

use crate::engine::clients::blocked::Served;
use crate::engine::core::Core;
use crate::engine::request::pause::Pause;
use crate::engine::transaction::pending::Pending;

/// Messages from other cores.
#[derive(Default)]
pub(super) struct Mail {
    /// Taken from the inbox and not handled yet.
    inbox: VecDeque<CoreMessage>,
    /// Messages that need the shard, which is lent.
    deferred: Vec<CoreMessage>,
    /// Messages that wait for the running script. They are handled before any newer message, with or without the shard.
    postponed: Vec<CoreMessage>,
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

    /// Takes these messages.
    pub(super) fn take_deferred(&mut self) -> Vec<CoreMessage> {
        std::mem::take(&mut self.deferred)
    }
}

impl Core {
    /// Whether there are messages for [`Core::take_mail`].
    #[inline]
    pub(super) fn has_mail(&self) -> bool {
        self.link().has_mail() || self.mail.has_postponed()
    }

    /// Handles the messages in the inbox.
    pub(super) fn take_mail(&mut self) {
        self.before_mail();
        for message in self.mail.postponed.drain(..).rev() {
            self.mail.inbox.push_front(message);
        }
        // A script that runs too long handles messages from within: the order stays.
        self.mail
            .inbox
            .extend(self.links.core(self.index).take_mail());
        while let Some(message) = self.mail.inbox.pop_front() {
            self.on_message(message);
        }
    }

    /// Whether a message must wait for the running script, whose client is not in the connection table. Past the script's time
    /// limit only ACL changes wait, because that client must not miss them.
    fn waits_for_script(&self, message: &CoreMessage) -> bool {
        match message {
            CoreMessage::Ask {
                ask: CoreAsk::SetUsers { .. },
                ..
            } => true,
            CoreMessage::Ask { .. } | CoreMessage::Stop => !self.gates.busy,
            _ => false,
        }
    }

    /// Handles one message.
    pub(super) fn on_message(&mut self, message: CoreMessage) {
        if self.scripting.runs() && self.waits_for_script(&message) {
            return self.mail.postponed.push(message);
        }
        match message {
            CoreMessage::Accept(accepted) => self.accept(accepted),
            CoreMessage::MoveClients { to, count } => self.move_clients(to, count),
            CoreMessage::TakeOver { from, connection } => self.take_over(from, connection),
            CoreMessage::Settled(place) => self.on_settled(place),
            CoreMessage::Ask {
                from,
                ticket,
                ask: CoreAsk::FinalSave { force, followed },
            } => self.save_finally((from, ticket), force, followed),
            CoreMessage::Ask {
                from,
                ticket,
                ask:
                    CoreAsk::Save {
                        background,
                        schedule,
                        followed,
                    },
            } => self.save_between((from, ticket), (background, schedule), followed),
            CoreMessage::Ask {
                from,
                ticket,
                ask: ask @ (CoreAsk::CountKeys(_) | CoreAsk::SlotsWithKeys),
            } => {
                let answer = match &ask {
                    CoreAsk::CountKeys(slot) => self.count_keys(*slot),
                    _ => self.slots_with_keys(),
                };
                match answer {
                    Some(answer) => self.reply_to(usize::from(from), ticket, answer),
                    None => self.mail.defer(CoreMessage::Ask { from, ticket, ask }),
                }
            }
            CoreMessage::Ask {
                from,
                ticket,
                ask:
                    CoreAsk::Pause {
                        until_ms,
                        writes_only,
                        waits,
                    },
            } => {
                let pause = Pause {
                    until_ms,
                    writes_only,
                };
                self.pause(pause, waits, (from, ticket));
            }
            CoreMessage::DropKeys(slots) => self.on_drop_keys(&slots),
            CoreMessage::DropAllKeys => self.on_drop_all_keys(),
            CoreMessage::DropSubscribers(slots) => self.on_drop_subscribers(&slots),
            CoreMessage::BusDeliver(message) => self.on_bus_message(message),
            CoreMessage::Ask { from, ticket, ask } => {
                let answer = self.answer(ask);
                self.reply_to(usize::from(from), ticket, answer);
            }
            CoreMessage::Answer { ticket, answer } => self.on_answer(ticket, answer),
            CoreMessage::Forget { token, keys } => match &mut self.shard {
                Some(shard) => {
                    for (db, key) in &keys {
                        shard.watched.remove(*db as usize, key, &token);
                    }
                }
                None => self.mail.defer(CoreMessage::Forget { token, keys }),
            },
            CoreMessage::RemoveWaiter(waiter) => self.on_remove_waiter(waiter),
            CoreMessage::Served {
                place,
                waiter,
                reply,
            } => self.on_served(Served {
                place,
                waiter,
                reply,
            }),
            CoreMessage::LongReply { from, part, bytes } => {
                self.on_long_reply(usize::from(from), part, bytes);
            }
            CoreMessage::Complete | CoreMessage::Evict => {} // looked at every turn
            CoreMessage::Push(pushes) => self.on_pushes(pushes),
            CoreMessage::Counted(counts) => {
                for (place, receivers) in counts {
                    self.on_counted(place, receivers);
                }
            }
            CoreMessage::Told(places) => self.telling.hear(places),
            CoreMessage::Audience {
                from,
                number,
                changes,
            } => self.on_audience(from, number, changes),
            CoreMessage::AudienceKnown { by, number } => {
                self.on_audience_known(usize::from(by), number);
            }
            CoreMessage::Hear { from, number } => self.on_hear(from, number),
            CoreMessage::Heard { number } => self.on_heard(number),
            CoreMessage::Monitor { client, lines } => self.write_monitor(client, &lines),
            CoreMessage::Stall { until } => {
                std::thread::sleep(until.saturating_duration_since(std::time::Instant::now()));
            }
            CoreMessage::Load(shipment) => self.take_in(shipment),
            CoreMessage::CutLogs(rewrite) => self.cut_logs(rewrite),
            CoreMessage::Linked { place, link } => self.on_linked(place, link),
            CoreMessage::CutStream(cut) => self.cut_stream(cut),
            CoreMessage::Rebase(bytes) => self.rebase_log(bytes),
            CoreMessage::KeepLog(log) => self.keep_log(log),
            CoreMessage::Adopt(keyspace) => self.adopt(keyspace),
            CoreMessage::Arrived(done) => self.say_arrived(done),
            CoreMessage::Loaded => self.loading_ended(),
            CoreMessage::Reloaded(place) => self.take_reloaded(place),
            CoreMessage::Loading { beside } => self.refuse_while_loading(beside),
            CoreMessage::Feed(message) => self.on_feed(message),
            CoreMessage::BeginCopy {
                empties,
                refuses,
                done,
            } => self.begin_copy_in(empties, refuses, done),
            CoreMessage::EndCopy { whole, done } => self.end_copy_in(whole, done),
            CoreMessage::ReplicasHave {
                place,
                number,
                have,
            } => self.replicas_have(place, number, have),
            CoreMessage::Stop => self.stopping = true,
        }
    }

    pub(super) fn reply_to(&mut self, from: usize, ticket: u64, answer: CoreAnswer) {
        if from == self.index {
            self.on_answer(ticket, answer);
        } else if from == self.shards {
            self.links
                .tell_control(ControlMessage::Answer { ticket, answer });
        } else {
            self.links
                .core(from)
                .mail(CoreMessage::Answer { ticket, answer });
            self.wake(from);
        }
    }

    /// Begins to serve a new connection.
    fn accept(&mut self, accepted: Accepted) {
        let place = self.connections.new_place();
        let client = Client::new(
            accepted.client,
            accepted.peer,
            accepted.local,
            accepted.unix,
            accepted.fd,
            self.clock.steady_ms(),
            &self.users,
        );
        let mut connection = Box::new(Connection::new(place, accepted.fd, client));
        if self.durable.is_gating() {
            connection.output.begin_gate();
        }
        self.ring.receive(accepted.fd, place.token());
        connection.receiving = true;
        self.counters().accepted.add(1);
        self.counters().connected.add(1);
        match accepted.tls {
            Some(peer) => self.begin_tls(connection, *peer),
            None => self.connections.put(connection),
        }
    }

    fn answer(&mut self, ask: CoreAsk) -> CoreAnswer {
        match ask {
            CoreAsk::Configure(config) => {
                self.config = config;
                self.configured();
                CoreAnswer::Done
            }
            CoreAsk::SetUsers { users, asker } => {
                self.set_users(users, asker);
                CoreAnswer::Done
            }
            CoreAsk::Clients(ClientsAsk::List(filter)) => {
                self.limit_clients();
                let mut lines = Vec::new();
                for connection in self.connections.iter().filter(|one| !one.state.is_closed()) {
                    let mut facts = connection.facts(self.index);
                    // The request that asks has left its input buffer; Redis counts it while it runs.
                    if let Some(Pending::Answers { request, .. }) =
                        self.transactions.pending(connection.place.index)
                    {
                        facts.input_bytes += request.args.wire_bytes();
                        facts.argument_bytes += request.args.size();
                        facts.commands = facts.commands.saturating_sub(1);
                    }
                    list_lines(
                        &connection.client,
                        &facts,
                        &filter,
                        self.clock.steady_ms(),
                        &mut lines,
                    );
                }
                CoreAnswer::Lines(lines)
            }
            CoreAsk::Clients(ClientsAsk::Kill(filter)) => {
                self.note_kill(&filter);
                let places: Vec<Place> = self
                    .connections
                    .iter()
                    .filter(|connection| {
                        !connection.state.is_closed() && connection.client.fits(&filter)
                    })
                    .map(|connection| connection.place)
                    .collect();
                for &place in &places {
                    if self.cut_link(place) {
                        continue;
                    }
                    if let Some(mut connection) = self.take_connection(place) {
                        self.shut_down(&mut connection);
                        self.put_back(connection);
                    }
                }
                CoreAnswer::Count(places.len())
            }
            CoreAsk::Unblock { client, error } => {
                CoreAnswer::Count(self.unblock_client(client, error).into())
            }
            CoreAsk::FindClient(id) => {
                let known = self.connections.iter_mut();
                let mut living = known.filter(|connection| !connection.state.is_closed());
                match living.find(|connection| connection.client.id == id) {
                    Some(found) => {
                        found.client.is_known = true;
                        CoreAnswer::Found((self.index as u16, found.place.token()))
                    }
                    None => CoreAnswer::Done,
                }
            }
            CoreAsk::TakeSlotMap(map) => {
                self.take_slot_map(map);
                CoreAnswer::Done
            }
            CoreAsk::SetRole(role) => {
                self.set_role(role);
                CoreAnswer::Done
            }
            CoreAsk::CountClients => CoreAnswer::Classes(self.client_classes()),
            CoreAsk::ResetStats => {
                self.counters().reset();
                self.reset_shard_stats();
                if self.index == 0 {
                    self.observatory.replication.reset_counts();
                }
                CoreAnswer::Done
            }
            CoreAsk::Monitors(monitors) => {
                self.monitoring.set(monitors);
                CoreAnswer::Done
            }
            CoreAsk::CountKeys(_) | CoreAsk::SlotsWithKeys => {
                unreachable!("they wait for the shard")
            }
            CoreAsk::FinalSave { .. } | CoreAsk::Save { .. } | CoreAsk::Pause { .. } => {
                unreachable!("it is answered when it is done")
            }
        }
    }

    /// Applies the configuration.
    pub(super) fn configured(&mut self) {
        self.monitoring
            .configure(&self.config, self.observatory.scale);
        if let Some(shard) = &mut self.shard {
            shard.configure(&self.config);
        }
        self.configure_logs();
        self.switch_logs();
        self.role_configured();
        self.memory_configured();
        self.client_memory_configured();
    }
}
