//! The errors of search indexes and FT.SEARCH. As in Redis 8.8, most begin with a code of their own.

mod aggregate;
mod suggestion;

pub use aggregate::*;
pub use suggestion::*;

use std::fmt::Display;

use slotwise_foundation::resp::ErrorReply;

slotwise_foundation::error_texts! {
    /// FT.CREATE with a name that is taken.
    INDEX_EXISTS = "SEARCH_INDEX_EXISTS Index already exists";
    /// FT.CREATE in another database than 0.
    INDEX_DATABASE = "ERR Cannot create index on db != 0";
    /// The user may not access all keys under the prefixes of an index.
    INDEX_DENIED = "NOPERM User does not have the required permissions to query the index";
    /// A query has yielded, and its index is gone.
    INDEX_DROPPED = "SEARCH_INDEX_DROPPED_BG The index was dropped or rebuilt while the query was running";
    /// The nodes of a cluster have parsed a query into different terms.
    QUERY_TERMS_DIFFER = "TRYAGAIN The cluster nodes read this query differently. If they run different versions, finish the upgrade";
    /// A command that cannot wait needs an index that is being rebuilt.
    INDEX_LOADING = "LOADING The index is being rebuilt, and this command cannot wait for it";
    /// A rebuild has paused.
    INDEX_LACKS_MEMORY = "OOM The index cannot be rebuilt within 'maxmemory'. Raise the limit, delete keys, or drop an index without DD";
    /// A query under `search-on-oom fail`.
    SEARCH_OUT_OF_MEMORY = "SEARCH_OUT_OF_MEMORY Not enough memory available to execute the query";
    /// A long query whose client has closed the connection, or its sending side.
    QUERY_ABANDONED = "ERR The query was canceled because the client closed its side of the connection";
    /// An index over several slots, on a cluster node that lacks some.
    INDEX_LACKS_SLOTS = "ERR This cluster node serves only some hash slots, and the cluster has unassigned slots or a Redis, Valkey or older Slotwise node with slots, so the name and all prefixes of an index must contain the same hash tag";
    /// FT.ALIASADD with a name that is taken.
    ALIAS_EXISTS = "SEARCH_INDEX_EXISTS Alias already exists";
    /// An alias with the name of an index.
    ALIAS_IS_INDEX = "SEARCH_ALIAS_CONFLICT Alias conflicts with an existing index name";
    /// FT.ALIASDEL of an unknown alias.
    NO_SUCH_ALIAS = "ERR Alias does not exist";
    /// An alias for something that is not an index.
    ALIAS_TARGET = "SEARCH_INDEX_NOT_FOUND Unknown index name (or name is an alias itself)";
    /// A query has timed out under `search-on-timeout fail`, or its reply cannot carry a warning.
    SEARCH_TIMEOUT = "SEARCH_TIMEOUT Timeout limit was reached";
    /// FT.TAGVALS of an unknown field.
    TAGVALS_NO_FIELD = "SEARCH_ATTR_BAD No such field";
    /// FT.TAGVALS of another type of field.
    TAGVALS_NOT_TAG = "SEARCH_ATTR_BAD Not a tag field";
    /// FT.ADD of an existing key without REPLACE.
    DOCUMENT_EXISTS = "ERR Document already exists";
    /// FT.ADD of a new key with NOCREATE.
    NO_SUCH_DOCUMENT = "ERR Document does not exist";
    /// Any other use of _FT.DEBUG.
    SEARCH_DEBUG = "ERR _FT.DEBUG only supports FT.SEARCH followed by TIMEOUT_AFTER_N 0 DEBUG_PARAMS_COUNT 2";
    /// FT.CONFIG SET of an unknown option.
    SEARCH_OPTION = "SEARCH_OPTION_INVALID Invalid option";
}

/// An error of search with its code.
pub fn search(code: &str, message: impl Display) -> ErrorReply {
    ErrorReply::text(format!("{code} {message}"))
}

/// An invalid argument of a search command.
pub fn search_argument(message: impl Display) -> ErrorReply {
    search("SEARCH_PARSE_ARGS", message)
}

/// A request exceeds a limit of search.
pub fn search_limit(message: impl Display) -> ErrorReply {
    search("SEARCH_LIMIT_OVER", message)
}

/// There is no index or alias of this name.
pub fn no_such_index(name: &[u8]) -> ErrorReply {
    search(
        "SEARCH_INDEX_NOT_FOUND",
        format_args!("Index not found: {}", ErrorReply::excerpt(name)),
    )
}

/// An option names a field that the index does not have.
pub fn no_such_property(name: &[u8]) -> ErrorReply {
    search(
        "SEARCH_PROP_NOT_FOUND",
        format_args!(
            "Property `{}` not loaded nor in schema",
            ErrorReply::excerpt(name)
        ),
    )
}
