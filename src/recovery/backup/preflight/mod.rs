//! `slotwise-dump preflight`: lists what a running Redis or Valkey uses that this build would refuse or do differently.
//!
//! It only sends reads. Directives, commands and schemas are judged by the server's own tables and parsers. A check that cannot run
//! counts as a problem. Values of directives are never printed, because they may be secret.
//!
//! - `valkey.rs`: the checks that only Valkey 9.2 needs

mod valkey;

use std::fmt;

use super::connection::{Access, Address, Connection};
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::code::PATH_HASH_NAME;
use slotwise_foundation::config::{check_directive, module_directives};
use slotwise_foundation::resp::request::{Caller, OwnedArgs};
use slotwise_foundation::resp::value::Value;
use slotwise_search_commands::check_definition;
use slotwise_shard::acl::is_path_hash_command;

/// The newest releases whose files and replication streams are supported, with the INFO field that identifies each product.
const NEWEST: [(&str, &str, [u32; 2]); 2] = [
    ("valkey_version", "Valkey", [9, 2]),
    ("redis_version", "Redis", [8, 10]),
];
/// Prefixes of the commands that Redis's modules send to themselves, and the commands that this check sends to missing modules.
const INTERNAL_COMMANDS: [&str; 7] = [
    "_ft.",
    "search.cluster",
    "timeseries.",
    "redisgears_2.",
    "_rg_internals.",
    "tfunction",
    "graph.list",
];
/// Commands that exist, but of which a part is missing. The statistics do not show which part was used.
const PARTIAL_COMMANDS: [(&str, &str); 4] = [
    ("script|debug", "the Lua debugger is missing"),
    ("module|load", "modules cannot be loaded"),
    ("module|loadex", "modules cannot be loaded"),
    ("ft.add", "NOSAVE is refused"),
];

/// The commands that read the time series of all primaries.
const SERIES_QUERIES: [&str; 5] = [
    "ts.mget",
    "ts.mrange",
    "ts.mrevrange",
    "ts.queryindex",
    "ts.querylabels",
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Refused,
    Different,
    Unchecked,
    /// Information that needs no action.
    Note,
}

/// The findings about one server. It is displayed as the report.
#[derive(Default)]
pub struct Preflight {
    server: String,
    findings: Vec<(Verdict, String)>,
}

impl Preflight {
    /// The number of findings, without notes.
    pub fn problems(&self) -> usize {
        self.findings
            .iter()
            .filter(|it| it.0 != Verdict::Note)
            .count()
    }
}

impl fmt::Display for Preflight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.server)?;
        for (verdict, text) in &self.findings {
            let label = match verdict {
                Verdict::Refused => "Refused",
                Verdict::Different => "Different",
                Verdict::Unchecked => "Not checked",
                Verdict::Note => "Note",
            };
            writeln!(f, "{label}: {text}")?;
        }
        match self.problems() {
            0 => f.write_str("No problems found."),
            count => write!(f, "Problems found: {count}. See docs/compatibility.md."),
        }
    }
}

/// Checks a server.
///
/// # Errors
/// The connection or the login has failed.
pub fn preflight(address: &Address, access: &Access) -> Result<Preflight, String> {
    let mut check = Check {
        connection: Connection::open(address, access)?,
        report: Preflight::default(),
        is_redis: false,
        is_cluster: false,
    };
    let info = text(&check.ask("the version and the commands in use", &[b"INFO", b"all"])?);
    check.version(&info);
    check.is_redis = info_field(&info, "slotwise_version").is_none();
    check.is_cluster = info_field(&info, "cluster_enabled") == Some("1");
    check.commands(&info);
    if check.is_cluster {
        check.cluster(&info);
    }
    check.directives()?;
    for module in items(&check.ask("modules and indexes", &[b"MODULE", b"LIST"])?) {
        check.module(module)?;
    }
    if check.is_redis && uses_module_commands(&info) {
        check.users()?;
    }
    // This comes last, because it selects other databases.
    check.valkey(&info)?;
    check.report.findings.sort();
    Ok(check.report)
}

