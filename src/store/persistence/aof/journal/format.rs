//! The names and bytes of a journal (docs/internals/formats.md).
//!
//! Two files take turns to hold a *segment*, a sequence of commits. A commit states its segment and its offset, and has a salted checksum.
//! So neither a stale commit in recycled space nor a value that imitates one is valid.

use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8; 24] = b"slotwise-journal 2\n\0\0\0\0\0";
/// The records of version 1 have no number, and all that follows its last commit in a log is unacknowledged.
const MAGIC_OF_VERSION_1: &[u8; 24] = b"slotwise-journal 1\n\0\0\0\0\0";
/// The magic, followed by the checksum, salt, segment, offset and length.
pub(super) const HEADER_BYTES: usize = MAGIC.len() + 5 * 8;
/// Commits begin at multiples of this, so that none shares a sector with an earlier one.
pub(super) const SECTOR: usize = 512;
/// Records with these shard numbers state the synced lengths of the journal's own files.
pub(super) const OWN_FILES: [usize; 2] = [0xffff_fffe, 0xffff_ffff];
/// A record with this shard number states that all appends up to its number, and no others, are committed.
pub(super) const GAPLESS: usize = 0xffff_fffd;

/// The files of the journal for the incremental files of which `first_log` is that of shard 0.
pub fn paths(first_log: &Path) -> [PathBuf; 2] {
    ["a.journal", "b.journal"].map(|ending| first_log.with_extension("").with_extension(ending))
}

/// Bytes at an offset of a shard's log. Without bytes, it states the length of that log.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub shard: usize,
    pub offset: u64,
    /// The number of the append that it completes, or zero. Without bytes, the number of the log's last append.
    pub number: u64,
    pub bytes: &'a [u8],
}

impl Record<'_> {
    /// A record without bytes.
    pub fn stating(shard: usize, offset: u64, number: u64) -> Self {
        Record {
            shard,
            offset,
            number,
            bytes: &[],
        }
    }

    /// Encodes the record, with the bytes of all `more` after its own.
    pub fn write(&self, out: &mut Vec<u8>, more: &[&[u8]]) {
        let length = self.bytes.len() + more.iter().map(|piece| piece.len()).sum::<usize>();
        out.reserve(size_of::<(u32, u32, u64, u64)>() + length);
        let length = u32::try_from(length).expect("large appends bypass the journal");
        out.extend_from_slice(&(self.shard as u32).to_le_bytes());
        out.extend_from_slice(&length.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(self.bytes);
        more.iter().for_each(|piece| out.extend_from_slice(piece));
    }
}

/// Encoded records.
#[derive(Clone, Copy)]
pub(super) struct Records<'a> {
    rest: &'a [u8],
    have_numbers: bool,
}

