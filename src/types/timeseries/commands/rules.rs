//! TS.CREATERULE and TS.DELETERULE, and what RENAME does for a series.

use super::links::{Change, Edit, drop_ended_rule, has_source, propagate};
use super::request::{bucket_duration, time};
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::{Args, Caller, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Class, Shards};
use slotwise_store::keyspace::{Downcast, KeyEntry, Value, series_in, series_in_mut};
use slotwise_timeseries::{Aggregator, Buckets, Link, RULES_MAX, Rule, Series, error_texts};

/// The series that a lookup has found.
pub(super) fn required(entry: Option<&KeyEntry>) -> Result<&Series, ErrorReply> {
    series_in(entry.ok_or(error_texts::TS_NO_KEY)?).ok_or(ErrorReply::WRONG_TYPE)
}

/// The source and the rules of a series, without those whose other end is known to be gone.
pub(super) fn live_links(
    shards: &mut Shards<'_>,
    db: usize,
    key: &Key<'_>,
) -> Result<(Option<Link>, Vec<Rule>), ErrorReply> {
    let series = required(shards.of(key).peek(db, key))?;
    let (source, mut rules) = (series.source().cloned(), series.rules().to_vec());
    let mut is_live = |link: &Link, links_back: &dyn Fn(&Series) -> bool| {
        let other = Key::new(link.target());
        shards.get(&other).is_none_or(|shard| {
            let series = shard.peek(db, &other).and_then(series_in);
            series.is_some_and(links_back) || shard.is_on_other_node(other.bytes)
        })
    };
    rules.retain(|rule| is_live(&rule.destination, &|it| has_source(it, key.bytes)));
    Ok((
        source.filter(|link| is_live(link, &|it| it.rule_for(key.bytes).is_some())),
        rules,
    ))
}

/// Refuses a rule that would form a chain or a cycle.
fn check_ends(
    shards: &mut Shards<'_>,
    db: usize,
    source: &Key<'_>,
    destination: &Key<'_>,
) -> Result<(), ErrorReply> {
    let (of_source, of_destination) = (
        live_links(shards, db, source)?,
        live_links(shards, db, destination)?,
    );
    match () {
        () if of_source.1.len() >= RULES_MAX => Err(error_texts::TS_TOO_MANY_RULES),
        // It has been checked when it first ran, with shards that may be missing now.
        () if shards.any().replaying => Ok(()),
        () if of_source.0.is_some() => Err(error_texts::TS_SOURCE_HAS_SOURCE),
        () if !of_destination.1.is_empty() => Err(error_texts::TS_DESTINATION_HAS_RULE),
        () if of_destination.0.is_some() => Err(error_texts::TS_DESTINATION_HAS_SOURCE),
        () => Ok(()),
    }
}

