//! The replication position of a cluster node's data, which its files store so that a restart can find the group's best copy.
//!
//! The offset of a write is decided by the merge, after the write has been logged. So the shards *count* the bytes that they add to
//! the stream, and the control core adds a *correction* for all other bytes, such as pings. `aof/offsets.rs` logs both.
//!
//! A replica in lossless mode is *fed*: it counts the bytes of its primary's stream just before it runs them, and its shards count
//! nothing. So the append of a write already states an offset that includes the write, and a correction need not follow.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::aof::annotation::unsigned;

/// The AUX field of a snapshot or an AOF base that holds its position.
pub const AUX_POSITION: &[u8] = b"slotwise-position-1";

/// How new a data set is. The default means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The replication ID, in hexadecimal digits.
    pub id: Option<[u8; 40]>,
    /// The epoch of a lossless group; otherwise zero.
    pub epoch: u64,
    /// The replication offset.
    pub offset: u64,
}

impl Position {
    /// `<ID>/<epoch>/<offset>`, with `-` for an unknown ID.
    pub fn to_text(self) -> Vec<u8> {
        let id = self.id.as_ref().map_or(&b"-"[..], |id| id);
        [id, format!("/{}/{}", self.epoch, self.offset).as_bytes()].concat()
    }

    /// The inverse of [`Position::to_text`].
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = text.split(|byte| *byte == b'/');
        let id = match fields.next()? {
            b"-" => None,
            id => Some(parse_id(id)?),
        };
        let (epoch, offset) = (unsigned(fields.next()?)?, unsigned(fields.next()?)?);
        (fields.next().is_none()).then_some(Position { id, epoch, offset })
    }

    /// The position of a snapshot, from its own AUX field and from Redis's `repl-id` and `repl-offset`.
    pub fn of_snapshot(own: Option<Self>, id: Option<&[u8]>, offset: Option<u64>) -> Self {
        let (id, epoch) = (id.and_then(parse_id), own.map_or(0, |it| it.epoch));
        match (own, offset) {
            // A primary that has not served yet has a stream with a new ID, but its data is only as new as the files it loaded.
            (Some(own), _) if own.id != id => own,
            (_, Some(offset)) => Position { id, epoch, offset },
            (own, None) => own.unwrap_or_default(),
        }
    }
}

fn parse_id(text: &[u8]) -> Option<[u8; 40]> {
    let id = <[u8; 40]>::try_from(text).ok()?;
    id.iter().all(u8::is_ascii_hexdigit).then_some(id)
}

/// The current position. The shards and the control core share it.
#[derive(Debug, Default)]
pub struct PositionTracker {
    /// The sum of what the shards have counted.
    counted: AtomicI64,
    /// The sum of the bytes that have been fed.
    fed: AtomicI64,
    is_fed: AtomicBool,
    /// Bytes of the offset that no log has taken yet.
    unlogged: AtomicI64,
    /// Changes with the ID and the epoch.
    version: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    id: Option<[u8; 40]>,
    epoch: u64,
    /// The offset, less the counted and the fed bytes.
    correction: i64,
    /// During a feed: the offset of the stream, less the fed bytes.
    feed_base: Option<i64>,
}

