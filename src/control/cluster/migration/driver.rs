//! Performs the steps of the migration state machine, and reports to it what the cores and the channels have done.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use socket2::Socket;

use super::channel::{Channel, Origin, Surroundings};
use super::securing::Securing;
use crate::cluster::Bus;
use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::migration::transfer::{
    Cargo, Countdown, Order, Report, Signals, Transfer, Way,
};
use slotwise_cluster::migration::{ChannelId, Event, Job, Limits, Message, Step, Task, Ticket};
use slotwise_cluster::{SlotMap, SlotSet};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{AppendFsync, Config};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::write_command;
use slotwise_io::tls::Stream;
use slotwise_shard::mesh::flow::Position;
use slotwise_shard::mesh::message::{Accepted, CoreMessage};
use slotwise_shard::replication::SlotsRequest;
use slotwise_store::persistence::aof::log::LogPosition;
use slotwise_store::persistence::rdb;

/// Marks the tickets of the pauses that precede a seal.
const DRAIN: u64 = 1 << 59;

/// The migration directives.
pub(in crate::cluster) fn limits(config: &Config) -> Limits {
    Limits {
        unapplied_max: config.migration_handoff_max_lag_bytes,
        unsent_max: u64::try_from(config.migration_max_failover_repl_bytes).unwrap_or(u64::MAX),
        pause_timeout_ms: config.migration_write_pause_timeout_ms,
        drain_timeout_ms: config.migration_drain_timeout_ms,
        silence_timeout_ms: i64::from(config.repl_timeout_s) * 1000,
        redis_history_max: config.migration_max_archived_tasks as usize,
        valkey_history_max: config.migration_log_max_len as usize,
        tls: config.tls_replication,
    }
}

/// What a handoff in a lossless cluster waits for.
struct Committing {
    /// What has to be merged before the replication offset is known.
    position: Option<Position>,
    offset: Option<u64>,
    logs: Vec<LogPosition>,
}

/// The channels and transfers of the running migrations.
#[derive(Default)]
pub(in crate::cluster) struct Driver {
    channels: HashMap<ChannelId, Arc<Channel>>,
    transfers: BTreeMap<Ticket, Arc<Transfer>>,
    securing: BTreeMap<Ticket, Securing>,
    committing: BTreeMap<Ticket, Committing>,
}

impl Driver {
    /// Handles the answer to a pause, if it precedes a seal: no write to the slots is running any more.
    pub(in crate::cluster) fn on_drained(&self, cx: &Context, answer_ticket: u64) -> bool {
        if answer_ticket >> DRAIN.ilog2() != 1 {
            return false;
        }
        if let Some(transfer) = self.transfers.get(&Ticket(answer_ticket & !DRAIN)) {
            // Sent last, so that a library that was loaded during the job is included.
            if transfer.definitions_to().is_some() {
                transfer.send(Cargo::Writes, functions_command(cx));
            }
            transfer.seal();
        }
        true
    }

    /// Stops the sealed exports whose writers `map` releases, before the cores get it. Their `Step::Stop` comes only after the map.
    pub(in crate::cluster) fn stop_released(&self, map: &SlotMap) {
        for transfer in self.transfers.values() {
            let is_sealed = transfer.is_sealing() && matches!(transfer.way, Way::Export { .. });
            if is_sealed
                && !transfer
                    .slots
                    .iter()
                    .all(|it| map.facts().held.contains(it))
            {
                transfer.stop();
            }
        }
    }

    /// Publishes the memory of the transfers for INFO.
    pub(in crate::cluster) fn publish_buffers(&self, cx: &Context) {
        let (status, mut unsent, mut unapplied) = (&cx.server.replication, 0, 0);
        for transfer in self.transfers.values() {
            let (bytes, peak) = transfer.unapplied_bytes();
            unsent += transfer.unsent_bytes();
            unapplied += bytes;
            status
                .migration_unapplied_peak
                .fetch_max(peak.max(unapplied), Relaxed);
        }
        status.migration_unsent_bytes.store(unsent, Relaxed);
        status.migration_unapplied_bytes.store(unapplied, Relaxed);
    }

    fn close(&mut self, id: ChannelId) {
        if let Some(channel) = self.channels.remove(&id) {
            channel.close();
        }
    }
}

