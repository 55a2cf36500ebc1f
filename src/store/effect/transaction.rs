//! Assembles the parts of a cross-shard transaction for the replication stream, in request order (`order.rs`).
//!
//! The shares of a multi-key request, such as MSET, become one command again.

use std::collections::VecDeque;

use super::order::Piece;
use super::segment::{CHUNK_MAX, EXEC, MULTI, Segment};
use slotwise_foundation::base::number::format_i64;

/// A piece of this length gets its own chunks, which are moved into the transaction instead of copied.
const LARGE_MIN: usize = CHUNK_MAX / 2;
/// The most pieces for which a transaction reserves room in advance.
const RESERVED_MAX: usize = 1024;

/// One shard's part of a transaction.
pub struct TransactionPart<'a> {
    pieces: &'a [Piece],
    /// The number of pieces whose bytes are in `source`.
    written: usize,
    source: Source,
}

/// The bytes of a part's pieces, in order.
#[derive(Debug, Default)]
struct Source {
    small: Vec<u8>,
    /// The offset of the next piece in `small`.
    read: usize,
    large: VecDeque<Segment>,
}

/// The parts of a transaction that have arrived.
#[derive(Debug, Default)]
pub struct TransactionBody {
    sources: Vec<Source>,
    /// Each with the index of its source.
    pieces: Vec<(Piece, usize)>,
}

impl<'a> TransactionPart<'a> {
    pub(super) fn new(pieces: &'a [Piece]) -> Self {
        let lengths = pieces.iter().map(|piece| piece.length);
        TransactionPart {
            pieces,
            written: 0,
            source: Source {
                small: Vec::with_capacity(lengths.filter(|it| *it < LARGE_MIN).sum()),
                ..Source::default()
            },
        }
    }

    /// Appends the bytes of the next pieces.
    pub(super) fn write(&mut self, bytes: &[u8]) {
        let (mut copied, mut at) = (0, 0);
        while at < bytes.len() {
            let end = at + self.pieces[self.written].length;
            if end - at >= LARGE_MIN {
                let mut large = Segment::default();
                large.extend(&bytes[at..end]);
                self.source.large.push_back(large);
                self.source.small.extend_from_slice(&bytes[copied..at]);
                copied = end;
            }
            (at, self.written) = (end, self.written + 1);
        }
        self.source.small.extend_from_slice(&bytes[copied..at]);
    }

    /// Bytes of its commands.
    pub(super) fn len(&self) -> usize {
        self.source.small.len() + self.source.large.iter().map(Segment::len).sum::<usize>()
    }
}

impl TransactionBody {
    /// Adds one of `parts` parts.
    pub fn add(&mut self, part: TransactionPart<'_>, parts: usize) {
        assert_eq!(part.written, part.pieces.len(), "each piece has bytes");
        if part.pieces.is_empty() {
            return;
        }
        let source = self.sources.len();
        if source == 0 {
            self.sources.reserve_exact(parts);
            self.pieces
                .reserve((2 * parts * part.pieces.len()).min(RESERVED_MAX));
        }
        self.sources.push(part.source);
        self.pieces
            .extend(part.pieces.iter().map(|piece| (*piece, source)));
    }

    /// The commands of all parts in order, between MULTI and EXEC if there are several.
    pub fn finish(mut self) -> Segment {
        let mut whole = Segment::default();
        // The sort is stable, so each source is read sequentially.
        self.pieces.sort_by_key(|(piece, _)| piece.position);
        let mut remaining: usize = self.sources.iter().map(|it| it.small.len()).sum();
        let is_framed = self.has_several_commands();
        if is_framed {
            remaining += EXEC.len();
            whole.reserve(MULTI.len(), MULTI.len() + remaining);
            whole.extend(MULTI);
        }
        let mut arguments = 0;
        for (at, (piece, source)) in self.pieces.iter().enumerate() {
            let source = &mut self.sources[*source];
            whole.select(piece.db);
            if piece.length >= LARGE_MIN {
                whole.append(source.large.pop_front().expect("each piece has bytes"));
                continue;
            }
            let mut bytes = &source.small[source.read..][..piece.length];
            whole.reserve(piece.length, remaining);
            source.read += piece.length;
            remaining -= piece.length;
            if piece.arguments > 0 {
                // The headers of all shares are adjacent. The last one is written, with their total.
                arguments += i64::from(piece.arguments);
                if self.pieces[at + 1].0.arguments > 0 {
                    continue;
                }
                whole.extend(b"*");
                whole.extend(&format_i64(1 + std::mem::take(&mut arguments)));
                bytes = &bytes[bytes.iter().take_while(|it| **it != b'\r').count()..];
            }
            whole.extend(bytes);
        }
        if is_framed {
            whole.reserve(EXEC.len(), remaining);
            whole.extend(EXEC);
        }
        whole
    }

    /// The pieces must be sorted.
    fn has_several_commands(&self) -> bool {
        self.pieces.iter().skip(1).any(|(piece, _)| {
            piece.is_command() || piece.arguments > 0 && piece.position > self.pieces[0].0.position
        })
    }
}
