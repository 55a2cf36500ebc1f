//! Finds where a match of a regular expression can start, faster than its DFA does.
//!
//! This is the shift-or algorithm over the pattern's literal prefixes, so its cost does not depend on their number or case. The
//! prefilters of regex-automata would need the aho-corasick crate, which takes longer to set up than a small array takes to search.

use regex_syntax::hir::literal::Extractor;
use regex_syntax::hir::{Hir, Look};

pub(super) struct Prefilter {
    /// For each byte, bit `n` is set if no match has that byte at offset `n`.
    excluded: [u8; 256],
    /// The number of offsets that are tested.
    len: usize,
}

impl Prefilter {
    /// `None` if a match can start with anything, or only at the start of the text.
    pub fn new(pattern: &Hir) -> Option<Prefilter> {
        if pattern.properties().look_set_prefix().contains(Look::Start) {
            return None;
        }
        let prefixes = Extractor::new()
            .limit_literal_len(u8::BITS as usize)
            .extract(pattern);
        let len = prefixes.min_literal_len().filter(|len| *len > 0)?;
        let mut excluded = [u8::MAX; 256];
        for prefix in prefixes.literals()? {
            for (offset, byte) in prefix.as_bytes()[..len].iter().enumerate() {
                excluded[usize::from(*byte)] &= !(1 << offset);
            }
        }
        Some(Prefilter { excluded, len })
    }

    /// The first position at which a match may start.
    #[inline]
    pub fn find(&self, text: &[u8]) -> Option<usize> {
        let (mut failed, last) = (u32::MAX, 1 << (self.len - 1));
        let end = text.iter().position(|byte| {
            failed = failed << 1 | u32::from(self.excluded[usize::from(*byte)]);
            failed & last == 0
        })?;
        Some(end + 1 - self.len)
    }
}
