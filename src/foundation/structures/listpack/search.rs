//! Finds an element in a listpack.
//!
//! A walk is slow, because each entry's size must be loaded before the next entry can be. So the bytes are first scanned with vector
//! instructions for the element's encoding, which settles a miss. A hit may lie inside another element, or be a value where a field is
//! wanted, so it is confirmed by a walk, but from the nearer end and without comparisons. If that fails, a plain walk decides.

use super::{COUNT_UNKNOWN, HEADER, Listpack, Needle, Pos, entry_before, entry_bytes};
use crate::base::simd::{LANES, equal_mask};
use crate::structures::table::prefetch_all;

/// Places where only the first and the last byte match, after which a scan gives up: comparing them all could take quadratic time.
const NEAR_MISSES_MAX: usize = 64;

/// Bytes that are prefetched at most. Beyond them the CPU has noticed the sequential reads.
const PREFETCHED_BYTES: usize = 1536;

/// What a scan has found.
enum Scanned {
    Absent,
    /// The first occurrence of the bytes.
    At(usize),
    Undecided,
}

impl Listpack {
    /// Prefetches the beginning, for a search or a walk that follows.
    #[inline]
    pub fn prefetch(&self) {
        prefetch_all(&self.bytes()[..self.byte_len().min(PREFETCHED_BYTES)]);
    }

    /// The first entry from `from` on that equals `needle`, looking at one entry and passing over the next `skip`, and
    /// so on: the fields of a hash are found with skip 1.
    #[inline]
    pub fn find(&self, needle: &Needle<'_>, from: Pos, skip: usize) -> Option<Pos> {
        self.find_indexed(needle, from, skip).map(|(pos, _)| pos)
    }

    /// The same, with the number of entries between `from` and the one that is found.
    pub fn find_indexed(
        &self,
        needle: &Needle<'_>,
        from: Pos,
        skip: usize,
    ) -> Option<(Pos, usize)> {
        match scan(self.bytes(), from.offset(), needle) {
            Scanned::Absent => return None,
            Scanned::At(at) => {
                if let Some(index) = self.entries_between(from.offset(), at)
                    && (index as u32).is_multiple_of(skip as u32 + 1)
                {
                    return Some((Pos::new(at), index));
                }
            }
            Scanned::Undecided => {}
        }
        walk(self.bytes(), from.offset(), needle, skip)
    }

    /// The number of entries from `from` to before `to`, if an entry begins at `to`.
    #[inline]
    fn entries_between(&self, from: usize, to: usize) -> Option<usize> {
        let buf = self.bytes();
        let end = buf.len() - 1;
        if from == HEADER && self.header_count() != COUNT_UNKNOWN && end - to < to - from {
            let (mut at, mut index) = (end, usize::from(self.header_count()));
            while at > to {
                (at, index) = (entry_before(buf, at), index - 1);
            }
            return (at == to).then_some(index);
        }
        let (mut at, mut index) = (from, 0);
        while at < to {
            (at, index) = (at + entry_bytes(buf, at), index + 1);
        }
        (at == to && at < end).then_some(index)
    }
}

/// Looks for the encoding of `needle` from `from` on, regardless of where entries begin.
#[inline]
fn scan(buf: &[u8], from: usize, needle: &Needle<'_>) -> Scanned {
    let distance = needle.encoded_len() - 1;
    let Some(last_block) = buf
        .len()
        .checked_sub(distance + LANES)
        .filter(|last| *last >= from)
    else {
        return Scanned::Undecided;
    };
    let (first, last) = needle.ends();
    let block = |at: usize| {
        buf[at..]
            .first_chunk()
            .expect("no block begins after the last one")
    };
    let (mut at, mut near_misses) = (from, 0);
    loop {
        let mut candidates = equal_mask(block(at), first) & equal_mask(block(at + distance), last);
        while candidates != 0 {
            let candidate = at + candidates.trailing_zeros() as usize;
            if needle.matches(&buf[candidate..]) {
                return Scanned::At(candidate);
            }
            near_misses += 1;
            if near_misses > NEAR_MISSES_MAX {
                return Scanned::Undecided;
            }
            candidates &= candidates - 1;
        }
        if at == last_block {
            return Scanned::Absent;
        }
        at = last_block.min(at + LANES); // the last block overlaps the one before it
    }
}

/// Compares entry by entry.
fn walk(buf: &[u8], from: usize, needle: &Needle<'_>, skip: usize) -> Option<(Pos, usize)> {
    let end = buf.len() - 1;
    let (mut at, mut index) = (from, 0);
    while at < end {
        if needle.matches(&buf[at..]) {
            return Some((Pos::new(at), index));
        }
        for _ in 0..=skip {
            if at >= end {
                return None;
            }
            at += entry_bytes(buf, at);
        }
        index += 1 + skip;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;
    use crate::structures::listpack::Item;

    /// Elements that contain the encodings of other elements, or differ from them only in the middle.
    fn confusing(random: &mut Random) -> Vec<u8> {
        const BYTES: [u8; 7] = [0x81, 0x82, b'a', b'b', 1, 2, 3];
        match random.below(4) {
            0 => [
                0,
                1,
                2,
                97,
                300,
                -1,
                1 << 20,
                1 << 40,
                (1 << 40) + (1 << 60),
                i64::MIN,
            ][random.below(10) as usize]
                .to_string()
                .into_bytes(),
            1 => format!("a long name {} end", random.below(300)).into_bytes(),
            _ => {
                let most = [3, 3, 6, 200][random.below(4) as usize];
                (0..random.below(most))
                    .map(|_| BYTES[random.below(7) as usize])
                    .collect()
            }
        }
    }

    #[test]
    fn a_search_finds_what_comparing_each_element_finds() {
        let mut random = Random::new(3);
        for round in 0..400 {
            let elements: Vec<Vec<u8>> = (0..=round).map(|_| confusing(&mut random)).collect();
            let pack: Listpack = elements.iter().map(|element| Item::of(element)).collect();
            pack.check();
            for _ in 0..40 {
                let (wanted, skip) = (confusing(&mut random), random.below(3) as usize);
                let from = (random.below(2) * random.below(round + 1)) as usize;
                let mut indexes = (from..elements.len()).step_by(skip + 1);
                let expected = indexes.find(|index| elements[*index] == wanted);
                let seek = |index: usize| pack.seek(index as i64).unwrap();
                assert_eq!(
                    pack.find_indexed(&Needle::new(&wanted), seek(from), skip),
                    expected.map(|index| (seek(index), index - from))
                );
            }
        }
    }
}
