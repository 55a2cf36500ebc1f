//! What all JSON commands share: parts of their declarations, their arguments, and access to the key.

use super::long;
use slotwise_dispatch::spec::{Access, Argument, KeySpec};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_json::{
    Budget, Document, Editor, Json, JsonError, Matches, Path, UpdateLimits, Updated, error_texts,
};
use slotwise_shard::job::Handled;
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::Downcast;

pub(super) type Outcome = Result<(), ErrorReply>;

pub(super) const READS: &[KeySpec] = &[KeySpec::one(1, Access::RO.and(Access::ACCESS))];
pub(super) const UPDATES: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::UPDATE))];
pub(super) const READS_AND_UPDATES: &[KeySpec] = &[KeySpec::one(
    1,
    Access::RW.and(Access::ACCESS).and(Access::UPDATE),
)];

pub(super) const KEY: Argument = Argument::key("key");
pub(super) const PATH: Argument = Argument::string("path");
pub(super) const VALUE: Argument = Argument::string("json");

/// The complexity of a command whose work for each match is small.
pub(super) const BY_PATH: &str =
    "O(log N) for a path of names and indexes, otherwise O(N), where N is the size of the document";
/// The complexity of a command that also reads or writes whole values.
pub(super) const BY_PATH_AND_VALUE: &str = "O(M+log N) for a path of names and indexes, otherwise O(M+N), where M is the size of the values and N that of the document";

/// The error for missing or surplus arguments that the declared arity allows.
pub(super) fn wrong_arity(args: &Args<'_>) -> ErrorReply {
    ErrorReply::wrong_arity(&String::from_utf8_lossy(args.get(0)).to_ascii_lowercase())
}

/// An argument that must be present, and UTF-8.
#[inline]
pub(super) fn text<'a>(args: &Args<'a>, at: usize) -> Result<&'a str, ErrorReply> {
    let bytes = args.opt(at).ok_or_else(|| wrong_arity(args))?;
    str::from_utf8(bytes).map_err(|_| error_texts::JSON_NOT_UTF8)
}

pub(super) fn integer(args: &Args<'_>, at: usize) -> Result<i64, ErrorReply> {
    parse_i64(args.get(at)).ok_or(error_texts::JSON_NOT_INTEGER)
}

/// A path argument. An invalid path is only reported when there is a document to apply it to.
pub(super) struct PathArgument {
    pub is_legacy: bool,
    parsed: Result<Path, JsonError>,
}

impl PathArgument {
    #[inline]
    pub fn new(text: &str) -> Self {
        PathArgument {
            is_legacy: Path::is_legacy_text(text),
            parsed: Path::parse(text),
        }
    }

    #[inline]
    pub fn at(args: &Args<'_>, at: usize) -> Result<Self, ErrorReply> {
        text(args, at).map(PathArgument::new)
    }

    /// The legacy root if the argument is missing.
    pub fn optional(args: &Args<'_>, at: usize) -> Result<Self, ErrorReply> {
        match at < args.len() {
            true => PathArgument::at(args, at),
            false => Ok(PathArgument::new(".")),
        }
    }

    /// The same also if it is not UTF-8, as most read commands of Redis have it.
    pub fn lenient(args: &Args<'_>, at: usize) -> Self {
        let text = args.opt(at).and_then(|bytes| str::from_utf8(bytes).ok());
        PathArgument::new(text.unwrap_or("."))
    }

    #[inline]
    pub fn get(&self) -> Result<&Path, JsonError> {
        self.parsed.as_ref().map_err(JsonError::clone)
    }

    #[inline]
    pub fn is_root(&self) -> bool {
        self.parsed.as_ref().is_ok_and(Path::is_root)
    }

    /// The matches, for the replies in which Redis takes an invalid path to match nothing.
    pub fn select_or_none<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
    ) -> Result<Option<Matches<'a>>, JsonError> {
        match self.get() {
            Err(JsonError::Path { .. }) => Ok(None),
            path => path?.select(root, budget).map(Some),
        }
    }
}

