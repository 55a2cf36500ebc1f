//! Effects in the form of the replication stream.
//!
//! The data cores encode their blocks and assemble cross-shard transactions, so that the control core has nothing to parse and
//! little to copy. A segment is final except for its first SELECT, which depends on what precedes it in the stream.

use smallvec::SmallVec;

use super::block::{Block, Marked};
use super::transaction::TransactionPart;
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::write_parts;
use slotwise_foundation::structures::entry::class_size;

pub(super) const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub(super) const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// The largest chunk of the stream: the largest size class that the allocator packs into slabs. From 16 KB on, each allocation takes
/// an extra page.
pub const CHUNK_MAX: usize = 14 * 1024;
/// Shorter byte ranges are copied instead of shared, which would take a reference count, an index entry and an I/O vector.
pub const SHARED_MIN: usize = 1024;

/// Consecutive commands of the stream.
#[derive(Debug, Default)]
pub struct Segment {
    /// None is empty or longer than [`CHUNK_MAX`].
    chunks: SmallVec<Vec<u8>, 1>,
    len: usize,
    /// The database that must be selected at its start, and the one that is selected at its end.
    dbs: Option<(u32, u32)>,
}

/// A range of a block, encoded.
pub enum Encoded<'a> {
    /// Effects that involve no other shard.
    Local(Segment),
    /// A part of a cross-shard transaction.
    Part {
        /// The transaction's number.
        number: u64,
        /// Its number of parts.
        participants: usize,
        /// The part's commands.
        body: TransactionPart<'a>,
    },
}

impl Encoded<'_> {
    /// Bytes of its commands.
    pub fn len(&self) -> usize {
        match self {
            Encoded::Local(segment) => segment.len,
            Encoded::Part { body, .. } => body.len(),
        }
    }
}

impl Segment {
    /// Bytes of its commands.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Bytes that it has allocated.
    pub fn memory(&self) -> usize {
        let list = self
            .chunks
            .spilled()
            .then(|| self.chunks.capacity() * size_of::<Vec<u8>>());
        self.chunks
            .iter()
            .map(Vec::capacity)
            .chain(list)
            .map(class_size)
            .sum()
    }

    /// Frees the spare capacity of the chunks that the backlog will keep.
    pub fn shrink(&mut self) {
        let kept = self
            .chunks
            .iter_mut()
            .filter(|chunk| chunk.len() >= SHARED_MIN);
        kept.for_each(Vec::shrink_to_fit);
    }

    /// Its bytes, for a stream in which `selected` is the current database. Updates `selected`.
    pub fn into_chunks(
        mut self,
        selected: &mut Option<u32>,
    ) -> impl Iterator<Item = Vec<u8>> + use<> {
        let mut head = None;
        if let Some((first, last)) = self.dbs
            && selected.replace(last) != Some(first)
        {
            // SELECT follows MULTI, as Redis 7.2 writes it.
            let chunk = &mut self.chunks[0];
            let multi = if chunk.starts_with(MULTI) {
                MULTI.len()
            } else {
                0
            };
            head = Some(chunk.drain(..multi).chain(select(first)).collect());
        }
        head.into_iter().chain(self.chunks)
    }

    /// Unless the last chunk has room for `next` bytes, makes room for `total`, as far as a chunk allows.
    #[inline]
    pub(super) fn reserve(&mut self, next: usize, total: usize) {
        match self.chunks.last_mut() {
            Some(last) if last.len() + next <= last.capacity() => {}
            Some(last) if last.len() < CHUNK_MAX / 2 || last.capacity() == CHUNK_MAX => {
                last.reserve_exact(total.min(CHUNK_MAX - last.len()));
            }
            // Growing a long chunk would copy it.
            _ => self.chunks.push(Vec::with_capacity(total.min(CHUNK_MAX))),
        }
    }