impl<'a> Records<'a> {
    /// Records of the current version.
    pub fn new(bytes: &'a [u8]) -> Self {
        Records {
            rest: bytes,
            have_numbers: true,
        }
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        let rest = &mut self.rest;
        let shard = u32::from_le_bytes(take(rest)?) as usize;
        let length = u32::from_le_bytes(take(rest)?) as usize;
        let offset = u64::from_le_bytes(take(rest)?);
        let number = match self.have_numbers {
            true => u64::from_le_bytes(take(rest)?),
            false => 0,
        };
        Some(Record {
            shard,
            offset,
            number,
            bytes: rest.split_off(..length)?,
        })
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

/// The place of a commit. Later commits of a journal compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub salt: u64,
    pub segment: u64,
    pub offset: u64,
}

/// Completes a commit, which consists of room for its header and of its records.
pub(super) fn finish_commit(commit: &mut Vec<u8>, at: Address) {
    let length = (commit.len() - HEADER_BYTES) as u64;
    let (head, checked) = commit.split_at_mut(MAGIC.len() + 8);
    let fields = [at.salt, at.segment, at.offset, length].map(u64::to_le_bytes);
    checked[..size_of_val(&fields)].copy_from_slice(fields.as_flattened());
    head[..MAGIC.len()].copy_from_slice(MAGIC);
    head[MAGIC.len()..].copy_from_slice(&xxh3_64(checked).to_le_bytes());
    commit.resize(commit.len().next_multiple_of(SECTOR), 0);
}

/// The valid commit at an offset of a file, if `is_wanted` accepts its address: that address and its records.
fn commit_at(
    file: &[u8],
    at: usize,
    is_wanted: impl Fn(Address) -> bool,
) -> Option<(Address, Records<'_>)> {
    let (magic, mut rest) = file.get(at..)?.split_first_chunk()?;
    let have_numbers = magic == MAGIC;
    if !have_numbers && magic != MAGIC_OF_VERSION_1 {
        return None;
    }
    let (checksum, checked) = (u64::from_le_bytes(take(&mut rest)?), rest);
    let mut field = || take(&mut rest).map(u64::from_le_bytes);
    let (salt, segment, offset, length) = (field()?, field()?, field()?, field()?);
    let (address, body) = (
        Address {
            salt,
            segment,
            offset,
        },
        rest.get(..usize::try_from(length).ok()?)?,
    );
    let checked = &checked[..checked.len() - rest.len() + body.len()];
    let records = Records {
        rest: body,
        have_numbers,
    };
    (offset == at as u64 && is_wanted(address) && xxh3_64(checked) == checksum)
        .then_some((address, records))
}

/// The end of a log. What precedes it was synced in the log itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// Its offset in the log.
    pub from: u64,
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// The number of the last append in the log, or else the last one before its file.
    pub number: u64,
}

impl Tail {
    /// The committed length of the log.
    pub fn end(&self) -> u64 {
        self.from.saturating_add(self.bytes.len() as u64)
    }

    fn add(&mut self, record: Record<'_>) {
        if !(self.from..=self.end()).contains(&record.offset) {
            self.from = record.offset;
        }
        // Records overlap if a commit was repeated after a failed fsync.
        self.bytes.truncate((record.offset - self.from) as usize);
        self.bytes.extend_from_slice(record.bytes);
        if record.number > 0 || record.bytes.is_empty() {
            self.number = record.number;
        }
    }
}

/// What a journal holds.
#[derive(Debug)]
pub struct Contents {
    /// The tail of each log.
    pub tails: Vec<Tail>,
    /// The index of a file that is shorter than the last commit states. No crash causes that, and later commits may be missing.
    pub truncated_file: Option<usize>,
    /// The number of the last committed append, if all before it are committed too. The logs may then have acknowledged appends after it.
    pub gapless_up_to: Option<u64>,
}

