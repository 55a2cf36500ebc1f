//! Checks the history of one key.
//!
//! Each write has a unique token, and replies reveal how many writes precede them or which came last. So no search for an order is
//! needed: it is enough to compare pairs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kernel::{NEVER, Time};

use crate::workload::Key;
use crate::world::{Result, seconds};

/// The index of an operation in the history, which is also the value that it writes.
pub type Token = usize;

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// There was no reply. A write may take effect at any later time.
    Unknown,
    /// The error implies that nothing was executed.
    Refused(String),
    /// The number of writes to the key, including this one.
    Count(usize),
    /// All writes to the key.
    Sequence(Vec<Token>),
    /// The value of a register, after this operation.
    Value(Option<Token>),
    /// Keys that are only written together disagree.
    Torn(String),
}

#[derive(Clone)]
pub struct Operation {
    pub token: Token,
    pub key: Key,
    pub is_write: bool,
    /// It may have been served by a replica.
    pub allows_stale: bool,
    pub host: usize,
    /// The token of the first operation of its pipeline.
    pub pipeline: Token,
    pub start: Time,
    pub end: Time,
    pub outcome: Outcome,
}

impl Operation {
    pub fn is_acknowledged(&self) -> bool {
        !matches!(self.outcome, Outcome::Unknown | Outcome::Refused(_))
    }

    fn may_have_written(&self) -> bool {
        self.is_write && !matches!(self.outcome, Outcome::Refused(_))
    }

    fn precedes(&self, other: &Operation) -> bool {
        self.end < other.start || self.pipeline == other.pipeline && self.token < other.token
    }

    fn count(&self) -> Option<usize> {
        match &self.outcome {
            Outcome::Count(count) => Some(*count),
            Outcome::Sequence(tokens) => Some(tokens.len()),
            _ => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Operation {
            token,
            key,
            host,
            outcome,
            ..
        } = self;
        let action = if self.is_write { "write" } else { "read" };
        let end = if self.end == NEVER {
            "never".to_owned()
        } else {
            seconds(self.end)
        };
        write!(
            f,
            "{action} {token} of {key:?} on node {host} from {} to {end}: {outcome:?}",
            seconds(self.start)
        )
    }
}

/// What holds even on replicas and when writes are lost: nothing is invented, repeated, reordered or torn.
pub fn check_integrity(history: &[Operation], seen: &Operation) -> Result {
    let is_candidate =
        |it: &&Operation| it.key == seen.key && it.may_have_written() && it.start <= seen.end;
    let tokens = match &seen.outcome {
        Outcome::Torn(_) => return Err(format!("torn transaction: {seen}")),
        Outcome::Count(count)
            if *count > history.iter().filter(is_candidate).take(*count).count() =>
        {
            return Err(format!("more writes than were sent: {seen}"));
        }
        Outcome::Sequence(tokens) => tokens,
        Outcome::Value(token) => token.as_slice(),
        _ => return Ok(()),
    };
    if !tokens.is_sorted_by(|a, b| a < b)
        && tokens.iter().collect::<BTreeSet<_>>().len() < tokens.len()
    {
        return Err(format!("duplicated write: {seen}"));
    }
    for (index, &token) in tokens.iter().enumerate() {
        let Some(write) = history.get(token).filter(is_candidate) else {
            return Err(format!("write {token} was refused or not sent: {seen}"));
        };
        if write.count().is_some_and(|count| count != index + 1) {
            return Err(format!("reordered write: {write}; {seen}"));
        }
    }
    Ok(())
}

/// Checks that acknowledged operations on one key are linearizable. They must have passed [`check_integrity`].
/// If they are those of only one `node`, the writes of others may reach it late: a promoted replica serves reads while it applies
/// the rest of its stream.
pub fn check_linearizable(
    history: &[Operation],
    operations: &[&Operation],
    node: Option<usize>,
) -> Result {
    let conflict = match operations[0].outcome {
        Outcome::Value(_) => register_conflict(history, operations),
        _ => sequence_conflict(history, operations, node),
    };
    conflict.map_or(Ok(()), |(first, second)| {
        Err(format!("not linearizable: {first}; {second}"))
    })
}

type Conflict<'a> = Option<(&'a Operation, &'a Operation)>;

fn sequence_conflict<'a>(
    history: &[Operation],
    operations: &[&'a Operation],
    node: Option<usize>,
) -> Conflict<'a> {
    let is_write = |it: &&Operation| it.key == operations[0].key && it.may_have_written();
    let writes: Vec<_> = history.iter().filter(is_write).collect();
    let agree = |a: &Operation, b: &Operation| {
        let [from, to] = [a, b].map(|it| it.count().expect("an acknowledged operation"));
        if to < from + usize::from(b.is_write) {
            // Then `b` took effect first.
            return !(a.precedes(b) || a.is_write && from == to);
        }
        let Outcome::Sequence(tokens) = &b.outcome else {
            let may_be_late =
                |write: &Operation| !a.is_write && node.is_some_and(|it| it != write.host);
            let between = writes.iter().filter(|it| {
                it.token != a.token && (it.end >= a.start || may_be_late(it)) && !b.precedes(it)
            });
            return to - from <= between.take(to - from).count();
        };
        let prefix = &tokens[..from];
        let is_prefix = match &a.outcome {
            Outcome::Sequence(earlier) => earlier == prefix,
            _ => prefix.last() == Some(&a.token),
        };
        is_prefix && !prefix.iter().any(|&token| a.precedes(&history[token]))
    };
    let mut pairs = operations
        .iter()
        .flat_map(|&a| operations.iter().map(move |&b| (a, b)));
    pairs.find(|(a, b)| a.token != b.token && !agree(a, b))
}

