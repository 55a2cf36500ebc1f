//! Adds and removes samples: TS.ADD, TS.MADD, TS.INCRBY, TS.DECRBY and TS.DEL. The current time is propagated as a number.

use super::create::{Keywords, create_implicitly, duplicate_policy};
use super::links::{Change, Edit, propagate};
use super::request::{bounds, time};
use slotwise_dispatch::handlers::module_types::find_option;
use slotwise_foundation::base::number::{NumberText, format_i64, parse_f64, parse_i64};
use slotwise_foundation::resp::request::{Args, Caller, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Class, Shard, Shards};
use slotwise_store::keyspace::series_in_mut;
use slotwise_timeseries::{
    Added, Compacted, DuplicatePolicy, Link, Refusal, Sample, Series, error_texts,
};

/// What became of a sample.
#[derive(Default)]
struct Stored {
    /// The reply.
    time: i64,
    is_ignored: bool,
    /// The server's default policy, if that was used. Replicas may have another.
    default_policy: Option<DuplicatePolicy>,
    compacted: Vec<(Link, Compacted)>,
}

/// Whether a number is decimal, with digits on both sides of its point. Like Redis, this refuses `1.`, `.5` and `0x1`.
/// It accepts `+1` and `01`, which programs for Slotwise 0.2 may send.
#[inline]
fn is_plain_decimal(number: &[u8]) -> bool {
    let ([b'-' | b'+', digits @ ..] | digits) = number;
    let whole = digits.iter().take_while(|it| it.is_ascii_digit()).count();
    whole > 0
        && matches!(
            digits[whole..],
            [] | [b'e' | b'E', ..] | [b'.', b'0'..=b'9', ..]
        )
}

#[inline]
fn parse_sample(time: &[u8], value: &[u8], shard: &Shard) -> Result<Sample, ErrorReply> {
    let value = match parse_f64(value) {
        Some(number) if number.is_finite() && (is_plain_decimal(value) || shard.replaying) => {
            number
        }
        _ if ["nan", "-nan", "+nan"]
            .iter()
            .any(|it| value.eq_ignore_ascii_case(it.as_bytes())) =>
        {
            f64::NAN
        }
        _ => return Err(error_texts::TS_VALUE),
    };
    match parse_i64(time) {
        Some(time @ 0..) => Ok(Sample { time, value }),
        Some(_) => Err(error_texts::TS_TIMESTAMP_NEGATIVE),
        None if time == b"*" => Ok(Sample {
            time: shard.now,
            value,
        }),
        None => Err(error_texts::TS_TIMESTAMP),
    }
}

/// Adds the sample that `make` derives from the newest one. `None` if the key is missing.
#[inline]
fn store(
    shard: &mut Shard,
    caller: &Caller,
    key: &Key<'_>,
    on_duplicate: Option<DuplicatePolicy>,
    make: impl FnOnce(Option<Sample>) -> Result<Sample, ErrorReply>,
) -> Option<Result<Stored, ErrorReply>> {
    let (default, was_stored) = (shard.config.ts_duplicate_policy, shard.replays_own_log);
    shard.update(caller, key, |entry| {
        let series = series_in_mut(entry).ok_or(error_texts::TS_NOT_SERIES)?;
        let (sample, own) = (
            make(series.samples().last())?,
            series.options.duplicate_policy,
        );
        let policy = on_duplicate.or(own).unwrap_or(default);
        if let Some(time) = series.repeats(sample, policy).filter(|_| !was_stored) {
            return Ok(Stored {
                time,
                is_ignored: true,
                ..Stored::default()
            });
        }
        let added = series
            .add(sample, policy)
            .map_err(|refusal| match refusal {
                Refusal::TooOld => error_texts::TS_TOO_OLD,
                Refusal::Duplicate => error_texts::TS_DUPLICATE,
                Refusal::MixedNan => error_texts::TS_MIXED_NAN,
            })?;
        Ok(Stored {
            time: sample.time,
            is_ignored: false,
            default_policy: (added == Added::Inserted && on_duplicate.or(own).is_none())
                .then_some(default),
            compacted: if series.is_linked() {
                series.compact(sample, added)
            } else {
                Vec::new()
            },
        })
    })
}

