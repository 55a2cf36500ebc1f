//! Requests of a connection that are read together and are for one shard run there without other clients in between.
//!
//! Plain commands do so without further measures: those for the core's own shard run at once, those for another shard travel as
//! one part (`net/wave.rs`). But some commands wait for those before them, and later ones wait for these. If that would
//! separate requests for the same shard, the core first gets all shards of these requests, borrowed or lent, and then runs the
//! requests one after the other. Other clients do come in between if a command itself waits for something (BLPOP, CONFIG SET)
//! or concerns clients on all shards (PUBLISH), and also between two reads.
//!
//! **Bounds.** This holds for the requests that are parsed together (`LOOKAHEAD`), and for later ones as long as they need no
//! other shards, up to `COMMANDS_MAX`; for plain commands, up to `COMMANDS_MAX`.

use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::transactions;
use crate::config::PipelineOrder;
use crate::net::{Connection, Order};
use crate::resp::request::Args;
use crate::shard::Shard;
use crate::transaction::{Transaction, Work};

use crate::engine::core::{Core, Held};
use crate::engine::request::input::Item;
use crate::engine::transaction::pending::{Owners, Pending, ShardsTask};

/// The next step for requests that have been parsed together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    /// They run now, one after the other.
    Now,
    /// The connection has to wait, and none of them has run.
    Later,
    /// All of them have begun as one step, or have run.
    Begun,
}

/// How the requests of one read would run: in rounds, each of which waits for the one before.
#[derive(Default)]
struct Course {
    order: Order,
    round: u32,
    /// A request of this round has been sent to another shard.
    is_away: bool,
    /// The shards so far, each with the last round that used it.
    shards: Vec<(u16, u32)>,
    /// Some shard is used in several rounds.
    is_torn: bool,
}

impl Course {
    /// Adds the next request, for these shards. One that `joins` others need not wait for them if the order allows it.
    fn add(&mut self, owners: &[u16], home: u16, joins: bool, strict: bool) {
        let one = match owners {
            [one] if joins => Some(usize::from(*one)),
            _ => None,
        };
        if self.is_away && !one.is_some_and(|one| self.order.join(one, strict)) {
            self.begin_round();
        }
        for &owner in owners {
            match self.shards.iter_mut().find(|(shard, _)| *shard == owner) {
                Some((_, round)) => {
                    self.is_torn |= *round != self.round;
                    *round = self.round;
                }
                None => self.shards.push((owner, self.round)),
            }
        }
        if owners.iter().any(|&owner| owner != home) {
            match one {
                Some(one) if !self.is_away => {
                    self.is_away = true;
                    self.order.join(one, strict);
                }
                Some(_) => {}
                None => self.begin_round(),
            }
        }
    }

    fn begin_round(&mut self) {
        self.round += 1;
        self.is_away = false;
        self.order = Order::default();
    }
}

