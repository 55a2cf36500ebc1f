//! Writes values with the INDENT, NEWLINE and SPACE options of JSON.GET.

use super::error::JsonError;
use super::text::{self, Escaped};
use super::view::Json;

/// The strings that are inserted into canonical text.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style<'a> {
    /// Starts a line, once for each level.
    pub indent: &'a [u8],
    /// Precedes each child, and the closing bracket of a container that has children.
    pub newline: &'a [u8],
    /// Follows a colon.
    pub space: &'a [u8],
}

impl Style<'_> {
    /// Whether the result is canonical text.
    #[inline]
    pub fn is_compact(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }
}

/// Appends formatted JSON to a buffer, up to a limit.
pub struct Formatter<'a> {
    out: &'a mut Vec<u8>,
    style: Style<'a>,
    /// The length that the buffer may reach.
    len_max: usize,
    depth: usize,
    /// The innermost open container has a child.
    has_child: bool,
}

impl<'a> Formatter<'a> {
    /// A formatter that lets `out` grow to about `len_max` bytes.
    pub fn new(out: &'a mut Vec<u8>, style: Style<'a>, len_max: usize) -> Self {
        Formatter {
            out,
            style,
            len_max,
            depth: 0,
            has_child: false,
        }
    }

    /// Writes a value.
    pub fn value(&mut self, value: Json<'_>) -> Result<(), JsonError> {
        self.check(value.text_len())?;
        if self.style.is_compact() || !(value.is_array() || value.is_object()) {
            value.write(self.out);
            return Ok(());
        }
        let brackets = if value.is_object() { b"{}" } else { b"[]" };
        self.open(brackets[0]);
        for (name, child) in value.children() {
            self.begin_child(value.is_object().then_some(name))?;
            self.value(child)?;
        }
        self.close(brackets[1])
    }

    /// Writes an array of values.
    pub fn array(&mut self, values: &[Json<'_>]) -> Result<(), JsonError> {
        self.check(values.iter().map(|value| value.text_len()).sum())?;
        self.open(b'[');
        for value in values {
            self.begin_child(None)?;
            self.value(*value)?;
        }
        self.close(b']')
    }

    /// Writes an object. `write` writes the value of a member.
    pub fn object<T>(
        &mut self,
        members: &[(&[u8], T)],
        write: impl Fn(&mut Self, &T) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        self.open(b'{');
        for (name, value) in members {
            let mut escaped = Vec::new();
            text::escape(name, &mut escaped);
            self.begin_child(Some(Escaped(&escaped)))?;
            write(self, value)?;
        }
        self.close(b'}')
    }

    fn check(&self, bytes: usize) -> Result<(), JsonError> {
        match self.out.len() + bytes <= self.len_max {
            true => Ok(()),
            false => Err(JsonError::ReplyTooLarge),
        }
    }

    fn open(&mut self, bracket: u8) {
        self.out.push(bracket);
        (self.depth, self.has_child) = (self.depth + 1, false);
    }

    fn begin_child(&mut self, name: Option<Escaped<'_>>) -> Result<(), JsonError> {
        if std::mem::replace(&mut self.has_child, true) {
            self.out.push(b',');
        }
        self.new_line()?;
        if let Some(name) = name {
            text::write_name(name, self.out);
            self.out.extend_from_slice(self.style.space);
        }
        Ok(())
    }

    fn close(&mut self, bracket: u8) -> Result<(), JsonError> {
        self.depth -= 1;
        if std::mem::replace(&mut self.has_child, true) {
            self.new_line()?;
        }
        self.out.push(bracket);
        Ok(())
    }

    fn new_line(&mut self) -> Result<(), JsonError> {
        let Style {
            indent, newline, ..
        } = self.style;
        self.check(newline.len() + self.depth * indent.len())?;
        self.out.extend_from_slice(newline);
        for _ in 0..self.depth {
            self.out.extend_from_slice(indent);
        }
        Ok(())
    }
}
