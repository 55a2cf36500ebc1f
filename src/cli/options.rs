//! The command line of the CLI. Options are named as in redis-cli and come before the command; a later option overrides an
//! earlier one. What only redis-cli can do is refused before connecting.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use slotwise_foundation::config::Config;
use slotwise_foundation::resp::uri::Uri;

/// Commands after which the server sends something other than one RESP2 reply.
const STREAMING: &[&str] = &[
    "MONITOR",
    "SUBSCRIBE",
    "PSUBSCRIBE",
    "SSUBSCRIBE",
    "SYNC",
    "PSYNC",
];

/// What the command line asks for.
pub(super) enum Invocation {
    /// Print the help or the version.
    Print(String),
    Run(Box<Options>),
}

pub(super) struct Options {
    pub host: String,
    pub port: u16,
    pub socket: Option<PathBuf>,
    pub db: Option<String>,
    pub user: Option<String>,
    pub password: Option<Vec<u8>>,
    /// `None`: raw unless standard output is a terminal.
    pub raw: Option<bool>,
    pub fails_on_error_reply: bool,
    pub stat: bool,
    pub tls: bool,
    pub sni: Option<String>,
    /// The CA and the client certificate, in the directives of the same meaning.
    pub tls_files: Config,
    pub command: Vec<Vec<u8>>,
}

#[rustfmt::skip] // one option per line
fn command_line() -> Command {
    let value = |id: &'static str, name: &'static str, help: &'static str| {
        Arg::new(id).value_name(name).help(help).allow_hyphen_values(true)
    };
    let path = |id: &'static str, name: &'static str, help: &'static str| {
        value(id, name, help).value_parser(value_parser!(PathBuf))
    };
    let flag = |id: &'static str, help: &'static str| Arg::new(id).help(help).action(ArgAction::SetTrue);
    Command::new("slotwise-cli")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Sends one command to a server and prints the reply")
        .after_help("For interactive mode, cluster redirects, Pub/Sub and MONITOR, use redis-cli.")
        .no_binary_name(true)
        .disable_help_flag(true) // -h is the host
        .disable_version_flag(true)
        .args_override_self(true)
        .args([
            value("host", "HOST", "Server host [default: 127.0.0.1]").short('h'),
            value("port", "PORT", "Server port [default: 6379]").short('p').value_parser(value_parser!(u16)),
            path("socket", "SOCKET", "Unix socket, instead of host and port").short('s'),
            value("uri", "URI", "redis://USER:PASSWORD@HOST:PORT/DB, or rediss:// for TLS").short('u'),
            value("db", "DB", "Database number").short('n'),
            value("user", "NAME", "ACL user").long("user"),
            value("pass", "PASSWORD", "Password [default: $REDISCLI_AUTH]").short('a').long("pass").value_parser(value_parser!(OsString)),
            flag("raw", "Print replies unformatted [default in a pipe]").long("raw").overrides_with("no-raw"),
            flag("no-raw", "Print replies formatted [default in a terminal]").long("no-raw"),
            flag("fail", "Exit with status 1 after an error reply").short('e'),
            flag("stat", "Print statistics every second").long("stat"),
            flag("tls", "Use TLS; requires --cacert or --cacertdir").long("tls"),
            value("sni", "HOST", "Server name for TLS").long("sni"),
            path("cacert", "FILE", "Trusted CA certificates").long("cacert"),
            path("cacertdir", "DIR", "Directory of trusted CA certificates").long("cacertdir"),
            path("cert", "FILE", "Client certificate").long("cert"),
            path("key", "FILE", "Private key of the client certificate").long("key"),
            flag("no-auth-warning", "Accepted for compatibility").long("no-auth-warning"),
            Arg::new("help").long("help").help("Print help").action(ArgAction::Help),
            Arg::new("version").short('v').long("version").help("Print version").action(ArgAction::Version),
            Arg::new("COMMAND").help("The command and its arguments").num_args(1..).trailing_var_arg(true).value_parser(value_parser!(OsString)),
        ])
}

/// Parses the arguments after the program name.
pub(super) fn parse(arguments: Vec<OsString>) -> Result<Invocation, String> {
    let error = match command_line().try_get_matches_from(arguments) {
        Ok(matches) => {
            let options = options(&matches)?;
            check_supported(&options)?;
            return Ok(Invocation::Run(Box::new(options)));
        }
        Err(error) => error,
    };
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::DisplayHelp | ErrorKind::DisplayVersion, _) => {
            Ok(Invocation::Print(error.to_string()))
        }
        (ErrorKind::UnknownArgument, Some(option)) => Err(unsupported(&option.to_string())),
        _ => Err(error.to_string().trim_end().to_owned()),
    }
}

fn unsupported(what: &str) -> String {
    format!(
        "slotwise-cli does not support {what}. Use redis-cli (package redis-tools), or see 'slotwise-cli --help'."
    )
}

fn options(matches: &ArgMatches) -> Result<Options, String> {
    let text = |id| matches.get_one::<String>(id).cloned();
    let path = |id| matches.get_one::<PathBuf>(id).cloned();
    let bytes = |argument: &OsString| argument.as_bytes().to_vec();
    let uri = text("uri").map(|uri| Uri::parse(&uri)).transpose()?;
    let uri_port = uri.as_ref().map(|uri| uri.port);
    let uri = uri.unwrap_or_default();
    let mut tls_files = Config::default();
    tls_files.tls_ca_cert_file = path("cacert");
    tls_files.tls_ca_cert_dir = path("cacertdir");
    tls_files.tls_cert_file = path("cert");
    tls_files.tls_key_file = path("key");
    let password = matches.get_one("pass").map(bytes);
    let uri_password = uri.password.map(String::into_bytes);
    let command = matches.get_many("COMMAND").unwrap_or_default();
    Ok(Options {
        host: later(matches, "host", text("host"), uri.host).unwrap_or("127.0.0.1".to_owned()),
        port: later(matches, "port", matches.get_one("port").copied(), uri_port).unwrap_or(6379),
        socket: path("socket"),
        db: later(matches, "db", text("db"), uri.db),
        user: later(matches, "user", text("user"), uri.user),
        password: later(matches, "pass", password, uri_password)
            .or_else(|| std::env::var_os("REDISCLI_AUTH").as_ref().map(bytes)),
        raw: (matches.get_flag("raw") || matches.get_flag("no-raw"))
            .then(|| matches.get_flag("raw")),
        fails_on_error_reply: matches.get_flag("fail"),
        stat: matches.get_flag("stat"),
        tls: matches.get_flag("tls") || uri.tls,
        sni: text("sni"),
        tls_files,
        command: command.map(bytes).collect(),
    })
}

/// The value of the option `id` or the matching part of the URI, whichever comes later on the command line.
fn later<T>(matches: &ArgMatches, id: &str, option: Option<T>, uri: Option<T>) -> Option<T> {
    match matches.index_of(id) > matches.index_of("uri") {
        true => option.or(uri),
        false => uri.or(option),
    }
}

fn check_supported(options: &Options) -> Result<(), String> {
    let Some((name, arguments)) = options.command.split_first() else {
        return match options.stat {
            true => Ok(()),
            false => Err(unsupported(
                "interactive mode or commands on standard input",
            )),
        };
    };
    let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    if let Some(name) = STREAMING.iter().find(|known| is(known)) {
        return Err(unsupported(name));
    }
    if is("HELLO") && arguments.first().is_some_and(|version| version == b"3") {
        return Err(unsupported("RESP3"));
    }
    Ok(())
}
