//! The listpack of a small sorted set: where a member belongs, and how its score is stored.

use crate::base::number::{f64_as_i64, format_f64, parse_f64};
use crate::structures::listpack::{Builder, Item, Listpack, Needle, Pos, TextBuffer};

use super::Pair;

/// The score that an entry of a packed set holds.
#[inline]
pub(super) fn score_of(item: Item<'_>) -> f64 {
    score_checked(item).expect("scores were checked when they came in")
}

#[inline]
pub(super) fn score_checked(item: Item<'_>) -> Option<f64> {
    match item {
        Item::Int(score) => Some(score as f64),
        Item::Bytes(text) => parse_f64(text),
    }
}

/// Passes the entry of a score to `write`. Whole scores become integer entries: -0 becomes 0 here.
#[inline]
fn with_entry(score: f64, write: impl FnOnce(Needle<'_>)) {
    match f64_as_i64(score) {
        Some(score) => write(Needle::from_item(Item::Int(score))),
        None => write(Needle::new(&format_f64(score))),
    }
}

/// The listpack of `count` pairs that rise, whose names have `name_bytes` bytes together.
pub(super) fn build<'a>(
    pairs: impl Iterator<Item = Pair<'a>>,
    count: usize,
    name_bytes: usize,
) -> Listpack {
    /// A guess of what a pair takes besides its name.
    const PAIR_BYTES: usize = 10;
    let mut builder = Builder::with_capacity(name_bytes + count * PAIR_BYTES);
    for (name, score) in pairs {
        builder.push(&Needle::from_item(name));
        with_entry(score, |score| builder.push(&score));
    }
    builder.finish()
}

/// Whether the pair at `pos` comes after this one.
#[inline]
fn is_above(pack: &Listpack, pos: Pos, name: &[u8], score: f64) -> bool {
    let other = score_of(pack.at(pack.after(pos)));
    other > score || (other == score && pack.at(pos).text(&mut TextBuffer::new()) > name)
}

#[inline]
fn pair_before(pack: &Listpack, pos: Pos) -> Option<Pos> {
    pack.before(pack.before(pos)?)
}

/// Inserts a pair at its place, which is searched for in either direction from the pair at `pos`, or from the end.
fn insert_near(pack: &mut Listpack, mut pos: Pos, name: &[u8], score: f64) {
    while let Some(before) = pair_before(pack, pos)
        && is_above(pack, before, name, score)
    {
        pos = before;
    }
    while pos != pack.end() && !is_above(pack, pos, name, score) {
        pos = pack.after(pack.after(pos));
    }
    with_entry(score, |score| {
        pack.insert_all(pos, &[Needle::new(name), score])
    });
}

/// Inserts a pair whose name is not in the set. New scores tend to be the highest, such as times, or else the lowest.
pub(super) fn insert(pack: &mut Listpack, name: &[u8], score: f64) {
    let is_lowest = !pack.is_empty() && is_above(pack, pack.first(), name, score);
    let from = if is_lowest { pack.first() } else { pack.end() };
    insert_near(pack, from, name, score);
}

/// Changes the score of the pair at `pos` from `old` to `new`.
pub(super) fn update(pack: &mut Listpack, pos: Pos, name: &[u8], old: f64, new: f64) {
    let score_pos = pack.after(pos);
    let stays = if new > old {
        let next = pack.after(score_pos);
        next == pack.end() || is_above(pack, next, name, new)
    } else {
        pair_before(pack, pos).is_none_or(|before| !is_above(pack, before, name, new))
    };
    if stays {
        with_entry(new, |score| pack.replace_with(score_pos, score));
    } else {
        pack.remove_at(pos, 2);
        insert_near(pack, pos, name, new);
    }
}
