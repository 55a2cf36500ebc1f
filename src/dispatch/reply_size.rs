//! Predicts the size of a reply from the request's own arguments and key, without running it.

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::{Shard, stored_bytes};

use super::table::Registered;

/// The protocol's bytes around an element.
const FRAME_BYTES: usize = 8;

impl Registered {
    /// The approximate memory of the reply to a request with one key. `None` if only running it would tell.
    pub(crate) fn reply_size(&self, shard: &Shard, args: &Args<'_>) -> Option<usize> {
        let key = args.key(self.first_key.into());
        let Some(entry) = shard.keyspace.find(args.db(), &key) else {
            return Some(0);
        };
        let (length, frame) = match entry.is_string() {
            true => (stored_bytes(entry), 0),
            false => (entry.boxed_in_memory()?.elements(), FRAME_BYTES),
        };
        let count = selected(&self.name, args, length)?.min(length);
        Some(count * (stored_bytes(entry) / length.max(1) + frame))
    }
}

/// How many of a value's `length` elements a request copies into its reply, at most.
fn selected(name: &str, args: &Args<'_>, length: usize) -> Option<usize> {
    let number = |at| parse_i64(args.iter_from(at).next()?);
    let option = |word| (4..args.len()).find(|at| args.is(*at, word));
    let is_open = |at| ["-", "+", "-inf", "+inf"].iter().any(|it| args.is(at, it));
    let rank = |at| number(at).map(|it| if it < 0 { it + length as i64 } else { it });
    Some(match name {
        "get" => 0, // a long string is shared
        "dump" | "hgetall" | "hvals" | "smembers" => length,
        "json.get" if args.iter_from(2).all(|it| matches!(it, b"$" | b".")) => length,
        "hrandfield" | "lpop" | "rpop" | "spop" | "srandmember" | "zpopmax" | "zpopmin"
        | "zrandmember" => number(2)?.unsigned_abs() as usize,
        "xrange" | "xrevrange" | "zrange" | "zrangebylex" | "zrangebyscore" | "zrevrangebylex"
        | "zrevrangebyscore"
            if is_open(2) && is_open(3) && args.get(2) != args.get(3) =>
        {
            let limit = option("LIMIT").map(|at| at + 1).or(option("COUNT"));
            limit.map_or(Some(-1), |at| number(at + 1))? as usize
        }
        "getrange" | "lrange" | "substr" | "zrange" | "zrevrange"
            if option("BYSCORE").is_none() =>
        {
            (rank(2)?.max(0)..=rank(3)?.min(length as i64 - 1)).count()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::resp::request::OwnedArgs;

    #[test]
    fn a_request_selects_its_own_range_and_not_the_whole_value() {
        for (line, expected) in [
            ("lrange k 0 9", Some(10)),
            ("lrange k -5 9000", Some(5)),
            ("zrange k 7 2", Some(0)),
            ("zrange k 0 900 byscore", None),
            ("zrangebyscore k -inf +inf limit 50 3", Some(3)),
            ("xrevrange k + - count 1", Some(1)),
            ("xrange k - + count", None),
            ("hgetall k", Some(1000)),
        ] {
            let words: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            let (name, args) = (line.split(' ').next(), words.args(Default::default()));
            assert_eq!(selected(name.unwrap(), &args, 1000), expected, "{line}");
        }
    }
}
