//! One run of the CLI: connect, authenticate, send the command, print the reply.

use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

use slotwise_foundation::base::program::errln;
use slotwise_foundation::resp::value::Value;

use super::connection::{Connection, reason};
use super::options::{self, Invocation, Options};
use super::{output, stat};

/// Runs the CLI with the arguments after the program name.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    let outcome = options::parse(arguments).and_then(|invocation| match invocation {
        Invocation::Print(text) => print(text.as_bytes()).map(|()| ExitCode::SUCCESS),
        Invocation::Run(options) => run(&options),
    });
    outcome.unwrap_or_else(|text| {
        errln!("{text}");
        ExitCode::FAILURE
    })
}

fn run(options: &Options) -> Result<ExitCode, String> {
    let mut connection = Connection::open(options)?;
    log_in(&mut connection, options)?;
    if options.stat {
        stat::watch(|| connection.call(&[b"INFO", b"everything"]))?;
        return Ok(ExitCode::SUCCESS);
    }
    let command: Vec<&[u8]> = options.command.iter().map(Vec::as_slice).collect();
    let reply = match command[0].eq_ignore_ascii_case(b"SHUTDOWN") {
        true => connection.call_or_close(&command)?,
        false => Some(connection.call(&command)?),
    };
    let Some(reply) = reply else {
        return Ok(ExitCode::SUCCESS); // a successful SHUTDOWN has no reply
    };
    let mut text = Vec::new();
    match options.raw.unwrap_or(!std::io::stdout().is_terminal()) {
        true => output::raw(&reply, &mut text),
        false => output::formatted(&reply, 0, &mut text),
    }
    text.push(b'\n');
    print(&text)?;
    Ok(match reply {
        Value::Error(_) if options.fails_on_error_reply => ExitCode::FAILURE,
        _ => ExitCode::SUCCESS,
    })
}

/// Authenticates and selects the database.
fn log_in(connection: &mut Connection, options: &Options) -> Result<(), String> {
    if let Some(password) = &options.password {
        let mut command: Vec<&[u8]> = vec![b"AUTH"];
        command.extend(options.user.as_ref().map(String::as_bytes));
        command.push(password);
        if let Value::Error(text) = connection.call(&command)? {
            // Like redis-cli, continue: the command may need no password.
            errln!("AUTH failed: {}", String::from_utf8_lossy(&text));
        }
    }
    if let Some(db) = &options.db
        && let Value::Error(text) = connection.call(&[b"SELECT", db.as_bytes()])?
    {
        let text = String::from_utf8_lossy(&text);
        return Err(format!("SELECT {db} failed: {text}"));
    }
    Ok(())
}

fn print(text: &[u8]) -> Result<(), String> {
    let written = std::io::stdout().write_all(text);
    written.map_err(|error| format!("Error: {}", reason(error)))
}
