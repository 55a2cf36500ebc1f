//! Finds the patterns that match a channel, without running the matcher on most of the others.
//!
//! A pattern's *signature* is a Bloom filter of its pairs of adjacent literal bytes. A channel can only match if it has all those pairs.
//! A prefix tree was rejected because it does not help with patterns such as `*:42:*`.

use std::borrow::Borrow;
use std::hash::Hash;

use hashbrown::HashMap;

use crate::base::glob;
use crate::base::maps::is_sparse;

/// With up to this many patterns, matching them costs less than the channel's signature.
const UNFILTERED_MAX: usize = 4;

type Signature = [u64; 4];

/// `None` stands for a wildcard.
fn signature(bytes: impl Iterator<Item = Option<u8>>) -> Signature {
    let (mut signature, mut previous) = (Signature::default(), Some(0));
    for byte in bytes.chain([Some(0)]) {
        if let Some((first, second)) = previous.zip(byte) {
            let bit = u32::from_le_bytes([first, second, 0, 0]).wrapping_mul(0x9e37_79b1) >> 24;
            signature[bit as usize / 64] |= 1 << (bit % 64);
        }
        previous = byte;
    }
    signature
}

/// A set of patterns.
#[derive(Debug)]
pub(super) struct Patterns<P>(HashMap<P, Signature>);

impl<P> Default for Patterns<P> {
    fn default() -> Self {
        Patterns(HashMap::new())
    }
}

impl<P: Borrow<[u8]> + Eq + Hash> Patterns<P> {
    /// Adds a pattern, or replaces an equal one.
    pub fn insert(&mut self, pattern: P) {
        let text: &[u8] = pattern.borrow();
        let signature = self
            .0
            .remove(text)
            .unwrap_or_else(|| signature(glob::literals(text)));
        self.0.insert(pattern, signature);
    }

    pub fn remove(&mut self, pattern: &[u8]) {
        self.0.remove(pattern);
        if is_sparse(self.0.len(), self.0.capacity()) {
            self.0.shrink_to_fit();
        }
    }

    pub fn matching<'a>(&'a self, channel: &'a [u8]) -> impl Iterator<Item = &'a P> {
        self.candidates(channel)
            .filter(move |pattern| glob::matches((*pattern).borrow(), channel, false))
    }

    fn candidates(&self, channel: &[u8]) -> impl Iterator<Item = &P> {
        let absent = match self.0.len() {
            ..=UNFILTERED_MAX => Signature::default(),
            _ => signature(channel.iter().copied().map(Some)).map(|word| !word),
        };
        self.0.iter().filter_map(move |(pattern, needed)| {
            let missing = (0..absent.len()).fold(0, |all, at| all | needed[at] & absent[at]);
            (missing == 0).then_some(pattern)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn no_matching_pattern_is_skipped() {
        let (mut random, mut patterns) = (Random::new(1), Patterns::default());
        let mut text = || -> Vec<u8> {
            (0..random.below(7))
                .map(|_| b"aab*?[]^-\\\0"[random.below(11) as usize])
                .collect()
        };
        (0..1000).for_each(|_| patterns.insert(text()));
        for channel in (0..300).map(|_| text()) {
            let expected = patterns
                .0
                .keys()
                .filter(|it| glob::matches(it, &channel, false));
            assert!(patterns.matching(&channel).eq(expected), "{channel:?}");
        }
    }

    #[test]
    fn few_of_many_similar_patterns_reach_the_matcher() {
        for form in ["user:#:*", "*:#:inbox", "*#*", "[uv]ser:#:?*"] {
            let mut patterns = Patterns::default();
            (0..5000).for_each(|n| patterns.insert(form.replace('#', &n.to_string()).into_bytes()));
            let candidates = patterns.candidates(b"user:4711:inbox").count();
            assert!((1..100).contains(&candidates), "{candidates} for {form}");
        }
    }
}
