//! Compresses long strings of a snapshot piece by piece, on the thread that writes it.
//!
//! The compressed length precedes the compressed bytes, so these are gathered first: a megabyte of them in memory, more in a
//! temporary file ([`Spill`]). Each piece is compressed by itself, and their concatenation is the compressed string. The
//! beginning is compressed as a trial; if that saves nothing, the string is written as it is.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::file::Disk;
use super::rdb::Compressor;
use super::spill::{Spill, Spilled};

/// Bytes of a string that are compressed as a trial.
const TRIED: usize = 1 << 20;
/// Bytes of compressed strings kept in memory.
const KEPT: usize = 1 << 20;

/// A long string that arrives in pieces.
pub(super) struct Packing {
    state: State,
    /// Compressed.
    packed: Spill,
    packed_bytes: usize,
}

enum State {
    /// The pieces so far, before the trial.
    Trying(Vec<u8>),
    Packing,
    Plain,
}

/// What to write after a piece has arrived.
pub(super) enum Packed {
    /// Nothing yet.
    Nothing,
    /// The beginning of the string, uncompressed.
    Begin(Vec<u8>),
    /// The piece itself.
    Piece,
    /// The whole string, with its compressed length.
    Whole(usize, Spilled),
}

impl Packing {
    /// Begins a string; `path` is where compressed bytes may be put aside.
    pub fn new(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        Packing {
            state: State::Trying(Vec::new()),
            packed: Spill::new(disk, path, KEPT),
            packed_bytes: 0,
        }
    }

    fn pack(&mut self, piece: &[u8], compressor: &mut Compressor) -> io::Result<()> {
        let mut packed = Vec::new();
        // Data that cannot be compressed grows by one part in 32.
        let fits = compressor.compress(piece, 2 * piece.len() + 8, &mut packed);
        assert!(fits, "a piece is short");
        self.packed_bytes += packed.len();
        self.packed.put(&packed)
    }

    /// Takes the next piece, or with `last` the last one.
    pub fn take(
        &mut self,
        piece: &[u8],
        last: bool,
        compressor: &mut Compressor,
    ) -> io::Result<Packed> {
        match &mut self.state {
            State::Plain => return Ok(Packed::Piece),
            State::Packing => self.pack(piece, compressor)?,
            State::Trying(tried) => {
                tried.extend_from_slice(piece);
                if tried.len() < TRIED && !last {
                    return Ok(Packed::Nothing);
                }
                let tried = std::mem::take(tried);
                self.pack(&tried, compressor)?;
                if self.packed_bytes >= tried.len() - tried.len() / 16 {
                    drop(self.packed.take());
                    self.state = State::Plain;
                    return Ok(Packed::Begin(tried));
                }
                self.state = State::Packing;
            }
        }
        if !last {
            return Ok(Packed::Nothing);
        }
        Ok(Packed::Whole(self.packed_bytes, self.packed.take()))
    }
}