/// Reads the files of a journal of `shards` logs. `None` if there is no commit.
pub fn read(files: [&[u8]; 2], shards: usize) -> Result<Option<Contents>, &'static str> {
    let mut starts =
        files.map(|file| commit_at(file, 0, |_| true).map(|(address, _)| (address, file)));
    starts.sort_by_key(|it| it.map(|(address, _)| address));
    if matches!(starts, [Some((older, _)), Some((newer, _))] if older.salt != newer.salt) {
        return Err("its two files belong to different journals");
    }
    let (mut tails, mut end) = (vec![Tail::default(); shards], None);
    let mut truncated_file = None;
    let mut gapless_up_to = None;
    for (mut next, file) in starts.into_iter().flatten() {
        while let Some((_, records)) =
            commit_at(file, next.offset as usize, |address| address == next)
        {
            truncated_file = None;
            gapless_up_to = None;
            for record in records {
                match OWN_FILES.iter().position(|it| *it == record.shard) {
                    Some(index) if (files[index].len() as u64) < record.offset => {
                        truncated_file = Some(index);
                    }
                    Some(_) => {}
                    None if record.shard == GAPLESS => gapless_up_to = Some(record.number),
                    None => tails
                        .get_mut(record.shard)
                        .ok_or("it has more shards than the manifest")?
                        .add(record),
                }
            }
            next.offset += (HEADER_BYTES + records.rest.len()).next_multiple_of(SECTOR) as u64;
        }
        end = Some(next);
    }
    // A commit begins when its predecessor is on disk, so a power failure can tear only the last one.
    let is_later = |it: Address| end.is_none_or(|end| it.salt == end.salt && it > end);
    let has_later = |file: &[u8]| {
        (0..file.len())
            .step_by(SECTOR)
            .any(|at| commit_at(file, at, is_later).is_some())
    };
    match files.into_iter().any(has_later) {
        true => Err("a commit in its middle is corrupt"),
        false => Ok(end.map(|_| Contents {
            tails,
            truncated_file,
            gapless_up_to,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    /// Overwrites the start of a file with commits of one record each.
    fn write_segment(file: &mut Vec<u8>, (salt, segment): (u64, u64), records: &[(u64, &[u8])]) {
        let mut new = Vec::new();
        for (offset, bytes) in records {
            let mut commit = vec![0; HEADER_BYTES];
            Record::stating(0, *offset, 0).write(&mut commit, &[bytes]);
            finish_commit(
                &mut commit,
                Address {
                    salt,
                    segment,
                    offset: new.len() as u64,
                },
            );
            new.extend(commit);
        }
        file.splice(..new.len().min(file.len()), new);
    }

    fn tail(a: &[u8], b: &[u8]) -> Result<(u64, String), &'static str> {
        let Tail { from, bytes, .. } = read([a, b], 1)?.ok_or("no commit")?.tails.remove(0);
        Ok((from, String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn recycled() -> (Vec<u8>, Vec<u8>) {
        let (mut a, mut b) = (Vec::new(), Vec::new());
        write_segment(
            &mut a,
            (7, 0),
            &[(0, b"a"), (1, b"b"), (2, b"c"), (3, b"d")],
        );
        write_segment(&mut b, (7, 1), &[(4, b"e")]);
        write_segment(&mut a, (7, 2), &[(5, b"f"), (6, b"g")]);
        (a, b)
    }

    #[test]
    fn stale_commits_in_recycled_space_are_ignored() {
        let (a, b) = recycled();
        assert_eq!(tail(&a, &b), Ok((4, "efg".to_owned())));
    }

    #[test]
    fn a_value_cannot_imitate_a_commit_without_the_salt() {
        let mut a = Vec::new();
        write_segment(&mut a, (8, 0), &[(0, b"x"), (1, b"y"), (2, b"z")]);
        write_segment(&mut a, (7, 0), &[(0, b"a")]);
        assert_eq!(tail(&a, b""), Ok((0, "a".to_owned())));
    }

    #[test]
    fn only_the_last_commit_may_be_torn() {
        let (mut a, b) = recycled();
        a[SECTOR + HEADER_BYTES] ^= 1;
        assert_eq!(tail(&a, &b), Ok((4, "ef".to_owned())));
        a[SECTOR + HEADER_BYTES] ^= 1;
        a[HEADER_BYTES] ^= 1;
        assert_eq!(tail(&a, &b), Err("a commit in its middle is corrupt"));
    }

    #[test]
    fn a_repeated_commit_keeps_the_earlier_ones() {
        let (mut a, mut b) = (Vec::new(), Vec::new());
        write_segment(&mut a, (7, 0), &[(0, b"a"), (1, b"b")]);
        write_segment(&mut b, (7, 1), &[(1, b"bc")]);
        assert_eq!(tail(&a, &b), Ok((0, "abc".to_owned())));
    }

    #[test]
    fn random_damage_never_yields_wrong_bytes() {
        let mut random = Random::new(1);
        for _ in 0..5000 {
            let mut files = <[Vec<u8>; 2]>::from(recycled());
            for _ in 0..=random.below(8) {
                let file = &mut files[random.below(2) as usize];
                let at = random.below(4) as usize * SECTOR + random.below(90) as usize;
                match file.get_mut(at).filter(|_| random.below(8) > 0) {
                    Some(byte) => *byte = random.next_u64() as u8,
                    None => file.truncate(at),
                }
            }
            if let Ok((from, text)) = tail(&files[0], &files[1]) {
                assert!("abcdefg"[from as usize..].starts_with(&text));
            }
        }
    }
}
