//! Commands and categories of Redis 8.8, Valkey 9.2 and their bundled modules that this server may lack.
//!
//! A rule that names one is accepted and kept, so that their ACL files load and can be moved back. It allows and forbids
//! nothing here. The names are listed, not matched by prefix, so that a misspelled rule is still an error.

/// Commands of the servers themselves: a prefix, and the names that follow it.
const SERVER_COMMANDS: &[(&str, &str)] = &[
    ("acl|", "digest"),
    ("client|", "import-source"),
    ("config|", "info"),
    PATH_HASH_COMMANDS,
];

/// The commands of Valkey's type Path Hash. The first argument of each is the key.
const PATH_HASH_COMMANDS: (&str, &str) = (
    "ph",
    "del get getall mget mset pathcount pathdel pathexists pathscan prefixes scan set",
);

/// Commands of modules, in the same form. A container precedes its subcommands.
const MODULE_COMMANDS: &[(&str, &str)] = &[
    (
        "v",
        "add card dim emb getattr info ismember links randmember range rem setattr sim",
    ),
    (
        "bf.",
        "add card debug exists info insert load loadchunk madd mexists reserve scandump",
    ),
    (
        "cf.",
        "add addnx compact count debug del exists info insert insertnx loadchunk mexists reserve scandump",
    ),
    ("cms.", "incrby info initbydim initbyprob merge query"),
    ("topk.", "add count incrby info list query reserve"),
    (
        "tdigest.",
        "add byrank byrevrank cdf create info max merge min quantile rank reset revrank trimmed_mean",
    ),
    (
        "json.",
        "arrappend arrindex arrinsert arrlen arrpop arrtrim clear debug del forget get merge mget mset numincrby \
         nummultby numpowby objkeys objlen resp set strappend strlen toggle type",
    ),
    ("json.debug|", "depth fields help memory"),
    (
        "ts.",
        "add alter create createrule decrby del deleterule get incrby info madd mget mrange mrevrange queryindex range \
         revrange",
    ),
    ("timeseries.", "clusterset refreshcluster"),
    (
        "ft.",
        "_aliasaddifnx _aliasdelifx _alterifnx _createifnx _debug _dropifx _dropindexifx _list add aggregate aliasadd \
         aliasdel aliasupdate alter config create cursor debug del dictadd dictdel dictdump drop dropindex explain \
         explaincli get hybrid info mget profile search spellcheck sugadd sugdel sugget suglen synadd syndump \
         synupdate tagvals",
    ),
    ("ft.config|", "get help set"),
    ("ft.cursor|", "del gc profile read"),
    ("_ft.", "config debug"),
    ("search.", "clusterinfo clusterrefresh clusterset"),
];

/// The full names of all these commands, in lower case.
pub(super) fn commands() -> impl Iterator<Item = String> {
    expand(SERVER_COMMANDS).chain(expand(MODULE_COMMANDS))
}

/// Whether `name` (lower case) is one of these commands that `rename-command` accepts in Redis or Valkey.
pub fn is_foreign_command(name: &str) -> bool {
    !name.contains('|') && expand(SERVER_COMMANDS).any(|known| known == name)
}

/// Whether `name`, in any case, is a command of Valkey's type Path Hash.
pub fn is_path_hash_command(name: &[u8]) -> bool {
    expand(&[PATH_HASH_COMMANDS]).any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// Whether `name`, in any case, is a category of which this server has no command.
pub(super) fn is_foreign_category(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"pathhash")
}

fn expand(groups: &'static [(&str, &str)]) -> impl Iterator<Item = String> {
    groups.iter().flat_map(|(prefix, names)| {
        let names = names.split_whitespace();
        names.map(move |name| format!("{prefix}{name}"))
    })
}
