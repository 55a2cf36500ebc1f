//! Predicts the size of a reply from the request's own arguments and key, without running it.

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::{Shard, stored_bytes};

use super::table::Registered;

/// The protocol's bytes around an element.
const FRAME_BYTES: usize = 8;

/// How the size of a command's reply follows from the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplySize {
    /// Only running the request would tell.
    Unknown,
    /// The reply needs no memory of its own, because a long string is sent from the key's memory: GET.
    Shared,
    /// The reply has the whole value: HGETALL.
    Whole,
    /// The reply has the whole document if each path is the root: JSON.GET.
    WholeAtRoot,
    /// Argument 2 is the number of elements: LPOP.
    Count,
    /// Arguments 2 and 3 are bounds on values. The size is known if both are open: XRANGE.
    Bounds,
    /// Arguments 2 and 3 are ranks: LRANGE.
    Ranks,
    /// Arguments 2 and 3 are bounds or ranks: ZRANGE.
    BoundsOrRanks,
}

impl Registered {
    /// The approximate memory of the reply to a request with one key. `None` if only running it would tell.
    pub fn reply_size(&self, shard: &Shard, args: &Args<'_>) -> Option<usize> {
        let key = args.key(self.first_key.into());
        let Some(entry) = shard.keyspace.find(args.db(), &key) else {
            return Some(0);
        };
        let (length, frame) = match entry.is_string() {
            true => (stored_bytes(entry), 0),
            false => (entry.boxed_in_memory()?.elements(), FRAME_BYTES),
        };
        let count = selected(self.spec.reply_size, args, length)?.min(length);
        Some(count * (stored_bytes(entry) / length.max(1) + frame))
    }
}

/// How many of a value's `length` elements a request copies into its reply, at most.
fn selected(size: ReplySize, args: &Args<'_>, length: usize) -> Option<usize> {
    let number = |at| parse_i64(args.iter_from(at).next()?);
    let option = |word| (4..args.len()).find(|at| args.is(*at, word));
    let is_open = |at| ["-", "+", "-inf", "+inf"].iter().any(|it| args.is(at, it));
    let rank = |at| number(at).map(|it| if it < 0 { it + length as i64 } else { it });
    Some(match size {
        ReplySize::Shared => 0,
        ReplySize::Whole => length,
        ReplySize::WholeAtRoot if args.iter_from(2).all(|it| matches!(it, b"$" | b".")) => length,
        ReplySize::Count => number(2)?.unsigned_abs() as usize,
        ReplySize::Bounds | ReplySize::BoundsOrRanks
            if is_open(2) && is_open(3) && args.get(2) != args.get(3) =>
        {
            let limit = option("LIMIT").map(|at| at + 1).or(option("COUNT"));
            limit.map_or(Some(-1), |at| number(at + 1))? as usize
        }
        ReplySize::Ranks | ReplySize::BoundsOrRanks if option("BYSCORE").is_none() => {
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
        for (size, line, expected) in [
            (ReplySize::Ranks, "lrange k 0 9", Some(10)),
            (ReplySize::Ranks, "lrange k -5 9000", Some(5)),
            (ReplySize::BoundsOrRanks, "zrange k 7 2", Some(0)),
            (ReplySize::BoundsOrRanks, "zrange k 0 900 byscore", None),
            (
                ReplySize::Bounds,
                "zrangebyscore k -inf +inf limit 50 3",
                Some(3),
            ),
            (ReplySize::Bounds, "xrevrange k + - count 1", Some(1)),
            (ReplySize::Bounds, "xrange k - + count", None),
            (ReplySize::Whole, "hgetall k", Some(1000)),
        ] {
            let words: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            let args = words.args(Default::default());
            assert_eq!(selected(size, &args, 1000), expected, "{line}");
        }
    }
}
