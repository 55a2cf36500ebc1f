//! Directives whose value is one word of a list. Those that code reads are enums here; those that are only kept for
//! CONFIG GET are bare lists of names in `table/`.

/// Declares an enum together with the words that a configuration uses for it, in the order in which an error message
/// lists them. Two words may mean the same (`yes` and `relative` of oom-score-adj); CONFIG GET shows the first.
macro_rules! choices {
    ($($(#[$doc:meta])* $type:ident { $($(#[$variant_doc:meta])* $variant:ident = $name:literal $(| $other:literal)*),* $(,)? })*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum $type { $($(#[$variant_doc])* $variant),* }

            impl $type {
                /// Every word with the code of what it means.
                pub const NAMES: &'static [(&'static str, u8)] =
                    &[$(($name, $type::$variant as u8), $(($other, $type::$variant as u8),)*)*];

                /// The word that CONFIG GET and INFO show.
                pub const fn name(self) -> &'static str {
                    match self { $($type::$variant => $name),* }
                }

                pub(super) fn from_code(code: u8) -> $type {
                    [$($type::$variant),*]
                        .into_iter()
                        .find(|variant| *variant as u8 == code)
                        .expect("codes come out of the list above")
                }
            }
        )*
    };
}

choices! {
    /// How much is logged (`loglevel`): a line is written when its level is at or above this one.
    LogLevel {
        /// Everything, for development.
        Debug = "debug",
        /// Many rarely useful lines.
        Verbose = "verbose",
        /// What an operator wants to read.
        Notice = "notice",
        /// Only what is important or critical.
        Warning = "warning",
        /// No lines at all.
        Nothing = "nothing",
    }

    /// The version of Redis that is reported and whose behavior is followed (`compat-version`), oldest first.
    CompatVersion {
        /// No client looks for anything newer.
        Redis7_2 = "7.2",
        /// Fields of hashes expire.
        Redis7_4 = "7.4",
        /// Clients that look for Redis 8 use the newer commands that this server has.
        Redis8_2 = "8.2",
        /// For clients that check the version before they use FT.HYBRID or other commands of 8.4 and later.
        Redis8_8 = "8.8",
    }

    /// In which version of the format snapshots are written (`rdb-version`).
    RdbVersion {
        /// The lowest that holds the data.
        Auto = "auto",
        /// Readable for every server since Redis 7.0. Fields of hashes lose their expiry.
        Redis7_0 = "10",
    }

    /// How a line of the log is made up (`log-format`).
    LogFormat {
        /// As Redis writes it.
        Legacy = "legacy",
        /// Names and values: `pid=1 role=primary timestamp="..." level=notice message="..."`.
        Logfmt = "logfmt",
        /// The same fields as one JSON object per line.
        Json = "json",
    }

    /// How it tells the time (`log-timestamp-format`).
    LogTimestampFormat {
        /// As Redis does, in local time.
        Legacy = "legacy",
        /// ISO 8601, with the offset from UTC.
        Iso8601 = "iso8601",
        /// Milliseconds since 1970.
        Milliseconds = "milliseconds",
    }

    /// What an error of a command ends that others have executed without one (`propagation-error-behavior`).
    PropagationErrors {
        /// Nothing: it is logged and counted.
        Ignore = "ignore",
        /// The process, whether the command came from a primary or from an append-only file.
        Panic = "panic",
        /// The process, if the command came from a primary.
        PanicOnReplicas = "panic-on-replicas",
    }

    /// When what has been written to the append-only files is on disk (`appendfsync`).
    AppendFsync {
        /// About a second later.
        EverySec = "everysec",
        /// Before anything that stands on it is answered.
        Always = "always",
        /// When the kernel likes.
        No = "no",
    }

    /// What clients are told about a node of the cluster (`cluster-preferred-endpoint-type`).
    EndpointType {
        /// Its address.
        Ip = "ip",
        /// Its announced host name.
        Hostname = "hostname",
        /// Nothing: they go on with the address that they have used.
        Unknown = "unknown-endpoint",
    }

    /// Whether a node takes part in automatic rebalancing (`cluster-rebalance`).
    RebalanceMode {
        /// It neither gives nor receives slots.
        Off = "off" | "no",
        /// It is measured, and plans are only logged.
        DryRun = "dry-run",
        /// Slots move.
        On = "on" | "yes",
    }

    /// Who watches over the process (`supervised`).
    Supervised {
        /// Upstart: the process stops itself when it is ready.
        Upstart = "upstart",
        /// systemd: readiness goes to NOTIFY_SOCKET.
        Systemd = "systemd",
        /// Whichever of the two the environment speaks of.
        Auto = "auto",
        /// Nobody.
        No = "no",
    }

    /// What is evicted when memory runs out (`maxmemory-policy`).
    MaxmemoryPolicy {
        /// Least recently used, of the keys that expire.
        VolatileLru = "volatile-lru",
        /// Least frequently used, of the keys that expire.
        VolatileLfu = "volatile-lfu",
        /// Any key that expires.
        VolatileRandom = "volatile-random",
        /// The key that expires first.
        VolatileTtl = "volatile-ttl",
        /// Least recently used, of all keys.
        AllkeysLru = "allkeys-lru",
        /// Least frequently used, of all keys.
        AllkeysLfu = "allkeys-lfu",
        /// Any key.
        AllkeysRandom = "allkeys-random",
        /// Nothing: commands that need memory are refused.
        Noeviction = "noeviction",
        /// Least recently written, of the keys that expire.
        VolatileLrm = "volatile-lrm",
        /// Least recently written, of all keys.
        AllkeysLrm = "allkeys-lrm",
    }

    /// Who may do what is dangerous (`enable-debug-command`, `enable-protected-configs`).
    ProtectedAction {
        /// Nobody.
        No = "no",
        /// Everybody.
        Yes = "yes",
        /// Connections from this machine.
        Local = "local",
    }

    /// Whether and how the score by which the kernel picks a process to kill is set (`oom-score-adj`).
    OomScoreAdj {
        /// Left alone.
        No = "no",
        /// Values are added to the score at start.
        Relative = "yes" | "relative",
        /// Values are written as they are.
        Absolute = "absolute",
    }

    /// Which kind of message the system's log takes ours for (`syslog-facility`).
    SyslogFacility {
        /// Of a user's program.
        User = "user",
        /// For local use, from 0 on.
        Local0 = "local0",
        /// See above.
        Local1 = "local1",
        /// See above.
        Local2 = "local2",
        /// See above.
        Local3 = "local3",
        /// See above.
        Local4 = "local4",
        /// See above.
        Local5 = "local5",
        /// See above.
        Local6 = "local6",
        /// See above.
        Local7 = "local7",
    }

    /// Which channels a new user may use (`acl-pubsub-default`).
    ChannelDefault {
        /// All of them.
        All = "allchannels",
        /// None.
        None = "resetchannels",
    }

    /// Into how many files shards write snapshots (`snapshot-files`).
    SnapshotFiles {
        /// One, as Redis does.
        One = "one",
        /// One for each shard.
        PerShard = "per-shard",
    }

    /// When a replica loads a full copy straight from the socket (`repl-diskless-load`).
    DisklessLoad {
        /// Never: it goes through a file.
        Disabled = "disabled",
        /// When there is no data of its own.
        OnEmptyDb = "on-empty-db",
        /// Always; the old data is kept until the copy is complete.
        SwapDb = "swapdb",
        /// Always; the old data is deleted first. The second name is Valkey's.
        FlushDb = "flushdb" | "flush-before-load",
    }

    /// What a query does when it exceeds its timeout (`search-on-timeout`).
    OnTimeout {
        /// It returns the results so far, if its reply can carry a warning.
        Return = "return",
        /// It fails.
        Fail = "fail",
        /// The same as `return`, which already ends at the timeout.
        ReturnStrict = "return-strict",
    }

    /// What a query does while `maxmemory` is exceeded and nothing can be evicted (`search-on-oom`).
    OnOom {
        /// It runs, within the memory limit of a request.
        Return = "return",
        /// It fails.
        Fail = "fail",
        /// The same as `Return`.
        Ignore = "ignore",
    }

    /// What moves bytes between clients and the server (`io-backend`).
    IoBackend {
        /// io_uring where it works, epoll elsewhere.
        Auto = "auto",
        /// io_uring, or no start.
        IoUring = "io_uring",
        /// epoll.
        Epoll = "epoll",
    }

    /// Whether each shard is tied to a CPU of its own (`pin`).
    Pin {
        /// Where `server_cpulist` sets CPUs aside for the server. Elsewhere other programs need the CPUs as well, and a shard
        /// that cannot move waits for theirs. Shards that need several NUMA nodes are still bound to one each.
        Auto = "auto",
        /// Wherever there are as many CPUs as shards.
        Yes = "yes",
        /// Never.
        No = "no",
    }

    /// Which clients are served while the default user has no password (`protected-mode`).
    ProtectedMode {
        /// Those on this machine.
        Yes = "yes",
        /// All.
        No = "no",
        /// Those on this machine, and those with private addresses.
        Private = "private",
    }

    /// Which clients must show a certificate (`tls-auth-clients`).
    TlsAuthClients {
        /// None: it is not looked at.
        No = "no",
        /// All.
        Yes = "yes",
        /// None, but one that is shown must be good.
        Optional = "optional",
    }

    /// What of a client's certificate names its user (`tls-auth-clients-user`).
    TlsAuthClientsUser {
        /// Nothing.
        Off = "off",
        /// The common name.
        CommonName = "CN",
        /// A URI among the subject alternative names.
        Uri = "URI",
    }

}

