//! Detects what a power loss leaves in a log: parts that never reached the disk read as zeros.
//!
//! Sectors are written in any order, so unsynced data may be missing in the middle while later data is there. Nothing else
//! leaves a whole sector of zeros in a log, except a value full of zeros. That is why this is checked only for the little that
//! may have been unsynced, and only after the machine went down.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use memchr::memmem;

use slotwise_store::effect::EPOCH_MARK;
use slotwise_store::persistence::aof::annotation::EpochMarker;

/// The unit in which a disk writes.
const SECTOR: u64 = 512;
/// Bytes read at a time: whole sectors.
const CHUNK: usize = 1 << 20;
/// Most marks of epochs that are counted: more than can be new.
const EPOCHS_MAX: usize = 16;
/// The longest annotation of an epoch, with its line end.
const MARK_MAX: usize = 64;

/// Whether the last byte of a file is zero. A log ends with a line end, so this cannot be the end of one.
pub(super) fn ends_with_zeros(path: &Path) -> io::Result<bool> {
    let length = std::fs::metadata(path)?.len();
    Ok(length > 0 && is_zero_at(path, length - 1)?)
}

/// The length of a file without the zeros at its end. A power loss leaves zeros where the file had grown and its content was
/// not on disk yet.
pub(super) fn end_before_zeros(path: &Path) -> io::Result<u64> {
    let mut file = File::open(path)?;
    let mut end = file.metadata()?.len();
    let mut chunk = Vec::new();
    let mut size = 1; // most files end otherwise, which the last byte shows
    while end > 0 {
        let from = end.saturating_sub(size);
        file.seek(SeekFrom::Start(from))?;
        chunk.clear();
        (&mut file).take(end - from).read_to_end(&mut chunk)?;
        if let Some(last) = chunk.iter().rposition(|byte| *byte != 0) {
            return Ok(from + last as u64 + 1);
        }
        end = from;
        size = CHUNK as u64;
    }
    Ok(0)
}

/// Whether a part of a file completely contains a sector of zeros.
pub(super) fn has_hole(path: &Path, from: u64, to: u64) -> io::Result<bool> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    let first = from.next_multiple_of(SECTOR);
    // The last sector of a file may be short.
    let end = if to >= length {
        length
    } else {
        to - to % SECTOR
    };
    if first >= end {
        return Ok(false);
    }
    file.seek(SeekFrom::Start(first))?;
    let mut input = file.take(end - first);
    let mut chunk = Vec::new();
    loop {
        chunk.clear();
        (&mut input).take(CHUNK as u64).read_to_end(&mut chunk)?;
        if chunk.is_empty() {
            return Ok(false);
        }
        let mut sectors = chunk.chunks(SECTOR as usize);
        if sectors.any(|sector| sector.iter().all(|byte| *byte == 0)) {
            return Ok(true);
        }
    }
}

/// Whether the byte at an offset of a file is zero.
pub(super) fn is_zero_at(path: &Path, at: u64) -> io::Result<bool> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(at))?;
    let mut byte = [1];
    Ok(file.read(&mut byte)? == 1 && byte[0] == 0)
}

/// The epochs whose marks are anywhere at or after `from`, whatever is between them; at most `EPOCHS_MAX`.
pub(super) fn epochs_after(path: &Path, from: u64) -> io::Result<BTreeSet<u64>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(from))?;
    let finder = memmem::Finder::new(EPOCH_MARK);
    let mut found = BTreeSet::new();
    let mut buffer: Vec<u8> = Vec::new();
    loop {
        let got = (&mut file).take(CHUNK as u64).read_to_end(&mut buffer)?;
        for at in finder.find_iter(&buffer) {
            let rest = &buffer[at..];
            let line = rest.split(|byte| *byte == b'\r').next().unwrap_or(rest);
            found.extend(EpochMarker::parse(line).map(|marker| marker.number));
        }
        if got == 0 || found.len() >= EPOCHS_MAX {
            return Ok(found);
        }
        // A mark may extend over two pieces; finding one twice does no harm.
        let keep = buffer.len().saturating_sub(MARK_MAX);
        buffer.drain(..keep);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Scratch;

    #[test]
    fn a_sector_of_zeros_is_a_hole_and_fewer_zeros_are_none() {
        let scratch = Scratch::new();
        let path = scratch.path.join("log");
        let mut bytes = vec![b'x'; 4096];
        bytes[600..1535].fill(0); // the second sector lacks its beginning, the third its last byte
        std::fs::write(&path, &bytes).unwrap();
        assert!(!has_hole(&path, 0, 4096).unwrap());
        bytes[1535] = 0;
        std::fs::write(&path, &bytes).unwrap();
        assert!(has_hole(&path, 0, 4096).unwrap());
        assert!(!has_hole(&path, 1025, 4096).unwrap() && !has_hole(&path, 0, 1535).unwrap());
        // A short sector at the end of the file counts too.
        std::fs::write(&path, [&bytes[..512], &[0; 10]].concat()).unwrap();
        assert!(has_hole(&path, 0, 522).unwrap() && !has_hole(&path, 0, 512).unwrap());
    }

    #[test]
    fn zeros_at_the_end_are_told_from_what_comes_before_them() {
        let scratch = Scratch::new();
        let path = scratch.path.join("log");
        for (text, zeros) in [
            ("", 0),
            ("", 9),
            ("x\0y\n", 0),
            ("x\0y\n", 1),
            ("x\n", CHUNK * 2 + 5),
        ] {
            let mut bytes = text.as_bytes().to_vec();
            bytes.resize(text.len() + zeros, 0);
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(end_before_zeros(&path).unwrap(), text.len() as u64);
            assert_eq!(ends_with_zeros(&path).unwrap(), zeros > 0);
        }
    }

    #[test]
    fn marks_of_epochs_are_found_behind_anything() {
        let scratch = Scratch::new();
        let path = scratch.path.join("log");
        let mut bytes = vec![0; CHUNK - 3];
        bytes.extend_from_slice(b"#EPOCH:17\r\n#EPOCH:x\r\n#EPOCH:5/2\r\n");
        std::fs::write(&path, &bytes).unwrap();
        let after = |from| {
            epochs_after(&path, from)
                .unwrap()
                .into_iter()
                .collect::<Vec<_>>()
        };
        assert_eq!(after(9), [5, 17]);
        assert_eq!(after(CHUNK as u64), [5]);
        assert!(after(1 << 30).is_empty());
    }
}
