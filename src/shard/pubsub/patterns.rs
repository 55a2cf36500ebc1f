//! Finds the patterns that match a channel, without running the matcher on most of the others.
//!
//! A pattern's *signature* is a Bloom filter of its pairs of adjacent literal bytes. A channel can only match if it has all those pairs.
//! A prefix tree was rejected because it does not help with patterns such as `*:42:*`.

use slotwise_foundation::base::glob;

/// With up to this many patterns, matching them costs less than the channel's signature.
const UNFILTERED_MAX: usize = 4;

/// See the module documentation.
pub(super) type Signature = [u64; 4];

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

/// The signature of a pattern.
pub(super) fn signature_of(pattern: &[u8]) -> Signature {
    signature(glob::literals(pattern))
}

/// Tests whether a pattern with a given signature, one of `patterns`, may match this channel.
pub(super) fn filter_for(channel: &[u8], patterns: usize) -> impl Fn(&Signature) -> bool + use<> {
    let absent = match patterns {
        ..=UNFILTERED_MAX => Signature::default(),
        _ => signature(channel.iter().copied().map(Some)).map(|word| !word),
    };
    move |needed| (0..absent.len()).fold(0, |all, at| all | needed[at] & absent[at]) == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    #[test]
    fn no_matching_pattern_is_skipped() {
        let mut random = Random::new(1);
        let mut text = || -> Vec<u8> {
            (0..random.below(7))
                .map(|_| b"aab*?[]^-\\\0"[random.below(11) as usize])
                .collect()
        };
        let patterns: Vec<_> = (0..1000).map(|_| text()).collect();
        for channel in (0..300).map(|_| text()) {
            let may_match = filter_for(&channel, patterns.len());
            let mut matching = patterns
                .iter()
                .filter(|it| glob::matches(it, &channel, false));
            assert!(
                matching.all(|it| may_match(&signature_of(it))),
                "{channel:?}"
            );
        }
    }

    #[test]
    fn few_of_many_similar_patterns_reach_the_matcher() {
        let may_match = filter_for(b"user:4711:inbox", 5000);
        for form in ["user:#:*", "*:#:inbox", "*#*", "[uv]ser:#:?*"] {
            let patterns = (0..5000).map(|n| form.replace('#', &n.to_string()));
            let candidates = patterns
                .filter(|it| may_match(&signature_of(it.as_bytes())))
                .count();
            assert!((1..100).contains(&candidates), "{candidates} for {form}");
        }
    }
}
