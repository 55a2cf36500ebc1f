//! JSON values and the results of updates as replies.

use super::access::{Outcome, text};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_json::{
    BYTES_MAX, Content, Formatter, Json, JsonError, Number, Outcomes, Style, error_texts,
};

/// The bytes of a reply for any document, and further ones for each of its bytes. Indentation and overlapping matches make a
/// reply longer than its document.
const REPLY_BYTES_BASE: usize = 64 << 20;
const REPLY_BYTES_PER_BYTE: usize = 32;

/// The FORMAT of JSON.GET and JSON.ARRPOP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON text: STRING for JSON.GET, STRINGS for JSON.ARRPOP.
    Text,
    /// EXPAND1: null, booleans and numbers as RESP3 types, and other values as JSON text.
    ExpandScalars,
    /// EXPAND: all values as RESP3 types.
    Expand,
}

impl Format {
    /// `text_name` is the command's name for [`Format::Text`].
    pub fn parse(args: &Args<'_>, at: usize, text_name: &str) -> Result<Format, ErrorReply> {
        match text(args, at)? {
            "EXPAND" => Ok(Format::Expand),
            "EXPAND1" => Ok(Format::ExpandScalars),
            name if name == text_name => Ok(Format::Text),
            _ => Err(error_texts::JSON_REPLY_FORMAT),
        }
    }
}

/// Writes values of one document, up to the limit on the size of a reply.
pub(super) struct Output<'r, 'b, 's> {
    pub reply: &'r mut Reply<'b>,
    style: Style<'s>,
    /// The length that the reply's buffer may reach.
    len_max: usize,
}

impl<'r, 'b, 's> Output<'r, 'b, 's> {
    /// Runs `write`, and takes back what it has written if it fails.
    #[inline]
    pub fn write(
        reply: &'r mut Reply<'b>,
        root: Json<'_>,
        style: Style<'s>,
        write: impl FnOnce(&mut Self) -> Outcome,
    ) -> Outcome {
        let bytes_max =
            (REPLY_BYTES_BASE + REPLY_BYTES_PER_BYTE * root.text_len()).min(2 * BYTES_MAX);
        let (start, len_max) = (reply.deferred(), reply.buffer().len() + bytes_max);
        let mut output = Output {
            reply,
            style,
            len_max,
        };
        write(&mut output).inspect_err(|_| output.reply.rewind(start))
    }

    /// Checks that these values fit the reply, before any of them is written.
    #[inline]
    pub fn reserve(&mut self, values: &[Json<'_>]) -> Result<usize, JsonError> {
        let bytes = values.iter().map(|value| value.text_len()).sum();
        match self.reply.buffer().len() + bytes <= self.len_max {
            true => Ok(bytes),
            false => Err(JsonError::ReplyTooLarge),
        }
    }

    /// A bulk string with what `format` writes.
    pub fn formatted(
        &mut self,
        format: impl FnOnce(&mut Formatter<'_>) -> Result<(), JsonError>,
    ) -> Outcome {
        let (mut text, written) = (Vec::new(), self.reply.buffer().len());
        let bytes_max = self
            .len_max
            .saturating_sub(written)
            .min(self.reply.budget().left());
        format(&mut Formatter::new(&mut text, self.style, bytes_max))?;
        self.reply.bulk(&text);
        Ok(())
    }

    /// One value as JSON text.
    #[inline]
    pub fn text(&mut self, value: Json<'_>) -> Outcome {
        if !self.style.is_compact() {
            return self.formatted(|formatter| formatter.value(value));
        }
        self.reply.bulk_length(value.text_len());
        self.reply.reserve(value.text_len() + 2)?;
        let out = self.reply.buffer();
        value.write(out);
        out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Values as the JSON text of an array.
    #[inline]
    pub fn array_text(&mut self, values: &[Json<'_>]) -> Outcome {
        if !self.style.is_compact() {
            return self.formatted(|formatter| formatter.array(values));
        }
        let len = self.reserve(values)? + values.len().max(1) + 1;
        self.reply.bulk_length(len);
        self.reply.reserve(len + 2)?;
        let out = self.reply.buffer();
        out.push(b'[');
        for (index, value) in values.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            value.write(out);
        }
        out.extend_from_slice(b"]\r\n");
        Ok(())
    }

    /// One value in a format.
    pub fn value(&mut self, value: Json<'_>, format: Format) -> Outcome {
        match (format, value.content()) {
            (Format::Text, _) => return self.text(value),
            (_, Content::Null) => self.reply.null(),
            (_, Content::Bool(value)) => self.reply.boolean(value),
            (_, Content::Number(value)) => number(self.reply, value),
            (Format::ExpandScalars, _) => return self.text(value),
            (Format::Expand, Content::String(string)) => self.reply.bulk(&string.decode()),
            (Format::Expand, Content::Array | Content::Object) => {
                match value.is_object() {
                    true => self.reply.map(value.len()),
                    false => self.reply.array(value.len()),
                }
                for (name, child) in value.children() {
                    if value.is_object() {
                        self.reply.bulk(&name.decode());
                    }
                    self.value(child, format)?;
                }
            }
        }
        Ok(())
    }
}

/// An integer if the number fits one, and otherwise a double.
pub(super) fn number(reply: &mut Reply<'_>, number: Number) {
    match number {
        Number::Int(value) => reply.integer(value),
        other => reply.double(other.to_f64()),
    }
}

/// An array of the results of an update, with null for each match of the wrong type.
pub(super) fn each<T>(
    reply: &mut Reply<'_>,
    outcomes: &Outcomes<T>,
    write: impl Fn(&mut Reply<'_>, &T),
) {
    reply.array(outcomes.results.len());
    for result in &outcomes.results {
        match result {
            Some(result) => write(reply, result),
            None => reply.null(),
        }
    }
}

/// The new lengths after an update. `no_match` is the error for a legacy path that has changed nothing.
pub(super) fn lengths(
    reply: &mut Reply<'_>,
    outcomes: &Outcomes<usize>,
    is_legacy: bool,
    no_match: ErrorReply,
) -> Outcome {
    match is_legacy {
        true => reply.count(*outcomes.last().ok_or(no_match)?),
        false => each(reply, outcomes, |reply, len| reply.count(*len)),
    }
    Ok(())
}
