//! The error texts that a client can read. They are kept apart from the code, because clients match on them byte for byte.
//!
//! The texts are Redis's. This file has the general ones, and `error/` has a file for each command group. Each module type has its
//! texts in its own `error_texts` module. Other modules return an `ErrorReply` and never format client text.

/// Declares the fixed texts of a module type as constants, with a test of their form.
#[macro_export]
macro_rules! error_texts {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        $($(#[$doc])* pub const $name: $crate::resp::ErrorReply = $crate::resp::ErrorReply::fixed($text);)*

        #[test]
        fn every_fixed_text_is_one_line_that_opens_with_a_code() {
            $(assert!($name.is_well_formed(), "{}", $text);)*
        }
    };
}

/// Declares the fixed texts of a file, with a test of their form.
macro_rules! texts {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        impl ErrorReply {
            $($(#[$doc])* pub const $name: ErrorReply = ErrorReply(std::borrow::Cow::Borrowed($text.as_bytes()));)*
        }

        #[test]
        fn every_fixed_text_is_one_line_that_opens_with_a_code() {
            $(assert!(ErrorReply::$name.is_well_formed(), "{}", $text);)*
        }
    };
}

mod acl;
mod backup;
mod bitmap;
mod cluster;
mod geo;
mod group;
mod group_users;
mod hash;
mod hotkeys;
mod hyperloglog;
mod lossless;
mod migration;
mod producers;
mod rebalance;
mod replconf;
mod replication;
mod scripting;
mod sentinel;
mod sorted_set;
mod stream;

use std::borrow::Cow;

use crate::base::budget::OverBudget;

/// The bytes of a name or argument that an error repeats.
const EXCERPT_MAX: usize = 128;

/// An error for the client: the line after `-`, without line ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply(Cow<'static, [u8]>);

impl From<OverBudget> for ErrorReply {
    fn from(_: OverBudget) -> Self {
        ErrorReply::OVER_BUDGET
    }
}

texts! {
    /// An option is misplaced or unknown.
    SYNTAX = "ERR syntax error";
    /// The key holds another type.
    WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value";
    /// A number that must be a 64-bit integer is not.
    NOT_INTEGER = "ERR value is not an integer or out of range";
    /// A number that must be a float is not.
    NOT_FLOAT = "ERR value is not a valid float";
    /// A number that must not be negative is.
    NOT_POSITIVE = "ERR value is out of range, must be positive";
    /// HRANDFIELD WITHVALUES and friends with a count whose double is past 64 bits.
    OUT_OF_RANGE = "ERR value is out of range";
    /// HINCRBYFLOAT by infinity.
    FLOAT_NOT_FINITE = "ERR value is NaN or Infinity";
    /// INCR and friends past 64 bits.
    OVERFLOW = "ERR increment or decrement would overflow";
    /// INCRBYFLOAT to NaN or infinity.
    NAN_OR_INFINITY = "ERR increment would produce NaN or Infinity";
    /// DECRBY of the smallest integer.
    DECREMENT_OVERFLOW = "ERR decrement would overflow";
    /// A value would pass `proto-max-bulk-len`.
    STRING_TOO_LONG = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";
    /// A reply or a temporary result does not fit the request's budget.
    OVER_BUDGET = "OOM the request needs more memory than 'request-memory-limit' allows. Ask for less data, or raise the limit.";
    /// The replies of a whole transaction or pipeline would endanger the process.
    REPLIES_OVER_BUDGET = "OOM the replies to this transaction or pipeline would not fit into the available memory. Ask for less data at once.";
    /// A write would expand a value beyond its budget.
    VALUE_OVER_BUDGET = "OOM the value would be too large for 'maxmemory' or the available memory. Store less in this key, or raise the limit.";
    /// SETRANGE with a negative offset, and others.
    OFFSET_OUT_OF_RANGE = "ERR offset is out of range";
    /// The key must exist and does not.
    NO_SUCH_KEY = "ERR no such key";
    /// SELECT and friends past `databases`.
    DB_OUT_OF_RANGE = "ERR DB index is out of range";
    /// SWAPDB, first argument.
    INVALID_FIRST_DB = "ERR invalid first DB index";
    /// SWAPDB, second argument.
    INVALID_SECOND_DB = "ERR invalid second DB index";
    /// LSET, LINSERT past the end.
    INDEX_OUT_OF_RANGE = "ERR index out of range";
    /// RESTORE onto a key that is there.
    BUSY_KEY = "BUSYKEY Target key name already exists.";
    /// RESTORE and FUNCTION RESTORE of a damaged or newer payload.
    DUMP_FOOTER = "ERR DUMP payload version or checksum are wrong";
    /// RESTORE of a payload that holds no value.
    BAD_DATA_FORMAT = "ERR Bad data format";
    /// DEBUG LOADAOF without files, or with files that cannot be read.
    LOADAOF_FAILED = "ERR Error trying to load the AOF files, check server logs.";
    /// BGREWRITEAOF while one is under way.
    REWRITE_UNDER_WAY = "ERR Background append only file rewriting already in progress";
    /// Writing while snapshots cannot be written.
    MISCONF_SNAPSHOT = "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may modify the data set are disabled, because this instance is configured to report errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB error.";
    /// Writing while too much waits for a slow disk.
    MISCONF_SLOW_DISK = "MISCONF The disk is slow: more than aof-buffer-limit bytes wait to be written to the append-only file. Commands that may modify the data set are refused until it has caught up.";
    /// SAVE that failed: the whole line. The log says why.
    FAILED = "ERR";
    /// BGSAVE and SAVE while a snapshot is being written.
    SAVING = "ERR Background save already in progress";
    /// BGSAVE while the append-only files are rewritten or a replica gets its copy.
    OTHER_SAVE = "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE whenever possible.";
    /// DEBUG RELOAD with other words.
    DEBUG_RELOAD = "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.";
    /// DEBUG RELOAD of a damaged file.
    DEBUG_RELOAD_FAILED = "ERR Error trying to load the RDB dump, check server logs.";
    /// RESTORE with a negative time.
    RESTORE_TTL = "ERR Invalid TTL value, must be >= 0";
    /// RESTORE IDLETIME.
    RESTORE_IDLETIME = "ERR Invalid IDLETIME value, must be >= 0";
    /// RESTORE FREQ.
    RESTORE_FREQ = "ERR Invalid FREQ value, must be >= 0 and <= 255";
    /// COPY and MOVE onto itself.
    SAME_OBJECT = "ERR source and destination objects are the same";
    /// SCAN with a cursor that is no number.
    INVALID_CURSOR = "ERR invalid cursor";
    /// HINCRBY on a field that is no integer.
    HASH_NOT_INTEGER = "ERR hash value is not an integer";
    /// HINCRBYFLOAT on a field that is no float.
    HASH_NOT_FLOAT = "ERR hash value is not a float";
    /// NOVALUES of a scan over anything but a hash.
    SCAN_NOVALUES = "ERR NOVALUES option can only be used in HSCAN";
    /// IFDEQ and IFDNE with what is no digest.
    DIGEST_DIGITS = "ERR must be exactly 16 hexadecimal characters";
    /// DELEX with a condition, of a list for example.
    DELEX_TYPE = "ERR Key should be of string type if conditions are specified";
    /// DELEX with a condition that it does not know.
    DELEX_CONDITION = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
    /// MSETEX with a number of keys that is none ...
    MSETEX_NUMBER = "ERR invalid numkeys value";
    /// ... or with fewer pairs.
    MSETEX_PAIRS = "ERR wrong number of key-value pairs";
    /// INCREX by infinity ...
    INCREMENT_INFINITE = "ERR BYFLOAT increment cannot be Infinity";
    /// ... from infinity ...
    VALUE_INFINITE = "ERR value cannot be Infinity";
    /// ... between bounds that leave no number ...
    BOUNDS_CROSSED = "ERR LBOUND can't be greater than UBOUND";
    /// ... to a bound further away than 64 bits ...
    APPLIED_OVERFLOW = "ERR applied increment would overflow";
    /// ... or than a long double ...
    APPLIED_INFINITE = "ERR applied increment would be Infinity";
    /// ... or with ENX and no expiry.
    ENX_NEEDS_EXPIRY = "ERR ENX flag requires an expiration";
    /// SINTERCARD and friends.
    LIMIT_NEGATIVE = "ERR LIMIT can't be negative";
    /// SINTERCARD, ZUNION, LMPOP: numkeys.
    NUMKEYS_NOT_POSITIVE = "ERR numkeys should be greater than 0";
    /// More keys announced than given.
    NUMKEYS_TOO_MANY = "ERR Number of keys can't be greater than number of args";
    /// GETKEYS on a command that has none.
    NO_KEY_ARGUMENTS = "ERR The command has no key arguments";
    /// GETKEYS on an unknown command.
    INVALID_COMMAND = "ERR Invalid command specified";
    /// GETKEYS with arguments that do not fit.
    INVALID_ARITY_FOR_COMMAND = "ERR Invalid number of arguments specified for command";
    /// GETKEYS where the keys cannot be found.
    INVALID_ARGUMENTS = "ERR Invalid arguments specified for command";
    /// AUTH without a password being set.
    AUTH_NO_PASSWORD = "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?";
    /// AUTH refused.
    WRONG_PASS = "WRONGPASS invalid username-password pair or user is disabled.";
    /// Anything before AUTH.
    NO_AUTH = "NOAUTH Authentication required.";
    /// ACL SETUSER with a name that would break a line of ACL LIST.
    USER_NAME_CHARACTERS = "ERR Usernames can't contain spaces or null characters";
    /// ACL DELUSER default.
    DEFAULT_USER_STAYS = "ERR The 'default' user cannot be removed";
    /// ACL LOAD and SAVE without `aclfile`.
    NO_ACL_FILE = "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in order to store users in the Redis configuration.";
    /// ACL SAVE that the file system refused.
    ACL_SAVE_FAILED = "ERR There was an error trying to save the ACLs. Please check the server logs for more information";
    /// ACL GENPASS out of bounds.
    GENPASS_BITS = "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096";
    /// A key that the user may not use.
    NO_KEY_PERMISSION = "NOPERM No permissions to access a key";
    /// A channel that the user may not use.
    NO_CHANNEL_PERMISSION = "NOPERM No permissions to access a channel";
    /// EXEC of a command that the user may no longer run.
    EXEC_NO_COMMAND_PERMISSION = "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: no permission to execute the command or subcommand";
    /// EXEC of a command with a key that the user may no longer use.
    EXEC_NO_KEY_PERMISSION = "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: no permission to touch the specified keys";
    /// EXEC of a command with a channel that the user may no longer use.
    EXEC_NO_CHANNEL_PERMISSION = "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: no permission to access one of the channels used as argument to the command";
    /// SORT GET without the right to read every key.
    SORT_GET_DENIED = "ERR GET option of SORT denied due to insufficient ACL permissions.";
    /// MODULE LOAD and its kin while `enable-module-command` does not let this client.
    MODULE_NOT_ALLOWED = "ERR MODULE command not allowed. If the enable-module-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.";
    /// MODULE UNLOAD of a built-in module.
    MODULE_HAS_TYPES = "ERR Error unloading module: the module exports one or more module-side data types, can't unload";
    /// MODULE UNLOAD.
    NO_SUCH_MODULE = "ERR Error unloading module: no such module with that name";
    /// HELLO before AUTH.
    HELLO_NO_AUTH = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
    /// HELLO with a version other than 2 and 3.
    NO_PROTO = "NOPROTO unsupported protocol version";
    /// HELLO with a version that is no number.
    PROTO_NOT_INTEGER = "ERR Protocol version is not an integer or out of range";
    /// MULTI inside MULTI.
    NESTED_MULTI = "ERR MULTI calls can not be nested";
    /// EXEC without MULTI.
    EXEC_WITHOUT_MULTI = "ERR EXEC without MULTI";
    /// DISCARD without MULTI.
    DISCARD_WITHOUT_MULTI = "ERR DISCARD without MULTI";
    /// WATCH inside MULTI.
    WATCH_IN_MULTI = "ERR WATCH inside MULTI is not allowed";
    /// EXEC after a refused command.
    EXEC_ABORT = "EXECABORT Transaction discarded because of previous errors.";
    /// EXEC with arguments.
    EXEC_WITH_ARGUMENTS =
        "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    /// CLIENT TRACKING with two clients to redirect to.
    TRACKING_REDIRECT_TWICE = "ERR A client can only redirect to a single other client";
    /// CLIENT TRACKING with a client to redirect to that is not there.
    TRACKING_REDIRECT_MISSING = "ERR The client ID you want redirect to does not exist";
    /// CLIENT TRACKING with PREFIX alone.
    TRACKING_PREFIX_WITHOUT_BCAST = "ERR PREFIX option requires BCAST mode to be enabled";
    /// CLIENT TRACKING that would change between BCAST and not.
    TRACKING_SWITCH_BCAST = "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.";
    /// CLIENT TRACKING with BCAST and an option that it excludes.
    TRACKING_OPT_WITH_BCAST = "ERR OPTIN and OPTOUT are not compatible with BCAST";
    /// CLIENT TRACKING with two options that exclude each other.
    TRACKING_OPTIN_OPTOUT = "ERR You can't specify both OPTIN mode and OPTOUT mode";
    /// CLIENT TRACKING that would change between OPTIN and OPTOUT.
    TRACKING_SWITCH_OPT = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.";
    /// CLIENT CACHING by a client that tracks nothing.
    CACHING_WITHOUT_TRACKING = "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled";
    /// CLIENT CACHING YES without OPTIN.
    CACHING_YES_WITHOUT_OPTIN = "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.";
    /// CLIENT CACHING NO without OPTOUT.
    CACHING_NO_WITHOUT_OPTOUT = "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.";
    /// A command that may not be queued.
    NOT_IN_MULTI = "ERR Command not allowed inside a transaction";
    /// Memory is used up and the command would use more.
    OUT_OF_MEMORY = "OOM command not allowed when used memory > 'maxmemory'.";
    /// CLIENT UNBLOCK ERROR, read by the client that was blocked.
    UNBLOCKED = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
    /// MIGRATE with a key and KEYS.
    MIGRATE_KEY_AND_KEYS = "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string";
    /// MIGRATE cannot reach the other server.
    MIGRATE_CONNECT = "IOERR error or timeout connecting to the client";
    /// MIGRATE cannot send.
    MIGRATE_WRITE = "IOERR error or timeout writing to target instance";
    /// MIGRATE is not answered.
    MIGRATE_READ = "IOERR error or timeout reading to target instance";
    /// Loading the dataset.
    LOADING = "LOADING Redis is loading the dataset in memory";
    /// A write on a replica.
    READONLY = "READONLY You can't write against a read only replica.";
    /// A replica has lost its primary.
    MASTERDOWN = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
    /// A read on an empty replica that has not synced.
    NOT_SYNCED = "MASTERDOWN This replica has no data until its full sync completes. Read from the primary, or try again later.";
    /// Read by clients that were blocked when the server became a replica.
    UNBLOCKED_BY_ROLE = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
    /// REPLICAOF with something that is no port.
    INVALID_PRIMARY_PORT = "ERR Invalid master port";
    /// REPLICAOF while a failover is under way.
    REPLICAOF_IN_FAILOVER = "ERR REPLICAOF not allowed while failing over.";
    /// EXPIRE with NX and another.
    EXPIRE_NX = "ERR NX and XX, GT or LT options at the same time are not compatible";
    /// EXPIRE with GT and LT.
    EXPIRE_GT_LT = "ERR GT and LT options at the same time are not compatible";
    /// LCS with LEN and IDX.
    LCS_LEN_IDX = "ERR If you want both the length and indexes, please just use IDX.";
    /// LCS on something other than strings.
    LCS_TYPE = "ERR The specified keys must contain string values";
    /// LCS past memory bounds.
    LCS_TOO_LONG = "ERR String too long for LCS";
    /// LCS whose table would pass `proto-max-bulk-len`.
    LCS_NO_MEMORY = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
    /// EVAL and friends with a negative number of keys.
    NUMKEYS_NEGATIVE = "ERR Number of keys can't be negative";
    /// LPOS with RANK 0.
    LPOS_RANK_ZERO = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list";
    /// LPOS with a negative COUNT.
    COUNT_NEGATIVE = "ERR COUNT can't be negative";
    /// LPOS with a negative MAXLEN.
    MAXLEN_NEGATIVE = "ERR MAXLEN can't be negative";
    /// LMPOP and friends with COUNT 0.
    COUNT_NOT_POSITIVE = "ERR count should be greater than 0";
    /// CLIENT SETNAME with a space.
    CLIENT_NAME_CHARACTERS = "ERR Client names cannot contain spaces, newlines or special characters.";
    /// OBJECT IDLETIME under an LFU policy.
    LFU_NO_IDLE = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.";
    /// CLIENT KILL and others on an unknown address.
    NO_SUCH_CLIENT = "ERR No such client";
    /// CLIENT ids must be positive.
    INVALID_CLIENT_ID = "ERR Invalid client ID";
    /// CLIENT PAUSE's time-out.
    TIMEOUT_NOT_INTEGER = "ERR timeout is not an integer or out of range";
    /// Blocking commands' time-out.
    TIMEOUT_NOT_FLOAT = "ERR timeout is not a float or out of range";
    /// Time-outs below zero.
    TIMEOUT_NEGATIVE = "ERR timeout is negative";
    /// CLIENT KILL ID.
    CLIENT_ID_NOT_POSITIVE = "ERR client-id should be greater than 0";
    /// CLIENT PAUSE with a mode it does not know.
    PAUSE_MODE = "ERR CLIENT PAUSE mode must be WRITE or ALL";
    /// CLIENT PAUSE and others past 64 bits of milliseconds.
    TIMEOUT_OUT_OF_RANGE = "ERR timeout is out of range";
    /// CLIENT UNBLOCK with a reason it does not know.
    UNBLOCK_REASON = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
    /// SLOWLOG GET with a count below -1 or no number.
    SLOWLOG_COUNT = "ERR count should be greater than or equal to -1";
    /// COMMANDLOG about a log that there is not.
    COMMANDLOG_TYPE = "ERR type should be one of the following: slow, large-request, large-reply";
    /// SHUTDOWN ABORT when none is under way.
    NO_SHUTDOWN = "ERR No shutdown in progress.";
    /// SHUTDOWN that could not be carried out; the log says why.
    SHUTDOWN_FAILED = "ERR Errors trying to SHUTDOWN. Check logs.";
    /// CONFIG REWRITE of a server that was started without a file.
    NO_CONFIG_FILE = "ERR The server is running without a config file";
    /// DEBUG while `enable-debug-command` does not let this client.
    DEBUG_NOT_ALLOWED = "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.";
    /// DEBUG PROTOCOL with a type it does not know.
    DEBUG_PROTOCOL_TYPE = "ERR Wrong protocol type name. Please use one of the following: string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false";
    /// DEBUG PROTOCOL push in RESP2.
    RESP2_NOT_SUPPORTED = "ERR RESP2 is not supported by this command";
    /// DEBUG CLUSTERLINK and DROP-CLUSTER-PACKET-FILTER without cluster mode.
    DEBUG_NO_CLUSTER = "ERR Debug option only available for cluster mode enabled setup!";
    /// DEBUG HTSTATS past `databases`.
    DEBUG_DB = "ERR Out of range database";
    /// DEBUG HTSTATS-KEY on something that is no hash table.
    DEBUG_NO_TABLE = "ERR The value stored at the specified key is not represented using an hash table";
    /// DEBUG LISTPACK on something that is no listpack.
    DEBUG_NO_LISTPACK = "ERR Not a listpack encoded object.";
    /// DEBUG QUICKLIST-PACKED-THRESHOLD with a bad size.
    DEBUG_PACKED_THRESHOLD = "ERR argument must be a memory value bigger than 1 and smaller than 4gb";
    /// SORT of texts as numbers.
    SORT_SCORES = "ERR One or more scores can't be converted into double";
    /// SCRIPT, EVAL etc. on a lent shard: reserved for commands this build lacks.
    NOT_FROM_HERE = "ERR this command cannot run in this context";
}

impl ErrorReply {
    /// The beginning of an argument, as text.
    pub fn excerpt(argument: &[u8]) -> std::borrow::Cow<'_, str> {
        String::from_utf8_lossy(&argument[..argument.len().min(EXCERPT_MAX)])
    }

    /// Whether the text is a single line that opens with an error code.
    pub fn is_well_formed(&self) -> bool {
        let is_one_line = !self.0.contains(&b'\r') && !self.0.contains(&b'\n');
        let is_code_byte = |byte: &u8| byte.is_ascii_uppercase() || *byte == b'_';
        is_one_line && self.code().iter().all(is_code_byte)
    }

    /// An error whose text is a constant. The text must be a single line.
    pub const fn fixed(text: &'static str) -> Self {
        ErrorReply(Cow::Borrowed(text.as_bytes()))
    }

    /// A text put together elsewhere in this room or from a command's own fixed words; line ends become blanks, or go
    /// where they end it.
    pub fn text(text: impl Into<Vec<u8>>) -> Self {
        let mut text = text.into();
        while text.pop_if(|byte| matches!(byte, b'\r' | b'\n')).is_some() {}
        for byte in &mut text {
            if matches!(byte, b'\r' | b'\n') {
                *byte = b' ';
            }
        }
        ErrorReply(Cow::Owned(text))
    }

    /// The line, without `-` and line end.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The first word, by which `errorstats` counts. A text that does not begin with one of up to thirty bytes counts as
    /// `ERR` (Redis looks at the first 32 of the line, `-` included).
    pub fn code(&self) -> &[u8] {
        let head = &self.0[..self.0.len().min(31)];
        memchr::memchr(b' ', head).map_or(b"ERR", |end| &self.0[..end])
    }

    /// Too few or too many arguments. `name` in lower case, `container|sub` for a subcommand.
    pub fn wrong_arity(name: &str) -> Self {
        Self::text(format!(
            "ERR wrong number of arguments for '{name}' command"
        ))
    }

    /// No such command; up to 128 bytes of name and of arguments are repeated, as in Redis.
    pub fn unknown_command<'a>(name: &[u8], args: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut text = b"ERR unknown command '".to_vec();
        text.extend_from_slice(printed(name, 128));
        text.extend_from_slice(b"', with args beginning with: ");
        let start = text.len();
        for arg in args {
            let used = text.len() - start;
            if used >= 128 {
                break;
            }
            text.push(b'\'');
            text.extend_from_slice(printed(arg, 128 - used));
            text.extend_from_slice(b"' ");
        }
        Self::text(text)
    }

    /// A command for a key of a type that only another server has. `key` names the key and its type.
    pub fn command_for_foreign_key(name: &[u8], key: &impl std::fmt::Display) -> Self {
        let end = format!("', for {key}");
        Self::text([b"ERR unknown command '", printed(name, 128), end.as_bytes()].concat())
    }

    /// RESTORE of such a key.
    pub fn restore_foreign_key(key: &impl std::fmt::Display) -> Self {
        Self::text(format!("ERR Bad data format: can't restore {key}"))
    }

    /// An unknown command in a request without arguments, since Redis 8.8.
    pub fn unknown_bare_command(name: &[u8]) -> Self {
        Self::text([b"ERR unknown command '", printed(name, 128), b"'"].concat())
    }

    /// No such subcommand of `container` (given in upper case for the HELP hint).
    pub fn unknown_subcommand(sub: &[u8], container: &str) -> Self {
        let mut text = b"ERR unknown subcommand '".to_vec();
        text.extend_from_slice(printed(sub, 128));
        text.extend_from_slice(b"'. Try ");
        text.extend_from_slice(container.to_ascii_uppercase().as_bytes());
        text.extend_from_slice(b" HELP.");
        Self::text(text)
    }

    /// CLIENT TRACKING with a prefix that some other one (`an existing`, `another provided`) meets.
    pub fn prefix_overlaps(prefix: &[u8], which: &str, other: &[u8]) -> Self {
        let mut text = b"ERR Prefix '".to_vec();
        text.extend_from_slice(prefix);
        text.extend_from_slice(b"' overlaps with ");
        text.extend_from_slice(which.as_bytes());
        text.extend_from_slice(b" prefix '");
        text.extend_from_slice(other);
        text.extend_from_slice(b"'. Prefixes for a single client must not overlap.");
        Self::text(text)
    }

    /// A command that a RESP2 client with subscriptions may not send.
    pub fn subscribed(name: &str) -> Self {
        let rest = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
        Self::text(format!("ERR Can't execute '{name}': {rest}").into_bytes())
    }

    /// Unknown subcommand or a wrong number of arguments for it, as containers that check both at once put it.
    pub fn subcommand_syntax(sub: &[u8], container: &str) -> Self {
        let mut text = b"ERR unknown subcommand or wrong number of arguments for '".to_vec();
        text.extend_from_slice(printed(sub, 128));
        text.extend_from_slice(b"'. Try ");
        text.extend_from_slice(container.to_ascii_uppercase().as_bytes());
        text.extend_from_slice(b" HELP.");
        Self::text(text)
    }

    /// XREAD (or XREADGROUP, with `is_group`) whose keys and ids are not as many.
    pub fn unbalanced_streams(is_group: bool, names_plus: bool) -> Self {
        let (name, signs) = match (is_group, names_plus) {
            (true, _) => ("xreadgroup", " or '>'"),
            (false, true) => ("xread", ", '+', or '$'"),
            (false, false) => ("xread", " or '$'"),
        };
        Self::text(format!(
            "ERR Unbalanced '{name}' list of streams: for each stream key an ID{signs} must be specified."
        ))
    }

    /// XREAD or XREADGROUP (`name` as the script spells it) with BLOCK in a script.
    pub fn block_in_script(name: &[u8]) -> Self {
        Self::text(
            [
                b"ERR ",
                printed(name, usize::MAX),
                b" command is not allowed with BLOCK option from scripts",
            ]
            .concat(),
        )
    }

    /// The error `NOT_INTEGER` or `NOT_FLOAT` about an argument with this name (INCREX) instead of about "value".
    pub fn about(&self, name: &str) -> Self {
        Self::text([b"ERR ", name.as_bytes(), &self.0["ERR value".len()..]].concat())
    }

    /// The other server has refused what MIGRATE sent.
    pub fn target_replied(line: &[u8]) -> Self {
        Self::text([b"ERR Target instance replied with error: ", line].concat())
    }

    /// A group that is not there, or whose key is not.
    pub fn no_key_or_group(key: &[u8], group: &[u8]) -> Self {
        Self::text(
            [
                b"NOGROUP No such key '",
                printed(key, usize::MAX),
                b"' or consumer group '",
                printed(group, usize::MAX),
                b"'",
            ]
            .concat(),
        )
    }

    /// The same in XREADGROUP.
    pub fn no_group_to_read(key: &[u8], group: &[u8]) -> Self {
        let mut text = Self::no_key_or_group(key, group).0.into_owned();
        text.extend_from_slice(b" in XREADGROUP with GROUP option");
        Self::text(text)
    }

    /// A group that is not there though its key is: XGROUP, XINFO CONSUMERS.
    pub fn no_group_at_key(group: &[u8], key: &[u8]) -> Self {
        Self::text(
            [
                b"NOGROUP No such consumer group '",
                printed(group, usize::MAX),
                b"' for key name '",
                printed(key, usize::MAX),
                b"'",
            ]
            .concat(),
        )
    }

    /// XCLAIM and XAUTOCLAIM (`name`) with an idle time that is no integer.
    pub fn invalid_min_idle_time(name: &str) -> Self {
        Self::text(format!("ERR Invalid min-idle-time argument for {name}"))
    }

    /// XCLAIM with an option whose number is none.
    pub fn invalid_xclaim_option(name: &str) -> Self {
        Self::text(format!("ERR Invalid {name} option argument for XCLAIM"))
    }

    /// XCLAIM and XNACK (`name`) with an option that they do not know.
    pub fn option_unknown_to(name: &str, option: &[u8]) -> Self {
        let start = format!("ERR Unrecognized {name} option '");
        Self::text([start.as_bytes(), printed(option, usize::MAX), b"'"].concat())
    }

    /// BITOP with one source for an operation that compares it with others.
    pub fn bitop_sources(operation: &str) -> Self {
        Self::text(format!(
            "ERR BITOP {operation} must be called with at least two source keys."
        ))
    }

    /// HSETEX with a word it does not know.
    pub fn unknown_argument(word: &[u8]) -> Self {
        Self::text([b"ERR unknown argument: ", printed(word, usize::MAX)].concat())
    }

    /// An expiry that is zero, negative or past 64 bits.
    pub fn invalid_expire(name: &str) -> Self {
        Self::text(format!("ERR invalid expire time in '{name}' command"))
    }

    /// ZUNION and friends with no key announced; `name` in lower case.
    pub fn input_key_needed(name: &str) -> Self {
        Self::text(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        ))
    }

    /// What the parser could not read; the connection closes after it.
    pub fn protocol(detail: &[u8]) -> Self {
        let mut text = b"ERR Protocol error: ".to_vec();
        text.extend_from_slice(detail);
        Self::text(text)
    }

    /// An invalid value of a filter of CLIENT LIST.
    pub fn client_filter(name: &str, problem: &str) -> Self {
        Self::text(format!("ERR {name} {problem}").into_bytes())
    }

    /// CLIENT LIST FLAGS and CAPA.
    pub fn unknown_client_letters(name: &str, letters: &[u8]) -> Self {
        let letters = Self::excerpt(letters);
        Self::text(
            format!("ERR Unknown {name} found in the provided filter: {letters}").into_bytes(),
        )
    }

    /// CLIENT LIST TYPE and CLIENT KILL TYPE.
    pub fn unknown_client_type(name: &[u8]) -> Self {
        Self::text(
            [
                b"ERR Unknown client type '",
                printed(name, usize::MAX),
                b"'",
            ]
            .concat(),
        )
    }

    /// CLIENT KILL USER.
    pub fn no_such_user(name: &[u8]) -> Self {
        Self::text([b"ERR No such user '", printed(name, usize::MAX), b"'"].concat())
    }

    /// ACL SETUSER with a selector that does not end.
    pub fn acl_unmatched(opening: &[u8]) -> Self {
        let start = b"ERR Unmatched parenthesis in acl selector starting at '";
        Self::text([&start[..], printed(opening, usize::MAX), b"'."].concat())
    }

    /// ACL SETUSER with a rule that cannot be applied.
    pub fn acl_modifier(rule: &[u8], reason: &str) -> Self {
        let start = b"ERR Error in ACL SETUSER modifier '";
        let rule = printed(rule, usize::MAX);
        Self::text([&start[..], rule, b"': ", reason.as_bytes()].concat())
    }

    /// SENTINEL FLUSHCONFIG when the next startup would not have the running settings or users.
    pub fn sentinel_settings_not_saved(reason: &str) -> Self {
        Self::text(format!("ERR Only the Sentinel's state was saved: {reason}"))
    }

    /// ACL LOAD of a file with errors, or ACL SAVE of one that would not load.
    pub fn acl_file(errors: &str) -> Self {
        Self::text(format!("ERR {errors}"))
    }

    /// ACL CAT of a category that there is not.
    pub fn unknown_category(name: &[u8]) -> Self {
        Self::text([b"ERR Unknown category '", printed(name, 128), b"'"].concat())
    }

    /// ACL DRYRUN for a user that there is not.
    pub fn user_not_found(name: &[u8]) -> Self {
        let name = printed(name, usize::MAX);
        Self::text([b"ERR User '", name, b"' not found"].concat())
    }

    /// ACL DRYRUN of a command that there is not.
    pub fn command_not_found(name: &[u8]) -> Self {
        let name = printed(name, usize::MAX);
        Self::text([b"ERR Command '", name, b"' not found"].concat())
    }

    /// A command that the user may not run; `command` as in `wrong_arity`.
    pub fn no_command_permission(user: &[u8], command: &str) -> Self {
        let text = format!(" has no permissions to run the '{command}' command");
        Self::text([b"NOPERM User ", user, text.as_bytes()].concat())
    }

    /// HELLO with an option it does not know.
    pub fn hello_option(option: &[u8]) -> Self {
        Self::text(
            [
                b"ERR Syntax error in HELLO option '",
                printed(option, usize::MAX),
                b"'",
            ]
            .concat(),
        )
    }

    /// CLIENT SETINFO with an attribute it does not know.
    pub fn unrecognized_option(option: &[u8]) -> Self {
        Self::text(
            [
                b"ERR Unrecognized option '",
                printed(option, usize::MAX),
                b"'",
            ]
            .concat(),
        )
    }

    /// CLIENT SETINFO with a value that would break a line of CLIENT LIST. `option` as the client wrote it.
    pub fn attribute_characters(option: &[u8]) -> Self {
        let rest = b" cannot contain spaces, newlines or special characters.";
        Self::text([b"ERR ", option, &rest[..]].concat())
    }

    /// LATENCY GRAPH of an event that never happened.
    pub fn no_latency_samples(event: &[u8]) -> Self {
        Self::text(
            [
                b"ERR No samples available for event '",
                printed(event, usize::MAX),
                b"'",
            ]
            .concat(),
        )
    }

    /// EXPIRE with an option it does not know, which is shown up to a zero byte.
    pub fn unsupported_option(option: &[u8]) -> Self {
        let mut text = b"ERR Unsupported option ".to_vec();
        text.extend_from_slice(printed(option, usize::MAX));
        Self::text(text)
    }

    /// Coordinates that are off the map.
    pub fn geo_point(longitude: f64, latitude: f64) -> Self {
        Self::text(format!(
            "ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))
    }

    /// A search that does not say where; `name` as the client wrote it.
    pub fn geo_from(name: &[u8]) -> Self {
        let text = b"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for ";
        Self::text([&text[..], printed(name, usize::MAX)].concat())
    }

    /// A search that does not say how far; `name` as the client wrote it.
    pub fn geo_by(name: &[u8]) -> Self {
        let text = b"ERR exactly one of BYRADIUS and BYBOX can be specified for ";
        Self::text([&text[..], printed(name, usize::MAX)].concat())
    }

    /// PFDEBUG with a subcommand it does not know.
    pub fn unknown_pfdebug(name: &[u8]) -> Self {
        let shown = printed(name, usize::MAX);
        Self::text([b"ERR Unknown PFDEBUG subcommand '", shown, b"'"].concat())
    }

    /// An integer argument outside its bounds.
    pub fn out_of_range(min: i64, max: i64) -> Self {
        Self::text(format!(
            "ERR value is out of range, value must between {min} and {max}"
        ))
    }

    /// EXEC refused while the reason still stands.
    pub fn exec_abort(reason: &ErrorReply) -> Self {
        let mut text = b"EXECABORT Transaction discarded because of: ".to_vec();
        let reason = reason.as_bytes();
        text.extend_from_slice(reason.strip_prefix(b"ERR ").unwrap_or(reason));
        Self::text(text)
    }

    /// EVAL and SCRIPT LOAD of what is no Lua; `text` is Lua's.
    pub fn script_does_not_compile(text: &[u8]) -> Self {
        Self::text([b"ERR Error compiling script (new function): ", text].concat())
    }

    /// `MOVED` or `ASK`: the slot is served there.
    pub fn redirect(word: &'static str, slot: u16, endpoint: &str, port: u16) -> Self {
        Self::text(format!("{word} {slot} {endpoint}:{port}"))
    }

    /// CLIENT CAPA REDIRECT: this is a replica, and the primary serves the request.
    pub fn primary_is_at(host: &[u8], port: u16) -> Self {
        Self::text([b"REDIRECT ", host, format!(":{port}").as_bytes()].concat())
    }

    /// The disk tier has failed to return a value.
    pub fn unreadable_value(cause: impl std::fmt::Display) -> Self {
        Self::text(format!(
            "IOERR can't read the value from the disk tier: {cause}. Overwrite or delete the key, or fail over to a replica"
        ))
    }

    /// A part of the server this build does not have.
    pub fn not_in_this_build(what: &str) -> Self {
        Self::text(format!(
            "ERR {what} is not available in this build of Slotwise, see docs/compatibility.md"
        ))
    }
}

/// What C's `printf` shows of bytes that a client sent: up to the first NUL, and `bytes_max` at most.
pub fn printed(bytes: &[u8], bytes_max: usize) -> &[u8] {
    let end = memchr::memchr(0, bytes).unwrap_or(bytes.len());
    &bytes[..end.min(bytes_max)]
}

#[cfg(test)]
mod tests;
