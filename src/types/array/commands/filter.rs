//! The predicates of ARGREP.

use memchr::memmem::Finder;

use slotwise_array::{Regex, RegexError};
use slotwise_foundation::base::glob;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

enum Predicate {
    Exact(Box<[u8]>),
    Substring(Box<Finder<'static>>),
    Glob(Box<[u8]>),
    Regex(Regex),
}

/// Predicates and how they combine. Without any, everything matches.
#[derive(Default)]
pub(super) struct Filter {
    pub needs_all: bool,
    /// Must be set before predicates are added.
    pub ignores_case: bool,
    predicates: Vec<Predicate>,
    /// A reused buffer for an element in lower case.
    folded: Vec<u8>,
}

impl Filter {
    pub fn add(&mut self, kind: Kind, pattern: &[u8]) -> Result<(), RegexError> {
        let finder =
            |needle: &[u8]| Predicate::Substring(Box::new(Finder::new(needle).into_owned()));
        self.predicates.push(match kind {
            Kind::Exact => Predicate::Exact(pattern.into()),
            Kind::Substring if self.ignores_case => finder(&pattern.to_ascii_lowercase()),
            Kind::Substring => finder(pattern),
            Kind::Glob => Predicate::Glob(pattern.into()),
            Kind::Regex => Predicate::Regex(Regex::new(pattern, self.ignores_case)?),
        });
        Ok(())
    }

    pub fn predicates(&self) -> usize {
        self.predicates.len()
    }

    #[inline]
    pub fn matches(&mut self, text: &[u8]) -> Result<bool, RegexError> {
        self.folded.clear();
        for predicate in &mut self.predicates {
            let holds = match predicate {
                Predicate::Exact(wanted) if self.ignores_case => wanted.eq_ignore_ascii_case(text),
                Predicate::Exact(wanted) => **wanted == *text,
                Predicate::Substring(finder) if self.ignores_case => {
                    if self.folded.is_empty() {
                        self.folded.extend(text.iter().map(u8::to_ascii_lowercase));
                    }
                    finder.find(&self.folded).is_some()
                }
                Predicate::Substring(finder) => finder.find(text).is_some(),
                Predicate::Glob(pattern) => glob::matches(pattern, text, self.ignores_case),
                Predicate::Regex(regex) => regex.is_match(text)?,
            };
            if holds != self.needs_all {
                return Ok(holds);
            }
        }
        Ok(self.needs_all || self.predicates.is_empty())
    }
}

impl Drop for Filter {
    fn drop(&mut self) {
        for predicate in self.predicates.drain(..) {
            if let Predicate::Regex(regex) = predicate {
                regex.recycle();
            }
        }
    }
}
