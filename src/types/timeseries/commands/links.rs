//! Changes to the other end of a compaction rule, a key that the request does not name (docs/internals/design/types.md, "Linked keys").
//!
//! Replicas get the request and derive these changes, as in Redis. A shard's AOF must replay alone, so a change that comes from another
//! shard is logged there as `TS._APPLY`. A rule counts only while both ends name each other, so deleting a key needs no other shard.

use slotwise_dispatch::handlers::module_types::find_option;
use slotwise_dispatch::keys::{key_places, policy_destinations};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::key_link::linked_slots;
use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::base::slot::{Slot, key_slot, shard_of};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Args, Caller, Key, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Class, Shard, Shards};
use slotwise_store::effect::Audience;
use slotwise_store::keyspace::blocked::DeferredWrite;
use slotwise_store::keyspace::{series_in, series_in_mut};
use slotwise_timeseries::{
    Aggregator, Buckets, Compacted, DuplicatePolicy, Link, Sample, Series, error_texts,
};

const APPLY: &[u8] = b"TS._APPLY";

/// A change to the series `key` that concerns its link to `other`.
#[derive(Clone, Copy)]
pub(super) struct Edit<'a> {
    pub key: Key<'a>,
    pub other: &'a [u8],
    pub change: Change<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    /// A result of the rule of `other`.
    Compacted(Compacted),
    /// `other` becomes its source.
    Source,
    /// `other` becomes a destination.
    Rule(Aggregator, Buckets),
    Unlink,
    /// `other` has this name now.
    Rename(&'a [u8]),
}

impl<'a> Edit<'a> {
    fn to_command(self) -> OwnedArgs {
        let (words, numbers): (&[&[u8]], &[i64]) = match self.change {
            Change::Compacted(Compacted::Put(it)) => {
                (&[b"PUT"], &[it.time, it.value.to_bits() as i64])
            }
            Change::Compacted(Compacted::Remove(from, to)) => (&[b"REMOVE"], &[from, to]),
            Change::Source => (&[b"SOURCE"], &[]),
            Change::Rule(aggregator, it) => (
                &[b"RULE", aggregator.name().as_bytes()],
                &[it.duration, it.alignment],
            ),
            Change::Unlink => (&[b"UNLINK"], &[]),
            Change::Rename(name) => (&[b"RENAME", name], &[]),
        };
        let mut command = OwnedArgs::from_iter([APPLY, self.key.bytes, self.other]);
        words.iter().for_each(|word| command.push(word));
        numbers
            .iter()
            .for_each(|number| command.push(&format_i64(*number)));
        command
    }

    fn parse(args: &Args<'a>) -> Option<Self> {
        let at_least = |at, min| parse_i64(args.opt(at)?).filter(|it| *it >= min);
        let change = match args.get(3) {
            b"PUT" => Change::Compacted(Compacted::Put(Sample {
                time: at_least(4, 0)?,
                value: f64::from_bits(at_least(5, i64::MIN)? as u64),
            })),
            b"REMOVE" => Change::Compacted(Compacted::Remove(at_least(4, 0)?, at_least(5, 0)?)),
            b"SOURCE" => Change::Source,
            b"RULE" => Change::Rule(
                Aggregator::named(args.opt(4)?)?,
                Buckets {
                    duration: at_least(5, 1)?,
                    alignment: at_least(6, 0)?,
                },
            ),
            b"UNLINK" => Change::Unlink,
            b"RENAME" => Change::Rename(args.opt(4)?),
            _ => return None,
        };
        Some(Edit {
            key: args.key(1),
            other: args.get(2),
            change,
        })
    }

    fn concerns(&self, series: &Series) -> bool {
        match self.change {
            Change::Source | Change::Rule(..) => true,
            Change::Compacted(_) => has_source(series, self.other),
            Change::Unlink | Change::Rename(_) => {
                series.links().any(|it| it.target() == self.other)
            }
        }
    }

