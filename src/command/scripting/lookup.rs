//! Finds the script or function that a request names.

use crate::command::spec::{Run, Source};
use crate::command::table::Registered;
use crate::resp::ErrorReply;
use crate::resp::request::Args;
use crate::script::{CoreScripts, Flags, Kind, Known, Sha, Shebang};

use super::split;

/// The name of a script.
enum Name {
    Script(Sha),
    Function(String),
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

impl CoreScripts {
    /// What is known of the script that a request names, without caching a new one: the request may yet be refused.
    pub fn known(&self, source: Source, args: &Args<'_>) -> Option<Known> {
        let text = args.get(1);
        let sha = match source {
            Source::Function => return Some(self.function(text).ok()??.1),
            Source::Sha => Sha::parse(text)?,
            Source::Body => match self.find_recent(text) {
                Some((_, known)) => return Some(known),
                None => Sha::of(text),
            },
        };
        let script = self.find(&sha).ok()??;
        let known = script.known();
        if source == Source::Body {
            self.remember(sha, script);
        }
        Some(known)
    }

    /// Whether a request runs a script that has declared that it does not write.
    pub fn is_reading_script(&self, command: &Registered, args: &Args<'_>) -> bool {
        self.script_flags(command, args)
            .is_some_and(|flags| !flags.has(Flags::COMPATIBLE) && flags.has(Flags::NO_WRITES))
    }

    /// Whether a request runs a script that has declared its flags and may write. A script without a declaration is judged by
    /// the commands that it calls.
    pub fn is_writing_script(&self, command: &Registered, args: &Args<'_>) -> bool {
        self.script_flags(command, args)
            .is_some_and(|flags| !flags.has(Flags::COMPATIBLE) && !flags.has(Flags::NO_WRITES))
    }

    /// The flags that the script of a request has declared.
    fn script_flags(&self, command: &Registered, args: &Args<'_>) -> Option<Flags> {
        let Run::Script { source, .. } = command.spec.run else {
            return None;
        };
        let text = args.opt(1)?;
        match source {
            Source::Body => Shebang::of_script(text).ok().map(|found| found.flags),
            Source::Sha => Sha::parse(text)
                .and_then(|sha| self.find(&sha).ok().flatten())
                .map(|script| script.flags),
            Source::Function => {
                let found = self.function(text).ok().flatten();
                found.map(|(_, known)| known.flags)
            }
        }
    }

    /// The script or function that a request names, compiled on this core and cached.
    pub fn script_of(
        &self,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Result<Found, ErrorReply> {
        let Run::Script { source, .. } = command.spec.run else {
            unreachable!("{} runs no script", command.name)
        };
        let text = args.get(1);
        if source == Source::Function {
            let found = self.function(text)?;
            let (name, known) = found.ok_or(ErrorReply::FUNCTION_NOT_FOUND)?;
            split(args).map_err(|error| {
                if error == ErrorReply::NOT_INTEGER {
                    ErrorReply::BAD_NUMBER_OF_KEYS
                } else {
                    error
                }
            })?;
            let name = Name::Function(name);
            return Ok(Found { name, known });
        }
        if source == Source::Sha && text.len() != 40 {
            return Err(ErrorReply::NO_SCRIPT);
        }
        split(args)?;
        let sha = match source {
            Source::Sha => Sha::parse(text).ok_or(ErrorReply::NO_SCRIPT)?,
            _ => match self.find_recent(text) {
                Some((sha, known)) => {
                    let name = Name::Script(sha);
                    return Ok(Found { name, known });
                }
                None => Sha::of(text),
            },
        };
        let name = Name::Script(sha);
        if let Some(script) = self.find(&sha)? {
            let known = script.known();
            if source == Source::Body {
                self.remember(sha, script);
            }
            return Ok(Found { name, known });
        }
        if source == Source::Sha {
            return Err(ErrorReply::NO_SCRIPT);
        }
        let known = self.learn(sha, text)?;
        Ok(Found { name, known })
    }
}
