//! The bytes of a snapshot file, which Valkey 9.2 may have compressed as a whole (`rdbcompression lz4` or `zstd`).
//!
//! ```text
//!   file     = envelope frame rest
//!   envelope = "VCS" version(1) codec(1: LZ4, 2: zstd) flags(0) kind(1: snapshot)
//! ```
//!
//! The frame is one standard LZ4 or zstd frame that contains the whole snapshot. Valkey writes zero as the CRC-64 of such a snapshot
//! and relies on the checksum of the frame, so a reader must call [`SnapshotInput::finish`] before it trusts what it has read. The
//! rest is not compressed. It is empty, except in an AOF that continues with commands.
//!
//! Memory is bounded by the decoders: LZ4 blocks have at most 4 MiB, and zstd refuses windows above 128 MiB.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use super::compression::corrupt;

/// The first bytes of a compressed snapshot.
pub const ENVELOPE_MAGIC: &[u8] = b"VCS";
const ENVELOPE_BYTES: usize = 7;
/// The envelope, followed by the magic number and the flags of the frame.
const HEAD_BYTES: usize = ENVELOPE_BYTES + 5;
/// The flag with which both LZ4 and zstd announce a checksum of the frame's content.
const CONTENT_CHECKSUM: u8 = 0x04;
/// Compressed bytes read from the file at a time.
const BUFFER_BYTES: usize = 128 << 10;

/// A file whose first bytes have been examined and put back.
type Reopened<R> = Chain<Cursor<Vec<u8>>, R>;

/// Yields the uncompressed snapshot, and then whatever follows it in the file. Other files pass through unchanged.
pub struct SnapshotInput<R: Read>(Contents<R>);

enum Contents<R: Read> {
    Plain(Counting<Reopened<R>>),
    Compressed(Box<Frame<R>>),
}

impl<R: Read> SnapshotInput<R> {
    /// Reads the first bytes of `file` to see whether it is compressed.
    ///
    /// # Errors
    /// The file cannot be read, or its envelope is invalid.
    pub fn open(mut file: R) -> io::Result<Self> {
        let mut head = Vec::new();
        (&mut file).take(HEAD_BYTES as u64).read_to_end(&mut head)?;
        let contents = if head.starts_with(ENVELOPE_MAGIC) {
            Contents::Compressed(Box::new(Frame::open(&head, file)?))
        } else {
            Contents::Plain(Counting {
                input: Cursor::new(head).chain(file),
                offset: 0,
            })
        };
        Ok(SnapshotInput(contents))
    }

    /// How many bytes of the file have been used so far.
    pub fn file_offset(&mut self) -> u64 {
        match &mut self.0 {
            Contents::Plain(file) => file.offset,
            Contents::Compressed(frame) => frame.file().offset,
        }
    }

    /// Whether the snapshot is in a frame that has a checksum.
    pub fn has_frame_checksum(&self) -> bool {
        matches!(&self.0, Contents::Compressed(frame) if frame.has_checksum)
    }

    /// Verifies the frame after a snapshot of `snapshot_bytes` has been read from it. Returns the offset in the file at which the
    /// snapshot ends.
    ///
    /// # Errors
    /// The frame is truncated or corrupt, or the snapshot does not fill it exactly.
    pub fn finish(&mut self, snapshot_bytes: u64) -> io::Result<u64> {
        let Contents::Compressed(frame) = &mut self.0 else {
            return Ok(snapshot_bytes);
        };
        if frame.end_offset.is_none() {
            frame.decode(&mut [0])?;
        }
        match frame.end_offset {
            Some(offset) if frame.decoded_bytes == snapshot_bytes => Ok(offset),
            _ => Err(io::Error::other(
                "corrupt compressed data: the snapshot does not end where its frame does",
            )),
        }
    }
}

impl<R: Read> Read for SnapshotInput<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let frame = match &mut self.0 {
            Contents::Plain(file) => return file.read(into),
            Contents::Compressed(frame) => frame,
        };
        if frame.end_offset.is_none() && !into.is_empty() {
            let count = frame.decode(into)?;
            if count > 0 {
                return Ok(count);
            }
        }
        frame.file().read(into)
    }
}

/// The frame of a compressed snapshot, while it is decoded.
struct Frame<R: Read> {
    decoder: Decoder<Counting<BufReader<Reopened<R>>>>,
    has_checksum: bool,
    decoded_bytes: u64,
    /// The offset in the file behind the frame. It is known once the decoder has verified the whole frame.
    end_offset: Option<u64>,
}

enum Decoder<F: BufRead> {
    Lz4(lz4_flex::frame::FrameDecoder<F>),
    Zstd(zstd::Decoder<'static, F>),
}

impl<R: Read> Frame<R> {
    /// Checks the envelope. `head` is what has already been read from `file`.
    fn open(head: &[u8], file: R) -> io::Result<Self> {
        let Ok([_, _, _, version, codec, flags, kind, frame_start @ ..]) =
            <[u8; HEAD_BYTES]>::try_from(head)
        else {
            return Err(io::Error::other(
                "truncated compressed data: the file ends within its header",
            ));
        };
        let [frame_magic @ .., frame_flags] = frame_start;
        let unknown_envelope = || {
            io::Error::other(format!(
                "the header of Valkey's compression is corrupt or too new (version {version}, codec {codec}, flags {flags}, \
                 kind {kind}). If the file is intact, save it again with 'rdbcompression yes'"
            ))
        };
        if (version, flags, kind) != (1, 0, 1) {
            return Err(unknown_envelope());
        }
        let reopened = Cursor::new(frame_start.to_vec()).chain(file);
        let file = Counting {
            input: BufReader::with_capacity(BUFFER_BYTES, reopened),
            offset: ENVELOPE_BYTES as u64,
        };
        // The magic number is checked here, because the decoders also accept skippable and legacy frames.
        let decoder = match (codec, &frame_magic) {
            (1, b"\x04\x22\x4d\x18") => Decoder::Lz4(lz4_flex::frame::FrameDecoder::new(file)),
            (2, b"\x28\xb5\x2f\xfd") => {
                Decoder::Zstd(zstd::Decoder::with_buffer(file)?.single_frame())
            }
            _ => return Err(unknown_envelope()),
        };
        Ok(Frame {
            decoder,
            has_checksum: frame_flags & CONTENT_CHECKSUM != 0,
            decoded_bytes: 0,
            end_offset: None,
        })
    }