    /// False if the key is gone, or has no such link.
    fn apply(&self, shard: &mut Shard, caller: &Caller) -> bool {
        let (db, key) = (caller.db as usize, &self.key);
        if !shard
            .peek(db, key)
            .and_then(series_in)
            .is_some_and(|it| self.concerns(it))
        {
            return false;
        }
        let series = shard
            .write(caller, key)
            .and_then(series_in_mut)
            .expect("it has just been found");
        let mut is_added = false;
        match self.change {
            Change::Compacted(Compacted::Put(sample)) => {
                is_added = series.add(sample, DuplicatePolicy::Last).is_ok()
            }
            Change::Compacted(Compacted::Remove(from, to)) => _ = series.remove(from, to),
            Change::Source => series.set_links(Some(Link::new(key.bytes, self.other)), Vec::new()),
            Change::Rule(aggregator, buckets) => series.add_rule(self.other, aggregator, buckets),
            Change::Unlink => series.unlink(self.other),
            Change::Rename(name) => series.follow_rename(self.other, name),
        }
        for export in &mut shard.transfers.exports {
            export.on_linked_write(key.slot, [key.bytes, self.other]);
        }
        shard.effects.note_undeclared_write(key.slot);
        match is_added {
            true => shard.changed(db, key, Class::Module, "ts.add:dest"),
            false => shard.changed_without_event(db, key),
        }
        true
    }

    fn apply_and_log(&self, shard: &mut Shard, caller: &Caller) -> bool {
        let is_applied = self.apply(shard, caller);
        if is_applied {
            shard.effects.suppress();
        }
        if is_applied && shard.effects.wanted() {
            log(shard, caller, self.to_command().args(*caller).iter_from(0));
        }
        is_applied
    }
}

/// Records a command for the shard's AOF only.
fn log<'a>(shard: &mut Shard, caller: &Caller, parts: impl IntoIterator<Item = &'a [u8]>) {
    shard.record_for(Audience::Logs, |shard| {
        shard
            .effects
            .record(caller.db as usize, &Vec::from_iter(parts))
    });
}

pub(super) fn has_source(series: &Series, source: &[u8]) -> bool {
    series.source().is_some_and(|it| it.target() == source)
}

/// Whether a shard's own AOF is being replayed, without the other shards.
fn replays_log(shard: &Shard, caller: &Caller) -> bool {
    shard.replaying && !caller.primary
}

