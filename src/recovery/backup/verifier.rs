//! Verifies a snapshot while it is copied, in constant memory.

use std::io::{BufRead, BufReader};
use std::path::Path;

use slotwise_store::persistence::output_file::OutputFile;
use slotwise_store::persistence::rdb::{Outline, Problem};
use slotwise_store::persistence::snapshot_input::SnapshotInput;
use slotwise_store::persistence::streams::{MARK_BYTES, is_mark, open_input};

/// Bytes read at a time.
const CHUNK: usize = 1 << 20;
/// Length of the checksum that ends a snapshot.
const CHECKSUM_BYTES: usize = 8;

/// What a verified snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Number of keys.
    pub keys: u64,
    /// Its uncompressed size.
    pub bytes: u64,
    /// The highest database number, plus one.
    pub databases: u64,
    /// Its CRC-64.
    pub checksum: u64,
    /// The source had no checksum (`rdbchecksum no`), so only its structure was verified.
    pub was_unchecked: bool,
}

/// Verifies the structure and checksum of a snapshot, and writes it if there is an output.
pub(super) struct Verifier<'a> {
    output: Option<&'a mut OutputFile>,
    /// Where the bytes come from, for errors.
    source: String,
    outline: Outline,
    /// The last bytes are written only after verification, so the reader of a pipe never gets a complete but invalid snapshot.
    held_back: Vec<u8>,
    bytes: u64,
}

impl<'a> Verifier<'a> {
    pub fn new(output: Option<&'a mut OutputFile>, source: String) -> Self {
        Verifier {
            output,
            source,
            outline: Outline::new(true),
            held_back: Vec::new(),
            bytes: 0,
        }
    }

    pub fn keys(&self) -> u64 {
        self.outline.keys()
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<(), String> {
        let fed = self.outline.feed(bytes);
        fed.map_err(|problem| self.corrupt(&problem))?;
        self.bytes += bytes.len() as u64;
        self.held_back.extend_from_slice(bytes);
        let ready = self.held_back.len().saturating_sub(CHECKSUM_BYTES);
        if let Some(output) = &mut self.output {
            output.write(&self.held_back[..ready])?;
        }
        self.held_back.drain(..ready);
        Ok(())
    }

    /// Fails if the snapshot is incomplete. Adds a checksum if it has none, and syncs the output.
    pub fn finish(self) -> Result<Summary, String> {
        let ended = self.outline.end();
        ended.map_err(|problem| self.corrupt(&problem))?;
        let checksum = self.outline.checksum();
        if let Some(output) = self.output {
            let computed = checksum.map(|sum| sum.to_le_bytes().to_vec());
            output.write(computed.as_ref().unwrap_or(&self.held_back))?;
            output.finish()?;
        }
        Ok(Summary {
            was_unchecked: checksum.is_none() || self.held_back == [0; CHECKSUM_BYTES],
            keys: self.outline.keys(),
            bytes: self.bytes,
            databases: self.outline.databases(),
            checksum: checksum.unwrap_or(0),
        })
    }

    fn corrupt(&self, problem: &Problem) -> String {
        format!("{} is not a valid snapshot: {problem}", self.source)
    }
}

/// Verifies the snapshot in a file or a stream, and copies it to `output` without the delimiter of a diskless full sync.
pub(super) fn verify(source: &Path, output: Option<&mut OutputFile>) -> Result<Summary, String> {
    let name = format!("'{}'", source.display());
    let unreadable = |error| format!("Can't read {name}: {error}");
    let input = open_input(source).and_then(SnapshotInput::open);
    let mut input = BufReader::with_capacity(CHUNK, input.map_err(unreadable)?);
    let mut verifier = Verifier::new(output, name.clone());
    let mut pending = Vec::new();
    while let bytes @ [_, ..] = input.fill_buf().map_err(unreadable)? {
        pending.extend_from_slice(bytes);
        let count = bytes.len();
        input.consume(count);
        let ready = pending.len().saturating_sub(MARK_BYTES);
        verifier.append(&pending[..ready])?;
        pending.drain(..ready);
    }
    if !(is_mark(&pending) && verifier.outline.end().is_ok()) {
        verifier.append(&pending)?;
    }
    // Reading to the end has verified the frame of a compressed snapshot.
    let mut summary = verifier.finish()?;
    summary.was_unchecked &= !input.get_ref().has_frame_checksum();
    Ok(summary)
}
