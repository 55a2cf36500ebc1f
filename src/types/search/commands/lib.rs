//! Search: the `FT.*` commands.
//!
//! This crate uses the dispatch crate and what lies below it, including the values in `../value/`. Start reading at `find.rs`.
//!
//! - `aggregate.rs`: FT.AGGREGATE; `pipeline.rs` runs its plan and `rows.rs` writes its reply
//! - `aliases.rs`: other names for indexes
//! - `config.rs`: FT.CONFIG, the old names of the `search-` directives
//! - `create.rs`: the syntax of FT.CREATE and of fields
//! - `debug.rs`: forced timeouts
//! - `cursor.rs`: WITHCURSOR and FT.CURSOR
//! - `define.rs`: creates, alters and drops indexes
//! - `documents.rs`: the deprecated commands that address documents by key
//! - `equivalent.rs`: merged definitions as the commands that Redis replicas need
//! - `find.rs`: FT.SEARCH; `find_options.rs` has its syntax and `find_reply.rs` its reply
//! - `first_rows.rs`: aggregations that only want their first rows
//! - `hybrid.rs`: FT.HYBRID; `hybrid_options.rs` has its syntax
//! - `info.rs`: FT.INFO; `describe.rs` has its part about the schema
//! - `inspect.rs`: FT._LIST, FT.TAGVALS, FT.SYNDUMP and FT.EXPLAIN
//! - `late_loading.rs`: loads the fields of a cursor's page, if its documents still match
//! - `matching.rs`: what all queries share: opening an index, their options, and evaluation on all shards
//! - `meter.rs`: the time and memory of a query's task
//! - `profile.rs`: FT.PROFILE
//! - `ranking.rs`: ranks the matches of all shards, and then loads one page
//! - `remainder.rs`: the rows of an unsorted cursor after its first page
//! - `restore.rs`: definitions that come from Redis
//! - `sharing.rs`: stamps changes of the catalog, and merges those of other cluster nodes
//! - `spelling.rs`: FT.SPELLCHECK and its dictionaries
//! - `suggestions.rs`: suggestion dictionaries
//! - `distributed/`: keeps the definitions equal on all nodes of a cluster, and answers their queries

mod aggregate;
mod aliases;
mod config;
mod create;
mod cursor;
mod debug;
mod define;
mod describe;
pub mod distributed;
mod documents;
mod equivalent;
mod find;
mod find_options;
mod find_reply;
mod first_rows;
mod hybrid;
mod hybrid_options;
mod info;
mod inspect;
mod late_loading;
mod matching;
mod meter;
mod pipeline;
mod profile;
mod ranking;
mod remainder;
mod restore;
mod rows;
mod sharing;
mod spelling;
mod suggestions;

use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};

pub use define::{
    drop_index, guarded, is_guarded, is_permitted, purge_batch, will_delete_documents,
};
pub use pipeline::memory_limit;
pub use restore::check_definition;
use sharing::MERGE_WORDS;
pub use sharing::{note_flush, purged_by_merge};

/// The declarations of this crate's commands.
pub const COMMANDS: &[Command] = &[
    aggregate::AGGREGATE,
    aliases::ADD,
    aliases::ADD_IF_NEW,
    aliases::DELETE,
    aliases::DELETE_IF_FOUND,
    aliases::LIST,
    aliases::UPDATE,
    config::CONFIG,
    debug::DEBUG,
    cursor::CURSOR,
    define::ALTER,
    define::ALTER_IF_NEW,
    define::CREATE,
    define::CREATE_IF_NEW,
    define::DROP,
    define::DROP_IF_FOUND,
    define::DROPINDEX,
    define::DROPINDEX_IF_FOUND,
    define::SYNUPDATE,
    documents::ADD,
    documents::DEL,
    documents::GET,
    documents::MGET,
    find::SEARCH,
    hybrid::HYBRID,
    info::INFO,
    inspect::EXPLAIN,
    inspect::EXPLAINCLI,
    inspect::LIST,
    inspect::SYNDUMP,
    inspect::TAGVALS,
    profile::PROFILE,
    restore::RESTORE_IF_NEW,
    sharing::MERGE,
    crate::distributed::NODE,
    spelling::DICTADD,
    spelling::DICTDEL,
    spelling::DICTDUMP,
    spelling::SPELLCHECK,
    suggestions::ADD,
    suggestions::DEL,
    suggestions::GET,
    suggestions::LEN,
];

const INDEX: Argument = Argument::string("index");
/// The flags of a command that adds to the catalog.
const GROWS: Flags = Flags::WRITE.and(Flags::DENYOOM);

/// A command of this group without keys.
const fn command(name: &'static str, arity: Arity, flags: Flags, run: Run, docs: Docs) -> Command {
    Command {
        name,
        arity,
        flags: flags.and(Flags::SEARCH),
        acl: Acl::SEARCH,
        docs,
        run,
        ..Command::PLAIN
    }
}

const fn docs(
    since: &'static str,
    complexity: &'static str,
    summary: &'static str,
    arguments: &'static [Argument],
) -> Docs {
    Docs {
        group: Group::Search,
        since,
        complexity,
        summary,
        arguments,
        ..Docs::PLAIN
    }
}

/// The idempotent form in which a command is propagated.
const fn propagated(name: &'static str, original: Command, run: Run) -> Command {
    let docs = Docs {
        summary: "An idempotent form for replicas and the AOF.",
        ..original.docs
    };
    Command {
        name,
        flags: original.flags.and(Flags::SYSTEM),
        run,
        docs,
        ..original
    }
}
