//! Finds the replies that need not wait for a slow disk.
//!
//! While a log is slow, disk gates would hold every reply of a round. A reply is *unaffected*, and leaves at once, if it reveals no
//! unwritten data. That is the case for a command that uses no data (PING, CONFIG GET, CLIENT, INFO), and for a read of hash slots whose
//! changes are all written. Such slots are called *clean*. While the journal is open, no reply is exempt from a disk gate.
//!
//! Each such command is recorded in `Connection::unaffected` before it runs. At the end of the round, the connection's output is released
//! if all its commands were recorded and all the recorded slots are clean. So a command that nothing records waits, which is safe.
//!
//! The same record serves `appendfsync always` while the disk refuses the journal's appends. The journal knows the clean slots of all
//! shards then, and the output is released in place of its journal gate.

use smallvec::SmallVec;

use crate::net::{Connection, Hold};
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::spec::{Command, Extent, Flags, Run};
use slotwise_dispatch::table::{CommandTable, Registered};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_shard::mesh::fragment::Fragment;

use crate::context::{Context, Held};

/// Called before a command runs while a log is slow or the journal fails. Records the command and its slots if it uses no data, or only
/// reads slots of which this core can tell whether they are clean. `slot` is the slot of its first key.
#[cold]
pub fn note_read(
    cx: &Context,
    connection: &mut Connection,
    command: &'static Registered,
    args: &Args<'_>,
    slot: Slot,
) {
    let is_on_home_shard = |slot: &Slot| usize::from(*slot) % cx.shards == cx.index;
    let slots = match command.spec.run {
        Run::Shard(_) if command.spec.flags.has(Flags::READONLY) => Some(SmallVec::from([slot])),
        _ if command.reveals_no_data() => Some(SmallVec::new()),
        _ => read_slots(command.spec, args),
    };
    let Some(slots) = slots else {
        return;
    };
    let may_record = match cx.journal().is_open() {
        true => begin_journal_record(connection),
        false => {
            connection.batch.is_none()
                && slots.iter().all(is_on_home_shard)
                && is_unaffected(cx, connection)
        }
    };
    if may_record && let Some(unaffected) = &mut connection.unaffected {
        unaffected.noted += 1;
        unaffected.slots.extend_from_slice(&slots);
    }
}

/// Whether a connection has a record that covers all its output since the last journal gate. Starts one if there is no such output.
fn begin_journal_record(connection: &mut Connection) -> bool {
    if !connection.has_pending_output() && !connection.output.needs_journal_gate() {
        connection.unaffected.insert(Box::default()).commands = connection.commands;
    }
    connection.unaffected.is_some()
}

/// Whether a connection's new output only answers recorded commands, whose slots the journal has stored. Ends the record, unless some of
/// its commands are still running.
#[cold]
pub fn reads_only_stored(cx: &Context, connection: &mut Connection) -> bool {
    let is_stored = connection.unaffected.as_ref().is_some_and(|unaffected| {
        connection.commands == unaffected.commands + unaffected.noted
            && cx.journal().has_stored(&unaffected.slots)
    });
    if !connection.has_pending_output() {
        connection.unaffected = None;
    }
    is_stored
}

/// Records a read of several shards as unaffected, if every slot that it reads is clean. `held` has the shards of those slots.
#[cold]
pub fn note_read_of(
    cx: &Context,
    connection: &mut Connection,
    command: &'static Registered,
    args: &Args<'_>,
    held: &Held,
) {
    let is_clean_in = |slot: Slot| {
        let owner = usize::from(slot) % cx.shards;
        let shard = held.iter().find(|shard| shard.index == owner);
        is_clean(shard.map(|shard| &**shard), slot)
    };
    if let Some(slots) = read_slots(command.spec, args)
        && slots.iter().all(|&slot| is_clean_in(slot))
    {
        let has_record = u64::from(connection.unaffected.is_some());
        if is_unaffected(cx, connection)
            && let Some(unaffected) = &mut connection.unaffected
        {
            // `connection.commands` already includes this read. A new record starts from that value, so it needs no adjustment. An existing
            // record started before the read, so its `noted` grows by 1.
            unaffected.noted += has_record;
        }
    }
}

/// Called before a request is refused. An error such as MISCONF reveals no data, so it must not wait for the disk or the journal.
pub fn note_refusal(cx: &Context, connection: &mut Connection) {
    connection.exposure.add(0, 0);
    if cx.restrictions.notes_reads && connection.batch.is_none() {
        is_unaffected(cx, connection);
    }
}