/// Writes the results of a series' rules to their destinations, and propagates the request that caused them.
fn forward(
    shards: &mut Shards<'_>,
    caller: &Caller,
    source: &Key<'_>,
    request: &[&[u8]],
    compacted: &[(Link, Compacted)],
) {
    let edits = compacted.iter().map(|(link, change)| Edit {
        key: Key::new(link.target()),
        other: source.bytes,
        change: Change::Compacted(*change),
    });
    propagate(
        shards,
        caller,
        [source; 2],
        request,
        &edits.collect::<Vec<_>>(),
    );
}

impl Stored {
    /// Propagates the sample as TS.ADD.
    fn forward(
        &self,
        shards: &mut Shards<'_>,
        caller: &Caller,
        key: &Key<'_>,
        value: &[u8],
        on_duplicate: Option<DuplicatePolicy>,
    ) {
        let (time, policy) = (format_i64(self.time), on_duplicate.or(self.default_policy));
        let request: [&[u8]; 6] = [
            b"TS.ADD",
            key.bytes,
            &time,
            value,
            b"ON_DUPLICATE",
            policy.map_or("", DuplicatePolicy::name).as_bytes(),
        ];
        forward(
            shards,
            caller,
            key,
            &request[..policy.map_or(4, |_| 6)],
            &self.compacted,
        );
    }
}

pub(super) fn add(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (key, caller) = (args.key(1), &args.caller);
    let sample = parse_sample(args.get(2), args.get(3), shards.any())?;
    let on_duplicate = find_option(args, 4, "ON_DUPLICATE")
        .map(|at| duplicate_policy(args.opt(at + 1)))
        .transpose()?;
    let stored = loop {
        match store(shards.of(&key), caller, &key, on_duplicate, |_| Ok(sample)) {
            Some(stored) => break stored?,
            None => create_implicitly(shards, args, 4)?,
        }
    };
    if !stored.is_ignored {
        if !stored.compacted.is_empty() || shards.of(&key).effects.wanted() {
            stored.forward(shards, caller, &key, args.get(3), on_duplicate);
        }
        shards
            .of(&key)
            .changed(args.db(), &key, Class::Module, "ts.add");
    }
    reply.integer(stored.time);
    Ok(())
}

/// Accepted samples of TS.MADD that have not been recorded: the shard, the index of the key, and the time.
type Unrecorded = Vec<(usize, usize, NumberText)>;

/// Records them as one TS.MADD per shard.
fn record_samples(shards: &mut Shards<'_>, args: &Args<'_>, samples: &mut Unrecorded) {
    samples.sort_by_key(|sample| sample.0);
    for of_shard in samples.chunk_by(|a, b| a.0 == b.0) {
        let mut parts: Vec<&[u8]> = vec![b"TS.MADD"];
        parts.extend(
            of_shard
                .iter()
                .flat_map(|(_, at, time)| [args.get(*at), time, args.get(at + 2)]),
        );
        shards
            .of(&args.key(of_shard[0].1))
            .effects
            .record(args.db(), &parts);
    }
    samples.clear();
}

pub(super) fn madd(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if args.len() % 3 != 1 {
        return Err(ErrorReply::wrong_arity("ts.madd"));
    }
    reply.array(args.len() / 3);
    let mut unrecorded = Unrecorded::new();
    for at in (1..args.len()).step_by(3) {
        let (key, value) = (args.key(at), args.get(at + 2));
        let shard = shards.of(&key);
        let sample = parse_sample(args.get(at + 1), value, shard);
        let stored = sample.and_then(|it| {
            store(shard, &args.caller, &key, None, |_| Ok(it))
                .unwrap_or(Err(error_texts::TS_NOT_SERIES))
        });
        match &stored {
            Ok(stored) => reply.integer(stored.time),
            Err(error) => reply.error(error),
        }
        let Some(stored) = stored.ok().filter(|it| !it.is_ignored) else {
            continue;
        };
        if !stored.compacted.is_empty() || stored.default_policy.is_some() {
            record_samples(shards, args, &mut unrecorded);
            stored.forward(shards, &args.caller, &key, value, None);
        } else if shard.effects.wanted() {
            unrecorded.push((shard.index, at, format_i64(stored.time)));
        }
        shards
            .of(&key)
            .changed(args.db(), &key, Class::Module, "ts.add");
    }
    record_samples(shards, args, &mut unrecorded);
    Ok(())
}

