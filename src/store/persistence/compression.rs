//! gzip and zstd for the snapshots that `slotwise-dump` reads and writes. A server's own files are never compressed this way.
//!
//! Input is recognized by its first bytes, whatever its name. Both directions stream in bounded memory.

use std::fs::File;
use std::io::{self, Cursor, Read, Write};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

/// Bytes that identify a format.
const MAGIC_BYTES: u64 = 4;
/// Uncompressed bytes in each zstd frame that is written.
const FRAME_BYTES: usize = 1 << 20;
/// Formats that are recognized only to name them in an error.
const UNSUPPORTED: [(&[u8], &str); 4] = [
    (b"\xfd7zX", "xz"),
    (b"BZh", "bzip2"),
    (b"\x04\x22\x4d\x18", "lz4"),
    (b"PK\x03\x04", "zip"),
];

/// Bytes from a file, a stream or a decoder.
pub type Input = Box<dyn Read + Send>;

/// A compression format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Uncompressed.
    None,
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
}

impl Compression {
    /// Every format.
    pub const ALL: [Compression; 3] = [Self::None, Self::Gzip, Self::Zstd];

    /// What the format appends to a file name.
    pub fn suffix(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Gzip => ".gz",
            Self::Zstd => ".zst",
        }
    }

    /// The format with this name or file extension.
    pub fn named(name: &str) -> Option<Compression> {
        match &*name.to_ascii_lowercase() {
            "none" => Some(Self::None),
            "gzip" | "gz" => Some(Self::Gzip),
            "zstd" | "zst" => Some(Self::Zstd),
            _ => None,
        }
    }

    fn of_magic(magic: &[u8]) -> Compression {
        match magic {
            [0x1f, 0x8b, ..] => Self::Gzip,
            // The second is a skippable frame, with which pzstd begins.
            [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18] => Self::Zstd,
            _ => Self::None,
        }
    }
}

fn read_magic(input: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut magic = Vec::new();
    input.take(MAGIC_BYTES).read_to_end(&mut magic)?;
    Ok(magic)
}

/// The first bytes of a regular file; empty if it cannot be read.
pub fn magic_of(path: &Path) -> Vec<u8> {
    let magic = File::open(path).and_then(|mut file| read_magic(&mut file));
    magic.unwrap_or_default()
}

/// Whether a regular file is compressed.
pub fn is_compressed(path: &Path) -> bool {
    Compression::of_magic(&magic_of(path)) != Compression::None
}

/// The uncompressed contents of `input`. Its checksum is verified when they are read to their end.
pub fn decompress(mut input: Input) -> io::Result<Input> {
    let magic = read_magic(&mut input)?;
    if let Some((_, name)) = UNSUPPORTED.iter().find(|one| magic.starts_with(one.0)) {
        return Err(io::Error::other(format!(
            "it is compressed with {name}, and only gzip and zstd are built in. Decompress it first"
        )));
    }
    let format = Compression::of_magic(&magic);
    let input: Input = Box::new(Cursor::new(magic).chain(input));
    Ok(match format {
        Compression::None => input,
        Compression::Gzip => Box::new(Decoder("gzip", MultiGzDecoder::new(input))),
        Compression::Zstd => Box::new(Decoder("zstd", zstd::Decoder::new(input)?)),
    })
}

/// Names the format in a decoder's errors.
struct Decoder<R>(&'static str, R);

impl<R: Read> Read for Decoder<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.1.read(into).map_err(|error| corrupt(self.0, error))
    }
}

/// Explains the error of a decoder for `format`. An error of the operating system comes from the file, and stays as it is.
pub(super) fn corrupt(format: &str, error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(_) => error,
        None => io::Error::other(format!("truncated or corrupt {format} data ({error})")),
    }
}

/// A compressor. Dropping it writes nothing, so a failed backup never gets a valid end.
pub(super) enum Encoder {
    None,
    Gzip(Box<GzEncoder<Vec<u8>>>),
    /// The contents of the next frame.
    Zstd(Vec<u8>),
}

impl Encoder {
    /// Uses the fastest level, because a server buffers for a slow backup.
    pub fn new(format: Compression) -> Encoder {
        match format {
            Compression::None => Encoder::None,
            Compression::Gzip => Encoder::Gzip(Box::new(GzEncoder::new(
                Vec::new(),
                flate2::Compression::fast(),
            ))),
            Compression::Zstd => Encoder::Zstd(Vec::new()),
        }
    }

    pub fn write(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        bytes.chunks(FRAME_BYTES).try_for_each(|chunk| match self {
            Encoder::None => out.write_all(chunk),
            Encoder::Gzip(encoder) => {
                encoder.write_all(chunk)?;
                out.write_all(&std::mem::take(encoder.get_mut()))
            }
            Encoder::Zstd(pending) => {
                if pending.len() >= FRAME_BYTES {
                    out.write_all(&zstd_frame(pending)?)?;
                    pending.clear();
                }
                pending.extend_from_slice(chunk);
                Ok(())
            }
        })
    }

    pub fn finish(self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Encoder::None => Ok(()),
            Encoder::Gzip(encoder) => out.write_all(&encoder.finish()?),
            Encoder::Zstd(pending) => out.write_all(&zstd_frame(&pending)?),
        }
    }
}

fn zstd_frame(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut compressor = zstd::bulk::Compressor::new(1)?;
    compressor.set_parameter(zstd::zstd_safe::CParameter::ChecksumFlag(true))?;
    compressor.compress(bytes)
}
