//! Finds the script or function that a request names.

use std::sync::Arc;

use crate::spec::{Run, Source};
use crate::table::Registered;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_script::{CoreScripts, Flags, Kind, Known, Sha, Shebang};

use crate::handlers::parse::integer;

/// The name of a script.
enum Name {
    Script(Sha),
    Function(Arc<str>),
}

/// A script that is about to run.
pub struct Found {
    name: Name,
    /// What is known of it.
    pub known: Known,
}

impl Found {
    /// Its digest, or its name if it is a function.
    pub fn name(&self) -> &str {
        match &self.name {
            Name::Script(sha) => sha.as_str(),
            Name::Function(name) => name,
        }
    }

    /// The interpreter that runs it.
    pub fn kind(&self) -> Kind {
        match self.name {
            Name::Script(_) => Kind::Eval,
            Name::Function(_) => Kind::Functions,
        }
    }
}

/// Finds scripts by request.
pub trait Lookup {
    /// What is known of the script that a request names, without caching a new one: the request may yet be refused.
    fn known(&self, source: Source, args: &Args<'_>) -> Option<Known>;
    /// The digest of a script's text, and what is known of the script if it is cached.
    fn find_body(&self, text: &[u8]) -> Result<(Sha, Option<Known>), ErrorReply>;
    /// Whether a request runs a script that has declared that it does not write.
    fn is_reading_script(&self, command: &Registered, args: &Args<'_>) -> bool;
    /// Whether a request runs a script that has declared its flags and may write. A script without a declaration is judged by
    /// the commands that it calls.
    fn is_writing_script(&self, command: &Registered, args: &Args<'_>) -> bool;
    /// Whether a request runs a script whose declared flags forbid it to start above `maxmemory`.
    fn is_denied_on_oom(&self, command: &Registered, args: &Args<'_>) -> bool {
        let exempt = Flags::COMPATIBLE
            .and(Flags::NO_WRITES)
            .and(Flags::ALLOW_OOM);
        self.script_flags(command, args)
            .is_some_and(|flags| !flags.any(exempt))
    }
    /// The flags that the script of a request has declared.
    fn script_flags(&self, command: &Registered, args: &Args<'_>) -> Option<Flags>;
    /// The script or function that a request names, compiled on this core and cached.
    fn script_of(&self, command: &'static Registered, args: &Args<'_>)
    -> Result<Found, ErrorReply>;
}

impl Lookup for CoreScripts {
    fn known(&self, source: Source, args: &Args<'_>) -> Option<Known> {
        let text = args.get(1);
        let known = match source {
            Source::Function => self.function(text, |_, known| known),
            Source::Sha => self.find_known(&Sha::parse(text)?),
            Source::Body => self.find_body(text).map(|(_, known)| known),
        };
        Some(for_request(known.ok()??, args))
    }

    fn find_body(&self, text: &[u8]) -> Result<(Sha, Option<Known>), ErrorReply> {
        if let Some((sha, known)) = self.find_recent(text) {
            return Ok((sha, Some(known)));
        }
        let sha = Sha::of(text);
        let Some(script) = self.find(&sha)? else {
            return Ok((sha, None));
        };
        let known = script.known();
        self.remember(sha, script);
        Ok((sha, Some(known)))
    }

    fn is_reading_script(&self, command: &Registered, args: &Args<'_>) -> bool {
        self.script_flags(command, args)
            .is_some_and(|flags| !flags.has(Flags::COMPATIBLE) && flags.has(Flags::NO_WRITES))
    }

    fn is_writing_script(&self, command: &Registered, args: &Args<'_>) -> bool {
        self.script_flags(command, args)
            .is_some_and(|flags| !flags.has(Flags::COMPATIBLE) && !flags.has(Flags::NO_WRITES))
    }

    fn script_flags(&self, command: &Registered, args: &Args<'_>) -> Option<Flags> {
        let Run::Script { source, .. } = command.spec.run else {
            return None;
        };
        let text = args.opt(1)?;
        match source {
            Source::Body => Shebang::of_script(text).ok().map(|found| found.flags),
            Source::Sha => Some(self.find_known(&Sha::parse(text)?).ok()??.flags),
            Source::Function => self.function(text, |_, known| known.flags).ok()?,
        }
    }

    fn script_of(
        &self,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Result<Found, ErrorReply> {
        let Run::Script { source, .. } = command.spec.run else {
            unreachable!("{} runs no script", command.name)
        };
        let text = args.get(1);
        let (name, known) = match source {
            Source::Function => {
                let found =
                    self.function(text, |name, known| (Name::Function(name.clone()), known))?;
                let found = found.ok_or(ErrorReply::FUNCTION_NOT_FOUND)?;
                split(args).map_err(|error| {
                    if error == ErrorReply::NOT_INTEGER {
                        ErrorReply::BAD_NUMBER_OF_KEYS
                    } else {
                        error
                    }
                })?;
                found
            }
            Source::Sha => {
                let sha = Sha::parse(text).ok_or(ErrorReply::NO_SCRIPT)?;
                split(args)?;
                let known = self.find_known(&sha)?.ok_or(ErrorReply::NO_SCRIPT)?;
                (Name::Script(sha), known)
            }
            Source::Body => {
                split(args)?;
                match self.find_body(text)? {
                    (sha, Some(known)) => (Name::Script(sha), known),
                    (sha, None) => (Name::Script(sha), self.learn(sha, text)?),
                }
            }
        };
        let known = for_request(known, args);
        Ok(Found { name, known })
    }
}

/// Completes what is known of a script with the keys of a request.
fn for_request(mut known: Known, args: &Args<'_>) -> Known {
    if let Some(arguments) = known.confined_by_tags
        && let Ok(end) = split(args)
    {
        let is_declared = |prefix: &[u8]| {
            let slot = key_slot(prefix);
            has_hash_tag(prefix) && (3..end).any(|at| args.key(at).slot == slot)
        };
        let used = (0..arguments
            .checked_ilog2()
            .map_or(0, |last| last as usize + 1))
            .filter(|at| arguments >> at & 1 == 1);
        known.is_confined = (3..end).all(|at| has_hash_tag(args.get(at)))
            && used
                .map(|at| args.opt(end + at))
                .all(|it| it.is_some_and(is_declared));
    }
    known
}

/// Whether the key has a complete, non-empty hash tag, so that no suffix can change its slot. `string.format` may cut a key at a
/// zero byte, so one with such a byte does not count.
fn has_hash_tag(key: &[u8]) -> bool {
    memchr::memchr(b'{', key)
        .filter(|_| !key.contains(&0))
        .and_then(|open| memchr::memchr(b'}', &key[open + 1..]))
        .is_some_and(|length| length > 0)
}

/// Where the arguments behind the keys begin.
pub fn split(args: &Args<'_>) -> Result<usize, ErrorReply> {
    let count = integer(args, 2)?;
    let rest = (args.len() - 3) as i64;
    if count > rest {
        return Err(ErrorReply::NUMKEYS_TOO_MANY);
    }
    if count < 0 {
        return Err(ErrorReply::NUMKEYS_NEGATIVE);
    }
    Ok(3 + count as usize)
}
