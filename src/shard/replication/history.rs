//! The history of changes that a server's data belong to, and their offset in it (spec: replication, section 1).
//!
//! A history has a name, the replid, and counts the bytes of its stream. A replica that becomes a primary begins a new
//! history and remembers the previous one up to where they agree, so that replicas that followed that one can continue here.

use std::fmt;

use slotwise_foundation::base::random::Random;

/// A dated ID has random digits, then its date from this index, and ends with [`DATED_SUFFIX`].
const DATE_AT: usize = 21;
const DATED_SUFFIX: &[u8] = b"5107da7e";

/// The name of a history: forty lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Replid([u8; 40]);

impl Default for Replid {
    fn default() -> Self {
        Replid::NONE
    }
}

impl Replid {
    /// No history.
    pub const NONE: Replid = Replid([b'0'; 40]);

    /// A new name.
    pub fn new(random: &mut Random) -> Self {
        Replid(std::array::from_fn(|_| {
            b"0123456789abcdef"[(random.next_u64() >> 60) as usize]
        }))
    }

    /// A new ID with a date, by which the nodes of a group can tell which of two histories began later.
    pub fn dated(random: &mut Random, unix_ms: u64) -> Self {
        let mut id = Self::new(random);
        let date = format!("{:011x}", unix_ms % (1 << 44));
        id.0[DATE_AT..].copy_from_slice(&[date.as_bytes(), DATED_SUFFIX].concat());
        id
    }

    /// The date of a [dated](Self::dated) ID, in Unix milliseconds.
    pub fn date(&self) -> Option<u64> {
        let digits = self.0[DATE_AT..].strip_suffix(DATED_SUFFIX)?;
        u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    }

    /// A name as a peer or a file writes it, in either case of letters; `None` unless it has forty hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digits: [u8; 40] = text.try_into().ok()?;
        let is_hexadecimal = digits.iter().all(u8::is_ascii_hexdigit);
        is_hexadecimal.then(|| Replid(digits.map(|digit| digit.to_ascii_lowercase())))
    }

    /// Its digits.
    pub fn as_bytes(&self) -> &[u8; 40] {
        &self.0
    }
}

impl fmt::Display for Replid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.0))
    }
}

impl fmt::Debug for Replid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The present history of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// Its name: `master_replid`.
    pub id: Replid,
    /// Bytes of its stream so far: `master_repl_offset`.
    pub offset: u64,
    /// The one before, and the first offset at which they may differ: `master_replid2`, `second_repl_offset`.
    pub previous: Option<(Replid, u64)>,
}

impl History {
    /// A history that begins here.
    pub fn new(id: Replid) -> Self {
        History {
            id,
            offset: 0,
            previous: None,
        }
    }

    /// Continues under a new name from here. Replicas that have followed it so far can continue as well.
    pub fn begin(&mut self, id: Replid) {
        self.previous = Some((self.id, self.offset + 1));
        self.id = id;
    }

    /// Takes a new name, from which no replica can continue: some bytes have been lost.
    pub fn break_off(&mut self, id: Replid) {
        self.previous = None;
        self.id = id;
    }

    /// Whether a replica that lacks history `id` from byte `offset` on has seen nothing that this history does not hold.
    pub fn covers(&self, id: &Replid, offset: u64) -> bool {
        let before = |(previous, until): (Replid, u64)| previous == *id && offset <= until;
        self.id == *id || self.previous.is_some_and(before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(digit: u8) -> Replid {
        Replid::parse(&[digit; 40]).unwrap()
    }

    #[test]
    fn names_are_forty_digits_in_either_case() {
        assert_eq!(named(b'A'), named(b'a'));
        assert_eq!(named(b'A').to_string(), "a".repeat(40));
        for wrong in ["", "?", &"g".repeat(40), &"a".repeat(39), &"a".repeat(41)] {
            assert_eq!(Replid::parse(wrong.as_bytes()), None, "{wrong}");
        }
        let mut random = Random::new(7);
        assert_ne!(Replid::new(&mut random), Replid::new(&mut random));
    }

    #[test]
    fn only_a_dated_id_has_a_date() {
        let mut random = Random::new(7);
        let id = Replid::dated(&mut random, 1_800_000_000_000);
        assert_eq!(Replid::parse(id.as_bytes()), Some(id));
        assert_eq!(id.date(), Some(1_800_000_000_000));
        assert_eq!(Replid::new(&mut random).date(), None);
    }

    #[test]
    fn a_promoted_server_goes_on_with_those_who_have_seen_no_more_of_the_old_history() {
        let mut history = History::new(named(b'1'));
        history.offset = 100;
        history.begin(named(b'2'));
        assert_eq!(history.previous, Some((named(b'1'), 101)));
        assert!(history.covers(&named(b'1'), 101));
        assert!(!history.covers(&named(b'1'), 102));
        assert!(history.covers(&named(b'2'), 102));
        history.break_off(named(b'3'));
        assert!(!history.covers(&named(b'1'), 50) && !history.covers(&named(b'2'), 50));
    }
}
