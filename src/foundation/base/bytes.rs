//! Copying and loading short byte strings without a call to `memcpy`, which costs more than the copy at these lengths.
//!
//! A length between two powers of two is covered by two moves of the smaller one, which overlap in the middle.

/// Overwrites the beginning of `to`. Unlike `copy_from_slice`, this is a move of a fixed size in every build profile.
#[inline(always)]
pub fn put<T, const N: usize>(to: &mut [T], from: [T; N]) {
    *to.first_chunk_mut().expect("room for the array") = from;
}

/// Copies `from` to `to`, which has the same length.
#[inline(always)]
pub fn copy<T: Copy>(to: &mut [T], from: &[T]) {
    #[inline(always)]
    fn both_ends<T: Copy, const N: usize>(to: &mut [T], from: &[T]) {
        put::<T, N>(to, *from.first_chunk().expect("at least N elements"));
        put::<T, N>(
            &mut to[from.len() - N..],
            *from.last_chunk().expect("at least N elements"),
        );
    }
    assert!(to.len() == from.len(), "slices of one length");
    let len = from.len();
    if len >= 8 {
        match len {
            ..=16 => both_ends::<T, 8>(to, from),
            17..=32 => both_ends::<T, 16>(to, from),
            _ => to.copy_from_slice(from),
        }
    } else if len >= 4 {
        both_ends::<T, 4>(to, from);
    } else if len > 0 {
        (to[0], to[len / 2], to[len - 1]) = (from[0], from[len / 2], from[len - 1]);
    }
}

/// Appends the first `len` bytes of `from`. If both sides have room, a block of a fixed size is copied and its excess is dropped,
/// so that no branch depends on a short length.
#[inline(always)]
pub fn append(to: &mut Vec<u8>, from: &[u8], len: usize) {
    const BLOCK: usize = 48;
    let start = to.len();
    match from.first_chunk::<BLOCK>() {
        Some(block) if len <= BLOCK && to.capacity() - start >= BLOCK => {
            to.extend_from_slice(block);
            to.truncate(start + len);
        }
        _ => to.extend_from_slice(&from[..len]),
    }
}

/// The first eight bytes as a little-endian word. Missing bytes are zero.
#[inline(always)]
pub fn first_word(bytes: &[u8]) -> u64 {
    let len = bytes.len();
    if let Some(word) = bytes.first_chunk() {
        u64::from_le_bytes(*word)
    } else if let (Some(low), Some(high)) = (bytes.first_chunk(), bytes.last_chunk()) {
        u64::from(u32::from_le_bytes(*low))
            | u64::from(u32::from_le_bytes(*high)) << (8 * (len - 4))
    } else if len > 0 {
        let byte = |at: usize| u64::from(bytes[at]) << (8 * at);
        byte(0) | byte(len / 2) | byte(len - 1)
    } else {
        0
    }
}

/// Whether two strings are equal.
#[inline(always)]
pub fn equal(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match one.len() {
            ..=8 => first_word(one) == first_word(other),
            len @ 9..=16 => {
                first_word(one) == first_word(other)
                    && first_word(&one[len - 8..]) == first_word(&other[len - 8..])
            }
            _ => one == other,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appending_takes_only_the_requested_bytes_and_uses_reserved_room() {
        let from: Vec<u8> = (1..=70).collect();
        for (len, excess) in (0..70).flat_map(|len| [(len, 0), (len, 100)]) {
            let mut to = Vec::with_capacity(2 * len + excess);
            append(&mut to, &from, len);
            append(&mut to, &from[..len], len);
            assert_eq!(to, from[..len].repeat(2));
            assert_eq!(to.capacity(), 2 * len + excess);
        }
    }

    #[test]
    fn every_length_is_copied_loaded_and_compared_whole() {
        for len in 0..70 {
            let from: Vec<u8> = (1..=len).collect();
            let mut to = vec![0; from.len()];
            copy(&mut to, &from);
            assert_eq!(to, from);
            assert!(equal(&to, &from));
            let padded = [&from[..], &[0; 8]].concat();
            assert_eq!(first_word(&from).to_le_bytes(), padded[..8]);
            assert!(!equal(&padded[..=from.len()], &from));
            for at in 0..from.len() {
                to[at] ^= 0x80;
                assert!(!equal(&to, &from), "byte {at} of {len}");
                to[at] ^= 0x80;
            }
        }
    }
}
