//! Putting members into a geo index and asking about them one by one: GEOADD, GEODIST, GEOHASH, GEOPOS.

use smallvec::SmallVec;

use crate::data::decimal;
use crate::data::sorted_set::pack_limits;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::geo::Point;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::member::MEMBER_BYTES_MAX;
use slotwise_foundation::structures::zset::{AddOptions, Added, Zset};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shard};

use super::{UNIT, point, reply_distance, reply_point, unit_metres};

pub(super) const GEOADD: Command = Command {
    name: "GEOADD",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::WAKES),
    acl: Acl::GEO,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Geo,
        since: "3.2.0",
        complexity: "O(log(N)) for each item added, where N is the number of elements in the sorted set.",
        summary: "Adds members to a geo index, or updates their coordinates.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of(
                "condition",
                &[Argument::word("nx", "NX"), Argument::word("xx", "XX")],
            )
            .optional()
            .since("6.2.0"),
            Argument::word("change", "CH").optional().since("6.2.0"),
            Argument::block(
                "data",
                &[
                    Argument::double("longitude"),
                    Argument::double("latitude"),
                    Argument::string("member"),
                ],
            )
            .multiple(),
        ],
        history: &[("6.2.0", "Added the options `CH`, `NX` and `XX`.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(geoadd),
    ..Command::PLAIN
};

pub(super) const GEODIST: Command = Command {
    name: "GEODIST",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::GEO,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Geo,
        since: "3.2.0",
        complexity: "O(1)",
        summary: "Computes the distance between two members of a geo index.",
        arguments: &[
            Argument::key("key"),
            Argument::string("member1"),
            Argument::string("member2"),
            UNIT.optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(geodist),
    ..Command::PLAIN
};

pub(super) const GEOHASH: Command = Command {
    name: "GEOHASH",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::GEO,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Geo,
        since: "3.2.0",
        complexity: "O(1) for each member requested.",
        summary: "Reads the geohash strings of members of a geo index.",
        arguments: &[
            Argument::key("key"),
            Argument::string("member").optional().multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(geohash)),
    ..Command::PLAIN
};

pub(super) const GEOPOS: Command = Command {
    name: "GEOPOS",
    docs: Docs {
        summary: "Reads the coordinates of members of a geo index.",
        ..GEOHASH.docs
    },
    run: Run::Shard(long!(geopos)),
    ..GEOHASH
};

fn geoadd(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let mut options = AddOptions::default();
    let mut count_updated = false;
    let mut first = 2;
    while first < args.len() {
        match () {
            () if args.is(first, "NX") => options.only_new = true,
            () if args.is(first, "XX") => options.only_existing = true,
            () if args.is(first, "CH") => count_updated = true,
            () => break,
        }
        first += 1;
    }
    let words = args.len() - first;
    if words == 0 || !words.is_multiple_of(3) || options.only_new && options.only_existing {
        return Err(ErrorReply::SYNTAX);
    }
    let mut scores: SmallVec<f64, 8> = SmallVec::with_capacity(words / 3);
    for at in (first..args.len()).step_by(3) {
        scores.push(point(args, at)?.score());
        if args.get(at + 2).len() > MEMBER_BYTES_MAX {
            return Err(ErrorReply::STRING_TOO_LONG);
        }
    }
    let key = args.key(1);
    let limits = pack_limits(shard);
    let zset = if options.only_existing {
        shard.write_as::<Zset>(&args.caller, &key)?
    } else {
        // As with ZADD, the first member stands for all of them.
        let first_bytes = args.get(first + 2).len();
        let make = || Zset::for_contents(scores.len(), first_bytes, limits);
        Some(shard.create_as(&args.caller, &key, make)?)
    };
    let (mut added, mut updated) = (0, 0);
    if let Some(zset) = zset {
        zset.expect_more(scores.len(), limits);
        for (at, &score) in scores.iter().enumerate() {
            match zset.add(args.get(first + 3 * at + 2), score, options, limits) {
                Added::New(_) => added += 1,
                Added::Updated { .. } => updated += 1,
                Added::Same(_) | Added::Refused | Added::NotANumber => {}
            }
        }
    }
    if added + updated > 0 {
        shard.changed_by(args.db(), &key, Class::Zset, "zadd", added + updated);
        decimal::record(
            shard,
            args,
            (first..args.len()).step_by(3).flat_map(|at| [at, at + 1]),
        );
    }
    reply.integer(if count_updated {
        added + updated
    } else {
        added
    } as i64);
    Ok(())
}

fn geodist(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let metres = match args.len() {
        4 => 1.0,
        5 => unit_metres(args.get(4))?,
        _ => return Err(ErrorReply::SYNTAX),
    };
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    let place = |at| Some(Point::of_score(zset?.score(args.get(at))?));
    match place(2).zip(place(3)) {
        Some((one, other)) => reply_distance(reply, one.distance(other) / metres),
        None => reply.null(),
    }
    Ok(())
}

fn geohash(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    job::read_each(zset, args, reply, move |zset, member, reply| {
        match zset.and_then(|zset| zset.score(member)) {
            Some(score) => reply.bulk(&Point::of_score(score).text()),
            None => reply.null(),
        }
        Ok(())
    })
}

fn geopos(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let version = shard.config.compat_version;
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    job::read_each(zset, args, reply, move |zset, member, reply| {
        match zset.and_then(|zset| zset.score(member)) {
            Some(score) => reply_point(reply, Point::of_score(score), version),
            None => reply.null_array(),
        }
        Ok(())
    })
}
