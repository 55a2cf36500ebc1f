//! Decides whether a request may run now, by the state of its client, the server and the cluster.
//!
//! A plain client of a server with open gates passes after one check. All others take the slow way: permissions, MULTI's queue,
//! CLIENT REPLY, CLIENT PAUSE, memory, MONITOR.

use crate::command::client::{Client, Multi, Queued, ReplyMode};
use crate::command::permit::Refusal;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::{admit, transactions};
use crate::net::{Awaited, Connection};
use crate::resp::ErrorReply;
use crate::resp::request::{Args, OwnedArgs};

use crate::engine::cluster::slots::Judgement;
use crate::engine::core::Core;
use crate::engine::memory::evict::Room;
use crate::engine::request::input::{Flow, Found};

impl Core {
    /// Checks the gates. A plain client of a server with open gates passes after one check. Returns whether the reply is
    /// suppressed (CLIENT REPLY), or what follows if the command does not run now.
    #[inline]
    pub(super) fn admit(
        &mut self,
        connection: &mut Connection,
        found: &Found,
        args: &mut Args<'_>,
        previous: Option<&'static Registered>,
    ) -> Result<bool, Flow> {
        let command = found.command;
        let room = if self.is_short() {
            self.room_for(command, &connection.client)
        } else {
            Room::Enough
        };
        let mut muted = false;
        if !connection.client.is_plain()
            || self.has_gates()
            || room != Room::Enough
            || command.spec.flags.any(self.gates.refused)
        {
            if connection.client.primary {
                if connection.batch.is_some() && self.monitoring.is_on() {
                    return Err(Flow::Hold);
                }
                if self.gate_feed(connection, command, args) {
                    return Err(Flow::Next);
                }
            } else {
                if connection.client.tracking.is_some() {
                    if self.shard.is_none() {
                        return Err(Flow::Hold);
                    }
                    end_caching(&mut connection.client, previous);
                }
                if connection.client.asking {
                    if connection.batch.is_some() {
                        return Err(Flow::Hold);
                    }
                    end_asking(&mut connection.client, previous);
                }
                if let Some(flow) = self.gate(connection, command, args, room) {
                    return Err(flow);
                }
                muted = connection.client.reply_mode != ReplyMode::On;
                args.caller = connection.client.caller();
            }
        }
        if let Some(map) = self.slots.map()
            && !(command.first_key > 0
                && matches!(command.spec.run, Run::Shard(_))
                && map.serves(found.slot))
            && let Some(flow) = self.judge_request(connection, command, args)
        {
            return Err(flow);
        }
        if self.gates.notes_reads {
            self.note_read(connection, command, args, found.slot);
        }
        Ok(muted)
    }

