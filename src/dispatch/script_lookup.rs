//! Finds the script or function that a request names.

use std::sync::Arc;

use crate::spec::{Run, Source};
use crate::table::Registered;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_script::{CoreScripts, Flags, Kind, Known, Sha, Shebang};

use crate::script_lookup::split;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::commands;
    use slotwise_commands::server::scripting::is_confined_call;
    use slotwise_foundation::resp::request::{Caller, OwnedArgs};
    use slotwise_script::Scripts;

    #[test]
    fn a_script_whose_key_prefix_is_an_argument_is_confined_if_that_has_a_declared_tag() {
        let scripts = Arc::new(Scripts::default());
        scripts.set_call_check(is_confined_call);
        let core = CoreScripts::new(scripts);
        let script = "redis.call('hset', ARGV[2] .. redis.call('incr', KEYS[1]), 'data', ARGV[1])";
        let eval = commands().find(b"eval").unwrap();
        for (rest, is_confined) in [
            ("1 {a}:id data {a}:", true),
            ("2 {a}:id {b} data jobs:{b}", true),
            ("1 {a}:id {a} {b}:", false),
            ("1 {a}:id data a", false),
            ("1 {a}:id data {a", false),
            ("1 {a}:id {a}", false),
            ("0 data {a}", false),
        ] {
            let words = ["EVAL", script].into_iter().chain(rest.split(' '));
            let owned: OwnedArgs = words.map(str::as_bytes).collect();
            let found = core.script_of(eval, &owned.args(Caller::default()));
            assert_eq!(found.unwrap().known.is_confined, is_confined, "{rest}");
        }
    }

    #[test]
    fn a_script_that_appends_to_its_keys_is_confined_if_they_all_have_hash_tags() {
        let scripts = Arc::new(Scripts::default());
        scripts.set_call_check(is_confined_call);
        let core = CoreScripts::new(scripts);
        let script = "local k = KEYS[1] .. ':' .. ARGV[1] redis.call('incr', k)";
        let eval = commands().find(b"eval").unwrap();
        for (rest, is_confined) in [
            ("1 {a} x", true),
            ("2 x{a}y {b}{ x", true),
            ("1 a {x}", false),
            ("1 {a }", false),
            ("1 }a{ x", false),
            ("1 {}{a} x", false),
            ("2 {a} b x", false),
        ] {
            let words = ["EVAL", script].into_iter().chain(rest.split(' '));
            let owned: OwnedArgs = words.map(str::as_bytes).collect();
            let args = owned.args(Caller::default());
            let found = core.script_of(eval, &args).unwrap();
            for known in [found.known, core.known(Source::Body, &args).unwrap()] {
                assert_eq!(
                    (known.is_confined, known.may_loop),
                    (is_confined, false),
                    "{rest}"
                );
            }
        }
    }
}
