//! Vector instructions. The build targets the x86-64 baseline (SSE2), so wider ones are detected at run time. Other
//! architectures get the portable code, which the tests compare with.
#![allow(unsafe_code)]

/// Runs `work` compiled for the widest vectors of this CPU. It must be an `#[inline(always)]` closure around a loop that the
/// compiler can vectorize. Counting the bits of 4 KB takes 22 ns with AVX-512, 76 with AVX2 and 260 with the baseline.
#[inline]
pub fn vectorized<R>(work: impl FnOnce() -> R) -> R {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx512f,avx512bw,avx512vpopcntdq")]
        fn with_avx512<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        #[target_feature(enable = "avx2,popcnt")]
        fn with_avx2<R>(work: impl FnOnce() -> R) -> R {
            work()
        }
        if is_x86_feature_detected!("avx512vpopcntdq") && is_x86_feature_detected!("avx512bw") {
            // SAFETY: the CPU has these features, and each implies avx512f.
            return unsafe { with_avx512(work) };
        }
        if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
            // SAFETY: the CPU has both features.
            return unsafe { with_avx2(work) };
        }
    }
    work()
}

/// Bytes that [`equal_mask`] compares.
pub const LANES: usize = 32;

/// A mask with bit `i` set where `bytes[i]` is `byte`.
#[inline(always)]
pub fn equal_mask(bytes: &[u8; LANES], byte: u8) -> u32 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 CPU has SSE2, and both unaligned loads are within the array.
    unsafe {
        use std::arch::x86_64::{
            _mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8,
        };
        let wanted = _mm_set1_epi8(byte as i8);
        let low = _mm_cmpeq_epi8(_mm_loadu_si128(bytes.as_ptr().cast()), wanted);
        let high = _mm_cmpeq_epi8(_mm_loadu_si128(bytes.as_ptr().add(16).cast()), wanted);
        _mm_movemask_epi8(low) as u32 | (_mm_movemask_epi8(high) as u32) << 16
    }
    #[cfg(not(target_arch = "x86_64"))]
    equal_mask_portable(bytes, byte)
}

/// Compares eight bytes at a time within a word.
#[cfg(any(test, not(target_arch = "x86_64")))]
#[inline(always)]
fn equal_mask_portable(bytes: &[u8; LANES], byte: u8) -> u32 {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    let words = bytes.as_chunks::<8>().0.iter().rev();
    words.fold(0, |mask, word| {
        let different = u64::from_le_bytes(*word) ^ u64::from_ne_bytes([byte; 8]);
        let is_zero = !(((different & LOW_BITS) + LOW_BITS) | different | LOW_BITS);
        // The product gathers one bit of each byte in the highest byte.
        mask << 8 | ((is_zero >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56) as u32
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn masks_mark_exactly_the_equal_bytes() {
        const BYTES: [u8; 5] = [0, 1, 0x7f, 0x80, 0xff];
        let mut random = Random::new(1);
        for _ in 0..500 {
            let bytes: [u8; LANES] = std::array::from_fn(|_| BYTES[random.below(5) as usize]);
            for byte in BYTES {
                let expected: u32 = (0..LANES)
                    .map(|at| u32::from(bytes[at] == byte) << at)
                    .sum();
                assert_eq!(equal_mask(&bytes, byte), expected);
                assert_eq!(equal_mask_portable(&bytes, byte), expected);
            }
        }
    }
}