    /// Cluster mode: decides whether a request runs here. `None` lets it continue, perhaps to the core that holds its shard and
    /// decides there.
    #[cold]
    fn judge_request(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<Flow> {
        let judgement = match Self::ends_transaction(command, &connection.client) {
            true => self.judge_exec(&connection.client),
            false => self.judge_one(&connection.client, command, args),
        };
        let error = match judgement {
            Judgement::GoOn => return None,
            Judgement::Wait => return Some(Flow::Hold),
            Judgement::Refused(error) => error,
        };
        self.counters().commands[usize::from(command.id)]
            .rejected
            .add(1);
        if transactions::is_exec(command) {
            connection.client.multi = None;
            self.forget_watches(connection);
            self.write_error(connection, &error);
            return Some(self.after_refusal());
        }
        Some(self.refuse(connection, &error))
    }

    /// Whether any gate of the server is closed, or commands need further checks.
    #[inline]
    pub(in crate::engine) fn has_gates(&self) -> bool {
        self.gates.loading
            || self.gates.loading_beside
            || self.gates.busy
            || self.gates.stale
            || self.gates.trouble.is_some()
            || self.gates.lacks_replicas
            || self.pauses.is_on()
            || self.monitoring.is_on()
    }

    /// Where the primary is, if this is a replica, and the client has asked to be told so for such a command.
    fn redirection(&self, connection: &Connection, command: &Registered) -> Option<ErrorReply> {
        let client = &connection.client;
        if !self.role.is_replica || self.slots.map().is_some() || !client.authenticated {
            return None;
        }
        let reads = !client.readonly && command.spec.flags.has(Flags::READONLY);
        let (host, port) = self.config.replicaof.as_ref()?;
        let is_for_primary = reads || command.spec.flags.has(Flags::WRITE);
        is_for_primary.then(|| ErrorReply::primary_is_at(host, *port))
    }

    /// The slow way: gates, MULTI's queue, CLIENT REPLY, CLIENT PAUSE, MONITOR. `None` lets the command run.
    #[cold]
    fn gate(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        room: Room,
    ) -> Option<Flow> {
        self.gates.out_of_memory = room == Room::Nothing;
        if connection.client.redirects
            && let Some(error) = self.redirection(connection, command)
        {
            return Some(self.reject(connection, command, args, Refusal::Error(error)));
        }
        // A replica refuses a request only after it is known that the request is for this node.
        if connection.client.is_plain_but_restricted()
            && !self.has_gates()
            && !self.gates.read_only
            && !self.gates.snapshot_memory_full
            && room == Room::Enough
        {
            // Permissions do not depend on the open batch.
            let outcome = admit::admit(command, &connection.client, args, self.gates);
            return outcome
                .err()
                .map(|refusal| self.reject(connection, command, args, refusal));
        }
        // Neither does queueing a command.
        let only_queues = connection.client.multi.is_some()
            && self.may_batch(&connection.client)
            && room == Room::Enough
            && !self.gates.snapshot_memory_full
            && !(self.gates.read_only && self.is_being_promoted());
        if connection.batch.is_some() && !only_queues {
            return Some(Flow::Hold);
        }
        if connection.client.announcing
            && !(command.spec.flags.has(Flags::PUBSUB)
                && matches!(command.spec.run, Run::Client(_)))
        {
            connection.state.wait_for(Awaited::Confirmation);
            return Some(Flow::Hold);
        }
        connection.client.take_turn();
        if self.gates.loading {
            self.look_at_gate();
        }
        if self.slots.map().is_some() {
            // A request for another node is redirected, whatever state this node is in.
            if let Err(refusal) = admit::admit_client(command, &connection.client, args) {
                return Some(self.reject(connection, command, args, refusal));
            }
            if let Some(flow) = self.judge_request(connection, command, args) {
                return Some(flow);
            }
        }
        if self.gates.read_only
            && self.is_being_promoted()
            && self.writes(command, args, &connection.client)
        {
            return Some(self.keep_waiting(connection));
        }
        if let Err(refusal) = admit::admit(command, &connection.client, args, self.gates) {
            return Some(self.reject(connection, command, args, refusal));
        }
        if self.gates.busy && !command.spec.flags.has(Flags::ALLOW_BUSY) {
            return Some(self.refuse_busy(connection, command));
        }
        if room == Room::Later {
            self.wait_for_memory(connection);
            return Some(Flow::Hold);
        }
        if self.is_paused(command, args, &connection.client)
            || self.gates.snapshot_memory_full
                && self.waits_for_walk(command, args, &connection.client)
        {
            return Some(self.keep_waiting(connection));
        }
        if let Some(multi) = &mut connection.client.multi
            && !command.spec.flags.has(Flags::IMMEDIATE)
        {
            multi.has_writing_script |= self.is_writing_script(command, args);
            queue(multi, command, args);
            self.write_reply(connection, |reply| reply.simple("QUEUED"));
            return Some(Flow::Next);
        }
        if connection.client.heavy
            && let Some(flow) = self.decode_ahead(connection, command, args)
        {
            return Some(flow);
        }
        if self.monitoring.is_on() && self.shard.is_some() {
            // If the command runs here, show it now. If another core runs it, that core shows it. But a command that may block
            // is shown once when it arrives, since it may run several times before it is served.
            let now = match command.spec.run {
                _ if command.spec.flags.has(Flags::BLOCKING) => true,
                Run::Shard(_) => {
                    let key = args.key(usize::from(command.first_key));
                    usize::from(key.slot) % self.shards == self.index
                }
                _ => false,
            };
            if now {
                self.feed_monitors(&connection.client, command, args);
            }
        }
        None
    }

    /// Makes a request wait until [`Core::resume_paused`].
    fn keep_waiting(&mut self, connection: &mut Connection) -> Flow {
        connection.state.wait_for(Awaited::Pause);
        self.pauses.hold(connection.place.index);
        self.counters().blocked.add(1);
        Flow::Hold
    }
}

/// Ends the effect of CLIENT CACHING, which applies to the next command or transaction. `previous` is the command that ran
/// before the current one.
fn end_caching(client: &mut Client, previous: Option<&'static Registered>) {
    let last_is_client = previous.is_some_and(|last| last.parent == Some("CLIENT"));
    if let Some(tracking) = &mut client.tracking
        && tracking.caching
        && client.multi.is_none()
        && !last_is_client
    {
        tracking.caching = false;
        client.refresh();
    }
}

/// Ends the effect of ASKING, which applies to the next command or transaction. `previous` is the command that ran before the
/// current one.
fn end_asking(client: &mut Client, previous: Option<&'static Registered>) {
    let asked = previous.is_some_and(|last| last.spec.flags.has(Flags::ASKS));
    if !asked && client.multi.is_none() {
        client.asking = false;
        client.refresh();
    }
}

/// Queues a command between MULTI and EXEC.
pub(in crate::engine) fn queue(multi: &mut Multi, command: &'static Registered, args: &Args<'_>) {
    let (key, args) = (args.hashed_key(), OwnedArgs::copy_of(args));
    multi.bytes += args.size();
    multi.queue.push(Queued { command, args, key });
}
