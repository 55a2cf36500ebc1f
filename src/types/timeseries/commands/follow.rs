//! TS.READ: the samples from a time on, for which it can wait.
//!
//! A timeout returns the samples that exist by then, so it is a timed retry instead of the usual cancellation.

use super::read::write_at_once;
use super::request::time;
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shards;
use slotwise_store::keyspace::blocked::{Awaits, Wait};
use slotwise_timeseries::{RangeQuery, Series, error_texts};

/// The last argument of a retry if the series existed when the client blocked. Its deletion then ends the wait.
const EXISTED: &[u8] = b"EXISTED";

struct Options {
    /// In Unix milliseconds; 0 for none.
    deadline: i64,
    /// 0 without BLOCK.
    count_min: i64,
    count_max: i64,
    existed: bool,
}

impl Options {
    /// In a retry, BLOCK has the deadline in place of the timeout.
    fn parse(args: &Args<'_>, now: i64, is_retry: bool) -> Result<Options, ErrorReply> {
        let mut options = Options {
            deadline: 0,
            count_min: 0,
            count_max: i64::MAX,
            existed: false,
        };
        let positive = |at| time(args.get(at)).filter(|it| *it > 0);
        let mut at = 3;
        while at < args.len() {
            if args.is(at, "BLOCK") && at + 2 < args.len() {
                options.deadline = time(args.get(at + 1)).ok_or(error_texts::TS_BLOCK_TIMEOUT)?;
                options.count_min = positive(at + 2).ok_or(error_texts::TS_MIN_COUNT)?;
                at += 3;
            } else if args.is(at, "MAX_COUNT") && at + 1 < args.len() {
                options.count_max = positive(at + 1).ok_or(error_texts::TS_MAX_COUNT)?;
                at += 2;
            } else if is_retry && args.get(at) == EXISTED {
                (options.existed, at) = (true, at + 1);
            } else {
                return Err(ErrorReply::wrong_arity("ts.read"));
            }
        }
        if options.deadline > 0 && !is_retry {
            options.deadline = options
                .deadline
                .checked_add(now)
                .ok_or(ErrorReply::TIMEOUT_OUT_OF_RANGE)?;
        }
        (options.count_min <= options.count_max)
            .then_some(options)
            .ok_or(error_texts::TS_MIN_ABOVE_MAX)
    }

    fn wait(&self, args: &Args<'_>, from: i64, exists: bool) -> Wait {
        let [from, deadline, min, max] =
            [from, self.deadline, self.count_min, self.count_max].map(format_i64);
        let parts: [&[u8]; 8] = [
            args.get(0),
            args.get(1),
            &from,
            b"BLOCK",
            &deadline,
            &min,
            b"MAX_COUNT",
            &max,
        ];
        Wait {
            awaits: Awaits::Series,
            keys: [1].into_iter().collect(),
            target: None,
            until: None,
            wake_on_delete: true,
            retry_at: Some(self.deadline).filter(|it| *it > 0),
            again: Some(OwnedArgs::from_iter(
                parts.into_iter().chain(exists.then_some(EXISTED)),
            )),
        }
    }
}

pub(super) fn read(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let now = shards.of(&key).now;
    let options = Options::parse(args, now, shards.is_retry())?;
    let series = shards.of(&key).read_as::<Series>(&args.caller, &key)?;
    let newest = series.and_then(|it| it.samples().last()).map(|it| it.time);
    // No sample can follow one at the greatest time.
    let from = match args.get(2) {
        b"-" => Some(0),
        b"+" => Some(newest.unwrap_or(0)),
        b"$" => newest.unwrap_or(-1).checked_add(1),
        other => Some(time(other).ok_or(error_texts::TS_TIMESTAMP)?),
    };
    let Some(from) = from.filter(|_| series.is_some() || !options.existed) else {
        reply.array(0);
        return Ok(());
    };
    let available = series.map_or(0, |it| {
        it.samples().count() - it.samples().count_before(from.max(it.oldest_retained()))
    });
    if (available as i64) < options.count_min && !(1..=now).contains(&options.deadline) {
        if args.caller.deny_blocking {
            return Err(error_texts::TS_CANNOT_BLOCK);
        }
        let wait = options.wait(args, from, series.is_some());
        shards.block(wait);
    } else if let Some(series) = series {
        let query = RangeQuery {
            from,
            to: i64::MAX,
            count: Some(options.count_max as usize),
            ..RangeQuery::default()
        };
        return write_at_once(reply, series, query);
    }
    reply.array(0);
    Ok(())
}
