//! RESTORE of a large value: it is decoded incrementally before the command runs, so that other clients of this core do not wait
//! while a million elements are decoded.
//!
//! The request stays in the connection's input and is read again in each turn of the core; the part of the value that is
//! decoded is kept with the connection ([`Restoring`]). Every turn repeats all admission checks, so a change of the slot or the role
//! in between takes effect. In the end the command runs like any other, and finds the value decoded. In MULTI, in scripts and
//! in a primary's stream the value is decoded as the command runs.

use std::sync::atomic::Ordering::Relaxed;

use crate::net::Connection;
use slotwise_dispatch::client::ReplyMode;
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::{Args, Key, OwnedArgs};
use slotwise_store::persistence::rdb::{Limits, Restoring, has_checksum};

use crate::clients::monitor::feed_monitors;
use crate::context::Held;
use crate::core::Core;
use crate::request::pipeline::Disposition;
use crate::transaction::pending::ShardsTask;
use crate::transaction::schedule::is_shown_when_run;

/// Requests of at least this many bytes may hold a value that takes milliseconds to decode.
pub(crate) const HEAVY: usize = 256 * 1024;

impl Core {
    /// Decodes the next part of a request's large value, if it has one. `None` if the command can run now.
    #[cold]
    pub(crate) fn decode_ahead(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<Disposition> {
        let decodes = command.spec.flags.has(Flags::DECODES);
        let payload = args.opt(3).filter(|it| decodes && it.len() >= HEAVY)?;
        if !has_checksum(payload) {
            return None; // `Restoring::is_of` could not tell it from another payload of the same length
        }
        let known = connection.restoring.take();
        let mut restoring = known
            .filter(|known| known.is_of(payload))
            .unwrap_or_else(|| Box::new(Restoring::of(payload)));
        let verify = !self.cx.server.persistence.skip_checksums.load(Relaxed);
        let mut limits = Limits::of(&self.cx.config);
        if !args.caller.primary {
            limits = limits.within(self.cx.config.value_budget());
        }
        if !self.cx.count_in(&mut connection.pacing.decoded, || {
            restoring.go_on(payload, &limits, verify)
        }) {
            connection.restoring = Some(restoring);
            return Some(Disposition::Yield);
        }
        let owner = Key::new(args.get(1)).shard(self.cx.shards);
        if owner == self.cx.index {
            return match &mut self.cx.shard {
                Some(shard) => {
                    shard.decoded = Some(restoring);
                    None
                }
                None => {
                    connection.restoring = Some(restoring);
                    Some(Disposition::Wait)
                }
            };
        }
        if connection.client.reply_mode == ReplyMode::SkipNext {
            connection.client.reply_mode = ReplyMode::Skip;
        }
        connection.commands += 1;
        self.cx.note_change(connection, true);
        let step = ShardsTask::Restore(command, OwnedArgs::copy_of(args), restoring);
        self.run_exclusive(connection, vec![owner as u16], step);
        Some(match connection.state.is_waiting() {
            true => Disposition::Stop,
            false => Disposition::Next,
        })
    }

    /// Runs RESTORE on another core's shard, which this core holds.
    pub(crate) fn restore_held(
        &mut self,
        connection: &mut Connection,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        decoded: Box<Restoring>,
    ) {
        if is_shown_when_run(&self.cx, command) {
            feed_monitors(&mut self.cx, &connection.client, command, args);
        }
        for shard in held.iter_mut() {
            shard.decoded = None;
        }
        if let Some(shard) = held.first_mut() {
            shard.decoded = Some(decoded);
        }
        let start = connection.output.buffer().len();
        self.run_held(held, command, args, connection.output.buffer());
        connection.end_reply(start);
    }
}
