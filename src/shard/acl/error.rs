//! What can be wrong with a rule or with the definition of a user or role, and the client error it becomes.

use std::fmt;

use slotwise_foundation::resp::ErrorReply;

/// Why a rule cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    /// No such command, subcommand or category.
    Unknown,
    /// No rule at all, or blanks where none may be.
    Syntax,
    /// A key pattern behind `~*`.
    KeysAlreadyAll,
    /// A channel pattern behind `&*`.
    ChannelsAlreadyAll,
    /// A password to remove that is not there.
    NoSuchPassword,
    /// A hash that is none.
    BadHash,
    /// `+container|sub|word`.
    WordOfSubcommand,
    /// `db=` with a number that cannot be a database index.
    DatabaseRange,
    /// `role=` with a role that is not defined.
    NoSuchRole,
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RuleError::Unknown => "Unknown command or category name in ACL",
            RuleError::DatabaseRange => "The provided database ID is out of range",
            RuleError::NoSuchRole => "The specified ACL role does not exist",
            RuleError::Syntax => "Syntax error",
            RuleError::KeysAlreadyAll => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                 effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            RuleError::ChannelsAlreadyAll => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
                 effect. Try 'resetchannels' to start with an empty list of channels"
            }
            RuleError::NoSuchPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            RuleError::BadHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            RuleError::WordOfSubcommand => {
                "Allowing first-arg of a subcommand is not supported"
            }
        })
    }
}

/// The rules that are words, except the shortest.
const KEYWORDS: &str = "nopass resetpass reset clearselectors sanitize-payload skip-sanitize-payload allkeys resetkeys \
    allchannels resetchannels allcommands nocommands alldbs resetdbs resetroles";

/// Whether an invalid rule may appear in the log: a command rule, a list of roles, or a keyword with one typo. Anything else may be a password without
/// its `>`, or a part of one.
pub(super) fn is_safe_to_log(rule: &[u8]) -> bool {
    let is_name = |name: &[u8]| {
        name.iter()
            .all(|byte| byte.is_ascii_alphabetic() || b"@|.-_".contains(byte))
    };
    match rule {
        [b'+' | b'-', name @ ..] => is_name(name),
        _ if rule.starts_with(b"role=") => rule.iter().all(u8::is_ascii_graphic),
        _ => {
            let word = String::from_utf8_lossy(rule).to_ascii_lowercase();
            KEYWORDS
                .split(' ')
                .any(|keyword| strsim::osa_distance(&word, keyword) <= 1)
        }
    }
}

/// Why ACL SETUSER changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetUserError {
    /// The name holds blanks or zero bytes.
    Name,
    /// A selector's parenthesis is never closed; the argument that opens it.
    Unmatched(Vec<u8>),
    /// A rule cannot be applied.
    Rule(Vec<u8>, RuleError),
}

impl From<SetUserError> for ErrorReply {
    fn from(error: SetUserError) -> Self {
        match error {
            SetUserError::Name => ErrorReply::USER_NAME_CHARACTERS,
            SetUserError::Unmatched(opening) => ErrorReply::acl_unmatched(&opening),
            SetUserError::Rule(rule, error) => ErrorReply::acl_modifier(&rule, &error.to_string()),
        }
    }
}

/// Why a `user` line of a configuration file is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserLineError {
    /// The user has a line already.
    Duplicate(Vec<u8>),
    /// The user's name, and what is wrong.
    Set(Vec<u8>, SetUserError),
}

impl UserLineError {
    /// Whether the line names a role that is not defined.
    pub fn is_missing_role(&self) -> bool {
        matches!(
            self,
            UserLineError::Set(_, SetUserError::Rule(_, RuleError::NoSuchRole))
        )
    }
}

impl fmt::Display for UserLineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match self {
            UserLineError::Duplicate(name) => write!(
                f,
                "Error in user declaration '{}': Duplicate user found. A user can only be defined once in config files",
                shown(name)
            ),
            UserLineError::Set(_, SetUserError::Name) => {
                f.write_str("Spaces not allowed in ACL usernames")
            }
            UserLineError::Set(name, SetUserError::Unmatched(_)) => write!(
                f,
                "Error in user declaration: Unmatched parenthesis in acl selector of user '{}'.",
                shown(name)
            ),
            UserLineError::Set(name, SetUserError::Rule(rule, error)) if !is_safe_to_log(rule) => {
                write!(
                    f,
                    "Error in user declaration of '{}': {error}. The rule is not shown, because it may contain a password",
                    shown(name)
                )
            }
            UserLineError::Set(_, SetUserError::Rule(rule, error)) => {
                write!(f, "Error in user declaration '{}': {error}", shown(rule))
            }
        }
    }
}

/// Why a name cannot be that of a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleNameError {
    /// The name is empty.
    Empty,
    /// The name has a space, a control character or a character outside ASCII.
    NotPrintable,
    /// The name has a comma, which separates the roles of a user.
    Comma,
    /// The name has a quote or a backslash, which a configuration file would interpret.
    Quote,
}

impl fmt::Display for RoleNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RoleNameError::Empty => "Role names can't be empty",
            RoleNameError::NotPrintable => {
                "Role names can only contain printable ASCII characters, and no spaces"
            }
            RoleNameError::Comma => "Role names can't contain commas",
            RoleNameError::Quote => "Role names can't contain quotes or backslashes",
        })
    }
}

/// Why ACL SETROLE changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetRoleError {
    /// The name is not valid.
    Name(RoleNameError),
    /// This argument opens a selector that is never closed.
    Unmatched(Vec<u8>),
    /// This rule cannot be applied.
    Rule(Vec<u8>, RuleError),
}

impl From<SetRoleError> for ErrorReply {
    fn from(error: SetRoleError) -> Self {
        match error {
            SetRoleError::Name(error) => ErrorReply::role_name(&error.to_string()),
            SetRoleError::Unmatched(opening) => ErrorReply::acl_unmatched(&opening),
            SetRoleError::Rule(rule, error) => ErrorReply::role_modifier(&rule, &error.to_string()),
        }
    }
}

/// ACL DELROLE changed nothing, because a user holds the role with this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleInUse(pub Vec<u8>);

impl From<RoleInUse> for ErrorReply {
    fn from(RoleInUse(name): RoleInUse) -> Self {
        ErrorReply::role_in_use(&name)
    }
}

/// Why a `role` line of a configuration file is refused. Each variant has the name of the role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleLineError {
    /// An earlier line defines the same role.
    Duplicate(Vec<u8>),
    /// The name or a rule is not valid.
    Set(Vec<u8>, SetRoleError),
}

impl fmt::Display for RoleLineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (RoleLineError::Duplicate(name) | RoleLineError::Set(name, _)) = self;
        write!(f, "Error in role declaration '{}': ", name.escape_ascii())?;
        let RoleLineError::Set(_, error) = self else {
            return f.write_str(
                "Duplicate role found. A role can only be defined once in config files",
            );
        };
        match error {
            SetRoleError::Name(error) => write!(f, "{error}"),
            SetRoleError::Unmatched(_) => f.write_str("Unmatched parenthesis in acl selector"),
            SetRoleError::Rule(rule, error) if is_safe_to_log(rule) => {
                write!(f, "{error}: '{}'", rule.escape_ascii())
            }
            SetRoleError::Rule(_, error) => write!(
                f,
                "{error}. A role takes rules for commands, keys, channels and databases, but no passwords"
            ),
        }
    }
}
