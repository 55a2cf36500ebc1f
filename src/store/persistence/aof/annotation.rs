//! The annotations that relate one log to the others: transaction marks and epoch markers.
//!
//! ```text
//! manifest 3                    manifests 1 and 2
//! #TX:<number>/<parts>          #TX:<number> <shard>,<first>-<last>,...
//! #EPOCH:<number>/<markers>     #EPOCH:<number>                             (in every log)
//! ```
//!
//! The forms are told apart by their syntax, because a manifest lists the logs of earlier versions until the next rewrite.

use crate::effect::{EPOCH_MARK, TRANSACTION_MARK};
use slotwise_foundation::base::number::parse_i64;

/// Precedes one part of a cross-shard transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMark {
    /// The transaction's number.
    pub number: u64,
    /// How many logs have a part of it.
    pub parts: u64,
}

impl TransactionMark {
    /// Parses an annotation; `None` if it is of another kind.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = text.strip_prefix(TRANSACTION_MARK)?;
        let (number, parts) = match split(text, b' ') {
            Some((number, shards)) => (number, count_shards(shards)?),
            None => {
                let (number, parts) = split(text, b'/')?;
                (number, unsigned(parts)?)
            }
        };
        let number = unsigned(number)?;
        Some(TransactionMark { number, parts })
    }
}

/// Ends an epoch in one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochMarker {
    /// The epoch's number.
    pub number: u64,
    /// The markers of this and earlier epochs in the current files of all logs; `None` if every log has every marker.
    pub markers: Option<u64>,
}

impl EpochMarker {
    /// The annotation, with its line end.
    pub fn line(number: u64, markers: u64) -> Vec<u8> {
        [EPOCH_MARK, format!("{number}/{markers}\r\n").as_bytes()].concat()
    }

    /// Parses an annotation; `None` if it is of another kind.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text = text.strip_prefix(EPOCH_MARK)?;
        let (number, markers) = match split(text, b'/') {
            Some((number, markers)) => (number, Some(unsigned(markers)?)),
            None => (text, None),
        };
        let number = unsigned(number)?;
        Some(EpochMarker { number, markers })
    }
}

/// The number in an annotation that begins with `mark`.
pub fn number_after(mark: &[u8], text: &[u8]) -> Option<u64> {
    unsigned(text.strip_prefix(mark)?)
}

fn count_shards(list: &[u8]) -> Option<u64> {
    list.split(|byte| *byte == b',')
        .try_fold(0, |sum: u64, range| {
            let (first, last) = split(range, b'-').unwrap_or((range, range));
            sum.checked_add(unsigned(last)?.checked_sub(unsigned(first)?)? + 1)
        })
}

pub(super) fn split(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    memchr::memchr(separator, text).map(|at| (&text[..at], &text[at + 1..]))
}

pub(in crate::persistence) fn unsigned(text: &[u8]) -> Option<u64> {
    u64::try_from(parse_i64(text)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_of_all_versions_are_parsed() {
        let parts = |text: &str| TransactionMark::parse(text.as_bytes()).map(|it| it.parts);
        assert_eq!(parts("#TX:7/200"), Some(200));
        assert_eq!(parts("#TX:7 0,9"), Some(2));
        assert_eq!(parts("#TX:7 0-3,7,10-12"), Some(8));
        for invalid in ["#TX:7", "#TX:7/", "#TX:x/2", "#TX:7 3-1", "#TX:7/-2"] {
            assert_eq!(parts(invalid), None, "{invalid}");
        }
        let epoch = |text: &[u8]| EpochMarker::parse(text).map(|it| (it.number, it.markers));
        assert_eq!(
            epoch(EpochMarker::line(9, 4).trim_ascii()),
            Some((9, Some(4)))
        );
        assert_eq!(epoch(b"#EPOCH:9"), Some((9, None)));
        assert_eq!(epoch(b"#EPOCH:9/"), None);
    }
}