/// The root of a key's document, for a read command.
#[inline]
pub(super) fn read<'s>(
    shard: &'s mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
) -> Result<Option<Json<'s>>, ErrorReply> {
    match shard.read_as::<Document>(&args.caller, key) {
        Ok(document) => Ok(document.map(Document::root)),
        Err(_) => Err(error_texts::JSON_WRONG_TYPE),
    }
}

/// A key's document, for the checks of a write command. It does not count as an access.
pub(super) fn peek<'s>(
    shard: &'s mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
) -> Result<Option<&'s Document>, ErrorReply> {
    let document = shard.peek(args.db(), key).map(|entry| {
        let document = entry.boxed().and_then(Document::of);
        document.ok_or(error_texts::JSON_WRONG_TYPE)
    });
    document.transpose()
}

#[inline]
pub(super) fn limits(shard: &Shard) -> UpdateLimits {
    UpdateLimits {
        bytes_max: shard
            .value_budget()
            .left()
            .min(shard.string_bytes_max() as usize),
        is_replayed: shard.replaying,
    }
}

/// Runs an operation on a key's document, and reports a change as `event`. `then` gets the result and whether there was a change;
/// `None` if there is no such key.
#[inline]
pub(super) fn try_update<T: Send + 'static>(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    event: &'static str,
    operation: impl Fn(&mut Editor<'_>, &mut Reply<'_>) -> Result<T, ErrorReply> + Send + 'static,
    then: impl FnOnce(&mut Shard, &Args<'_>, &mut Reply<'_>, Option<(T, bool)>) -> Outcome
    + Send
    + 'static,
) -> Handled {
    const SIZE_SAMPLES: usize = 16;
    let (key, limits, allowance) = (
        args.key(1),
        limits(shard),
        shard.config.in_flight_allowance(),
    );
    let Some(document) = shard
        .write_as::<Document>(&args.caller, &key)
        .or(Err(error_texts::JSON_WRONG_TYPE))?
    else {
        return then(shard, args, reply, None).map(|()| None);
    };
    let (mut is_attempt, start) = (
        args.caller.waits && long::is_large(document.root()),
        reply.written(),
    );
    let updated = loop {
        let updated = document.update(limits, |editor| match is_attempt {
            true => editor.attempt(|editor| operation(editor, reply)),
            false => Some(operation(editor, reply)),
        });
        if updated.result.is_some() {
            break updated;
        }
        reply.buffer().truncate(start);
        if document.allocated(SIZE_SAMPLES) <= allowance {
            return Ok(Some(long::update(limits, event, operation, then)));
        }
        is_attempt = false; // a copy would not fit, however long the request waited
    };
    let is_changed = updated.is_changed;
    let result = finish(shard, args, &key, event, updated).transpose()?;
    then(shard, args, reply, result.map(|it| (it, is_changed))).map(|()| None)
}

/// Like [`try_update`], for a key that must exist and an operation that writes the whole reply.
#[inline]
pub(super) fn update(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    event: &'static str,
    operation: impl Fn(&mut Editor<'_>, &mut Reply<'_>) -> Outcome + Send + 'static,
) -> Handled {
    try_update(shard, args, reply, event, operation, |_, _, _, updated| {
        updated.map(drop).ok_or(error_texts::JSON_NO_KEY)
    })
}

/// Frees what an update has removed, and reports its change.
#[inline]
pub(super) fn finish<T>(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    event: &'static str,
    updated: Updated<T>,
) -> T {
    if let Some(removed) = updated.removed {
        shard.discard(Box::new(removed.into_value()));
    }
    if updated.is_changed {
        shard.changed(args.db(), key, Class::Module, event);
    }
    updated.result
}

/// Like [`read`] for the key of a request that returns parts of its document. Paths can repeat those, so the reply gets the request's
/// budget, in addition to what the whole document takes.
#[inline]
pub(super) fn read_for_reply<'a>(
    shard: &'a mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Option<Json<'a>>, ErrorReply> {
    /// The most bytes of RESP for one byte of compact JSON.
    const EXPANSION_MAX: usize = 4;
    let mut budget = shard.reply_budget();
    let root = read(shard, args, &args.key(1))?;
    budget.release(root.map_or(0, |it| EXPANSION_MAX * it.text_len()));
    reply.set_budget(budget);
    Ok(root)
}
