//! Sorted sets in RDB: a listpack, or member by member from the highest score down, as Redis writes them.

use std::cmp::Ordering;

use super::code::value_type::{ZSET, ZSET_2, ZSET_LISTPACK, ZSET_ZIPLIST};
use super::input::Input;
use super::limits::Limits;
use super::problem::{Halt, What};
use super::value::Part::{self, Bytes, Each, Score, Text};
use super::value::{BATCH_BYTES, BATCH_ELEMENTS, Codec};
use super::write::{Dialect, Writer};
use crate::structures::listpack::{Item, Listpack, TextBuffer};
use crate::structures::zset::{AddOptions, Added, PackLimits, Zset};

/// Sorted sets that are read member by member are trees until they are complete: a listpack would find each place by a walk.
const TREE: PackLimits = PackLimits {
    entries_max: 0,
    value_bytes_max: 0,
};

/// A partly read sorted set.
pub enum Reader {
    /// One string holds it, of this RDB type.
    Packed(u8),
    /// The members so far, how many follow, and the RDB type.
    Members(Zset, u64, u8),
}

impl Codec for Zset {
    /// The number of members that remain.
    type Cursor = usize;
    type Reader = Reader;

    fn rdb_type(&self, _: Dialect) -> u8 {
        match self.as_listpack() {
            Some(_) => ZSET_LISTPACK,
            None => ZSET_2,
        }
    }

    fn begin_write(&self, writer: &mut Writer) -> Option<usize> {
        if let Some(pack) = self.as_listpack() {
            writer.string(pack.bytes());
            return None;
        }
        writer.count(self.len());
        Some(self.len())
    }

    fn write_batch(&self, writer: &mut Writer, left: &mut usize) -> bool {
        let full = writer.out.len() + BATCH_BYTES;
        for (member, score) in self.iter(left.saturating_sub(BATCH_ELEMENTS)..*left).rev() {
            write_member(writer, member.text(&mut TextBuffer::new()), score);
            *left -= 1;
            if writer.out.len() >= full {
                break;
            }
        }
        *left == 0
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, _: &Limits) -> bool {
        self.walk_step(elements, |name, score| write_member(writer, name, score))
    }

    fn outline(kind: u8) -> Option<&'static [Part]> {
        Some(match kind {
            ZSET_ZIPLIST | ZSET_LISTPACK => &[Text],
            ZSET => &[Each(&[Text, Score])],
            ZSET_2 => &[Each(&[Text, Bytes(8)])],
            _ => return None,
        })
    }

    fn begin_read(kind: u8, input: &mut Input<'_>, _: &Limits) -> Result<Reader, Halt> {
        Ok(match kind {
            ZSET | ZSET_2 => Reader::Members(Zset::for_contents(1, 1, TREE), input.length()?, kind),
            _ => Reader::Packed(kind),
        })
    }

    fn read_element(
        reader: &mut Reader,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Option<Zset>, Halt> {
        let at = input.at;
        Ok(match reader {
            Reader::Packed(ZSET_LISTPACK) => {
                Some(of_pairs(input.listpack(at)?, input, at, limits, false)?)
            }
            Reader::Packed(_) => Some(of_pairs(input.ziplist(at)?, input, at, limits, true)?),
            Reader::Members(zset, 0, _) => {
                zset.pack_if_small(limits.zset);
                Some(std::mem::take(zset))
            }
            Reader::Members(zset, left, kind) => {
                let (member, mut digits) = (input.string()?, TextBuffer::new());
                let score = match *kind {
                    ZSET => input.text_score()?,
                    _ => input.score()?,
                };
                let added = zset.add(
                    member.bytes(&mut digits),
                    score,
                    AddOptions::default(),
                    TREE,
                );
                let Added::New(_) = added else {
                    return Err(input.bad_at(at, What::Duplicate));
                };
                *left -= 1;
                None
            }
        })
    }
}

fn write_member(writer: &mut Writer, member: &[u8], score: f64) {
    writer.string(member);
    writer.out.extend_from_slice(&score.to_le_bytes());
}

/// Makes a sorted set of pairs, which should be in order but are not trusted to be.
fn of_pairs(
    pack: Listpack,
    input: &Input<'_>,
    at: usize,
    limits: &Limits,
    old: bool,
) -> Result<Zset, Halt> {
    if !pack.len().is_multiple_of(2) {
        return Err(input.bad_at(at, What::Odd));
    }
    let entries = pack.len() / 2;
    let longest = || pack.iter().step_by(2).map(|item| item.text_len()).max();
    let fits = entries <= limits.zset.entries_max
        && !(old && longest().is_some_and(|len| len > limits.zset.value_bytes_max));
    if fits
        && names_differ(&pack)
        && let Some(zset) = Zset::from_listpack(pack.clone())
    {
        return Ok(zset);
    }
    // Sort them in a tree, which also finds members that occur twice with different scores.
    let mut tree = Zset::for_contents(1, 1, TREE);
    let mut items = pack.iter();
    while let (Some(member), Some(score)) = (items.next(), items.next()) {
        let (mut one, mut two) = (TextBuffer::new(), TextBuffer::new());
        let score = crate::base::number::parse_f64_bound(score.text(&mut two))
            .ok_or_else(|| input.bad_at(at, What::Score))?;
        let added = tree.add(member.text(&mut one), score, AddOptions::default(), TREE);
        let Added::New(_) = added else {
            return Err(input.bad_at(at, What::Duplicate));
        };
    }
    tree.pack_if_small(limits.zset);
    Ok(tree)
}

/// Whether every name occurs once in a listpack of names and scores.
fn names_differ(pack: &Listpack) -> bool {
    let mut names: Vec<Item<'_>> = pack.iter().step_by(2).collect();
    // Equal texts are equal items, since a canonical integer is never kept as bytes.
    names.sort_unstable_by(|a, b| match (a, b) {
        (Item::Int(a), Item::Int(b)) => a.cmp(b),
        (Item::Bytes(a), Item::Bytes(b)) => a.cmp(b),
        (Item::Int(_), Item::Bytes(_)) => Ordering::Less,
        (Item::Bytes(_), Item::Int(_)) => Ordering::Greater,
    });
    names.windows(2).all(|pair| pair[0] != pair[1])
}
