//! Errors that functions of the server raise within Lua, on their way through mlua.

use mlua::{Error, Lua, Value};

/// What was raised. A script sees it as a table with the field `err`.
#[derive(Debug)]
struct Raised {
    /// The text, code included.
    text: Vec<u8>,
}

impl std::fmt::Display for Raised {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.text))
    }
}

impl std::error::Error for Raised {}

/// The error with a text as `redis.call` and its kin raise it: `ERR` is added, or the code behind a `-` is taken.
pub(super) fn raise(text: &[u8]) -> Error {
    Error::external(Raised {
        text: with_code(text),
    })
}

/// An error text as tables hold it: `-CODE text` loses the dash, any other gets `ERR`.
pub(super) fn with_code(text: &[u8]) -> Vec<u8> {
    let (code, rest) = match text.strip_prefix(b"-") {
        None => (&b"ERR"[..], text),
        Some(text) => match memchr::memchr(b' ', text) {
            None => (&b"ERR"[..], text),
            Some(at) => (&text[..at], &text[at + 1..]),
        },
    };
    let line_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let from = rest
        .iter()
        .position(|byte| !line_end(byte))
        .unwrap_or(rest.len());
    let to = rest
        .iter()
        .rposition(|byte| !line_end(byte))
        .map_or(from, |at| at + 1);
    [code, b" ", &rest[from..to]].concat()
}

/// An error as a script sees it: one that the server raised becomes a table, and one of mlua itself a text.
pub(super) fn untangle(lua: &Lua, value: Value) -> mlua::Result<Value> {
    let Value::Error(error) = value else {
        return Ok(value);
    };
    match found_in(&error) {
        Some(Raised { text }) => Ok(Value::Table(error_table(lua, text, false)?)),
        None => Ok(Value::String(lua.create_string(shown(&error))?)),
    }
}

/// The table that stands for an error.
pub(super) fn error_table(lua: &Lua, text: &[u8], counted: bool) -> mlua::Result<mlua::Table> {
    let table = lua.create_table_with_capacity(0, 4)?;
    // As C's strings end, so does the text at a zero byte.
    let end = memchr::memchr(0, text).unwrap_or(text.len());
    table.raw_set("err", lua.create_string(&text[..end])?)?;
    if counted {
        table.raw_set("ignore_error_stats_update", true)?;
    }
    Ok(table)
}

/// The value that a function of ours has raised, if there is one in this error.
fn found_in(error: &Error) -> Option<&Raised> {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => found_in(cause),
        Error::ExternalError(inner) => inner.downcast_ref::<Raised>(),
        _ => None,
    }
}

/// The text of one of mlua's own errors.
pub(super) fn shown(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => shown(cause),
        Error::RuntimeError(text) | Error::MemoryError(text) => text.clone(),
        Error::SyntaxError { message, .. } => message.clone(),
        Error::StackError => "stack overflow".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_keeps_its_code_when_it_opens_with_a_dash() {
        for (text, expected) in [
            (&b"oops"[..], &b"ERR oops"[..]),
            (b"-WRONGTYPE bad\r\n", b"WRONGTYPE bad"),
            (b"-alone", b"ERR alone"),
            (b"two words", b"ERR two words"),
            (b"-", b"ERR "),
        ] {
            assert_eq!(with_code(text), expected);
        }
    }
}
