//! One element of an array in a 64-bit word. Numbers and short strings need no allocation.
//!
//! | Low two bits | The other bits |
//! |---|---|
//! | 00 | the address of a `ThinBytes`, or zero for no element |
//! | 01 | a 62-bit integer |
//! | 10 | a double whose low two bits are zero |
//! | 11 | a length of up to 7 in the first byte, then the string |
//!
//! A text is stored as a number only if formatting the number restores it, so each text has exactly one form. The four forms
//! are those of the RDB encoding. `unsafe` halves the memory of an enum (bench/data_types/arrays.py).
#![allow(unsafe_code)]

use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};

use slotwise_foundation::base::number::{NumberText, format_f64, format_i64, parse_f64, parse_i64};
use slotwise_foundation::base::relocate::Relocator;
use slotwise_foundation::structures::thin::{PREFIX, ThinBytes};

const TAG_MASK: u64 = 0b11;
const TAG_HEAP: u64 = 0b00;
const TAG_INTEGER: u64 = 0b01;
const TAG_FLOAT: u64 = 0b10;
const TAG_INLINE: u64 = 0b11;

/// The longest string that needs no allocation.
pub const INLINE_MAX: usize = 7;
/// No number is formatted as a longer text.
const NUMBER_TEXT_MAX: usize = 27;

/// An element, or by default the absence of one. The word is little-endian.
#[derive(Default)]
#[repr(align(8))]
pub struct Element([u8; 8]);

/// What an element holds.
#[derive(Clone, Copy, Debug)]
pub enum Content<'a> {
    /// The text of this integer.
    Integer(i64),
    /// The text of this double, with a decimal point.
    Float(f64),
    /// Any other string.
    Bytes(&'a [u8]),
}

/// Appends `.0` to the text of a double that looks like an integer.
#[inline]
pub fn with_point(mut text: NumberText) -> NumberText {
    if text.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'-')) {
        text.push_all(b".0");
    }
    text
}

/// The word of the element that owns this string.
fn word_of(string: ThinBytes) -> u64 {
    let address = string.into_raw().as_ptr().expose_provenance() as u64;
    assert_eq!(address >> 62, 0, "a user-space address has spare bits");
    address << 2 | TAG_HEAP
}

impl Element {
    /// A value that no text produces: NaN.
    pub(super) const MARKER: Element = Element::from_word(f64::NAN.to_bits() | TAG_FLOAT);

    /// An element with this text.
    #[inline]
    pub fn new(text: &[u8]) -> Element {
        if text.len() <= NUMBER_TEXT_MAX
            && let [b'0'..=b'9' | b'-', ..] = text
            && let Some(number) = Element::parse_number(text)
        {
            return number;
        }
        if text.len() > INLINE_MAX {
            return Element::allocate(text);
        }
        let bytes = text
            .iter()
            .rfold(0, |word, byte| word << 8 | u64::from(*byte));
        Element::from_word(bytes << 8 | (text.len() as u64) << 2 | TAG_INLINE)
    }

    /// An element with the text of this integer.
    #[inline]
    pub fn from_integer(value: i64) -> Element {
        match value << 2 >> 2 == value {
            true => Element::from_word((value as u64) << 2 | TAG_INTEGER),
            false => Element::allocate(&format_i64(value)),
        }
    }

    fn parse_number(text: &[u8]) -> Option<Element> {
        if let Some(value) = parse_i64(text) {
            return Some(Element::from_integer(value));
        }
        if !text[1..]
            .iter()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'.'))
        {
            return None;
        }
        let value = parse_f64(text)?;
        (value.to_bits() & TAG_MASK == 0 && *with_point(format_f64(value)) == *text)
            .then(|| Element::from_word(value.to_bits() | TAG_FLOAT))
    }

    fn allocate(text: &[u8]) -> Element {
        assert!(text.len() > INLINE_MAX);
        Element(word_of(ThinBytes::with_body(text)).to_le_bytes())
    }

    const fn from_word(word: u64) -> Element {
        Element(word.to_le_bytes())
    }

    #[inline]
    fn word(&self) -> u64 {
        u64::from_le_bytes(self.0)
    }

    #[inline]
    pub(super) fn is_present(&self) -> bool {
        self.word() != 0
    }

    /// The allocated string, which the element keeps owning.
    #[inline]
    fn heap(&self) -> Option<ManuallyDrop<ThinBytes>> {
        if self.word() & TAG_MASK != TAG_HEAP {
            return None;
        }
        let at = NonNull::new(ptr::with_exposed_provenance_mut(
            (self.word() >> 2) as usize,
        ))?;
        // SAFETY: a word with this tag comes from `word_of`. Only methods with `&mut self` move or drop the string.
        Some(ManuallyDrop::new(unsafe { ThinBytes::from_raw(at) }))
    }

    /// What it holds.
    #[inline]
    pub fn content(&self) -> Content<'_> {
        let word = self.word();
        match word & TAG_MASK {
            TAG_INTEGER => Content::Integer(word as i64 >> 2),
            TAG_FLOAT => Content::Float(f64::from_bits(word & !TAG_MASK)),
            TAG_INLINE => Content::Bytes(&self.0[1..][..(word >> 2) as usize & INLINE_MAX]),
            _ => Content::Bytes(self.heap().map_or(&[], |string| {
                // SAFETY: the bytes never change, and live as long as the element.
                unsafe { &*ptr::from_ref(&string.as_slice()[PREFIX..]) }
            })),
        }
    }

    /// Calls `read` with its text.
    #[inline]
    pub fn with_text<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        let number;
        read(match self.content() {
            Content::Bytes(bytes) => bytes,
            Content::Integer(value) => {
                number = format_i64(value);
                &number
            }
            Content::Float(value) => {
                number = with_point(format_f64(value));
                &number
            }
        })
    }

    /// Bytes on the heap.
    pub(super) fn allocated(&self) -> usize {
        self.heap().map_or(0, |string| string.allocated())
    }

    pub(super) fn relocate(&mut self, relocator: &mut Relocator) {
        if let Some(mut string) = self.heap() {
            string.relocate(relocator);
            self.0 = word_of(ManuallyDrop::into_inner(string)).to_le_bytes();
        }
    }
}

impl PartialEq for Element {
    #[inline]
    fn eq(&self, other: &Element) -> bool {
        if (self.word() | other.word()) & TAG_MASK != TAG_HEAP {
            return self.0 == other.0;
        }
        matches!((self.content(), other.content()), (Content::Bytes(a), Content::Bytes(b)) if a == b)
    }
}

impl Clone for Element {
    #[inline]
    fn clone(&self) -> Element {
        match self.heap() {
            Some(_) => self.with_text(Element::allocate),
            None => Element(self.0),
        }
    }
}

impl Drop for Element {
    #[inline]
    fn drop(&mut self) {
        drop(self.heap().map(ManuallyDrop::into_inner));
    }
}
