//! A small client: sends one command and prints the reply, with the options and the output of redis-cli; or shows each second
//! what a server does (`--stat`, in `stat.rs`).
//!
//! It is there for images that hold nothing else, whose health checks call `redis-cli ping`. For work at a prompt there is
//! redis-cli itself.

use std::fmt::Write as _;
use std::io::{IsTerminal, Read, Write};
use std::net::TcpStream;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

use socket2::Socket;

use crate::base::sys;
use crate::base::words::quote;
use crate::config::Config;
use crate::resp::request::write_command;
use crate::sentinel::Value;
use crate::tls;

use super::stat;

const HELP: &str = "\
Usage: redis-cli [-h HOST] [-p PORT] [-s SOCKET] [-u URI] [-n DB] [--user NAME] [-a PASSWORD] [--raw | --no-raw] [-e]
                 [--no-auth-warning] [--tls --cacert FILE | --cacertdir DIR [--cert FILE --key FILE] [--sni HOST]]
                 COMMAND [ARGUMENT ...] | --stat

Sends one command and prints the reply, or with --stat prints statistics every second. REDISCLI_AUTH may hold the password.
This is the built-in CLI of Slotwise. For interactive mode and other options, install redis-tools.
";

/// For how long a server may be silent.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Options {
    host: String,
    port: u16,
    socket: Option<String>,
    db: Option<String>,
    user: Option<String>,
    password: Option<String>,
    /// Replies without quotes and numbers; nothing said means: unless somebody looks.
    raw: Option<bool>,
    /// An error reply counts as one of this program.
    fails: bool,
    /// Show each second what the server does.
    watches: bool,
    tls: bool,
    /// The name that the server is asked for over TLS, where it is not `host`.
    sni: Option<String>,
    /// Whom it trusts, and what it shows: these files stand in directives of the same meaning.
    files: Config,
    command: Vec<Vec<u8>>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            host: "127.0.0.1".to_owned(),
            port: 6379,
            socket: None,
            db: None,
            user: None,
            password: None,
            raw: None,
            fails: false,
            watches: false,
            tls: false,
            sni: None,
            files: Config::default(),
            command: Vec::new(),
        }
    }
}

/// `redis://user:password@host:port/db`, its parts all optional.
fn read_uri(options: &mut Options, uri: &str) -> Result<(), String> {
    options.tls |= uri.starts_with("rediss://");
    let rest = uri
        .strip_prefix("redis://")
        .or_else(|| uri.strip_prefix("rediss://"))
        .ok_or_else(|| format!("'{uri}' is not a redis:// URI"))?;
    let (login, place) = rest.split_once('@').unwrap_or(("", rest));
    let (place, db) = place.split_once('/').unwrap_or((place, ""));
    if !login.is_empty() {
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        options.user = (!user.is_empty()).then(|| unescape(user));
        options.password = Some(unescape(password));
    }
    // An IPv6 address is in brackets, since it has colons itself.
    let (host, port) = match place
        .strip_prefix('[')
        .and_then(|place| place.split_once(']'))
    {
        Some((host, "")) => (host, "6379"),
        Some((host, port)) => (host, port.trim_start_matches(':')),
        None => place.split_once(':').unwrap_or((place, "6379")),
    };
    if !host.is_empty() {
        options.host = host.to_owned();
    }
    options.port = port
        .parse()
        .map_err(|_| format!("'{port}' is not a valid port"))?;
    options.db = (!db.is_empty()).then(|| db.to_owned());
    Ok(())
}

