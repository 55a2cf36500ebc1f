//! The lexical level of the query language. What a character means depends on the context, so the parser asks for each token.

use crate::Error;
use crate::error::excerpt;
use crate::text::{is_word_byte, starts_word, word_end};
use slotwise_foundation::base::number::parse_f64;

#[derive(Clone, Copy)]
pub struct Input<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Input<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        Input { text, at: 0 }
    }

    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    pub fn take(&mut self, length: usize) -> &'a [u8] {
        self.at += length;
        &self.text[self.at - length..self.at]
    }

    /// Whether this is the last byte before the rest, apart from whitespace.
    pub fn follows(&self, byte: u8) -> bool {
        self.text[..self.at].trim_ascii_end().last() == Some(&byte)
    }

    /// Skips whitespace, and returns what follows.
    pub fn peek(&mut self) -> &'a [u8] {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest()
    }

    /// Also skips the punctuation that only separates words. `single_quotes` allows strings in apostrophes.
    pub fn peek_clause(&mut self, single_quotes: bool) -> &'a [u8] {
        loop {
            let follows_word = self.at > 0 && is_word_byte(self.text[self.at - 1]);
            let significant = match self.rest() {
                [] | [b'=', b'>', ..] => true,
                [b'\'', rest @ ..] => single_quotes && !follows_word && rest.contains(&b'\''),
                [b'-', b'0'..=b'9', ..] => !follows_word,
                rest @ [byte, ..] => starts_word(rest) || b"()[]{}|@:;\"-~*%$".contains(byte),
            };
            if significant {
                return self.rest();
            }
            self.at += 1;
        }
    }

    /// Consumes `token` if it comes next, without whitespace before it.
    pub fn accept_adjacent(&mut self, token: &str) -> bool {
        let found = self
            .rest()
            .get(..token.len())
            .is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if found { token.len() } else { 0 };
        found
    }

    pub fn accept(&mut self, token: &str) -> bool {
        self.peek();
        self.accept_adjacent(token)
    }

    /// Consumes all of `tokens`, or nothing.
    pub fn accept_all(&mut self, tokens: &[&str]) -> bool {
        let mut ahead = *self;
        let found = tokens.iter().all(|token| ahead.accept(token));
        if found {
            *self = ahead;
        }
        found
    }

    pub fn expect(&mut self, token: &str) -> Result<(), Error> {
        if self.accept(token) {
            Ok(())
        } else {
            Err(self.syntax_error())
        }
    }

    /// A word, with its escapes.
    pub fn word(&mut self) -> Result<&'a [u8], Error> {
        match word_end(self.rest(), 0) {
            0 => Err(self.syntax_error()),
            length => Ok(self.take(length)),
        }
    }

    /// A word, or an unsigned number with a decimal point or a signed exponent.
    pub fn word_or_number(&mut self) -> Result<&'a [u8], Error> {
        const NUMBER_BYTES_MAX: usize = 64;
        let rest = self.rest();
        let is_numeric = |byte: &&u8| byte.is_ascii_digit() || b".eE+-".contains(byte);
        let run = rest
            .iter()
            .take(NUMBER_BYTES_MAX)
            .take_while(is_numeric)
            .count();
        let (number, after) = rest.split_at(
            rest[..run]
                .iter()
                .rposition(u8::is_ascii_digit)
                .map_or(0, |at| at + 1),
        );
        let is_whole = number.first().is_some_and(u8::is_ascii_digit)
            && word_end(after, 0) == 0
            && !after.starts_with(b"*");
        match is_whole && parse_f64(number).is_some() {
            true => Ok(self.take(number.len())),
            false => self.word(),
        }
    }

    /// The text before the first unescaped byte of `ends`, with its escapes but without trailing whitespace.
    pub fn until(&mut self, ends: &[u8]) -> &'a [u8] {
        let (rest, mut at, mut length) = (self.rest(), 0, 0);
        while let Some(byte) = rest.get(at).filter(|byte| !ends.contains(byte)) {
            at = rest.len().min(at + 1 + usize::from(*byte == b'\\'));
            if !byte.is_ascii_whitespace() {
                length = at;
            }
        }
        self.take(length)
    }

    /// The text between the quotation mark that comes next and its counterpart, with its escapes.
    pub fn quoted(&mut self) -> Result<&'a [u8], Error> {
        let quote = self.take(1);
        let start = self.at;
        self.until(quote);
        if self.peek().is_empty() {
            return Err(self.syntax_error());
        }
        self.at += 1;
        Ok(&self.text[start..self.at - 1])
    }

    pub fn syntax_error(&self) -> Error {
        self.error("Syntax error")
    }

    /// An error that names the word at the current offset, or else the previous one.
    pub fn error(&self, what: &str) -> Error {
        let start = self.at + usize::from(self.rest().starts_with(b"@"));
        let mut words = self.text[..word_end(self.text, start)].rsplit(|&byte| !is_word_byte(byte));
        let near = words.find(|word| !word.is_empty()).unwrap_or(self.rest());
        Error::syntax(format!(
            "{what} at offset {} near {}",
            self.at,
            excerpt(near)
        ))
    }
}
