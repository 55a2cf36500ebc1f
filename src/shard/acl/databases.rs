//! The databases that a selector may access: the rules `alldbs`, `resetdbs` and `db=` of Valkey 9.1.

use std::collections::BTreeSet;

use super::error::RuleError;

/// A database that a command accesses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseNeed {
    /// The one with this index.
    One(u32),
    /// All of them: FLUSHALL.
    All,
}

/// The databases that a selector allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Databases {
    /// All, because no rule was given. None is written either, so that Redis can load the user.
    #[default]
    Unspecified,
    /// `alldbs`.
    All,
    /// `db=`, or `resetdbs` if empty.
    Only(BTreeSet<u32>),
}

impl Databases {
    /// Parses a rule; `None` if it is not about databases.
    pub(super) fn parse(rule: &[u8]) -> Result<Option<Self>, RuleError> {
        Ok(Some(match rule.to_ascii_lowercase().as_slice() {
            b"alldbs" => Databases::All,
            b"resetdbs" => Databases::Only(BTreeSet::new()),
            [b'd', b'b', b'=', list @ ..] => {
                let indexes = list.split(|byte| *byte == b',').map(parse_index);
                Databases::Only(indexes.collect::<Result<_, _>>()?)
            }
            _ => return Ok(None),
        }))
    }

    pub(super) fn allow(&self, need: DatabaseNeed) -> bool {
        match (self, need) {
            (Databases::Unspecified | Databases::All, _) => true,
            (Databases::Only(indexes), DatabaseNeed::One(index)) => indexes.contains(&index),
            (Databases::Only(_), DatabaseNeed::All) => false,
        }
    }

    /// The rule as ACL GETUSER shows it, if one was given. Empty for `resetdbs`.
    pub(super) fn text(&self) -> Option<String> {
        match self {
            Databases::Unspecified => None,
            Databases::All => Some("alldbs".to_owned()),
            Databases::Only(indexes) if indexes.is_empty() => Some(String::new()),
            Databases::Only(indexes) => {
                let indexes: Vec<String> = indexes.iter().map(u32::to_string).collect();
                Some(format!("db={}", indexes.join(",")))
            }
        }
    }
}

fn parse_index(text: &[u8]) -> Result<u32, RuleError> {
    match String::from_utf8_lossy(text).parse::<i64>() {
        Ok(index) if (0..=i64::from(i32::MAX)).contains(&index) => Ok(index as u32),
        Ok(_) => Err(RuleError::DatabaseRange),
        Err(_) => Err(RuleError::Syntax),
    }
}