impl Bus {
    /// Performs one step.
    pub(in crate::cluster) fn perform_step(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        step: Step,
    ) {
        match step {
            Step::Connect {
                channel,
                ip,
                port,
                secret,
            } => {
                let opened =
                    open_channel(cx, channel, Origin::Dialed(ip.to_string(), port, secret));
                self.migration.channels.insert(channel, opened);
            }
            Step::Send(channel, message) => {
                if let Some(channel) = self.migration.channels.get(&channel) {
                    channel.send(&message);
                }
            }
            Step::Close(channel) => self.migration.close(channel),
            Step::Export {
                ticket,
                slots,
                channel,
                foreign,
                with_functions,
                budget_bytes,
                definitions_to,
            } => {
                let outbox = self
                    .migration
                    .channels
                    .get(&channel)
                    .map(|channel| channel.outbox.clone());
                let outbox = outbox.unwrap_or_default();
                outbox.is_paced.store(budget_bytes.is_some(), Relaxed);
                outbox.push(
                    Cargo::Keys,
                    functions_command(cx).filter(|_| with_functions),
                );
                let outbox = Mutex::new(outbox);
                let peer = super::probe::describe(foreign, channel_surroundings(cx));
                self.begin_transfer(
                    cx,
                    ticket,
                    slots,
                    Way::Export {
                        outbox,
                        peer,
                        budget_bytes: budget_bytes.map(Into::into),
                        definitions_to,
                    },
                );
            }
            Step::Import {
                ticket,
                slots,
                keeps_functions,
            } => self.begin_transfer(cx, ticket, slots, Way::Import { keeps_functions }),
            Step::Redirect(ticket, channel) => {
                if let Some((transfer, channel)) = self
                    .migration
                    .transfers
                    .get(&ticket)
                    .zip(self.migration.channels.get(&channel))
                {
                    transfer.redirect(channel.outbox.clone());
                }
            }
            Step::Receive(ticket, channel) => {
                if let Some((transfer, channel)) = self
                    .migration
                    .transfers
                    .get(&ticket)
                    .zip(self.migration.channels.get(&channel))
                {
                    transfer.begin_channel();
                    channel.receive(transfer.clone());
                }
            }
            Step::Secure(ticket) => {
                let transfer = self.migration.transfers.get(&ticket);
                let transfer = transfer.filter(|_| cx.config.appendfsync != AppendFsync::No);
                let securing = Securing::new(
                    replication.ask_replicas_for_offset(cx),
                    transfer.map(|it| it.log_positions()).unwrap_or_default(),
                );
                self.migration.securing.insert(ticket, securing);
            }
            Step::Commit(ticket) => {
                let transfer = self.migration.transfers.get(&ticket);
                let committing = Committing {
                    position: replication.stream.position(),
                    offset: None,
                    logs: transfer.map(|it| it.log_positions()).unwrap_or_default(),
                };
                self.migration.committing.insert(ticket, committing);
            }
            Step::Seal(ticket) => match self.migration.transfers.get(&ticket) {
                Some(transfer) if matches!(transfer.way, Way::Import { .. }) => transfer.seal(),
                // The cores have the map that holds writes back. They answer a pause when earlier commands have finished.
                _ => cx.pause_cores(DRAIN | ticket.0),
            },
            Step::Stop(ticket) => {
                self.migration.publish_buffers(cx); // for its peak
                self.migration.securing.remove(&ticket);
                self.migration.committing.remove(&ticket);
                if let Some(transfer) = self.migration.transfers.remove(&ticket) {
                    if transfer.is_sealing() && matches!(transfer.way, Way::Import { .. }) {
                        cx.server.persistence.imports.add();
                    }
                    transfer.stop();
                }
            }
            Step::Trim(ticket, slots) => {
                let done = Countdown::new(cx.links.shards(), ticket, Event::Trimmed, &signals(cx));
                trim_slots(cx, slots, Some(Arc::new(done)));
            }
            Step::Notify(message) => replication.debug_stream(cx, Some(message.encode())),
        }
    }

    fn begin_transfer(&mut self, cx: &Context, ticket: Ticket, slots: SlotSet, way: Way) {
        let transfer = Arc::new(Transfer::new(
            ticket,
            slots,
            way,
            cx.links.shards(),
            &signals(cx),
        ));
        cx.tell_cores(|| CoreMessage::Transfer(Order::Begin(transfer.clone())));
        self.migration.transfers.insert(ticket, transfer);
    }

    /// Takes over a client connection that another node has opened for a migration.
    pub fn on_migration_caller(
        &mut self,
        cx: &Context,
        connection: Accepted,
        input: Vec<u8>,
        request: SlotsRequest,
    ) {
        let stream = Stream::new(
            Socket::from(sys::own(connection.fd)),
            connection.tls.map(|peer| *peer),
        );
        let now = steady_ms();
        let id = match &request {
            SlotsRequest::Auth(password) if !self.cluster.nodes().knows_secret(password) => {
                Err(ErrorReply::WRONG_PASS)
            }
            _ => self
                .cluster
                .with_jobs(now, |jobs, cx| jobs.channel_accepted(cx))
                .ok_or(ErrorReply::TOO_MANY_MIGRATIONS),
        };
        let id = match id {
            Ok(id) => id,
            Err(error) => {
                stream.send_now(&Message::refusal(&error).encode());
                return;
            }
        };
        let channel = open_channel(cx, id, Origin::Accepted(stream, input));
        match request {
            SlotsRequest::Auth(_) => channel.send(&Message::Status("OK".to_owned())),
            SlotsRequest::Message(message) => self
                .cluster
                .with_jobs(now, |jobs, cx| jobs.channel_message(cx, id, *message)),
        }
        self.migration.channels.insert(id, channel);
    }