/// Makes room for a rule between `keys` by dropping the source's rules that have ended.
fn drop_ended_rules(
    shards: &mut Shards<'_>,
    caller: &Caller,
    keys: [&Key<'_>; 2],
) -> Result<(), ErrorReply> {
    let (db, source) = (caller.db as usize, keys[0]);
    let rules = required(shards.of(source).peek(db, source))?.rules();
    let links: Vec<Link> = rules.iter().map(|it| it.destination.clone()).collect();
    let mut live = live_links(shards, db, source)?.1.into_iter().peekable();
    for name in links.iter().map(Link::target) {
        if live.next_if(|it| it.destination.target() == name).is_none() {
            let is_local =
                shards.together(source, keys[1]) && shards.together(source, &Key::new(name));
            drop_ended_rule(shards, caller, source, name, is_local);
        }
    }
    Ok(())
}

pub(super) fn createrule(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if args.len() > 7 || !args.is(3, "AGGREGATION") {
        return Err(ErrorReply::wrong_arity("ts.createrule"));
    }
    if args.get(4).contains(&b',') {
        return Err(error_texts::TS_RULE_AGGREGATORS);
    }
    let aggregator = Aggregator::named(args.get(4)).ok_or(error_texts::TS_AGGREGATOR)?;
    let duration = bucket_duration(args.opt(5))?;
    let alignment = args
        .opt(6)
        .map_or(Some(0), time)
        .ok_or(error_texts::TS_RULE_ALIGNMENT)?;
    let (source, destination) = (args.key(1), args.key(2));
    if source.bytes == destination.bytes {
        return Err(error_texts::TS_SAME_KEYS);
    }
    check_ends(shards, args.db(), &source, &destination)?;
    drop_ended_rules(shards, &args.caller, [&source, &destination])?;
    add_rule(
        shards,
        &args.caller,
        [&source, &destination],
        aggregator,
        Buckets {
            duration,
            alignment,
        },
    );
    reply.ok();
    Ok(())
}

/// Changes a source and a destination, and sends an event for each.
fn edit_both(
    shards: &mut Shards<'_>,
    caller: &Caller,
    keys: [&Key<'_>; 2],
    request: &[&[u8]],
    changes: [(Change<'_>, &'static str); 2],
) {
    let edits = [0, 1].map(|end| Edit {
        key: *keys[end],
        other: keys[1 - end].bytes,
        change: changes[end].0,
    });
    propagate(shards, caller, keys, request, &edits);
    for (key, (_, event)) in keys.into_iter().zip(changes) {
        shards
            .of(key)
            .notify(caller.db as usize, key, Class::Module, event);
    }
}

/// Links a source and a destination.
pub(super) fn add_rule(
    shards: &mut Shards<'_>,
    caller: &Caller,
    keys: [&Key<'_>; 2],
    aggregator: Aggregator,
    buckets: Buckets,
) {
    let [duration, alignment] = [buckets.duration, buckets.alignment].map(format_i64);
    let request: [&[u8]; 7] = [
        b"TS.CREATERULE",
        keys[0].bytes,
        keys[1].bytes,
        b"AGGREGATION",
        aggregator.name().as_bytes(),
        &duration,
        &alignment,
    ];
    let changes = [
        (Change::Rule(aggregator, buckets), "ts.createrule:src"),
        (Change::Source, "ts.createrule:dest"),
    ];
    edit_both(shards, caller, keys, &request, changes);
}

pub(super) fn deleterule(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (source, destination) = (args.key(1), args.key(2));
    let (_, rules) = live_links(shards, args.db(), &source)?;
    if !rules
        .iter()
        .any(|rule| rule.destination.target() == destination.bytes)
    {
        return Err(error_texts::TS_NO_RULE);
    }
    let request = [b"TS.DELETERULE", source.bytes, destination.bytes];
    let changes = [
        (Change::Unlink, "ts.deleterule:src"),
        (Change::Unlink, "ts.deleterule:dest"),
    ];
    edit_both(
        shards,
        &args.caller,
        [&source, &destination],
        &request,
        changes,
    );
    reply.ok();
    Ok(())
}

/// Checks a value that is put under a new name. Its rules would copy the later samples of that key, which the user may be
/// forbidden to read.
pub fn check_rule_access(caller: &Caller, value: &Value) -> Result<(), ErrorReply> {
    let is_restricted = caller.has_write_only_keys && !caller.primary;
    match is_restricted && Series::of(value).is_some_and(|it| !it.rules().is_empty()) {
        true => Err(error_texts::TS_RULES_DENIED),
        false => Ok(()),
    }
}

/// The links of a series that is being renamed.
pub struct Renaming(Vec<Link>);

impl Renaming {
    /// Called for any entry between its old and its new key. `None` unless it is a series with links.
    #[inline]
    pub fn begin(entry: &mut KeyEntry, from: &Key<'_>, to: &Key<'_>) -> Option<Renaming> {
        let series = series_in_mut(entry).filter(|it| it.is_linked())?;
        series.follow_rename(from.bytes, to.bytes);
        Some(Renaming(series.links().cloned().collect()))
    }

    /// Updates the linked series, and records that. Replicas need the RENAME itself to do the same.
    pub fn finish(self, shards: &mut Shards<'_>, caller: &Caller, from: &Key<'_>, to: &Key<'_>) {
        if !shards.together(from, to) && shards.any().replays_own_log {
            return; // each change of a link has its own record
        }
        let edits = self.0.iter().map(|link| Edit {
            key: Key::new(link.target()),
            other: from.bytes,
            change: Change::Rename(to.bytes),
        });
        propagate(
            shards,
            caller,
            [from, to],
            &[b"RENAME", from.bytes, to.bytes],
            &edits.collect::<Vec<_>>(),
        );
    }
}