/// A write and its reads are adjacent in any valid order. Two values conflict if each has an operation before one of the other.
fn register_conflict<'a>(history: &'a [Operation], operations: &[&'a Operation]) -> Conflict<'a> {
    let value = |operation: &Operation| match operation.outcome {
        Outcome::Value(value) => value,
        _ => unreachable!("an acknowledged operation on a register"),
    };
    let mut order = BTreeMap::new();
    for &a in operations {
        for &b in operations {
            let precedes_write = value(b).is_some_and(|token| a.precedes(&history[token]));
            if precedes_write || a.precedes(b) && value(a) != value(b) {
                order.insert((value(a), value(b)), (a, b));
            }
        }
    }
    // Of the two directions, this reports the one that returns to an older value. No value is older than none.
    let mut backwards = order.iter().filter(|((a, b), _)| b <= a);
    backwards
        .find(|((a, b), _)| b.is_none() || order.contains_key(&(*b, *a)))
        .map(|it| *it.1)
}

#[cfg(test)]
mod tests {
    use super::Outcome::*;
    use super::*;
    use crate::workload::Kind;

    const WRITE: bool = true;
    const READ: bool = false;

    fn is_valid(entries: &[(bool, Time, Time, Outcome)]) -> bool {
        let key = Key {
            tag: 0,
            kind: Kind::List,
        };
        let operation = |(token, (is_write, start, end, outcome))| Operation {
            token,
            key,
            is_write,
            allows_stale: false,
            host: 1,
            pipeline: token,
            start,
            end,
            outcome,
        };
        let history: Vec<_> = entries.iter().cloned().enumerate().map(operation).collect();
        let seen: Vec<_> = history.iter().filter(|it| it.is_acknowledged()).collect();
        seen.iter().all(|it| check_integrity(&history, it).is_ok())
            && check_linearizable(&history, &seen, None).is_ok()
    }

    #[test]
    fn a_read_must_contain_exactly_the_writes_before_it() {
        let read = |tokens: &[Token]| {
            is_valid(&[
                (WRITE, 1, 2, Count(1)),
                (WRITE, 0, NEVER, Unknown),
                (WRITE, 3, 4, Refused(String::new())),
                (WRITE, 7, NEVER, Unknown),
                (READ, 5, 6, Sequence(tokens.to_vec())),
            ])
        };
        assert!(read(&[0]) && read(&[0, 1]));
        for tokens in [
            &[][..],
            &[1],
            &[1, 0],
            &[0, 1, 1],
            &[0, 2],
            &[0, 3],
            &[0, 9],
        ] {
            assert!(!read(tokens), "{tokens:?}");
        }
    }

    #[test]
    fn a_write_without_a_reply_cannot_vanish_once_read() {
        for (with, without) in [
            (Count(1), Count(0)),
            (Sequence(vec![0]), Sequence(vec![])),
            (Value(Some(0)), Value(None)),
        ] {
            let reads = |a: &Outcome, b: &Outcome| {
                is_valid(&[
                    (WRITE, 0, NEVER, Unknown),
                    (READ, 1, 2, a.clone()),
                    (READ, 3, 4, b.clone()),
                ])
            };
            assert!(reads(&without, &with));
            assert!(!reads(&with, &without));
        }
    }

    #[test]
    fn concurrent_increments_count_once_each() {
        let counts = |a, b| is_valid(&[(WRITE, 0, 3, Count(a)), (WRITE, 1, 2, Count(b))]);
        assert!(counts(1, 2) && counts(2, 1));
        assert!(!counts(1, 1) && !counts(1, 3));
    }

    #[test]
    fn an_overwritten_value_is_readable_only_during_the_overwrite() {
        let read_at = |start| {
            is_valid(&[
                (WRITE, 0, 1, Value(Some(0))),
                (WRITE, 2, 4, Value(Some(1))),
                (READ, start, 6, Value(Some(0))),
            ])
        };
        assert!(read_at(3));
        assert!(!read_at(5));
    }
}
