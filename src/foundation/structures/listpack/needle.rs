//! An element in its encoded form: what is written to a listpack, and what a search looks for.

use super::{Item, backlen_size, write_backlen};
use crate::base::bytes::{self, first_word};

/// An element in its encoded form, without back length.
#[derive(Clone, Copy)]
pub struct Needle<'a> {
    /// The first eight encoded bytes as a little-endian word, padded with zeros.
    word: u64,
    /// The last encoded byte. Of a 64-bit integer it is the only one that `word` lacks.
    last: u8,
    /// Bytes of the encoding before `data`: the length of a string, or all of an integer.
    head_len: u8,
    data: &'a [u8],
}

impl<'a> Needle<'a> {
    /// The form of the element that `bytes` spell.
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        match Item::of(bytes) {
            Item::Int(value) => Self::integer(value),
            Item::Bytes(bytes) => Self::string(bytes),
        }
    }

    /// The form of an item. Bytes that spell an integer are encoded as one, so a hand-made item cannot break the
    /// canonical form.
    #[inline]
    pub fn from_item(item: Item<'a>) -> Self {
        match item {
            Item::Int(value) => Self::integer(value),
            Item::Bytes(bytes) => Self::new(bytes),
        }
    }

    #[inline]
    fn integer(value: i64) -> Self {
        let tagged = |tag: u64, width: u8| {
            let bits = value as u64 & u64::MAX >> (64 - 8 * width);
            (
                bits << 8 | tag,
                (bits >> (8 * (width - 1))) as u8,
                1 + width,
            )
        };
        let (word, last, head_len) = match value {
            0..=127 => (value as u64, value as u8, 1),
            -4096..=4095 => (
                (value as u16 & 0x1FFF | 0xC000).swap_bytes().into(),
                value as u8,
                2,
            ),
            -0x8000..=0x7FFF => tagged(0xF1, 2),
            -0x80_0000..=0x7F_FFFF => tagged(0xF2, 3),
            -0x8000_0000..=0x7FFF_FFFF => tagged(0xF3, 4),
            _ => tagged(0xF4, 8),
        };
        Self {
            word,
            last,
            head_len,
            data: &[],
        }
    }

    #[inline]
    fn string(data: &'a [u8]) -> Self {
        let (head, head_len) = match data.len() {
            len @ 0..64 => (0x80 | len as u64, 1),
            len @ 64..4096 => ((len as u16 | 0xE000).swap_bytes().into(), 2),
            len => {
                let len = u32::try_from(len)
                    .expect("an element beyond 4 GiB is refused before it gets here");
                (0xF0 | u64::from(len) << 8, 5)
            }
        };
        Self {
            word: head | first_word(data) << (8 * head_len),
            last: data.last().copied().unwrap_or(head as u8),
            head_len,
            data,
        }
    }

    /// Bytes that the encoded element takes, back length included.
    #[inline]
    pub fn entry_bytes(&self) -> usize {
        let l = self.encoded_len();
        l + backlen_size(l)
    }

    #[inline]
    pub(super) fn encoded_len(&self) -> usize {
        self.head_len as usize + self.data.len()
    }

    /// The first and the last encoded byte.
    #[inline]
    pub(super) fn ends(&self) -> (u8, u8) {
        (self.word as u8, self.last)
    }

    /// Whether `entry`, which goes on to the end of the listpack, begins with this encoding. The first word contains the length and
    /// settles most cases. The last byte comes next, because the members of one collection tend to begin alike and end differently.
    #[inline]
    pub(super) fn matches(&self, entry: &[u8]) -> bool {
        let l = self.encoded_len();
        let mask = u64::MAX >> (8 * (8 - l.min(8)));
        first_word(entry) & mask == self.word
            && entry.get(l - 1) == Some(&self.last)
            && (l <= 9 || bytes::equal(&entry[self.head_len as usize..l], self.data))
    }

    /// Writes the entry to `entry`, which has [`Needle::entry_bytes`] bytes.
    #[inline]
    pub(super) fn write(&self, entry: &mut [u8]) {
        let l = self.encoded_len();
        let in_word = l.min(8);
        bytes::copy(&mut entry[..in_word], &self.word.to_le_bytes()[..in_word]);
        if l > 8 {
            bytes::copy(&mut entry[self.head_len as usize..l], self.data);
            entry[l - 1] = self.last;
        }
        match &mut entry[l..] {
            [only] => *only = l as u8,
            back => write_backlen(back, l),
        }
    }
}
