//! Builds a document from the text in a snapshot or a RESTORE payload, while that text arrives.

use super::document::{Document, TEXT_MAX};
use super::parse::{BYTES_MAX, Parsed};
use super::split::{Irregular, Splitter};

/// A document that is being loaded.
pub struct Loader {
    /// The text so far. It has not been checked, and may only be appended to.
    pub text: Vec<u8>,
    /// `None` if the text has to be parsed at once. Servers write compact text with unique names, so that is only the case for
    /// a long string at the root, and for corrupt text.
    splitter: Option<Splitter>,
}

impl Default for Loader {
    fn default() -> Loader {
        Loader {
            text: Vec::new(),
            splitter: Some(Splitter::new(false)),
        }
    }
}

impl Loader {
    /// Processes the text that has been appended. Returns the document if the text `is_complete`, or why it is invalid.
    pub fn advance(&mut self, is_complete: bool) -> Result<Option<Document>, &'static str> {
        if self.text.len() > BYTES_MAX {
            return Err("the JSON document is too large");
        }
        if self.text.len() > TEXT_MAX
            && let Some(splitter) = &mut self.splitter
        {
            match splitter.advance(&self.text, is_complete) {
                Ok(root) => return Ok(root.map(Document::from_node)),
                Err(Irregular) => self.splitter = None,
            }
        }
        if !is_complete {
            return Ok(None);
        }
        let text = str::from_utf8(&self.text).map_err(|_| "the JSON text is not UTF-8")?;
        let value = Parsed::new(text).map_err(|_| "invalid JSON")?;
        Ok(Some(Document::new(&value)))
    }
}
