//! EVAL, EVALSHA, FCALL and their read-only forms: what they declare, and what their arguments mean.

use smallvec::SmallVec;

use slotwise_dispatch::script_lookup::split;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Begin, Command, Docs, Find, Flags, Group, KeySpec, Run, Source,
};
use slotwise_dispatch::table::commands;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_script::CallSite;

const WORST_RW: &str =
    "A script's key access is not known in advance, so RW and UPDATE are assumed";
const WORST_RO: &str =
    "A script's key access is not known in advance, so RO and ACCESS are assumed";

const WRITES: &[KeySpec] = &[KeySpec::counted(
    2,
    Access::RW.and(Access::ACCESS).and(Access::UPDATE),
)];
const READS: &[KeySpec] = &[KeySpec::counted(2, Access::RO.and(Access::ACCESS))];
const WRITES_NOTED: &[KeySpec] = &[KeySpec {
    notes: WORST_RW,
    ..WRITES[0]
}];
const READS_NOTED: &[KeySpec] = &[KeySpec {
    notes: WORST_RO,
    ..READS[0]
}];

/// The arguments of all of them, the first one being what is run.
const fn arguments(what: &'static str) -> [Argument; 4] {
    [
        Argument::string(what),
        Argument::integer("numkeys"),
        Argument::key("key").optional().multiple(),
        Argument::string("arg").optional().multiple(),
    ]
}

const OF_BODY: &[Argument] = &arguments("script");
const OF_SHA: &[Argument] = &arguments("sha1");
const OF_FUNCTION: &[Argument] = &arguments("function");

/// What all of them share.
const fn command(
    (name, since, summary): (&'static str, &'static str, &'static str),
    source: Source,
    read_only: bool,
) -> Command {
    let shared = Flags::NOSCRIPT
        .and(Flags::STALE)
        .and(Flags::SKIP_MONITOR)
        .and(Flags::NO_MANDATORY_KEYS)
        .and(Flags::MOVABLE_KEYS);
    let (arguments, complexity) = match source {
        Source::Body => (OF_BODY, "Depends on the script that is executed."),
        Source::Sha => (OF_SHA, "Depends on the script that is executed."),
        Source::Function => (OF_FUNCTION, "Depends on the function that is executed."),
    };
    Command {
        name,
        arity: Arity::AtLeast(3),
        flags: if read_only {
            shared.and(Flags::READONLY)
        } else {
            shared.and(Flags::MAY_REPLICATE)
        },
        acl: Acl::SCRIPTING,
        // Redis has no remark where the script is named by its digest.
        keys: match (source, read_only) {
            (Source::Sha, false) => WRITES,
            (Source::Sha, true) => READS,
            (_, false) => WRITES_NOTED,
            (_, true) => READS_NOTED,
        },
        docs: Docs {
            group: Group::Scripting,
            since,
            complexity,
            summary,
            arguments,
            ..Docs::PLAIN
        },
        run: Run::Script { source, read_only },
        ..Command::PLAIN
    }
}

pub(super) const EVAL: Command = command(
    ("EVAL", "2.6.0", "Runs a Lua script on the server."),
    Source::Body,
    false,
);

pub(super) const EVALSHA: Command = command(
    (
        "EVALSHA",
        "2.6.0",
        "Runs a cached Lua script, named by its SHA1 digest.",
    ),
    Source::Sha,
    false,
);

pub(super) const EVAL_RO: Command = command(
    ("EVAL_RO", "7.0.0", "Runs a Lua script in read-only mode."),
    Source::Body,
    true,
);

pub(super) const EVALSHA_RO: Command = command(
    (
        "EVALSHA_RO",
        "7.0.0",
        "Runs a cached Lua script in read-only mode, named by its SHA1 digest.",
    ),
    Source::Sha,
    true,
);

pub(super) const FCALL: Command = command(
    ("FCALL", "7.0.0", "Calls a function of a library."),
    Source::Function,
    false,
);

pub(super) const FCALL_RO: Command = command(
    (
        "FCALL_RO",
        "7.0.0",
        "Calls a library function in read-only mode.",
    ),
    Source::Function,
    true,
);

/// The keys and the other arguments of a script.
pub struct Request<'a> {
    /// The keys that the request declares.
    pub keys: SmallVec<&'a [u8], 4>,
    /// The rest.
    pub args: SmallVec<&'a [u8], 4>,
}