    fn file(&mut self) -> &mut Counting<BufReader<Reopened<R>>> {
        match &mut self.decoder {
            Decoder::Lz4(decoder) => decoder.get_mut(),
            Decoder::Zstd(decoder) => decoder.get_mut(),
        }
    }

    /// Decodes the next bytes into a buffer that is not empty. Returns zero at the end of the frame.
    fn decode(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = match &mut self.decoder {
            Decoder::Lz4(decoder) => decoder.read(into).map_err(|error| corrupt("lz4", error)),
            Decoder::Zstd(decoder) => decoder.read(into).map_err(|error| corrupt("zstd", error)),
        }?;
        self.decoded_bytes += count as u64;
        if count == 0 {
            self.end_offset = Some(self.file().offset);
        }
        Ok(count)
    }
}

/// A file that knows the offset of its next byte.
struct Counting<R> {
    input: R,
    offset: u64,
}

impl<R: Read> Read for Counting<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(into)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl<R: BufRead> BufRead for Counting<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.input.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.input.consume(count);
        self.offset += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

    use super::*;
    use slotwise_foundation::base::random::Random;

    /// Bytes that compress to about half of their size.
    fn content(length: usize) -> Vec<u8> {
        let mut random = Random::new(7);
        let words = std::iter::repeat_with(|| random.below(1000).to_le_bytes());
        words.flatten().take(length).collect()
    }

    /// The files that Valkey writes for this content with LZ4 and with zstd.
    fn compressed_files(content: &[u8]) -> [Vec<u8>; 2] {
        let frame_info = FrameInfo::new()
            .block_size(BlockSize::Max64KB)
            .block_mode(BlockMode::Linked)
            .block_checksums(true)
            .content_checksum(true);
        let mut lz4 = FrameEncoder::with_frame_info(frame_info, b"VCS\x01\x01\0\x01".to_vec());
        lz4.write_all(content).unwrap();
        let mut zstd = zstd::Encoder::new(b"VCS\x01\x02\0\x01".to_vec(), 1).unwrap();
        zstd.include_checksum(true).unwrap();
        zstd.write_all(content).unwrap();
        [lz4.finish().unwrap(), zstd.finish().unwrap()]
    }

    /// Reads a snapshot of `length` bytes as a loader does. Returns it, the offset of its end, and the rest of the file.
    fn load(file: &[u8], length: usize) -> io::Result<(Vec<u8>, u64, Vec<u8>)> {
        let mut input = SnapshotInput::open(file)?;
        let mut snapshot = vec![0; length];
        input.read_exact(&mut snapshot)?;
        let end_offset = input.finish(length as u64)?;
        let mut rest = Vec::new();
        input.read_to_end(&mut rest)?;
        assert_eq!(input.file_offset(), file.len() as u64);
        Ok((snapshot, end_offset, rest))
    }

    #[test]
    fn a_snapshot_of_many_blocks_is_followed_by_the_uncompressed_rest_of_the_file() {
        let content = content(20 * BUFFER_BYTES);
        let [lz4, zstd] = compressed_files(&content);
        for snapshot in [lz4, zstd, content.clone()] {
            for rest in [&b""[..], b"*1\r\n$4\r\nPING\r\n"] {
                let loaded = load(&[&snapshot, rest].concat(), content.len()).unwrap();
                assert!(loaded == (content.clone(), snapshot.len() as u64, rest.to_vec()));
            }
        }
    }

    #[test]
    fn every_truncation_of_a_compressed_file_is_an_error() {
        let content = content(600);
        for file in compressed_files(&content) {
            for length in ENVELOPE_MAGIC.len()..file.len() {
                let error = load(&file[..length], content.len()).unwrap_err();
                assert!(error.to_string().contains("truncated"), "{length}: {error}");
            }
        }
    }

    #[test]
    fn a_flipped_bit_never_changes_the_snapshot_unnoticed() {
        let content = content(600);
        for file in compressed_files(&content) {
            for bit in 8 * ENVELOPE_MAGIC.len()..8 * file.len() {
                let mut damaged = file.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                if let Ok((snapshot, ..)) = load(&damaged, content.len()) {
                    assert_eq!(snapshot, content, "bit {bit}");
                }
            }
        }
    }

    #[test]
    fn a_snapshot_must_fill_its_frame_exactly() {
        let content = content(600);
        for file in compressed_files(&content) {
            let file = [&file[..], b"rest"].concat();
            for length in [content.len() - 1, content.len() + 1] {
                let error = load(&file, length).unwrap_err();
                assert!(error.to_string().contains("does not end where its frame"));
            }
        }
    }
}