impl Core {
    /// Makes sure that requests which have just been parsed run together if they are for one shard. `all` are their arguments.
    #[inline]
    pub(super) fn keeps_together(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> Start {
        let is_plain = |item: &Item| item.command.is_some_and(|command| command.plain);
        let client = &connection.client;
        let all_plain = (client.is_plain() || client.is_plain_but_restricted())
            && !self.has_gates()
            && self.config.pipeline_order == PipelineOrder::Relaxed
            && items.iter().all(is_plain);
        match all_plain {
            true => Start::Now,
            false => self.gather(connection, all, items),
        }
    }

    #[cold]
    fn gather(&mut self, connection: &mut Connection, all: &Args<'_>, items: &[Item]) -> Start {
        if connection.client.primary || self.gates.busy {
            return Start::Now;
        }
        if self.shard.is_none() || self.scripting.runs() {
            return match self.waits_together(connection, all, items) {
                true => Start::Later,
                false => Start::Now,
            };
        }
        if self.pledge_known(items.len()) {
            return Start::Now;
        }
        if self.all_run_side_by_side(connection, all, items) {
            return Start::Begun;
        }
        let course = self.course(connection, all, items);
        if !course.is_torn {
            return Start::Now;
        }
        if connection.wave.is_some() {
            return Start::Later; // the commands in it are sent first
        }
        let mut participants: Vec<u16> = course.shards.iter().map(|(shard, _)| *shard).collect();
        participants.push(self.index as u16);
        participants.sort_unstable();
        participants.dedup();
        if participants.len() == 1 || self.pledge_at_hand(&participants) {
            return Start::Now;
        }
        self.return_kept_shards();
        self.counters().transactions.add(1);
        if let Some(held) = self.borrow_all(&participants) {
            self.keep_shards(held, u64::MAX, false);
            self.pledge_at_hand(&participants);
            return Start::Now;
        }
        self.counters().waits.add(1);
        let place = connection.place;
        let task = Pending::Lent(ShardsTask::Input(items.len()));
        self.transactions.wait(place.index, task);
        connection.waiting = true;
        let transaction =
            Transaction::new(self.index, place, participants, Work::Lend, self.moment());
        self.transactions.add(transaction);
        Start::Later
    }

    /// The same while this core's shard is away or a script runs here: requests that would be torn apart wait for the end of that.
    fn waits_together(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> bool {
        if self.shard.is_none() && !self.goes_on_without_shard(connection) {
            return false; // they wait anyway, or are refused
        }
        let must_wait = |item: &Item| {
            let command = item.command.filter(|one| one.subcommands.is_empty());
            let command = command.or_else(|| self.table.resolve(&item.args(all)));
            command.is_some_and(|command| !self.runs_within_script(connection, command))
        };
        let waits = self.scripting.runs() && items.iter().any(must_wait)
            || self.course(connection, all, items).is_torn;
        if waits {
            self.wait_for_keys(connection);
        }
        waits
    }

    /// Runs the requests as one step in which each shard does its part, if all of them are of that kind.
    fn all_run_side_by_side(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> bool {
        let by_key = |command: &Registered| matches!(command.spec.run, Run::Keys { .. });
        let named = items.iter().map(|item| (item.command, item.args(all)));
        if !items.iter().all(|item| item.command.is_some_and(by_key))
            || !self.run_side_by_side(
                connection,
                all,
                named.filter_map(|(command, args)| Some((command?, args))),
            )
        {
            return false;
        }
        let commands = items.iter().filter_map(|item| item.command);
        for command in commands {
            connection.commands += 1;
            connection.has_written |= command.spec.flags.any(Flags::CHANGES);
            connection.client.last_command = Some(command);
        }
        true
    }

    /// Finds out how these requests would run without further measures.
    fn course(&self, connection: &Connection, all: &Args<'_>, items: &[Item]) -> Course {
        let client = &connection.client;
        let joins = (client.is_plain() || client.is_plain_but_restricted()) && !self.has_gates();
        let all_strict = self.config.pipeline_order == PipelineOrder::Strict;
        let home = self.index as u16;
        let mut course = Course::default();
        // Between MULTI and EXEC commands are only queued: EXEC needs all of their shards.
        let mut queued = client.multi.as_ref().map(|_| Owners::new());
        for item in items {
            let args = item.args(all);
            let known = item.command.filter(|one| one.subcommands.is_empty());
            let Some(command) = known.or_else(|| self.table.resolve(&args)) else {
                continue;
            };
            if !command.spec.arity.accepts(args.len()) {
                continue;
            }
            if transactions::is_exec(command) {
                let mut owners = queued.take().unwrap_or_default();
                for earlier in client.multi.iter().flat_map(|multi| &multi.queue) {
                    let args = earlier.args.args(client.caller());
                    match earlier.command.spec.run {
                        Run::Script { .. } => owners.extend(self.everyone()),
                        _ => owners.extend(self.shards_of(earlier.command, &args)),
                    }
                }
                owners.sort_unstable();
                owners.dedup();
                course.add(&owners, home, false, true);
                continue;
            }
            let owners = match command.spec.run {
                Run::Shard(_) if known.is_some() => {
                    Owners::from_slice(&[item.slot % self.shards as u16])
                }
                _ => self.shards_of(command, &args),
            };
            if let Some(queued) = &mut queued {
                match command.spec.run {
                    Run::Script { .. } => queued.extend(self.everyone()),
                    _ => queued.extend(owners),
                }
                continue;
            }
            if command.spec.name == "MULTI" {
                queued = Some(Owners::new());
            }
            let strict = all_strict || !command.plain;
            course.add(&owners, home, joins && joins_others(command), strict);
        }
        course
    }

    /// The shards that a command needs, or with which a script starts. None for some commands.
    pub(super) fn shards_of(&self, command: &'static Registered, args: &Args<'_>) -> Owners {
        match command.spec.run {
            Run::Script { source, .. } => self.expected_shards(source, command, args),
            Run::Whole(_) => self.everyone().into(),
            Run::Reach { everything, .. } if everything(args) => self.everyone().into(),
            Run::Shard(_) | Run::Keys { .. } | Run::Plan(_) | Run::Reach { .. } => {
                self.owners_of(command, args)
            }
            Run::Any(_) => Owners::from_slice(&[self.index as u16]),
            // These ask every shard separately, or none.
            Run::Client(_)
            | Run::Cursor { .. }
            | Run::Every { .. }
            | Run::Publish(_)
            | Run::Container => Owners::new(),
        }
    }

    /// Runs the kept input of a connection with the shards that it needs. `known` is the number of its first requests that need no
    /// others. Returns the shards, unless they have been returned to their cores already.
    pub(in crate::engine) fn run_input_held(
        &mut self,
        connection: &mut Connection,
        held: Held,
        known: usize,
    ) -> Option<Held> {
        connection.waiting = false;
        self.keep_shards(held, u64::MAX, true);
        self.set_known(known);
        self.run_buffered(connection);
        self.take_all_at_hand()
    }

    /// Runs a command with one key of another shard at once, if that shard is at hand, and writes its reply.
    #[cold]
    pub(super) fn run_at_hand(
        &mut self,
        connection: &mut Connection,
        owner: usize,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        if connection.wave.is_some() || connection.client.primary {
            return false;
        }
        let Some(mut shard) = self.take_at_hand(owner) else {
            return false;
        };
        if self.monitoring.is_on() {
            self.feed_monitors(&connection.client, command, args);
        }
        let start = connection.output.buffer().len();
        let mut args = *args;
        args.caller.waits = false; // only the shard's own core continues in steps
        self.run_or_refuse(&mut shard, command, &args, connection.output.buffer());
        if !shard.lent.is_empty() {
            connection.output.insert(&mut shard.lent);
        }
        self.after_reply(connection, start);
        self.hand_on(&mut shard); // before the next commands here, which may depend on it
        self.return_to_hand(shard);
        true
    }

    /// Runs a command on another core's shard, or refuses it if another node owns its slot.
    fn run_or_refuse(
        &mut self,
        shard: &mut Shard,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        if self.is_short() && command.spec.flags.has(Flags::DENYOOM) {
            self.make_room_on(shard);
        }
        let key = args.key(usize::from(command.first_key));
        if shard.slot_map.is_some()
            && !shard.serves(key.slot)
            && let Some(error) = self.refused_there(shard, command, args)
        {
            let start = out.len();
            self.failed(command, &error, out, start);
            return;
        }
        self.run_on(shard, command, args, out);
    }
}

/// Whether a command may run at the same time as others, if its keys are on one shard.
pub(super) fn joins_others(command: &Registered) -> bool {
    let run = matches!(
        command.spec.run,
        Run::Shard(_) | Run::Keys { .. } | Run::Plan(_) | Run::Reach { .. }
    );
    run && !command.spec.flags.has(Flags::BLOCKING)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_torn(requests: &[(&[u16], bool, bool)]) -> bool {
        let mut course = Course::default();
        for (owners, joins, strict) in requests {
            course.add(owners, 0, *joins, *strict);
        }
        course.is_torn
    }

    #[test]
    fn only_what_one_shard_gets_in_several_rounds_is_torn() {
        const PLAIN: (bool, bool) = (true, false);
        let plain = |owner: &'static [u16]| (owner, PLAIN.0, PLAIN.1);
        let strict = |owner: &'static [u16]| (owner, true, true);
        let alone = |owners: &'static [u16]| (owners, false, true);
        assert!(!is_torn(&[
            plain(&[1]),
            plain(&[0]),
            plain(&[2]),
            plain(&[1])
        ]));
        assert!(!is_torn(&[strict(&[1]), strict(&[1]), strict(&[2])]));
        assert!(is_torn(&[strict(&[1]), strict(&[2]), strict(&[1])]));
        assert!(
            is_torn(&[plain(&[1]), alone(&[]), plain(&[1])]),
            "PING in between"
        );
        assert!(
            !is_torn(&[plain(&[0]), alone(&[]), plain(&[0])]),
            "at home nothing waits"
        );
        assert!(is_torn(&[
            plain(&[0]),
            plain(&[1]),
            alone(&[]),
            plain(&[0])
        ]));
        assert!(is_torn(&[alone(&[1, 2]), plain(&[1])]));
        assert!(!is_torn(&[alone(&[1, 2]), plain(&[0])]));
    }
}