/// Replaces `%40` and its like by the byte that they stand for.
fn unescape(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut parts = text.split('%');
    bytes.extend(parts.next().unwrap_or_default().as_bytes());
    for part in parts {
        let code = part
            .get(..2)
            .filter(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit())) // a sign would pass as a digit
            .and_then(|code| u8::from_str_radix(code, 16).ok());
        match code {
            Some(byte) => {
                bytes.push(byte);
                bytes.extend(&part.as_bytes()[2..]);
            }
            None => bytes.extend(format!("%{part}").as_bytes()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn read(words: Vec<Vec<u8>>) -> Result<Option<Options>, String> {
    let mut options = Options::default();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let mut value = |name: &str| {
            let value = words
                .next()
                .ok_or_else(|| format!("{name} requires a value"))?;
            Ok::<_, String>(String::from_utf8_lossy(&value).into_owned())
        };
        match &word[..] {
            b"-h" => options.host = value("-h")?,
            b"-p" => {
                let port = value("-p")?;
                options.port = port
                    .parse()
                    .map_err(|_| "Invalid server port.".to_owned())?;
            }
            b"-s" => options.socket = Some(value("-s")?),
            b"-n" => options.db = Some(value("-n")?),
            b"-a" | b"--pass" => options.password = Some(value("-a")?),
            b"--user" => options.user = Some(value("--user")?),
            b"-u" => {
                let uri = value("-u")?;
                read_uri(&mut options, &uri)?;
            }
            b"--raw" => options.raw = Some(true),
            b"--no-raw" => options.raw = Some(false),
            b"-e" => options.fails = true,
            b"--stat" => options.watches = true,
            b"--tls" => options.tls = true,
            b"--sni" => options.sni = Some(value("--sni")?),
            b"--cacert" => options.files.tls_ca_cert_file = Some(value("--cacert")?.into()),
            b"--cacertdir" => options.files.tls_ca_cert_dir = Some(value("--cacertdir")?.into()),
            b"--cert" => options.files.tls_cert_file = Some(value("--cert")?.into()),
            b"--key" => options.files.tls_key_file = Some(value("--key")?.into()),
            b"--no-auth-warning" => {}
            b"--help" => return Ok(None),
            word if word.starts_with(b"-") => {
                let word = String::from_utf8_lossy(word).into_owned();
                return Err(format!(
                    "The built-in CLI does not support {word}; install redis-tools for the full redis-cli."
                ));
            }
            _ => {
                options.command = std::iter::once(word).chain(words).collect();
                break;
            }
        }
    }
    match options.command.is_empty() && !options.watches {
        true => Ok(None),
        false => Ok(Some(options)),
    }
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// What went wrong, without the number that Rust adds.
fn reason(error: &std::io::Error) -> String {
    let errno = error.raw_os_error();
    errno.map_or_else(|| error.to_string(), sys::error_text)
}

fn connect(options: &Options) -> Result<Box<dyn Stream>, String> {
    if let Some(path) = &options.socket {
        let stream = UnixStream::connect(path).and_then(|stream| {
            stream.set_read_timeout(Some(PATIENCE))?;
            Ok(stream)
        });
        return match stream {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(format!(
                "Could not connect to Redis at {path}: {}",
                reason(&error)
            )),
        };
    }
    let (host, port) = (options.host.as_str(), options.port);
    let stream = TcpStream::connect((host, port)).and_then(|stream| {
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(stream)
    });
    match stream {
        Ok(stream) if options.tls => {
            let secured = secure(stream, options);
            secured.map_err(|why| format!("Could not connect to Redis at {host}:{port}: {why}"))
        }
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(format!(
            "Could not connect to Redis at {host}:{port}: {}",
            reason(&error)
        )),
    }
}

/// A connection over TLS.
struct Secured(tls::Stream);

impl Read for Secured {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(into)
    }
}

impl Write for Secured {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let sealed = self.0.sealed(bytes);
        let mut socket = self.0.socket();
        socket.write_all(&sealed)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn secure(stream: TcpStream, options: &Options) -> Result<Box<dyn Stream>, String> {
    let files = &options.files;
    if files.tls_ca_cert_file.is_none() && files.tls_ca_cert_dir.is_none() {
        return Err("--tls requires --cacert or --cacertdir".to_owned());
    }
    let config = tls::of_client(files).map_err(|error| error.to_string())?;
    let host = options.sni.as_ref().unwrap_or(&options.host);
    let socket = Socket::from(stream);
    let peer = tls::meet(&socket, config, host, PATIENCE);
    let peer = peer.map_err(|failure| format!("SSL_connect failed: {failure}"))?;
    Ok(Box::new(Secured(tls::Stream::new(socket, Some(peer)))))
}

fn ask(stream: &mut dyn Stream, words: &[&[u8]]) -> Result<Value, String> {
    let mut request = Vec::new();
    write_command(&mut request, words);
    let ended = |error: std::io::Error| format!("Error: {}", reason(&error));
    stream.write_all(&request).map_err(ended)?;
    let (mut reply, mut piece) = (Vec::new(), vec![0; 64 << 10]);
    loop {
        let read = Value::read(&reply).map_err(|_| {
            "Error: the reply is too large for the built-in CLI; use the full redis-cli".to_owned()
        })?;
        if let Some((value, _)) = read {
            return Ok(value);
        }
        match stream.read(&mut piece).map_err(ended)? {
            0 => return Err("Error: Server closed the connection".to_owned()),
            count => reply.extend(&piece[..count]),
        }
    }
}

/// A reply as it is, each part of an array on a line of its own.
fn raw(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Status(text) | Value::Error(text) => out.extend(text),
        Value::Integer(number) => out.extend(number.to_string().as_bytes()),
        Value::Bulk(text) => out.extend(text.as_deref().unwrap_or_default()),
        Value::Array(items) => {
            for (place, item) in items.iter().enumerate() {
                if place > 0 {
                    out.push(b'\n');
                }
                raw(item, out);
            }
        }
    }
}

/// A reply for somebody who looks at it: quotes, kinds and places.
fn shown(value: &Value, indent: usize, out: &mut Vec<u8>) {
    match value {
        Value::Status(text) => out.extend(text),
        Value::Error(text) => {
            out.extend(b"(error) ");
            out.extend(text);
        }
        Value::Integer(number) => out.extend(format!("(integer) {number}").as_bytes()),
        Value::Bulk(None) => out.extend(b"(nil)"),
        Value::Bulk(Some(text)) => quote(out, text),
        Value::Array(items) if items.is_empty() => out.extend(b"(empty array)"),
        Value::Array(items) => {
            let width = items.len().to_string().len();
            for (place, item) in items.iter().enumerate() {
                if place > 0 {
                    out.push(b'\n');
                    out.extend(std::iter::repeat_n(b' ', indent));
                }
                let mut number = String::new();
                // Writing to a String cannot fail.
                let _ = write!(number, "{:>width$}) ", place + 1);
                out.extend(number.as_bytes());
                shown(item, indent + width + 2, out);
            }
        }
    }
}

fn run(options: &Options) -> Result<bool, String> {
    let mut stream = connect(options)?;
    let password = options
        .password
        .clone()
        .or_else(|| std::env::var("REDISCLI_AUTH").ok());
    if let Some(password) = password {
        let mut words: Vec<&[u8]> = vec![b"AUTH"];
        words.extend(options.user.as_ref().map(String::as_bytes));
        words.push(password.as_bytes());
        if let Value::Error(text) = ask(stream.as_mut(), &words)? {
            // The command goes on, as redis-cli does it: it may need no password.
            eprintln!("AUTH failed: {}", String::from_utf8_lossy(&text));
        }
    }
    if let Some(db) = &options.db
        && let Value::Error(text) = ask(stream.as_mut(), &[b"SELECT", db.as_bytes()])?
    {
        return Err(format!(
            "SELECT {db} failed: {}",
            String::from_utf8_lossy(&text)
        ));
    }
    if options.watches {
        return stat::watch(|| ask(stream.as_mut(), &[b"INFO", b"everything"])).map(|()| true);
    }
    let words: Vec<&[u8]> = options.command.iter().map(Vec::as_slice).collect();
    let reply = ask(stream.as_mut(), &words)?;
    let mut out = Vec::new();
    let stdout = std::io::stdout();
    match options.raw.unwrap_or(!stdout.is_terminal()) {
        true => raw(&reply, &mut out),
        false => shown(&reply, 0, &mut out),
    }
    out.push(b'\n');
    stdout
        .lock()
        .write_all(&out)
        .map_err(|error| format!("Error: {}", reason(&error)))?;
    Ok(!matches!(reply, Value::Error(_)))
}

/// Runs the client; the value is its exit status.
pub(super) fn main(words: Vec<std::ffi::OsString>) -> ExitCode {
    let words = words.into_iter().map(OsStringExt::into_vec).collect();
    let options = match read(words) {
        Ok(Some(options)) => options,
        Ok(None) => {
            eprint!("{HELP}");
            return ExitCode::FAILURE;
        }
        Err(text) => {
            eprintln!("{text}");
            return ExitCode::FAILURE;
        }
    };
    match run(&options) {
        Ok(well) if well || !options.fails => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(words: &[&str]) -> Option<Options> {
        let words = words.iter().map(|word| word.as_bytes().to_vec());
        read(words.collect()).expect("these are options")
    }

    #[test]
    fn options_come_before_the_command() {
        let read = options(&[
            "-h", "db", "-p", "7000", "-a", "x", "--raw", "set", "-h", "1",
        ]);
        let read = read.expect("there is a command");
        assert_eq!((read.host.as_str(), read.port), ("db", 7000));
        assert_eq!(
            (read.password.as_deref(), read.raw),
            (Some("x"), Some(true))
        );
        assert_eq!(read.command, [&b"set"[..], b"-h", b"1"]);
        assert!(options(&["-h", "db"]).is_none());
        let read = options(&["-u", "redis://joe:p@[::1]:7001/3", "ping"]).expect("a command");
        assert_eq!((read.host.as_str(), read.port), ("::1", 7001));
        assert_eq!(
            (read.user.as_deref(), read.db.as_deref()),
            (Some("joe"), Some("3"))
        );
        assert!(!read.tls, "redis://");
        let read =
            options(&["-u", "rediss://db", "--cacert", "ca.crt", "ping"]).expect("a command");
        assert!(read.tls && read.files.tls_ca_cert_file == Some("ca.crt".into()));
        let read = options(&["-u", "redis://:p%40s%2Fs:%+1%@[::1]/1", "ping"]).expect("a command");
        assert_eq!((read.host.as_str(), read.port), ("::1", 6379));
        assert_eq!(
            (read.user.as_deref(), read.password.as_deref()),
            (None, Some("p@s/s:%+1%"))
        );
    }

    #[test]
    fn replies_are_written_as_redis_cli_writes_them() {
        let text = |text: &[u8]| Value::Bulk(Some(text.to_vec()));
        let reply = Value::Array(vec![
            text(b"a\"b"),
            Value::Integer(7),
            Value::Array(vec![Value::Bulk(None), text(b"\x01")]),
        ]);
        let mut out = Vec::new();
        shown(&reply, 0, &mut out);
        let expected = "1) \"a\\\"b\"\n2) (integer) 7\n3) 1) (nil)\n   2) \"\\x01\"";
        assert_eq!(String::from_utf8_lossy(&out), expected);
        out.clear();
        raw(&reply, &mut out);
        assert_eq!(out, b"a\"b\n7\n\n\x01");
    }
}