/// Cuts a request into keys and arguments.
pub fn read<'a>(args: &Args<'a>) -> Result<Request<'a>, ErrorReply> {
    let split = split(args)?;
    Ok(Request {
        keys: (3..split).map(|at| args.get(at)).collect(),
        args: args.iter_from(split).collect(),
    })
}

/// Whether a call in a script can access only keys that the script declares.
pub fn is_confined_call(site: &CallSite<'_>) -> bool {
    let Some(command) = commands().find(site.command) else {
        return false;
    };
    let count = site.is_key.len();
    let is_declared = |spec: &KeySpec| match (&spec.begin, &spec.find) {
        (&Begin::Index(first), &Find::Range { last, step, .. }) => {
            let first = usize::from(first);
            let end = match usize::try_from(last) {
                Ok(last) => first + last + 1,
                Err(_) if site.is_variadic => return false,
                Err(_) => count,
            };
            let mut keys = (first..end).step_by(step.max(1).into());
            keys.all(|index| site.is_key.get(index) == Some(&true))
        }
        _ => false,
    };
    match command.spec.run {
        _ if command.spec.flags.has(Flags::PUBSUB) => false,
        // RENAME is common in scripts and rarely meets a link, so it relies on the links of the declared keys.
        _ if command.follows_links && !command.spec.flags.has(Flags::MOVES_VALUE) => false,
        Run::Shard(_) | Run::Keys { .. } | Run::Plan(..) => {
            !command.spec.keys.is_empty() && command.spec.keys.iter().all(is_declared)
        }
        // TIME, PING and SELECT, for example.
        Run::Client(_) => command.spec.flags.has(Flags::FAST) && command.spec.keys.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::resp::request::{Caller, OwnedArgs};

    #[test]
    fn a_call_is_confined_if_every_key_of_its_command_is_declared() {
        // K stands for an element of KEYS.
        let confined = |line: &str| {
            let words: Vec<&str> = line.split(' ').filter(|word| *word != "...").collect();
            is_confined_call(&CallSite {
                command: words[0].as_bytes(),
                is_key: &words.iter().map(|word| *word == "K").collect::<Vec<_>>(),
                is_variadic: line.ends_with("..."),
            })
        };
        for line in [
            "get K",
            "hset K ...",
            "mset K v K v",
            "del K K",
            "lmove K K ...",
            "time",
        ] {
            assert!(confined(line), "{line}");
        }
        let others = "get k, get ..., mset K v k v, del K ..., lmove K ..., sort K, publish K K, spublish K K, keys K, \
            zunionstore K 1 K, xread streams K 0, object encoding K, georadius K ..., info, nothing K";
        for line in others.split(", ") {
            assert!(!confined(line), "{line}");
        }
    }

    #[test]
    fn keys_are_counted_before_the_rest() {
        let parsed = |line: &str| {
            let owned: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            let args = owned.args(Caller::default());
            read(&args).map(|request| (request.keys.len(), request.args.len()))
        };
        assert_eq!(parsed("EVAL s 2 a b c"), Ok((2, 1)));
        assert_eq!(parsed("EVAL s 0"), Ok((0, 0)));
        assert_eq!(parsed("EVAL s 1"), Err(ErrorReply::NUMKEYS_TOO_MANY));
        assert_eq!(parsed("EVAL s -1"), Err(ErrorReply::NUMKEYS_NEGATIVE));
        assert_eq!(parsed("EVAL s x"), Err(ErrorReply::NOT_INTEGER));
    }
}
