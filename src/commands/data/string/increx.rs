//! INCREX: a counter with bounds and an expiry, for quotas and rate limits that took a script before.
//!
//! A step past a bound is refused and changes nothing, or goes as far as the bound (SATURATE). The reply has the new value and how
//! far the value has moved, which may be backwards when it was past a bound before.

use crate::data::deadline::Unit;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::long_double::LongDouble;
use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::{NewValue, Payload};
use slotwise_shard::{Class, Shard, Ttl};
use slotwise_store::keyspace::Value;

use super::set::Expiry;

pub(super) const INCREX: Command = Command {
    name: "INCREX",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK),
    acl: Acl::STRING,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::ACCESS).and(Access::UPDATE),
    )],
    docs: Docs {
        group: Group::String,
        since: "8.8.0",
        complexity: "O(1)",
        summary: "Increments a number within bounds, and optionally sets or removes its TTL.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of(
                "increment",
                &[
                    Argument::double("float").token("BYFLOAT"),
                    Argument::integer("integer").token("BYINT"),
                ],
            )
            .optional(),
            Argument::word("saturate", "SATURATE").optional(),
            Argument::string("lowerbound").token("LBOUND").optional(),
            Argument::string("upperbound").token("UBOUND").optional(),
            Argument::EXPIRY_OR_PERSIST,
            Argument::word("enx", "ENX").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(increx),
    ..Command::PLAIN
};

/// The options. All numbers but the increment are read later: which of two errors is reported shows it.
#[derive(Default)]
struct Options<'a> {
    by: Option<By>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Expiry<'a>,
    /// The expiry is only for a key that has none.
    if_lasting: bool,
}

#[derive(Clone, Copy)]
enum By {
    Integer(i64),
    Float(LongDouble),
}

impl By {
    fn float(text: &[u8]) -> Result<By, ErrorReply> {
        let by = LongDouble::parse(text).ok_or_else(|| ErrorReply::NOT_FLOAT.about("Increment"))?;
        if by.is_infinite() {
            return Err(ErrorReply::INCREMENT_INFINITE);
        }
        Ok(By::Float(by))
    }
}

/// The new value, and its distance from the old one.
enum Sum {
    Integer(i64, i64),
    Float(LongDouble, LongDouble),
}

fn options<'a>(args: &Args<'a>, is_replayed: bool) -> Result<Options<'a>, ErrorReply> {
    let mut options = Options::default();
    let mut at = 2;
    while at < args.len() {
        // Valkey 9.2 has conditions on the key. It only propagates a command whose condition was met.
        if is_replayed && (args.is(at, "NX") || args.is(at, "XX")) {
            at += 1;
            continue;
        }
        let value = (at + 1 < args.len()).then(|| args.get(at + 1));
        let is_new = match value {
            Some(text) if options.by.is_none() && args.is(at, "BYINT") => {
                let by =
                    parse_i64(text).ok_or_else(|| ErrorReply::NOT_INTEGER.about("Increment"))?;
                options.by.replace(By::Integer(by)).is_none()
            }
            Some(text) if options.by.is_none() && args.is(at, "BYFLOAT") => {
                options.by.replace(By::float(text)?).is_none()
            }
            Some(text) if args.is(at, "LBOUND") => options.lower.replace(text).is_none(),
            Some(text) if args.is(at, "UBOUND") => options.upper.replace(text).is_none(),
            _ if args.is(at, "SATURATE") => !std::mem::replace(&mut options.saturates, true),
            _ if args.is(at, "ENX") => !std::mem::replace(&mut options.if_lasting, true),
            _ => {
                let expiry = match (Unit::at(args, at), value) {
                    (Some(unit), Some(text)) => Expiry::At(unit, text),
                    _ if args.is(at, "PERSIST") => Expiry::Persist,
                    _ => return Err(ErrorReply::SYNTAX),
                };
                std::mem::replace(&mut options.expiry, expiry) == Expiry::Unsaid
            }
        };
        let is_neither = options.if_lasting && options.expiry == Expiry::Persist;
        if !is_new || is_neither {
            return Err(ErrorReply::SYNTAX);
        }
        let is_word = ["SATURATE", "ENX", "PERSIST"];
        at += if is_word.iter().any(|word| args.is(at, word)) {
            1
        } else {
            2
        };
    }
    Ok(options)
}

/// The increment and the bounds.
enum Step {
    Integer(i64, i64, i64),
    Float(LongDouble, LongDouble, LongDouble),
}