/// The code of a word, whatever its case.
pub(super) fn code_of(names: &[(&str, u8)], word: &[u8]) -> Option<u8> {
    names
        .iter()
        .find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(word))
        .map(|(_, code)| *code)
}

/// The first word for a code.
pub(super) fn name_of(names: &[(&'static str, u8)], code: u8) -> &'static str {
    names
        .iter()
        .find(|(_, other)| *other == code)
        .map_or("unknown", |(name, _)| name)
}

/// The words for a set of flags: the exact word when there is one, else those whose bits make up the set.
pub(super) fn names_of_flags(names: &[(&'static str, u8)], flags: u8) -> String {
    if let Some((name, _)) = names.iter().find(|(_, code)| *code == flags) {
        return (*name).to_string();
    }
    let mut unmatched = flags;
    let mut found = Vec::new();
    for (name, code) in names {
        if *code != 0 && unmatched & code == *code {
            found.push(*name);
            unmatched &= !code;
        }
    }
    found.join(" ")
}

/// The text of the error for a word that is not on the list.
pub(super) fn expected_one_of(names: &[(&str, u8)]) -> String {
    let words: Vec<&str> = names.iter().map(|(name, _)| *name).collect();
    format!(
        "argument(s) must be one of the following: {}",
        words.join(", ")
    )
}

impl MaxmemoryPolicy {
    /// Access frequency counts, not recency.
    #[inline]
    pub fn is_lfu(self) -> bool {
        matches!(
            self,
            MaxmemoryPolicy::VolatileLfu | MaxmemoryPolicy::AllkeysLfu
        )
    }

    /// Keys are compared by the time of their last access.
    pub fn is_by_time(self) -> bool {
        use MaxmemoryPolicy::*;
        matches!(self, VolatileLru | AllkeysLru | VolatileLrm | AllkeysLrm)
    }

    /// Reading a key does more than setting its clock, or less.
    #[inline]
    pub fn minds_reads(self) -> bool {
        use MaxmemoryPolicy::*;
        matches!(self, VolatileLfu | AllkeysLfu | VolatileLrm | AllkeysLrm)
    }
}

impl CompatVersion {
    /// The version in full, as INFO and HELLO tell it.
    pub const fn in_full(self) -> &'static str {
        match self {
            CompatVersion::Redis7_2 => "7.2.4",
            CompatVersion::Redis7_4 => "7.4.0",
            CompatVersion::Redis8_2 => "8.2.3",
            CompatVersion::Redis8_8 => "8.8.0",
        }
    }

    /// The reported version of a module. The modules that are released with Redis 8.8 have its number.
    pub const fn of_module(self, module: crate::base::module::Module) -> u32 {
        match (self, module.version()) {
            (CompatVersion::Redis8_8, 80000..80800) => 80800,
            (_, version) => version,
        }
    }

    /// Whether commands behave as they do since this version of Redis.
    #[inline]
    pub const fn is_at_least(self, version: CompatVersion) -> bool {
        self as u8 >= version as u8
    }

    /// The same as a number with a byte for each part, as scripts read it.
    pub const fn number(self) -> u32 {
        match self {
            CompatVersion::Redis7_2 => 0x0007_0204,
            CompatVersion::Redis7_4 => 0x0007_0400,
            CompatVersion::Redis8_2 => 0x0008_0203,
            CompatVersion::Redis8_8 => 0x0008_0800,
        }
    }
}

impl Default for CompatVersion {
    /// The value of the directive if it is not set.
    fn default() -> Self {
        CompatVersion::Redis8_8
    }
}
