//! Performs the steps of the migration state machine, and reports to it what the cores and the channels have done.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use socket2::Socket;

use super::channel::{Channel, Origin, Surroundings};
use crate::base::clock::steady_ms;
use crate::base::sys;
use crate::cluster::SlotSet;
use crate::cluster::migration::transfer::{
    Cargo, Countdown, Order, Report, Signals, Transfer, Way,
};
use crate::cluster::migration::{ChannelId, Event, Job, Limits, Message, Step, Task, Ticket};
use crate::config::{AppendFsync, Config};
use crate::control::Control;
use crate::control::cluster::Bus;
use crate::mesh::message::{Accepted, CoreMessage};
use crate::persistence::aof::log::LogPosition;
use crate::persistence::rdb;
use crate::replication::SlotsRequest;
use crate::resp::ErrorReply;
use crate::resp::request::write_command;
use crate::tls::Stream;

/// Marks the tickets of the pauses that precede a seal.
const DRAIN: u64 = 1 << 59;

/// The migration directives.
pub(in crate::control::cluster) fn limits(config: &Config) -> Limits {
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

/// What an import waits for before it asks for the handoff.
struct Securing {
    /// The replication offset after the snapshot.
    offset: u64,
    positions: Vec<LogPosition>,
}

/// The channels and transfers of the running migrations.
#[derive(Default)]
pub(in crate::control::cluster) struct Driver {
    channels: HashMap<ChannelId, Arc<Channel>>,
    transfers: BTreeMap<Ticket, Arc<Transfer>>,
    securing: BTreeMap<Ticket, Securing>,
}

impl Driver {
    /// Handles the answer to a pause, if it precedes a seal: no write to the slots is running any more.
    pub(in crate::control::cluster) fn on_drained(&self, answer_ticket: u64) -> bool {
        if answer_ticket >> DRAIN.ilog2() != 1 {
            return false;
        }
        if let Some(transfer) = self.transfers.get(&Ticket(answer_ticket & !DRAIN)) {
            transfer.seal();
        }
        true
    }

    fn close(&mut self, id: ChannelId) {
        if let Some(channel) = self.channels.remove(&id) {
            channel.close();
        }
    }
}

impl Control {
    /// Performs one step.
    pub(in crate::control::cluster) fn carry_out_step(&mut self, bus: &mut Bus, step: Step) {
        let driver = &mut bus.migration;
        match step {
            Step::Connect {
                channel,
                ip,
                port,
                secret,
            } => {
                let opened =
                    self.open_channel(channel, Origin::Dialed(ip.to_string(), port, secret));
                driver.channels.insert(channel, opened);
            }
            Step::Send(channel, message) => {
                if let Some(channel) = driver.channels.get(&channel) {
                    channel.send(&message);
                }
            }
            Step::Close(channel) => driver.close(channel),
            Step::Export {
                ticket,
                slots,
                channel,
                foreign,
                with_functions,
            } => {
                let outbox = driver
                    .channels
                    .get(&channel)
                    .map(|channel| channel.outbox.clone());
                let outbox = outbox.unwrap_or_default();
                outbox.push(
                    Cargo::Keys,
                    self.functions_command().filter(|_| with_functions),
                );
                let outbox = Mutex::new(outbox);
                let peer = super::probe::describe(foreign, self.channel_surroundings());
                self.begin_transfer(driver, ticket, slots, Way::Export { outbox, peer });
            }
            Step::Import(ticket, slots) => self.begin_transfer(driver, ticket, slots, Way::Import),
            Step::Redirect(ticket, channel) => {
                if let Some((transfer, channel)) = driver
                    .transfers
                    .get(&ticket)
                    .zip(driver.channels.get(&channel))
                {
                    transfer.redirect(channel.outbox.clone());
                }
            }
            Step::Receive(ticket, channel) => {
                if let Some((transfer, channel)) = driver
                    .transfers
                    .get(&ticket)
                    .zip(driver.channels.get(&channel))
                {
                    transfer.begin_channel();
                    channel.receive(transfer.clone());
                }
            }
            Step::Secure(ticket) => {
                let transfer = driver.transfers.get(&ticket);
                let transfer = transfer.filter(|_| self.config.appendfsync != AppendFsync::No);
                let securing = Securing {
                    offset: self.ask_replicas_for_offset(),
                    positions: transfer.map(|it| it.log_positions()).unwrap_or_default(),
                };
                driver.securing.insert(ticket, securing);
            }
            Step::Seal(ticket) => match driver.transfers.get(&ticket) {
                Some(transfer) if matches!(transfer.way, Way::Import) => transfer.seal(),
                // The cores have the map that holds writes back. They answer a pause when earlier commands have finished.
                _ => self.pause_cores(DRAIN | ticket.0),
            },
            Step::Stop(ticket) => {
                driver.securing.remove(&ticket);
                if let Some(transfer) = driver.transfers.remove(&ticket) {
                    transfer.stop();
                }
            }
            Step::Trim(ticket, slots) => {
                let done =
                    Countdown::new(self.links.shards(), ticket, Event::Trimmed, &self.signals());
                self.trim_slots(slots, Some(Arc::new(done)));
            }
            Step::Notify(message) => self.debug_stream(Some(message.encode())),
        }
    }

    /// Makes the cores delete the keys of these slots.
    pub(in crate::control::cluster) fn trim_slots(
        &mut self,
        slots: SlotSet,
        done: Option<Arc<Countdown>>,
    ) {
        let slots = Arc::new(slots);
        self.tell_cores(|| CoreMessage::Transfer(Order::Trim(slots.clone(), done.clone())));
    }

    fn signals(&self) -> Arc<dyn Signals> {
        self.links.clone()
    }

    fn begin_transfer(&mut self, driver: &mut Driver, ticket: Ticket, slots: SlotSet, way: Way) {
        let transfer = Arc::new(Transfer::new(
            ticket,
            slots,
            way,
            self.links.shards(),
            &self.signals(),
        ));
        self.tell_cores(|| CoreMessage::Transfer(Order::Begin(transfer.clone())));
        driver.transfers.insert(ticket, transfer);
    }

    /// The command that gives a target this node's function libraries, if there are any.
    fn functions_command(&self) -> Option<Vec<u8>> {
        let sources = self.observatory.snapshots.functions.sources();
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

    fn open_channel(&self, id: ChannelId, origin: Origin) -> Arc<Channel> {
        Channel::open(id, origin, self.channel_surroundings())
    }

    fn channel_surroundings(&self) -> Surroundings {
        Surroundings {
            links: self.links.clone(),
            observatory: self.observatory.clone(),
            config: self.config.clone(),
        }
    }

    /// Takes over a client connection that another node has opened for a migration.
    pub(in crate::control) fn on_migration_caller(
        &mut self,
        connection: Accepted,
        input: Vec<u8>,
        request: SlotsRequest,
    ) {
        let stream = Stream::new(
            Socket::from(sys::own(connection.fd)),
            connection.tls.map(|peer| *peer),
        );
        self.with_bus(|control, bus| {
            let now = steady_ms();
            let id = match &request {
                SlotsRequest::Auth(password) if !bus.cluster.knows_secret(password) => {
                    Err(ErrorReply::WRONG_PASS)
                }
                _ => bus
                    .cluster
                    .channel_accepted(now)
                    .ok_or(ErrorReply::TOO_MANY_MIGRATIONS),
            };
            let id = match id {
                Ok(id) => id,
                Err(error) => {
                    stream.send_now(&Message::refusal(&error).encode());
                    return;
                }
            };
            let channel = control.open_channel(id, Origin::Accepted(stream, input));
            match request {
                SlotsRequest::Auth(_) => channel.send(&Message::Status("OK".to_owned())),
                SlotsRequest::Message(message) => bus.cluster.channel_message(now, id, *message),
            }
            bus.migration.channels.insert(id, channel);
        });
    }

    /// Handles a report of a core or a channel.
    pub(in crate::control) fn on_migration_report(&mut self, report: Report) {
        self.with_bus(|control, bus| {
            control.observe_transfers(bus);
            let now = steady_ms();
            match report {
                Report::Event(ticket, event) => bus.cluster.transfer_event(now, ticket, event),
                Report::Message(channel, message) => {
                    bus.cluster.channel_message(now, channel, message)
                }
                Report::Closed(channel, reason) => {
                    bus.migration.close(channel);
                    bus.cluster.channel_closed(now, channel, &reason);
                }
                Report::Progress => {}
            }
        });
    }

    /// Tells the state machine the counters of the transfers, and which imports are secured. Called in every turn.
    pub(in crate::control::cluster) fn observe_transfers(&mut self, bus: &mut Bus) {
        let (driver, cluster) = (&mut bus.migration, &mut bus.cluster);
        for (ticket, transfer) in &driver.transfers {
            cluster.transfer_progress(steady_ms(), *ticket, transfer.progress());
            transfer.watch(
                cluster
                    .jobs()
                    .of_ticket(*ticket)
                    .is_some_and(Job::watches_progress),
            );
        }
        driver.securing.retain(|ticket, securing| {
            let is_secured = securing.positions.iter().all(LogPosition::is_synced)
                && self.have_replicas_reached(securing.offset);
            if is_secured {
                cluster.transfer_event(steady_ms(), *ticket, Event::Secured);
            }
            !is_secured
        });
    }

    /// A full sync has replaced the data. `tasks` are the migrations that its snapshot describes.
    pub(in crate::control) fn on_migrations_of_full_sync(&mut self, tasks: &[Vec<u8>]) {
        self.with_bus(|_, bus| {
            bus.cluster.forget_tracked();
            for task in tasks.iter().filter_map(|text| Task::parse(text)) {
                bus.cluster
                    .primary_notice(steady_ms(), Message::Task(Box::new(task)));
            }
        });
    }
}