    pub(super) fn extend(&mut self, mut bytes: &[u8]) {
        self.len += bytes.len();
        if let Some(last) = self.chunks.last_mut() {
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_MAX - last.len()));
            let needed = last.len() + head.len();
            if needed > last.capacity() {
                last.reserve_exact((2 * needed).min(CHUNK_MAX) - last.len());
            }
            last.extend_from_slice(head);
            bytes = rest;
        }
        for chunk in bytes.chunks(CHUNK_MAX) {
            self.chunks.push(chunk.to_vec());
        }
    }

    /// Makes `db` the database of the next commands.
    pub(super) fn select(&mut self, db: u32) {
        let (first, last) = self.dbs.unwrap_or((db, db));
        if last != db {
            self.extend(&select(db));
        }
        self.dbs = Some((first, db));
    }

    /// Appends commands for a database.
    fn write(&mut self, mut bytes: &[u8], db: Option<u32>) {
        if let Some(db) = db
            && !bytes.is_empty()
            && bytes != MULTI
        {
            if self.dbs.is_some_and(|(_, last)| last != db)
                && let Some(rest) = bytes.strip_prefix(MULTI)
            {
                self.extend(MULTI);
                bytes = rest;
            }
            self.select(db);
        }
        self.extend(bytes);
    }

    /// Appends the bytes of another segment. Chunks that the backlog can share are moved, not copied.
    pub(super) fn append(&mut self, other: Segment) {
        for chunk in other.chunks {
            if chunk.len() >= SHARED_MIN {
                self.len += chunk.len();
                self.chunks.push(chunk);
            } else {
                self.extend(&chunk);
            }
        }
    }
}

fn select(db: u32) -> Vec<u8> {
    let (mut command, number) = (Vec::new(), format_i64(i64::from(db)));
    write_parts(&mut command, 2, [&b"SELECT"[..], &number].into_iter());
    command
}

impl Block<'_> {
    /// Encodes a block, and passes the results to `take` in order.
    pub fn encode(self, mut take: impl FnMut(Encoded<'_>)) {
        let mut encoder = Encoder { block: self, at: 0 };
        loop {
            let marks = encoder.block.marks;
            let next = marks
                .iter()
                .enumerate()
                .find_map(|(index, mark)| match &mark.what {
                    Marked::Part(part) => Some((index, mark.at, part)),
                    _ => None,
                });
            let rest = (marks.len(), encoder.block.bytes.len());
            let (count, end) = next.map_or(rest, |(index, at, _)| (index, at));
            let mut local = Segment::default();
            encoder.read(count, end, |bytes, db| local.write(bytes, db));
            if local.len > 0 {
                take(Encoded::Local(local));
            }
            let Some((_, start, part)) = next else {
                return;
            };
            (encoder.at, encoder.block.marks) = (start + part.head, &marks[count + 1..]);
            let (pieces, later) = encoder.block.pieces.split_at(part.pieces);
            let (mut body, end) = (
                TransactionPart::new(pieces),
                start + part.length - part.tail,
            );
            encoder.read(part.marks, end, |bytes, _| body.write(bytes));
            encoder.block.pieces = later;
            encoder.at += part.tail;
            take(Encoded::Part {
                number: part.number,
                participants: part.participants,
                body,
            });
        }
    }
}

/// A block with the marks that remain at offset `at`, and the database that is selected there.
struct Encoder<'a> {
    block: Block<'a>,
    at: usize,
}

impl Encoder<'_> {
    /// Reads the next `count` marks and the bytes up to `end`. Passes the commands for replicas to `write`, with their database.
    fn read(&mut self, count: usize, end: usize, mut write: impl FnMut(&[u8], Option<u32>)) {
        let (marks, rest) = self.block.marks.split_at(count);
        self.block.marks = rest;
        for mark in marks {
            write(&self.block.bytes[self.at..mark.at], self.block.db);
            self.at = mark.at;
            match &mark.what {
                Marked::Select { length, db } => {
                    (self.at, self.block.db) = (self.at + length, Some(*db))
                }
                Marked::LogsOnly { length } => self.at += length,
                Marked::ReplicasOnly { db, bytes } => write(bytes, Some(*db)),
                Marked::Part(_) => unreachable!("parts do not nest"),
            }
        }
        write(&self.block.bytes[self.at..end], self.block.db);
        self.at = end;
    }
}