pub(super) fn incrby(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    increment(shards, args, 1.0, "ts.incrby").map(|time| reply.integer(time))
}

pub(super) fn decrby(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    increment(shards, args, -1.0, "ts.decrby").map(|time| reply.integer(time))
}

/// `name` is both the command's and the event's.
fn increment(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    sign: f64,
    name: &'static str,
) -> Result<i64, ErrorReply> {
    let (key, caller) = (args.key(1), &args.caller);
    let amount = parse_f64(args.get(2))
        .filter(|it| it.is_finite())
        .ok_or(error_texts::TS_INCREMENT)?;
    let given = Keywords::new(shards.any(), args, 3)
        .get("TIMESTAMP", |at| match args.opt(at) {
            Some(b"*") => Ok(None),
            other => other
                .and_then(time)
                .map(Some)
                .ok_or(error_texts::TS_TIMESTAMP),
        })?
        .flatten();
    let (now, is_replayed) = (shards.any().now, shards.any().replaying);
    let make = |last: Option<Sample>| {
        let last = last.unwrap_or_default();
        // Before 8.10, Redis does not propagate the time, and our clock may be behind its own.
        let time = given.unwrap_or(if is_replayed { now.max(last.time) } else { now });
        match last.value + sign * amount {
            _ if time < last.time => Err(error_texts::TS_INCREMENT_TOO_OLD),
            value if value.is_nan() => Err(error_texts::TS_INCREMENT_NAN),
            value => Ok(Sample { time, value }),
        }
    };
    let stored = loop {
        match store(
            shards.of(&key),
            caller,
            &key,
            Some(DuplicatePolicy::Last),
            make,
        ) {
            Some(stored) => break stored?,
            // Redis 8.10 appends the time to the request. It is not a label.
            None if is_replayed && args.len() > 4 && args.is(args.len() - 2, "TIMESTAMP") => {
                create_implicitly(shards, &args.part(0..args.len() - 2), 3)?
            }
            None => create_implicitly(shards, args, 3)?,
        }
    };
    if !stored.is_ignored {
        let request: [&[u8]; 5] = [
            name.as_bytes(),
            key.bytes,
            args.get(2),
            b"TIMESTAMP",
            &format_i64(stored.time),
        ];
        forward(shards, caller, &key, &request, &stored.compacted);
        shards
            .of(&key)
            .changed(args.db(), &key, Class::Generic, name);
    }
    Ok(stored.time)
}

pub(super) fn del(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (key, (from, to), is_replayed) = (args.key(1), bounds(args, 2)?, shards.any().replaying);
    let series: &mut Series = shards
        .of(&key)
        .write_as(&args.caller, &key)?
        .ok_or(error_texts::TS_NO_KEY)?;
    // Such a bucket could not be recomputed.
    if !is_replayed
        && series
            .rules()
            .iter()
            .any(|rule| rule.buckets.start(from).max(0) < series.oldest_retained())
    {
        return Err(error_texts::TS_DELETE_BEYOND_RETENTION);
    }
    let removed = series.remove(from, to);
    if removed > 0 {
        let compacted = series.revise(from, to);
        forward(
            shards,
            &args.caller,
            &key,
            &[b"TS.DEL", key.bytes, args.get(2), args.get(3)],
            &compacted,
        );
        shards
            .of(&key)
            .changed(args.db(), &key, Class::Module, "ts.del");
    }
    reply.count(removed);
    Ok(())
}