/// Whether a connection's unsent output so far is independent of unwritten data. If it is, this starts the record for its next commands.
/// Subscribers and tracking clients never qualify, because a push can reveal any write. While the journal is open, only
/// [`note_read`] keeps the record, and this is false.
pub fn is_unaffected(cx: &Context, connection: &mut Connection) -> bool {
    if cx.journal().is_open() {
        return false;
    }
    if connection.unaffected.is_some() {
        return true;
    }
    let client = &connection.client;
    let has_waiting_output = connection.output.has_held(Hold::Disk, 0)
        || (cx.round.is_starting_to_gate() && connection.output.has_more());
    if has_waiting_output || client.subscriptions.is_some() || client.tracking.is_some() {
        return false;
    }
    connection.unaffected.insert(Box::default()).commands = connection.commands;
    true
}

/// Ends a connection's record, and returns whether all its replies in this round are unaffected. `home` is the home shard, or `None`
/// while it is lent.
pub fn take_unaffected(connection: &mut Connection, home: Option<&Shard>) -> bool {
    let Some(unaffected) = connection.unaffected.take() else {
        return false;
    };
    connection.commands == unaffected.commands + unaffected.noted
        && unaffected.slots.iter().all(|&slot| is_clean(home, slot))
}

/// Whether all replies in a fragment that has run for another core are unaffected. `home` is the home shard, or `None` while it is lent.
pub fn are_unaffected(fragment: &Fragment, home: Option<&Shard>, table: &CommandTable) -> bool {
    fragment.execs.is_empty()
        && !fragment.sections[0].has(|extras| extras.blocked.is_some())
        && fragment.shards.len() < 2
        && fragment.requests.iter().all(|request| {
            let spec = table.by_id(request.command).spec;
            match (spec.run, fragment.key(request)) {
                (Run::Shard(_), Some(key)) => {
                    spec.flags.has(Flags::READONLY) && is_clean(home, key.slot)
                }
                _ => read_slots(spec, &fragment.args(request))
                    .is_some_and(|slots| slots.iter().all(|&slot| is_clean(home, slot))),
            }
        })
}

/// The slots of a command's keys, if it is a read that cannot block and is not a single-key command. Returns `None` for all other
/// commands.
pub fn read_slots(spec: &Command, args: &Args<'_>) -> Option<SmallVec<Slot, 32>> {
    let reads = matches!(spec.run, Run::Keys { .. } | Run::Plan(_, Extent::Keys))
        && spec.flags.has(Flags::READONLY)
        && !spec.flags.has(Flags::BLOCKING);
    if !reads {
        return None;
    }
    let places = key_places(spec, args).filter(|places| !places.is_empty())?;
    let slots = places
        .iter()
        .map(|(place, _)| key_slot(args.get(*place as usize)));
    Some(slots.collect())
}

/// Whether all changes to a slot are written, and the shard has no uncommitted split transaction. Returns false without a shard.
fn is_clean(home: Option<&Shard>, slot: Slot) -> bool {
    home.is_some_and(|shard| {
        shard.uncommitted == 0 && shard.log.as_ref().is_none_or(|log| log.is_clean(slot))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_dispatch::table::commands;
    use slotwise_foundation::resp::request::Caller;

    #[test]
    fn what_rests_on_no_data_and_which_reads_tell_their_keys() {
        let spec = |words: &[&str]| {
            let owned: slotwise_foundation::resp::request::OwnedArgs =
                words.iter().map(|word| word.as_bytes()).collect();
            let args = owned.args(Caller::default());
            let command = slotwise_dispatch::admit::find(commands(), &args).unwrap();
            (
                command.reveals_no_data(),
                read_slots(command.spec, &args).map(|s| s.len()),
            )
        };
        let tell_nothing = "PING, ECHO x, INFO, CONFIG GET x, CLIENT ID, SELECT 1, TIME";
        let are_neither = "WAIT 0 0, DEBUG SLEEP 0, DBSIZE, EXEC, SET a b, MSET a b, BLPOP a 0";
        for (requests, knows_nothing) in [(tell_nothing, true), (are_neither, false)] {
            for request in requests.split(", ") {
                let words: Vec<&str> = request.split(' ').collect();
                assert_eq!(spec(&words), (knows_nothing, None), "{request}");
            }
        }
        assert_eq!(spec(&["MGET", "a", "b"]), (false, Some(2)));
        assert_eq!(spec(&["SINTERCARD", "2", "a", "b"]), (false, Some(2)));
        assert_eq!(spec(&["XREAD", "STREAMS", "a", "0"]).1, None, "it may wait");
    }
}