struct Check {
    connection: Connection,
    report: Preflight,
    /// The server is not Slotwise.
    is_redis: bool,
    is_cluster: bool,
}

impl Check {
    fn add(&mut self, verdict: Verdict, text: &str) {
        self.report
            .findings
            .push((verdict, text.replace(char::is_control, " ")));
    }

    /// The reply. An error reply becomes a finding, and an empty reply.
    fn ask(&mut self, subject: &str, command: &[&[u8]]) -> Result<Value, String> {
        let reply = self.connection.ask(command)?;
        if let Value::Error(error) = &reply {
            if error.starts_with(b"NOAUTH") {
                return Err(self.connection.refused(command[0], error));
            }
            let (name, error) = (command[0].escape_ascii(), text(&reply));
            self.add(
                Verdict::Unchecked,
                &format!("{subject}, because {name} failed: {error}"),
            );
            return Ok(Value::Array(Vec::new()));
        }
        Ok(reply)
    }

    fn version(&mut self, info: &str) {
        self.report.server = self.connection.address.to_string();
        let found = NEWEST
            .iter()
            .find_map(|(field, product, newest)| Some((product, info_field(info, field)?, newest)));
        let Some((product, version, newest @ [major, minor])) = found else {
            return self.add(Verdict::Unchecked, "the server reports no version");
        };
        self.report.server += &format!(": {product} {}", version.escape_debug());
        if release_of(version) > *newest {
            self.add(
                Verdict::Refused,
                &format!("version {version}: the newest supported {product} is {major}.{minor}"),
            );
        }
    }

    fn cluster(&mut self, info: &str) {
        self.add(
            Verdict::Note,
            "this is one node of a cluster; check the others too",
        );
        for (name, _) in info.lines().filter_map(|it| it.split_once(":keys=")) {
            if name != "db0" {
                self.add(
                    Verdict::Refused,
                    &format!("keys in {name}: a cluster has only database 0"),
                );
            }
        }
    }

    fn cluster_query(&mut self, subject: &str) {
        if self.is_cluster && self.is_redis {
            let text = format!(
                "{subject}: queries fail while both Redis and Slotwise have slots. Give every primary a Slotwise replica first, then fail them all over without a pause"
            );
            self.add(Verdict::Different, &text);
        }
    }

    /// Finds the users whose rules name a category in which Redis's modules have other commands. Rules may contain secrets.
    fn users(&mut self) -> Result<(), String> {
        const ADVICE: &str = "@read, @write, @fast and @slow contain other module commands than in Redis. Check with ACL DRYRUN";
        let reply = self.connection.ask(&[b"ACL", b"LIST"])?;
        if let Value::Error(_) = reply {
            self.add(Verdict::Note, &format!("ACL LIST was refused: {ADVICE}"));
        }
        for line in items(&reply).iter().map(text) {
            let mut rules = line.split([' ', '(', ')']);
            let name = rules.nth(1).unwrap_or_default();
            if rules
                .filter_map(|it| it.strip_prefix(['+', '-']))
                .any(|it| matches!(it, "@read" | "@write" | "@fast" | "@slow"))
            {
                self.add(Verdict::Different, &format!("user {name}: {ADVICE}"));
            }
        }
        Ok(())
    }

    fn commands(&mut self, info: &str) {
        for line in info.lines().filter_map(|it| it.strip_prefix("cmdstat_")) {
            let Some((name, rest)) = line.split_once(":calls=") else {
                continue;
            };
            let (name, calls) = (
                name.to_ascii_lowercase(),
                rest.split(',').next().unwrap_or(rest),
            );
            if calls == "0" || INTERNAL_COMMANDS.iter().any(|it| name.starts_with(it)) {
                continue;
            }
            let subject = format!(
                "command {} (calls: {calls})",
                name.to_ascii_uppercase().replace('|', " ")
            );
            if SERIES_QUERIES.contains(&&name[..]) {
                self.cluster_query(&subject);
            }
            if let Some((_, reason)) = PARTIAL_COMMANDS.iter().find(|it| it.0 == name) {
                self.add(Verdict::Different, &format!("{subject}: {reason}"));
            } else if is_path_hash_command(name.as_bytes()) {
                let text = format!("{subject}: the type {PATH_HASH_NAME} is missing");
                self.add(Verdict::Refused, &text);
            } else if !is_served(&name) {
                self.add(Verdict::Refused, &format!("{subject}: not implemented"));
            }
        }
    }