    /// Handles a report of a core or a channel.
    pub fn on_migration_report(&mut self, replication: &Replication, report: Report) {
        self.observe_transfers(replication);
        let now = steady_ms();
        match report {
            Report::Event(ticket, event) => self
                .cluster
                .with_jobs(now, |jobs, cx| jobs.transfer_event(cx, ticket, event)),
            Report::Message(channel, message) => self
                .cluster
                .with_jobs(now, |jobs, cx| jobs.channel_message(cx, channel, message)),
            Report::Closed(channel, reason) => {
                self.migration.close(channel);
                self.cluster
                    .with_jobs(now, |jobs, cx| jobs.channel_closed(cx, channel, &reason));
            }
            Report::Progress => {}
        }
    }

    /// Tells the state machine the counters of the transfers, and which imports are secured. Called in every turn.
    pub(in crate::cluster) fn observe_transfers(&mut self, replication: &Replication) {
        for (ticket, transfer) in &self.migration.transfers {
            self.cluster.with_jobs(steady_ms(), |jobs, cx| {
                jobs.transfer_progress(cx, *ticket, transfer.progress())
            });
            transfer.watch(
                self.cluster
                    .jobs()
                    .of_ticket(*ticket)
                    .is_some_and(Job::watches_progress),
            );
        }
        self.migration.securing.retain(|ticket, securing| {
            let is_secured = securing.advance(&mut self.cluster, replication);
            if is_secured {
                self.cluster.with_jobs(steady_ms(), |jobs, cx| {
                    jobs.transfer_event(cx, *ticket, Event::Secured)
                });
            }
            !is_secured
        });
        self.migration.committing.retain(|ticket, committing| {
            if replication.stream.has_passed(committing.position.as_ref()) {
                committing
                    .offset
                    .get_or_insert(replication.stream.offset_of_changes());
            }
            let is_committed = committing
                .offset
                .is_some_and(|offset| replication.is_committed(offset))
                && committing.logs.iter().all(LogPosition::is_reached);
            if is_committed {
                self.cluster.with_jobs(steady_ms(), |jobs, cx| {
                    jobs.transfer_event(cx, *ticket, Event::Committed)
                });
            }
            !is_committed
        });
    }

    /// A full sync has replaced the data. `tasks` are the migrations that its snapshot describes.
    pub fn on_migrations_of_full_sync(&mut self, tasks: &[Vec<u8>]) {
        self.cluster
            .with_jobs(steady_ms(), |jobs, cx| jobs.forget_tracked(cx));
        for task in tasks.iter().filter_map(|text| Task::parse(text)) {
            self.cluster.with_jobs(steady_ms(), |jobs, cx| {
                jobs.primary_notice(cx, Message::Task(Box::new(task)))
            });
        }
    }
}

/// Makes the cores delete the keys of these slots.
pub(in crate::cluster) fn trim_slots(cx: &Context, slots: SlotSet, done: Option<Arc<Countdown>>) {
    let slots = Arc::new(slots);
    cx.tell_cores(|| CoreMessage::Transfer(Order::Trim(slots.clone(), done.clone())));
}

fn signals(cx: &Context) -> Arc<dyn Signals> {
    cx.links.clone()
}

/// The command that gives a target this node's function libraries, if there are any.
fn functions_command(cx: &Context) -> Option<Vec<u8>> {
    restore_command(&cx.server.persistence.functions.sources())
}

/// The FUNCTION RESTORE of these libraries, if there are any.
pub(super) fn restore_command(sources: &[Vec<u8>]) -> Option<Vec<u8>> {
    (!sources.is_empty()).then(|| {
        let payload = rdb::dump_functions(sources.iter().map(|source| &source[..]), false);
        let mut command = Vec::new();
        write_command(
            &mut command,
            &[b"FUNCTION", b"RESTORE", &payload, b"REPLACE"],
        );
        command
    })
}

fn open_channel(cx: &Context, id: ChannelId, origin: Origin) -> Arc<Channel> {
    Channel::open(id, origin, channel_surroundings(cx))
}

fn channel_surroundings(cx: &Context) -> Surroundings {
    Surroundings {
        links: cx.links.clone(),
        server: cx.server.clone(),
        config: cx.config.clone(),
    }
}