impl Step {
    fn of(options: &Options<'_>) -> Result<Step, ErrorReply> {
        let (lower, upper) = (options.lower, options.upper);
        let (step, is_crossed) = match options.by.unwrap_or(By::Integer(1)) {
            By::Integer(by) => {
                let read = |text: Option<&[u8]>, unsaid, name| match text {
                    Some(text) => {
                        parse_i64(text).ok_or_else(|| ErrorReply::NOT_INTEGER.about(name))
                    }
                    None => Ok(unsaid),
                };
                let lower = read(lower, i64::MIN, "LBOUND")?;
                let upper = read(upper, i64::MAX, "UBOUND")?;
                (Step::Integer(by, lower, upper), lower > upper)
            }
            By::Float(by) => {
                let read = |text: Option<&[u8]>, unsaid, name| match text {
                    Some(text) => {
                        LongDouble::parse(text).ok_or_else(|| ErrorReply::NOT_FLOAT.about(name))
                    }
                    None => Ok(unsaid),
                };
                let lowest = LongDouble::MAX.negated();
                let lower = read(lower, lowest, "LBOUND")?;
                let upper = read(upper, LongDouble::MAX, "UBOUND")?;
                (Step::Float(by, lower, upper), lower.compare(upper).is_gt())
            }
        };
        if is_crossed {
            return Err(ErrorReply::BOUNDS_CROSSED);
        }
        Ok(step)
    }

    /// Computes the new value, and whether the step is made at all: if it is refused, the value stays the old one.
    fn take(
        &self,
        old: Option<Payload<'_, Value>>,
        saturates: bool,
    ) -> Result<(Sum, bool), ErrorReply> {
        match *self {
            Step::Integer(by, lower, upper) => {
                let old = match old {
                    None => 0,
                    Some(Payload::Int(old)) => old,
                    Some(Payload::Bytes(text)) => parse_i64(text).ok_or(ErrorReply::NOT_INTEGER)?,
                    Some(Payload::Boxed(_)) => return Err(ErrorReply::WRONG_TYPE),
                };
                let sum = i128::from(old) + i128::from(by);
                let new = sum.clamp(i128::from(lower), i128::from(upper)) as i64;
                if i128::from(new) != sum && !saturates {
                    return Ok((Sum::Integer(old, 0), false));
                }
                let moved = new.checked_sub(old).ok_or(ErrorReply::APPLIED_OVERFLOW)?;
                Ok((Sum::Integer(new, moved), true))
            }
            Step::Float(by, lower, upper) => {
                let zero = LongDouble::from_i64(0);
                let old = match old {
                    None => zero,
                    Some(Payload::Int(old)) => LongDouble::from_i64(old),
                    Some(Payload::Bytes(text)) => {
                        LongDouble::parse(text).ok_or(ErrorReply::NOT_FLOAT)?
                    }
                    Some(Payload::Boxed(_)) => return Err(ErrorReply::WRONG_TYPE),
                };
                if old.is_infinite() {
                    return Err(ErrorReply::VALUE_INFINITE);
                }
                let sum = old.checked_add(by);
                let bound = match sum {
                    Some(sum) if sum.compare(upper).is_gt() => Some(upper),
                    Some(sum) if sum.compare(lower).is_lt() => Some(lower),
                    Some(_) => None,
                    None if by.is_negative() => Some(lower),
                    None => Some(upper),
                };
                if bound.is_some() && !saturates {
                    return Ok((Sum::Float(old, zero), false));
                }
                let new = bound.or(sum).expect("a sum that is none has a bound");
                let moved = new.checked_add(old.negated());
                let moved = moved.ok_or(ErrorReply::APPLIED_INFINITE)?;
                Ok((Sum::Float(new, moved), true))
            }
        }
    }
}