    fn directives(&mut self) -> Result<(), String> {
        let reply = self.ask("the configuration", &[b"CONFIG", b"GET", b"*"])?;
        for pair in items(&reply).chunks_exact(2) {
            let name = text(&pair[0]);
            // A directive with a dot belongs to a module, which is judged as a whole.
            if name.contains('.') {
                continue;
            }
            match check_directive(name.as_bytes(), &bytes(&pair[1]), self.is_cluster) {
                Ok(None) => {}
                Ok(Some(reason)) => self.add(
                    Verdict::Note,
                    &format!("directive {name} has no effect: {reason}"),
                ),
                Err(reason) => self.add(Verdict::Refused, &format!("directive {name}: {reason}")),
            }
        }
        Ok(())
    }

    fn module(&mut self, entry: &Value) -> Result<(), String> {
        let [name, path] =
            ["name", "path"].map(|it| field(entry, it).map(text).unwrap_or_default());
        let Some(module) = Module::ALL
            .into_iter()
            .find(|it| it.name() == name)
            .or(Module::of_library(path.as_bytes()))
        else {
            return self.missing_module(&name);
        };
        // Valkey's modules for filters and search have the names of Redis's, but other formats.
        if path.ends_with("valkey_bloom.so") || path.ends_with("libsearch.so") {
            self.add(
                Verdict::Refused,
                &format!("module {name}: the data of Valkey's module cannot be loaded"),
            );
            return Ok(());
        }
        let arguments: Vec<_> = field(entry, "args")
            .into_iter()
            .flat_map(items)
            .map(bytes)
            .collect();
        if let Err(reason) = module_directives(module, &arguments) {
            self.add(Verdict::Refused, &format!("module {name}: {reason}"));
        }
        if module == Module::Search {
            for name in items(&self.ask("indexes", &[b"FT._LIST"])?) {
                self.index(name)?;
            }
        }
        Ok(())
    }

    /// Redis Stack loads three further modules, which only matter if they have data.
    fn missing_module(&mut self, name: &str) -> Result<(), String> {
        let subject = format!("module {name}");
        let is_used = match name {
            "lua" => return Ok(()), // Valkey lists its script engine
            "redisgears_2" => !items(&self.ask(&subject, &[b"TFUNCTION", b"LIST"])?).is_empty(),
            "graph" => !items(&self.ask(&subject, &[b"GRAPH.LIST"])?).is_empty(),
            _ => name != "RedisCompat",
        };
        match is_used {
            true => self.add(
                Verdict::Refused,
                &format!("{subject}: not built in, and modules cannot be loaded"),
            ),
            false => self.add(
                Verdict::Note,
                &format!("{subject} is not built in, but has no data"),
            ),
        }
        Ok(())
    }

    fn index(&mut self, name: &Value) -> Result<(), String> {
        let subject = format!("index {}", text(name));
        self.cluster_query(&subject);
        let info = self.ask(&subject, &[b"FT.INFO", &bytes(name)])?;
        let Some((definition, attributes)) =
            field(&info, "index_definition").zip(field(&info, "attributes"))
        else {
            self.add(
                Verdict::Unchecked,
                &format!("{subject}: FT.INFO shows no schema"),
            );
            return Ok(());
        };
        let request = create_request(definition, items(attributes));
        if let Err(error) = check_definition(&request.args(Caller::default())) {
            self.add(
                Verdict::Refused,
                &format!("{subject}: {}", String::from_utf8_lossy(error.as_bytes())),
            );
        }
        let has = |entry: &Value, name: &str, value: &str| {
            field(entry, name).is_some_and(|it| text(it).eq_ignore_ascii_case(value))
        };
        if items(attributes)
            .iter()
            .any(|it| has(it, "algorithm", "SVS-VAMANA"))
        {
            self.add(
                Verdict::Different,
                &format!("{subject}: SVS-VAMANA is served as HNSW, without compression"),
            );
        }
        if has(definition, "default_language", "chinese") {
            self.add(
                Verdict::Different,
                &format!("{subject}: Chinese text may be segmented into other words"),
            );
        }
        Ok(())
    }
}

