//! ACL files: a `user` line each. Comment lines are skipped, as in Redis 8.8, and ACL SAVE drops them.
//! All of a file is taken or none of it.

use std::collections::HashSet;

use super::catalog::Catalog;
use super::error::{RuleError, is_safe_to_log};
use super::user::User;
use super::users::{Users, has_blanks};

/// Puts selectors together that are spread over several arguments, `(+get ~a*)` being two. The argument that opens a
/// parenthesis which is never closed is the error.
pub fn merge_selectors<T: AsRef<[u8]>>(rules: &[T]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut merged: Vec<Vec<u8>> = Vec::with_capacity(rules.len());
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for rule in rules {
        let rule = rule.as_ref();
        match &mut open {
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => {
                open = Some((rule, rule.to_vec()));
            }
            None => merged.push(rule.to_vec()),
            Some((_, selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    merged.extend(open.take().map(|(_, selector)| selector));
                }
            }
        }
    }
    match open {
        Some((opening, _)) => Err(opening.to_vec()),
        None => Ok(merged),
    }
}

impl Users {
    /// The users of an ACL file, in place of all that are known now. `path` is how the errors call the file.
    ///
    /// # Errors
    /// Everything that is wrong, in one line.
    pub fn loaded(
        &self,
        text: &[u8],
        path: &str,
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<Users, String> {
        let mut errors = String::new();
        let mut loaded: Vec<User> = Vec::new();
        let mut loaded_names = HashSet::new();
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let number = index + 1;
            let line = trim(line, b" \t\r\n");
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let words: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
            let [b"user", name, rules @ ..] = &words[..] else {
                errors += &format!(
                    "{path}:{number} should start with user keyword followed by the username. "
                );
                continue;
            };
            // In a line with tabs between its rules, the name includes them.
            let shown = name
                .split(|byte| b"><#!".contains(byte))
                .next()
                .filter(|_| has_blanks(name));
            let shown = String::from_utf8_lossy(shown.unwrap_or(name));
            if has_blanks(name) {
                errors +=
                    &format!("'{path}:{number}: username '{shown}' contains invalid characters. ");
                continue;
            }
            if loaded_names.contains(name) {
                errors += &format!("WARNING: Duplicate user '{shown}' found on line {number}. ");
                continue;
            }
            let Ok(rules) = merge_selectors(rules) else {
                errors +=
                    &format!("{path}:{number}: Unmatched parenthesis in selector definition.");
                continue;
            };
            let id = self.id_after_load(name, loaded.len());
            let mut user = User::new(name, id, all_channels);
            let mut was_refused = false;
            for (index, rule) in rules.iter().enumerate() {
                let is_password = index > 0 && matches!(&rules[index - 1][..], b">" | b"<");
                let rule = trim(rule, b"\t\r\n");
                let Err(error) = user.apply(rule, all_channels, catalog) else {
                    continue;
                };
                // Other errors after the first may only follow from it.
                if error != RuleError::Unknown && std::mem::replace(&mut was_refused, true) {
                    continue;
                }
                let reason = match error {
                    RuleError::Unknown | RuleError::Syntax
                        if !is_password && is_safe_to_log(rule) =>
                    {
                        format!(
                            "Error in applying operation '{}': {error}",
                            rule.escape_ascii()
                        )
                    }
                    RuleError::Unknown | RuleError::Syntax => {
                        let position = rules[..=index].iter().filter(|it| !it.is_empty()).count();
                        format!("{error} (rule {position})")
                    }
                    _ => error.to_string(),
                };
                errors += &format!("{path}:{number}: {reason}. ");
            }
            loaded.push(user);
            loaded_names.insert(*name);
        }
        if errors.is_empty() {
            return Ok(self.replaced(loaded, catalog));
        }
        errors += "WARNING: ACL errors detected, no change to the previously active ACL rules was performed";
        Err(errors)
    }
}

fn trim<'a>(mut text: &'a [u8], blanks: &[u8]) -> &'a [u8] {
    while let [first, rest @ ..] = text
        && blanks.contains(first)
    {
        text = rest;
    }
    while let [rest @ .., last] = text
        && blanks.contains(last)
    {
        text = rest;
    }
    text
}