impl PositionTracker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn position_of(&self, state: &State) -> Position {
        Position {
            id: state.id,
            epoch: state.epoch,
            offset: (state.correction + self.counted() + self.fed.load(SeqCst)).max(0) as u64,
        }
    }

    /// The position of the data. It is exact while no shard is writing.
    pub fn current(&self) -> Position {
        self.position_of(&self.state())
    }

    /// The position for a snapshot; `None` outside a cluster, and before a cluster node has had one.
    pub fn known(&self) -> Option<Position> {
        let position = self.current();
        (self.version() > 0 || position != Position::default()).then_some(position)
    }

    /// The sum of what the shards have counted.
    pub fn counted(&self) -> i64 {
        self.counted.load(SeqCst)
    }

    /// Counts bytes that a shard has added to the stream.
    #[inline]
    pub fn count(&self, bytes: i64) {
        self.counted.fetch_add(bytes, SeqCst);
    }

    /// Sets the position that the data has with `counted` bytes of the shards. During a feed, a known history keeps the feed's offset.
    pub fn set(&self, position: Position, counted: i64) {
        let mut state = self.state();
        let base = match state.feed_base {
            Some(base) if position.id.is_some() => base,
            _ => position.offset as i64 - self.fed.load(SeqCst),
        };
        self.correct(&mut state, base - counted);
        // A first position without an ID is an estimate, which no file states yet.
        let is_estimate = self.version() == 0 && position != Position::default();
        if is_estimate || (state.id, state.epoch) != (position.id, position.epoch) {
            (state.id, state.epoch) = (position.id, position.epoch);
            self.version.fetch_add(1, SeqCst);
        }
    }

    /// Adds bytes of the stream that no shard has produced.
    pub fn add(&self, bytes: u64) {
        let mut state = self.state();
        let correction = state.correction + bytes as i64;
        self.correct(&mut state, correction);
    }

    /// Begins a feed, whose first byte follows `offset`.
    pub fn begin_feed(&self, offset: u64) {
        let mut state = self.state();
        let base = offset as i64 - self.fed.load(SeqCst);
        state.feed_base = Some(base);
        self.is_fed.store(true, SeqCst);
        self.correct(&mut state, base - self.counted());
    }

    /// Counts bytes of the feed that are about to run. A negative number takes back bytes that have not run after all.
    #[inline]
    pub fn feed(&self, bytes: i64) {
        self.fed.fetch_add(bytes, SeqCst);
        self.unlogged.fetch_add(bytes, SeqCst);
    }

    /// Ends the feed.
    pub fn end_feed(&self) {
        self.state().feed_base = None;
        self.is_fed.store(false, SeqCst);
    }

    /// Whether a feed advances the offset, instead of the logged commands.
    #[inline]
    pub(super) fn is_fed(&self) -> bool {
        self.is_fed.load(SeqCst)
    }

    fn correct(&self, state: &mut State, correction: i64) {
        let change = correction - std::mem::replace(&mut state.correction, correction);
        if change != 0 {
            self.unlogged.fetch_add(change, SeqCst);
        }
    }

    /// Returns the offset from which new files of all logs count. No shard may write during the call.
    pub fn begin_files(&self) -> u64 {
        let state = self.state();
        self.unlogged.store(0, SeqCst);
        self.position_of(&state).offset
    }

    /// Whether a correction waits for the next append.
    pub fn has_unlogged(&self) -> bool {
        self.unlogged.load(SeqCst) != 0
    }

    /// Takes the corrections, for a log that will record them.
    #[inline]
    pub(super) fn take_unlogged(&self) -> i64 {
        match self.has_unlogged() {
            true => self.unlogged.swap(0, SeqCst),
            false => 0,
        }
    }

    /// A number that grows whenever the ID or the epoch changes.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// The current position, with the version of its ID and epoch.
    pub(super) fn versioned(&self) -> (u64, Position) {
        let state = self.state();
        (self.version(), self.position_of(&state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(digit: u8, epoch: u64, offset: u64) -> Position {
        let id = Some([digit; 40]);
        Position { id, epoch, offset }
    }

    #[test]
    fn a_position_survives_its_text() {
        for position in [at(b'a', 3, 500), Position::default()] {
            assert_eq!(Position::parse(&position.to_text()), Some(position));
        }
        for invalid in ["", "-/1", "-/1/2/3", "abc/1/2", "-/1/-2"] {
            assert_eq!(Position::parse(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn the_stream_offset_of_a_snapshot_counts_only_in_the_history_of_its_data() {
        let of = |own, digit| Position::of_snapshot(own, Some(&[digit; 40]), Some(90));
        assert_eq!(of(Some(at(b'a', 2, 76)), b'a'), at(b'a', 2, 90));
        assert_eq!(of(Some(at(b'a', 2, 76)), b'b'), at(b'a', 2, 76));
        assert_eq!(of(None, b'b'), at(b'b', 0, 90));
        assert_eq!(Position::of_snapshot(None, None, None), Position::default());
    }
}
