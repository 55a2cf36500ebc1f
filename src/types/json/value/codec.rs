//! JSON documents in RDB: the module type `ReJSON-RL`.
//!
//! | Version | Fields | Written by |
//! |---|---|---|
//! | 0 | a tree of nodes (`types/json/value/codec/tree.rs`) | RedisJSON 1 |
//! | 2 | the text, a flag, and, if that is set, two strings that are skipped | early releases of RedisJSON 2 |
//! | 3 | the text | Redis up to 8.6, valkey-json, and this server, because all of these and Redis 8.8 read it |
//! | 4 | CBOR (`cbor.rs`) | Redis 8.8 |

use super::cbor::Converter;
use crate::{Document, Loader, Serializer};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::BATCH_BYTES;
use slotwise_foundation::codec::module::{
    ModuleCodec, ModuleInput, ModuleType, ModuleWriter, StringReader,
};
use slotwise_foundation::codec::problem::Halt;

mod tree;

const VERSION_TREE: u16 = 0;
const VERSION_WITH_INDEX: u16 = 2;
const VERSION_TEXT: u16 = 3;
const VERSION_CBOR: u16 = 4;

/// Bytes of text that count as one element of a snapshot's step.
const WALKED_BYTES_PER_ELEMENT: usize = 1024;

/// A partly read document.
pub struct Reader {
    version: u16,
    /// `None` in version 0.
    string: Option<StringReader>,
    tree: tree::Tree,
    converter: Converter,
    loader: Loader,
    /// The document, while the fields of version 2 that follow it are missing.
    loaded: Option<Document>,
}

impl ModuleCodec for Document {
    const TYPE: ModuleType =
        ModuleType::new(Module::Json, "ReJSON-RL", VERSION_TREE..=VERSION_CBOR);

    type Cursor = Serializer;
    type Reader = Reader;

    fn version(&self) -> u16 {
        VERSION_TEXT
    }

    fn begin_write(&self, writer: &mut ModuleWriter<'_>) -> Option<Serializer> {
        let serializer = self.serializer();
        match serializer {
            Some(_) => writer.begin_string(self.root().text_len()),
            None => writer.string(&self.root().text()),
        }
        serializer
    }

    fn write_batch(&self, writer: &mut ModuleWriter<'_>, serializer: &mut Serializer) -> bool {
        serializer.write_some(BATCH_BYTES, |piece| writer.string_piece(piece))
    }

    fn write_walked(&mut self, writer: &mut ModuleWriter<'_>, elements: usize) -> bool {
        let bytes = elements.saturating_mul(WALKED_BYTES_PER_ELEMENT);
        self.walk_serializer()
            .is_none_or(|text| text.write_some(bytes, |piece| writer.string_piece(piece)))
    }

    fn begin_read(version: u16, input: &mut ModuleInput<'_, '_>) -> Result<Reader, Halt> {
        Ok(Reader {
            version,
            string: match version {
                VERSION_TREE => None,
                VERSION_WITH_INDEX.. => Some(input.begin_string()?),
                _ => return Err(input.invalid("unknown version of a JSON document")),
            },
            tree: tree::Tree::default(),
            converter: Converter::default(),
            loader: Loader::default(),
            loaded: None,
        })
    }

    fn read_element(
        reader: &mut Reader,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<Document>, Halt> {
        let Reader {
            version,
            string,
            tree,
            converter,
            loader,
            loaded,
        } = reader;
        if loaded.is_some() {
            if input.unsigned()? != 0 {
                input.string()?;
                input.string()?;
            }
            return Ok(loaded.take());
        }
        let Some(string) = string else {
            return match tree.read_node(input, &mut loader.text)? {
                true => loader.advance(true).map_err(|reason| input.invalid(reason)),
                false => Ok(None),
            };
        };
        let result = if *version == VERSION_CBOR {
            let is_last = input.string_piece(string, |piece| converter.pending.extend(piece))?;
            let converted = converter.advance(is_last, &mut loader.text);
            converted.and_then(|()| loader.advance(is_last))
        } else {
            let is_last = input.string_piece_into(string, &mut loader.text)?;
            loader.advance(is_last)
        };
        *loaded = result.map_err(|reason| input.invalid(reason))?;
        Ok(loaded.take_if(|_| *version != VERSION_WITH_INDEX))
    }
}

#[cfg(test)]
mod tests;
