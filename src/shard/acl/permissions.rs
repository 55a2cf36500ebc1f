//! The selectors of one user or one role, and the rules that change them.

use super::catalog::Catalog;
use super::error::RuleError;
use super::selector::Selector;

/// A root selector, followed by any number of selectors that were given in parentheses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Permissions {
    selectors: Vec<Selector>,
}

impl Permissions {
    /// Permissions that allow no command. `all_channels` is the setting of `acl-pubsub-default`.
    pub(super) fn new(all_channels: bool) -> Self {
        Permissions {
            selectors: vec![Selector::new(all_channels)],
        }
    }

    /// The selectors, of which the first is the root selector.
    pub(super) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Applies one rule. A selector in parentheses is a single rule.
    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<(), RuleError> {
        match rule {
            [] => {}
            [b'(', rules @ .., b')'] => {
                let selector = Selector::parse(rules, all_channels, catalog)?;
                self.selectors.push(selector);
            }
            _ if rule.eq_ignore_ascii_case(b"clearselectors") => self.selectors.truncate(1),
            _ => self.selectors[0].apply(rule, catalog)?,
        }
        Ok(())
    }

    /// Merges the patterns that rules have added more than once.
    pub(super) fn merge_duplicates(&mut self) {
        for selector in &mut self.selectors {
            selector.merge_duplicates();
        }
    }

    /// Appends the rules as ACL LIST shows them.
    pub(super) fn describe(&self, text: &mut Vec<u8>) {
        self.selectors[0].describe(text);
        for selector in &self.selectors[1..] {
            text.extend_from_slice(b" (");
            selector.describe(text);
            text.push(b')');
        }
    }
}
