//! MurmurHash2 by Austin Appleby. Stored HyperLogLogs, filters and sketches depend on its exact values.
//!
//! It is not collision resistant, so hash tables use `hash.rs` instead.

use super::bytes::first_word;

/// The 32-bit MurmurHash2.
#[inline]
pub fn hash32(bytes: &[u8], seed: u32) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = seed ^ bytes.len() as u32;
    let (words, rest) = bytes.as_chunks::<4>();
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ word >> 24).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash = (hash ^ first_word(rest) as u32).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR);
    hash ^ hash >> 15
}

/// MurmurHash64A.
#[inline]
pub fn hash64(bytes: &[u8], seed: u64) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SHIFT: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(FACTOR);
        word = (word ^ word >> SHIFT).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash = (hash ^ first_word(rest)).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> SHIFT).wrapping_mul(FACTOR);
    hash ^ hash >> SHIFT
}

#[cfg(test)]
mod tests {
    use super::*;

    /// SMHasher's verification value: a hash of the hashes of keys of 0 to 255 bytes.
    fn verification(hash: impl Fn(&[u8], u32) -> Vec<u8>) -> u32 {
        let key: Vec<u8> = (0..=255).collect();
        let hashes = (0..256).flat_map(|len| hash(&key[..len], 256 - len as u32));
        let all = hash(&hashes.collect::<Vec<u8>>(), 0);
        u32::from_le_bytes(*all.first_chunk().unwrap())
    }

    #[test]
    fn both_variants_have_their_published_verification_values() {
        let narrow = verification(|key, seed| hash32(key, seed).to_le_bytes().into());
        let wide = verification(|key, seed| hash64(key, seed.into()).to_le_bytes().into());
        assert_eq!((narrow, wide), (0x2786_4c1e, 0x1f0d_3804));
    }
}
