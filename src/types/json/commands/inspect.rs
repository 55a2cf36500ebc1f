//! The commands that describe values: JSON.TYPE, JSON.ARRLEN, JSON.OBJLEN, JSON.OBJKEYS, JSON.STRLEN and JSON.DEBUG.

use super::access::{
    self, BY_PATH, BY_PATH_AND_VALUE, KEY, PATH, PathArgument, READS, text, wrong_arity,
};
use super::long;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Begin, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_json::{Content, Json, Number, error_texts};
use slotwise_shard::job::{Handled, long};
use slotwise_shard::{Shard, Shards};

pub(super) const TYPE: Command = Command {
    name: "JSON.TYPE",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH,
        summary: "Returns the types of the values at a path.",
        arguments: &[KEY, PATH.optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(type_of)),
    ..Command::PLAIN
};

pub(super) const ARRLEN: Command = Command {
    name: "JSON.ARRLEN",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH,
        summary: "Returns the lengths of the arrays at a path.",
        arguments: &[KEY, PATH.optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(arrlen)),
    ..Command::PLAIN
};

pub(super) const OBJLEN: Command = Command {
    name: "JSON.OBJLEN",
    docs: Docs {
        summary: "Returns the number of members of the objects at a path.",
        ..ARRLEN.docs
    },
    run: Run::Shard(long!(objlen)),
    ..ARRLEN
};

pub(super) const OBJKEYS: Command = Command {
    name: "JSON.OBJKEYS",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Returns the member names of the objects at a path.",
        arguments: &[KEY, PATH.optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(objkeys)),
    ..Command::PLAIN
};

pub(super) const STRLEN: Command = Command {
    name: "JSON.STRLEN",
    docs: Docs {
        complexity: BY_PATH_AND_VALUE,
        summary: "Returns the lengths in bytes of the strings at a path.",
        ..ARRLEN.docs
    },
    run: Run::Shard(long!(strlen)),
    ..ARRLEN
};

pub(super) const DEBUG: Command = Command {
    name: "JSON.DEBUG",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::NO_MANDATORY_KEYS),
    acl: Acl::JSON,
    keys: &[KeySpec {
        begin: Begin::Computed {
            place: debug_key,
            word: "MEMORY",
            from: 1,
        },
        ..KeySpec::one(2, Access::RO)
    }],
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Reports the memory of the values at a path.",
        arguments: &[Argument::one_of(
            "subcommand",
            &[
                Argument::block("memory", &[KEY, PATH.optional()]).token("MEMORY"),
                Argument::word("help", "HELP"),
            ],
        )],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(debug)),
    ..Command::PLAIN
};

/// In RESP3, the reply is wrapped in one more array.
fn type_of(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let path = PathArgument::lenient(args, 2);
    let root = access::read_for_reply(shard, args, reply)?;
    if reply.is_resp3() {
        reply.array(1);
    }
    let Some(root) = root else {
        reply.null();
        return Ok(None);
    };
    long::read(root, args, reply, move |root, _, reply, budget| {
        if path.is_legacy {
            match path.select_or_none(root, budget)?.as_deref() {
                Some([first, ..]) => reply.bulk(type_name(*first)),
                _ => reply.null(),
            }
            return Ok(());
        }
        let matches = path.get()?.select(root, budget)?;
        reply.array(matches.len());
        matches
            .iter()
            .for_each(|value| reply.bulk(type_name(*value)));
        Ok(())
    })
}

