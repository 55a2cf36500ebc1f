//! Drawing elements at random: what HRANDFIELD, SRANDMEMBER and ZRANDMEMBER have in common.

use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Caller;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::item_map::ItemMap;
use slotwise_foundation::structures::listpack::Item;
use slotwise_shard::Shard;

/// Drawing one by one must leave at least this part of the elements out: else too many draws hit what was drawn before.
pub const SPARSE_PART: usize = 3;

/// Bytes of reply that drawing with repetition may fill, as many as a string may have by default. Redis knows no bound,
/// and one request for a few elements could take all memory there is.
const REPEATED_BYTES_MAX: usize = 512 << 20;

/// A client with fewer bytes of replies is not checked, whatever its limit.
const LIMITED_BYTES_MIN: usize = 128 << 10;

/// Bytes of reply at which the client is closed in any case (`client-output-buffer-limit`), so that the rest need not
/// be written. `None` when it might not be closed.
fn closing_bytes(config: &Config, caller: &Caller) -> Option<usize> {
    let limits = &config.client_output_buffer_limit;
    let (normal, pubsub) = (limits[0].hard_bytes, limits[2].hard_bytes);
    // A subscriber that still speaks RESP2 sends no such requests.
    let needed = if caller.resp3 {
        normal.min(pubsub)
    } else {
        normal
    };
    let most = if caller.resp3 {
        normal.max(pubsub)
    } else {
        normal
    };
    (needed > 0 && !caller.deny_blocking).then(|| (most as usize).max(LIMITED_BYTES_MIN))
}

/// The number of elements that a count asks for, out of `total`. A negative count allows repetition.
pub fn draws(count: i64, total: usize) -> usize {
    match count < 0 {
        true => count.unsigned_abs() as usize,
        false => total.min(count as usize),
    }
}

/// What limits a reply whose elements can repeat.
pub struct Limits {
    budget: Budget,
    /// See [`closing_bytes`].
    closing: Option<usize>,
}

impl Limits {
    /// The limits for this caller's request.
    pub fn of(shard: &Shard, caller: &Caller) -> Self {
        Limits {
            budget: shard.reply_budget(),
            closing: closing_bytes(&shard.config, caller),
        }
    }
}

/// Shows `count` elements, each drawn by itself, until the client is closed anyway (`closing_bytes`).
pub fn repeated(
    count: usize,
    Limits { budget, closing }: Limits,
    reply: &mut Reply<'_>,
    mut show: impl FnMut(&mut Reply<'_>),
) -> Result<(), ErrorReply> {
    reply.set_budget(budget);
    let start = reply.buffer().len();
    let bytes_max = closing.unwrap_or(usize::MAX).min(REPEATED_BYTES_MAX);
    if closing.is_none() {
        let bytes_min = count.saturating_mul(b"$0\r\n\r\n".len());
        if bytes_min > REPEATED_BYTES_MAX {
            return Err(ErrorReply::OUT_OF_RANGE);
        }
        reply.budget().check(bytes_min)?;
    }
    for _ in 0..count {
        show(reply);
        reply.check()?;
        if reply.buffer().len() - start > bytes_max {
            return match closing {
                Some(closing) if closing <= REPEATED_BYTES_MAX => Ok(()),
                _ => Err(ErrorReply::OUT_OF_RANGE),
            };
        }
    }
    Ok(())
}

/// Shows `count` different elements out of `total`, each choice of so many being as likely as any other.
///
/// `draw` gives one element at random, and `all` shows every element once. Few out of many are drawn one by one;
/// otherwise one pass over all decides for each (selection sampling, Knuth's algorithm S), so nothing is
/// copied. A pass is also the way out when draws keep hitting the same elements. So `total` may be
/// less than there are if `count` is at most a [`SPARSE_PART`]th of it.
pub fn different<'a, T>(
    total: usize,
    count: usize,
    random: &mut Random,
    name: impl Fn(&T) -> Item<'a>,
    mut draw: impl FnMut(&mut Random) -> Option<T>,
    all: impl Iterator<Item = T>,
    mut show: impl FnMut(T),
) {
    assert!(count <= total, "no more elements than there are");
    if count <= total / SPARSE_PART {
        let mut seen = ItemMap::with_capacity(count);
        let mut drawn = Vec::with_capacity(count);
        for _ in 0..8 * count + 64 {
            if drawn.len() == count {
                break;
            }
            let Some(element) = draw(random) else { break };
            if seen.add(name(&element), ()).is_none() {
                drawn.push(element);
            }
        }
        if drawn.len() == count {
            drawn.into_iter().for_each(show);
            return;
        }
    }
    let (mut left, mut wanted) = (total as u64, count as u64);
    for element in all {
        if wanted == 0 {
            break;
        }
        if random.below(left) < wanted {
            show(element);
            wanted -= 1;
        }
        left -= 1;
    }
}