/// Applies the edits that follow from a request, and propagates it. `keys` are the first and the last key that it names.
pub(super) fn propagate(
    shards: &mut Shards<'_>,
    caller: &Caller,
    keys: [&Key<'_>; 2],
    request: &[&[u8]],
    edits: &[Edit<'_>],
) {
    let (origin, is_logged) = (keys[0], shards.together(keys[0], keys[1]));
    let crosses = !is_logged || edits.iter().any(|edit| !shards.together(origin, &edit.key));
    if crosses && shards.held() > 1 {
        shards.ensure_streamed_parts();
    }
    for edit in edits {
        let is_derived_by_replay = is_logged && shards.together(origin, &edit.key);
        let is_applied = match shards.get(&edit.key) {
            Some(shard) if is_derived_by_replay => edit.apply(shard, caller),
            Some(shard) => edit.apply_and_log(shard, caller),
            None => {
                defer(shards.of(origin), caller, edit);
                continue;
            }
        };
        if !is_applied && matches!(edit.change, Change::Compacted(_)) {
            drop_ended_rule(shards, caller, origin, edit.key.bytes, is_derived_by_replay);
        }
    }
    let audience = if is_logged {
        Audience::All
    } else {
        Audience::Replicas
    };
    shards.of(origin).record_for(audience, |shard| {
        shard.effects.record(caller.db as usize, request)
    });
}

/// Removes a rule whose destination is gone. Replicas do the same when they run the request that is being handled.
pub(super) fn drop_ended_rule(
    shards: &mut Shards<'_>,
    caller: &Caller,
    source: &Key<'_>,
    destination: &[u8],
    is_derived_by_replay: bool,
) {
    let edit = Edit {
        key: *source,
        other: destination,
        change: Change::Unlink,
    };
    match is_derived_by_replay {
        true => edit.apply(shards.of(source), caller),
        false => edit.apply_and_log(shards.of(source), caller),
    };
}

/// Keeps an edit for a shard that is not held, because the request was planned before the link existed. The AOF has it too, so that
/// it is applied after a crash.
#[cold]
fn defer(shard: &mut Shard, caller: &Caller, edit: &Edit<'_>) {
    if !replays_log(shard, caller) {
        let command = edit.to_command();
        let head = [APPLY, edit.other, edit.key.bytes, b"DEFER"];
        log(
            shard,
            caller,
            head.into_iter().chain(command.args(*caller).iter_from(0)),
        );
        enqueue(shard, *caller, command);
    }
}

fn enqueue(shard: &mut Shard, caller: Caller, command: OwnedArgs) {
    let needs = command.args(caller).key(1).shard(shard.keyspace.shards()) as u16;
    shard.blocked.deferred.push(DeferredWrite {
        needs,
        caller,
        command,
    });
}

/// Takes over the deferred edits that recovery has found unfinished.
pub fn resume_deferred(shard: &mut Shard) {
    for (_, db, command) in std::mem::take(&mut shard.keyspace.deferred) {
        enqueue(
            shard,
            Caller {
                db,
                ..Caller::default()
            },
            command,
        );
    }
}

/// Applies an edit that `held[origin]` has deferred to `held[target]`. The caller makes this one unit.
pub fn apply_deferred(
    held: &mut [&mut Shard],
    [origin, target]: [usize; 2],
    write: &DeferredWrite,
) {
    let edit = Edit::parse(&write.command.args(write.caller)).expect("it was made from an edit");
    let shard = &mut *held[target];
    let was_replaying = std::mem::replace(&mut shard.replaying, write.caller.primary);
    edit.apply_and_log(shard, &write.caller);
    shard.replaying = was_replaying;
    log(
        held[origin],
        &write.caller,
        [APPLY, edit.other, edit.key.bytes, b"DONE"],
    );
}

/// `TS._APPLY`.
pub(super) fn apply_logged(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if !replays_log(shard, &args.caller) {
        return Err(error_texts::TS_ONLY_IN_AOF);
    }
    let (deferred, db) = (&mut shard.keyspace.deferred, args.caller.db);
    match args.get(3) {
        b"DEFER" if args.len() >= 8 => {
            let command = OwnedArgs::from_iter(args.iter_from(4));
            Edit::parse(&command.args(args.caller)).ok_or(ErrorReply::SYNTAX)?;
            deferred.push((args.key(1).slot, db, command));
        }
        b"DONE" => {
            let oldest = deferred.iter().position(|(_, of_db, command)| {
                let edit = command.args(args.caller);
                (*of_db, edit.get(2), edit.get(1)) == (db, args.get(1), args.get(2))
            });
            if let Some(at) = oldest {
                deferred.remove(at);
            }
        }
        _ => {
            Edit::parse(args)
                .ok_or(ErrorReply::SYNTAX)?
                .apply(shard, &args.caller);
        }
    }
    reply.ok();
    Ok(())
}

/// For the planner: visits the shard at the other end of each cross-shard link that a request may follow or create.
pub fn linked_shards(
    config: &Config,
    shards: usize,
    command: &Registered,
    args: &Args<'_>,
    visit: &mut dyn FnMut(u16),
) {
    let spec = command.spec;
    if !spec.arity.accepts(args.len()) {
        return;
    }
    let mut visit = |key: &Key<'_>, slot: Slot| {
        if shard_of(slot, shards) != key.shard(shards) {
            visit(shard_of(slot, shards) as u16);
        }
    };
    if !command.has_one_key() {
        for (place, _) in key_places(spec, args).unwrap_or_default() {
            let key = args.key(place as usize);
            linked_slots(key.hash, |slot| visit(&key, slot));
        }
    } else if spec.flags.has(Flags::WRITE)
        || spec.name == "TS.INFO"
        || find_option(args, 2, "LATEST").is_some()
    {
        let key = args.key(1);
        linked_slots(key.hash, |slot| visit(&key, slot));
        if !config.cluster_enabled {
            policy_destinations(config, command, args)
                .for_each(|name| visit(&key, key_slot(&name)));
        }
    }
}