fn type_name(value: Json<'_>) -> &'static [u8] {
    match value.content() {
        Content::Null => b"null",
        Content::Bool(_) => b"boolean",
        Content::Number(Number::Float(_)) => b"number",
        Content::Number(_) => b"integer",
        Content::String(_) => b"string",
        Content::Array => b"array",
        Content::Object => b"object",
    }
}

/// A command that describes the values of one type. They differ in their errors.
struct Inspection {
    has_type: fn(Json<'_>) -> bool,
    describe: fn(&mut Reply<'_>, Json<'_>),
    /// `describe` reads the whole value.
    is_linear: bool,
    /// The error for a missing key, unless the path is a legacy path.
    no_key: ErrorReply,
    /// A legacy path that is invalid or matches nothing gives null, not an error.
    is_lenient: bool,
    /// The error for a legacy path that matches another type.
    wrong_type: ErrorReply,
}

impl Inspection {
    fn run(self, shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
        let path = PathArgument::lenient(args, 2);
        let Some(root) = access::read_for_reply(shard, args, reply)? else {
            return path
                .is_legacy
                .then(|| reply.null())
                .map(|()| None)
                .ok_or(self.no_key);
        };
        long::read(root, args, reply, move |root, _, reply, budget| {
            let mut matches = match path.is_legacy && self.is_lenient {
                true => path.select_or_none(root, budget)?.unwrap_or_default(),
                false => path.get()?.select(root, budget)?,
            };
            if path.is_legacy {
                matches.truncate(1);
                if self.is_linear {
                    budget.charge_copying(&matches)?;
                }
                match matches.first() {
                    Some(value) if (self.has_type)(*value) => (self.describe)(reply, *value),
                    Some(_) => return Err(self.wrong_type.clone()),
                    None if self.is_lenient => reply.null(),
                    None => return Err(error_texts::JSON_NO_PATH),
                }
                return Ok(());
            }
            if self.is_linear {
                let typed = matches.iter().filter(|value| (self.has_type)(**value));
                budget.charge_reading(typed)?;
            }
            reply.array(matches.len());
            for value in matches {
                match (self.has_type)(value) {
                    true => (self.describe)(reply, value),
                    false => reply.null(),
                }
            }
            Ok(())
        })
    }
}

fn arrlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let inspection = Inspection {
        has_type: |value| value.is_array(),
        describe: |reply, array| reply.count(array.len()),
        is_linear: false,
        no_key: error_texts::JSON_NO_KEY,
        is_lenient: false,
        wrong_type: error_texts::JSON_NO_ARRAY,
    };
    inspection.run(shard, args, reply)
}

fn objlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let inspection = Inspection {
        has_type: |value| value.is_object(),
        describe: |reply, object| reply.count(object.len()),
        is_linear: false,
        no_key: error_texts::JSON_NO_OBJECT,
        is_lenient: true,
        wrong_type: error_texts::JSON_EXPECTED_OBJECT,
    };
    inspection.run(shard, args, reply)
}

fn objkeys(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let inspection = Inspection {
        has_type: |value| value.is_object(),
        describe: |reply, object| {
            reply.array(object.len());
            object
                .children()
                .for_each(|(name, _)| reply.bulk(&name.decode()));
        },
        is_linear: true,
        no_key: error_texts::JSON_NO_KEY,
        is_lenient: true,
        wrong_type: error_texts::JSON_NO_OBJECT,
    };
    inspection.run(shard, args, reply)
}

fn strlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let inspection = Inspection {
        has_type: |value| value.is_string(),
        describe: |reply, string| reply.count(string.as_string().map_or(0, |it| it.decoded_len())),
        is_linear: true,
        no_key: error_texts::JSON_NO_KEY,
        is_lenient: false,
        wrong_type: error_texts::JSON_EXPECTED_STRING,
    };
    inspection.run(shard, args, reply)
}

fn debug_key(args: &Args<'_>) -> Option<usize> {
    (args.len() > 2 && args.is(1, "MEMORY")).then_some(2)
}

fn debug(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    if let Some(at) = debug_key(args) {
        return debug_memory(shards.of(&args.key(at)), args, reply);
    }
    match text(args, 1)?.to_ascii_uppercase().as_str() {
        "MEMORY" => Err(wrong_arity(args)),
        "HELP" => {
            reply.array(2);
            reply.bulk(b"MEMORY <key> [path] - bytes that the values at the path take");
            reply.bulk(b"HELP                - prints this help");
            Ok(None)
        }
        _ => Err(error_texts::JSON_DEBUG_SUBCOMMAND),
    }
}

fn debug_memory(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let path = PathArgument::lenient(args, 3);
    let Some(root) = access::read(shard, args, &args.key(2))? else {
        match path.is_legacy {
            true => reply.integer(0),
            false => reply.array(0),
        }
        return Ok(None);
    };
    long::read(root, args, reply, move |root, _, reply, budget| {
        let matches = path.get()?.select(root, budget)?;
        if path.is_legacy {
            reply.count(
                matches
                    .first()
                    .ok_or(error_texts::JSON_NO_PATH)?
                    .allocated(),
            );
            return Ok(());
        }
        budget.charge_reading(&matches)?;
        reply.array(matches.len());
        matches
            .iter()
            .for_each(|value| reply.count(value.allocated()));
        Ok(())
    })
}