/// Whether INFO has statistics for a supported command of a module, other than those that this check sends.
fn uses_module_commands(info: &str) -> bool {
    info.lines()
        .filter_map(|it| {
            Some(
                it.strip_prefix("cmdstat_")?
                    .split_once(':')?
                    .0
                    .to_ascii_lowercase(),
            )
        })
        .any(|it| it.contains('.') && it != "ft._list" && is_served(&it))
}

/// Whether `command` or `container|subcommand` is implemented.
fn is_served(name: &str) -> bool {
    let mut parts = name.split('|').map(str::as_bytes);
    let command = parts.next().and_then(|it| commands().find(it));
    command.is_some_and(|command| {
        command.subcommands.is_empty() || parts.all(|it| command.subcommand(it).is_some())
    })
}

/// An FT.CREATE with the parts of FT.INFO that can be unsupported: the filter, the language, paths and field types.
fn create_request(definition: &Value, attributes: &[Value]) -> OwnedArgs {
    let options = |entry: &Value, names: &[(&str, &str)]| -> Vec<Vec<u8>> {
        let pairs = names.iter().filter_map(|(name, option)| {
            Some([option.as_bytes().to_vec(), bytes(field(entry, name)?)])
        });
        pairs.flatten().collect()
    };
    let mut words = vec![b"FT.CREATE".to_vec(), b"index".to_vec()];
    words.extend(options(
        definition,
        &[
            ("key_type", "ON"),
            ("filter", "FILTER"),
            ("default_language", "LANGUAGE"),
        ],
    ));
    words.push(b"SCHEMA".to_vec());
    for attribute in attributes {
        let part = |name| field(attribute, name).map(bytes).unwrap_or_default();
        words.push(part("identifier"));
        words.extend(options(attribute, &[("attribute", "AS")]));
        let space = options(
            attribute,
            &[
                ("data_type", "TYPE"),
                ("dim", "DIM"),
                ("distance_metric", "DISTANCE_METRIC"),
            ],
        );
        match part("type") {
            kind if kind != b"VECTOR" => words.push(kind),
            // Before Redis Stack 7.4 the parameters are not shown, so only the path can be checked.
            _ if space.is_empty() => words.push(b"NUMERIC".to_vec()),
            kind => words.extend(
                [
                    kind,
                    part("algorithm"),
                    space.len().to_string().into_bytes(),
                ]
                .into_iter()
                .chain(space),
            ),
        }
    }
    words.iter().map(Vec::as_slice).collect()
}

/// The major and minor number of a version. A part that is no number counts as newer than all others.
fn release_of(version: &str) -> [u32; 2] {
    let mut parts = version.split('.');
    [parts.next(), parts.next()].map(|part| part.unwrap_or("0").parse().unwrap_or(u32::MAX))
}

fn info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

fn items(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        _ => &[],
    }
}

/// A value in an array of names and values.
fn field<'a>(entry: &'a Value, name: &str) -> Option<&'a Value> {
    let mut pairs = items(entry).chunks_exact(2);
    pairs
        .find(|pair| text(&pair[0]) == name)
        .map(|pair| &pair[1])
}

fn bytes(value: &Value) -> Vec<u8> {
    match value {
        Value::Integer(number) => number.to_string().into_bytes(),
        _ => value.line().or(value.bulk()).unwrap_or_default().to_vec(),
    }
}

fn text(value: &Value) -> String {
    String::from_utf8_lossy(&bytes(value)).into_owned()
}