fn increx(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (db, key, now) = (args.db(), args.key(1), shard.now);
    let options = options(args, shard.replaying)?;
    let step = Step::of(&options)?;
    if options.if_lasting && options.expiry == Expiry::Unsaid {
        return Err(ErrorReply::ENX_NEEDS_EXPIRY);
    }
    let deadline = match options.expiry {
        Expiry::At(unit, number) => Some(unit.deadline(number, 1, now, "increx")?),
        _ => None,
    };
    let entry = shard.write(&args.caller, &key);
    let (exists, old_deadline) = entry
        .as_ref()
        .map_or((false, None), |entry| (true, entry.expire_at()));
    let old = entry.map(|entry| entry.payload());
    let (sum, is_made) = step.take(old, options.saturates)?;
    if !is_made {
        write(reply, &sum);
        return Ok(());
    }
    let deadline = deadline.filter(|_| !(options.if_lasting && old_deadline.is_some()));
    if deadline.is_some_and(|at| at <= now) {
        if exists {
            shard.delete(db, &key);
            shard.changed(db, &key, Class::Generic, "del");
            shard.record_expiry(db, &key);
        }
        write(reply, &sum);
        return Ok(());
    }
    let (text, event) = match &sum {
        Sum::Integer(new, _) => (format_i64(*new).as_bytes().to_vec(), "incrby"),
        Sum::Float(new, _) => (new.to_text(), "incrbyfloat"),
    };
    let value = match &sum {
        Sum::Integer(new, _) => NewValue::Int(*new),
        Sum::Float(..) => NewValue::Bytes(&text),
    };
    let caller = args.caller.again();
    let persists = options.expiry == Expiry::Persist;
    let ttl = match deadline {
        Some(at) => Ttl::At(at),
        None if persists => Ttl::Drop,
        None => Ttl::Keep,
    };
    shard.put_increment(&caller, &key, value, ttl);
    shard.changed(db, &key, Class::String, event);
    // The outcome, since a replica's clock and floats may differ.
    if let Some(at) = deadline {
        shard.notify(db, &key, Class::Generic, "expire");
        let at = format_i64(at);
        let effect = [b"SET", key.bytes, &text, b"PXAT", at.as_bytes()];
        shard.effects.record(db, &effect);
    } else if persists {
        if old_deadline.is_some() {
            shard.notify(db, &key, Class::Generic, "persist");
        }
        shard.effects.record(db, &[b"SET", key.bytes, &text]);
    } else {
        let effect: [&[u8]; 4] = [b"SET", key.bytes, &text, b"KEEPTTL"];
        shard.effects.record(db, &effect);
    }
    write(reply, &sum);
    Ok(())
}

fn write(reply: &mut Reply<'_>, sum: &Sum) {
    reply.array(2);
    match sum {
        Sum::Integer(new, moved) => {
            reply.integer(*new);
            reply.integer(*moved);
        }
        Sum::Float(new, moved) => {
            reply.double_text(&new.to_text());
            reply.double_text(&moved.to_text());
        }
    }
}

#[cfg(test)]
mod tests {
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn increx_refuses_a_step_past_a_bound_or_goes_as_far_as_it() {
        Harness::new(1).dialogue(
            "INCREX n => *2 :1 :1
            INCREX n BYINT 9 UBOUND 5 => *2 :1 :0
            INCREX n BYINT 9 UBOUND 5 SATURATE => *2 :5 :4
            INCREX n LBOUND 1 UBOUND 3 SATURATE => *2 :3 :-2
            INCREX new UBOUND 0 => *2 :0 :0
            EXISTS new => :0
            SET n 9223372036854775806 => +OK
            INCREX n BYINT 2 => *2 :9223372036854775806 :0
            INCREX n BYINT 2 SATURATE => *2 :9223372036854775807 :1
            INCREX n LBOUND -5 UBOUND -9 => -ERR LBOUND can't be greater than UBOUND
            SET n -9 => +OK
            INCREX n LBOUND 9223372036854775807 SATURATE => -ERR applied increment would overflow
            INCREX f BYFLOAT 0.1 => *2 $3 0.1 $3 0.1
            INCREX f BYFLOAT 0.2 => *2 $3 0.3 $3 0.2
            INCREX f BYFLOAT -10 LBOUND -1.25 SATURATE => *2 $5 -1.25 $5 -1.55
            INCREX f BYFLOAT 1 UBOUND -inf LBOUND -inf SATURATE => -ERR applied increment would be Infinity
            INCREX f => -ERR value is not an integer or out of range",
        );
    }

    #[test]
    fn increx_sets_keeps_and_drops_the_expiry() {
        let mut h = Harness::new(1);
        h.dialogue(
            "INCREX n EX 100 ENX => *2 :1 :1
            INCREX n EX 200 ENX => *2 :2 :1
            TTL n => :100
            INCREX n UBOUND 2 EX 200 => *2 :2 :0
            TTL n => :100
            INCREX n PERSIST => *2 :3 :1
            TTL n => :-1
            INCREX n ENX => -ERR ENX flag requires an expiration
            INCREX n EX 5 PERSIST => -ERR syntax error
            INCREX n EX 0 => -ERR invalid expire time in 'increx' command",
        );
        h.effects();
        h.line("INCREX n PX 5");
        h.line("INCREX n");
        h.line("INCREX n PERSIST");
        assert_eq!(
            h.effects(),
            ["SET n 4 PXAT 1700000000005", "SET n 5 KEEPTTL", "SET n 6"]
        );
        assert_eq!(h.line("INCREX n PXAT 1"), "*2\r\n:7\r\n:1\r\n");
        assert_eq!(h.line("EXISTS n"), ":0\r\n");
    }
}
