//! Key to hash slot, as Redis Cluster defines it: CRC16 (XMODEM) of the key, or of its hash tag, modulo 16384.
//!
//! Every request pays for this, so the checksum runs over sixteen bytes at a time by table slicing; the `crc16` crate
//! is slower (bench/micro/slot_hash.rs), and is the reference in the tests.

/// How many hash slots there are (Redis Cluster specification, "Key distribution model").
pub const SLOTS: usize = 16384;

/// A hash slot, `0..16384`.
pub type Slot = u16;

const LANES: usize = 16;

/// `TABLES[k][b]` is the checksum of byte `b` followed by `k` zero bytes.
static TABLES: [[u16; 256]; LANES] = tables();

const fn tables() -> [[u16; 256]; LANES] {
    let mut tables = [[0u16; 256]; LANES];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 {
                (crc << 1) ^ 0x1021
            } else {
                crc << 1
            };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut lane = 1;
    while lane < LANES {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[lane - 1][byte];
            tables[lane][byte] = (before << 8) ^ tables[0][(before >> 8) as usize];
            byte += 1;
        }
        lane += 1;
    }
    tables
}

/// CRC16/XMODEM of `bytes`.
#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc = 0u16;
    let mut chunks = bytes.chunks_exact(LANES);
    for chunk in &mut chunks {
        let mut next = TABLES[LANES - 1][(chunk[0] ^ (crc >> 8) as u8) as usize]
            ^ TABLES[LANES - 2][(chunk[1] ^ crc as u8) as usize];
        for lane in 2..LANES {
            next ^= TABLES[LANES - 1 - lane][chunk[lane] as usize];
        }
        crc = next;
    }
    // The lookups of the rest are independent too. Only its first two bytes meet the checksum so far.
    match *chunks.remainder() {
        [] => crc,
        [byte] => (crc << 8) ^ TABLES[0][((crc >> 8) as u8 ^ byte) as usize],
        [first, second, ref rest @ ..] => {
            let head = TABLES[rest.len() + 1][(first ^ (crc >> 8) as u8) as usize]
                ^ TABLES[rest.len()][(second ^ crc as u8) as usize];
            let lanes = rest.iter().rev().zip(&TABLES);
            lanes.fold(head, |crc, (byte, table)| crc ^ table[*byte as usize])
        }
    }
}

/// The slot of a key: of the bytes between the first `{` and the first `}` after it when there are any, else of all.
#[inline]
pub fn key_slot(key: &[u8]) -> Slot {
    crc16(hash_tag(key)) & (SLOTS as u16 - 1)
}

/// The shard that owns a slot, out of `shards`.
#[inline]
pub fn shard_of(slot: Slot, shards: usize) -> usize {
    // A division takes tens of cycles, and most servers have a power of two.
    match shards.is_power_of_two() {
        true => usize::from(slot) & (shards - 1),
        false => (u32::from(slot) % shards as u32) as usize,
    }
}

/// The part of the key that decides its slot.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = opening_brace(key) else {
        return key;
    };
    match memchr::memchr(b'}', &key[open + 1..]) {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => key,
    }
}

/// The offset of the first `{`. Most keys are short and have none, so testing a word at a time is faster than a call of `memchr`.
#[inline]
fn opening_brace(key: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let has_brace = |word: &[u8; 8]| {
        let zeroed = u64::from_ne_bytes(*word) ^ (u64::from(b'{') * ONES);
        zeroed.wrapping_sub(ONES) & !zeroed & (0x80 * ONES) != 0
    };
    let may_have =
        key.last_chunk().is_none_or(has_brace) || key.as_chunks().0.iter().any(has_brace);
    may_have.then(|| key.iter().position(|&byte| byte == b'{'))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sliced_checksum_equals_the_reference_for_every_length() {
        let bytes: Vec<u8> = (0..400u32).map(|i| (i * 131 + i / 7) as u8).collect();
        for from in 0..32 {
            for length in 0..200 {
                let part = &bytes[from..from + length];
                assert_eq!(
                    crc16(part),
                    crc16::State::<crc16::XMODEM>::calculate(part),
                    "from {from}, length {length}"
                );
            }
        }
        assert_eq!(crc16(b"123456789"), 0x31C3); // the check value of the specification
    }

    #[test]
    fn a_brace_is_found_at_any_offset_among_any_bytes() {
        for other in (0..=u8::MAX).filter(|it| *it != b'{') {
            for length in 0..26 {
                let mut key = vec![other; length];
                assert_eq!(opening_brace(&key), None);
                for at in 0..length {
                    key[at] = b'{';
                    assert_eq!(opening_brace(&key), Some(at));
                    key[at] = other;
                }
            }
        }
    }

    #[test]
    fn a_hash_tag_decides_the_slot_only_when_it_is_not_empty() {
        assert_eq!(key_slot(b"{user1000}.following"), key_slot(b"user1000"));
        assert_eq!(key_slot(b"foo{{bar}}zap"), key_slot(b"{bar"));
        assert_eq!(key_slot(b"foo{bar}{zap}"), key_slot(b"bar"));
        assert_ne!(key_slot(b"foo{}{bar}"), key_slot(b"bar"));
        assert_eq!(key_slot(b"foo"), 12182);
    }
}
