//! Users and roles as lines that load again, for ACL SAVE and CONFIG REWRITE.
//!
//! The lines are those of ACL LIST, with quotes where a parser needs them. An ACL file is split at spaces and has no quotes, whereas
//! a configuration file has. In both, the rules between a selector's parentheses are then split once more, with quotes.

use slotwise_foundation::base::words;

use super::catalog::Catalog;
use super::selector::Selector;
use super::user::User;
use super::users::Users;

/// The definition of one user or role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Definition {
    /// `role` or `user`.
    pub keyword: &'static str,
    /// Its name.
    pub name: Vec<u8>,
    /// The rules as an ACL file has them.
    rules: Vec<u8>,
}

impl Definition {
    fn of_user(user: &User) -> Self {
        Definition {
            keyword: "user",
            name: user.name().to_vec(),
            rules: rules_of_user(user),
        }
    }

    fn acl_file_line(&self) -> Vec<u8> {
        [self.keyword.as_bytes(), &self.name, &self.rules].join(&b' ')
    }

    /// The line for a configuration file.
    pub fn config_line(&self) -> Vec<u8> {
        let line = self.acl_file_line();
        let arguments = line.split(|byte| *byte == b' ');
        join_quoted(arguments, |argument| {
            argument.is_empty() || has_quotes(argument)
        })
    }
}

impl Users {
    /// The definitions of all roles and then of all users, each sorted by name.
    pub fn definitions(&self) -> impl Iterator<Item = Definition> {
        let roles = self.roles().map(|role| Definition {
            keyword: "role",
            name: role.name().to_vec(),
            rules: rules_of(role.selectors()),
        });
        roles.chain(self.iter().map(|user| Definition::of_user(user)))
    }

    /// The definitions that a configuration needs. The default user has one only if `password` (`requirepass`) alone cannot
    /// express it.
    pub fn config_definitions(
        &self,
        password: &[u8],
        catalog: &Catalog,
    ) -> impl Iterator<Item = Definition> {
        let implied = Definition::of_user(Users::new(password, catalog).default_user());
        self.definitions()
            .filter(move |definition| *definition != implied)
    }

    /// What ACL SAVE writes.
    pub fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for definition in self.definitions() {
            text.extend(definition.acl_file_line());
            text.push(b'\n');
        }
        text
    }
}

/// The rules of a user, as an ACL file has them.
pub(super) fn rules_of_user(user: &User) -> Vec<u8> {
    user.describe_with(|text| text.extend(rules_of(user.selectors())))
}

/// The rules of a root selector, followed by the other selectors in parentheses.
pub(super) fn rules_of(selectors: &[Selector]) -> Vec<u8> {
    let mut text = rules_of_selector(&selectors[0], |_| false);
    for selector in &selectors[1..] {
        // A rule that ends with a parenthesis would end the selector.
        let needs_quotes = |rule: &[u8]| has_quotes(rule) || rule.ends_with(b")");
        text.extend_from_slice(b" (");
        text.extend(rules_of_selector(selector, needs_quotes));
        text.push(b')');
    }
    text
}

fn rules_of_selector(selector: &Selector, needs_quotes: fn(&[u8]) -> bool) -> Vec<u8> {
    let mut description = Vec::new();
    selector.describe(&mut description);
    let mut rules: Vec<&[u8]> = description.split(|byte| *byte == b' ').collect();
    // `%RW~*` is shown as `~*`, which covers all other key patterns and may not be followed by one.
    if rules.contains(&&b"~*"[..]) {
        rules.retain(|rule| *rule == b"~*" || !matches!(rule, [b'~' | b'%', ..]));
    }
    join_quoted(rules, needs_quotes)
}

fn has_quotes(argument: &[u8]) -> bool {
    argument.contains(&b'"') || argument.contains(&b'\'')
}

fn join_quoted<'a>(
    arguments: impl IntoIterator<Item = &'a [u8]>,
    needs_quotes: fn(&[u8]) -> bool,
) -> Vec<u8> {
    let mut text = Vec::new();
    for argument in arguments {
        if !text.is_empty() {
            text.push(b' ');
        }
        match needs_quotes(argument) {
            true => words::quote(&mut text, argument),
            false => text.extend_from_slice(argument),
        }
    }
    text
}
