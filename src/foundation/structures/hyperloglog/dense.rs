//! Passes over all registers of a HyperLogLog: unpacking, packing and counting them. Four registers of six bits are packed into
//! three bytes. Vector instructions make each pass many times faster (bench/data_types/commands.py, PFCOUNT and PFMERGE).
#![allow(unsafe_code)]

use super::{Histogram, REGISTER_MAX, REGISTERS, Registers};

/// The registers of the dense form.
pub(super) type Packed = [u8; REGISTERS * 6 / 8];

/// Raises each register to that of `packed` where that is higher.
pub(super) fn merge(registers: &mut Registers, packed: &Packed) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx512vbmi") && is_x86_feature_detected!("avx512bw") {
        // SAFETY: the CPU has both features, and each implies avx512f.
        return unsafe { avx512::merge(registers, packed) };
    }
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { avx2::merge(registers, packed) };
    }
    scalar::merge(registers, packed);
}

/// Overwrites `packed` with the registers.
pub(super) fn pack(registers: &Registers, packed: &mut Packed) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { avx2::pack(registers, packed) };
    }
    scalar::pack(registers, packed);
}

/// How many registers have each value.
pub(super) fn histogram(registers: &Registers) -> Histogram {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the CPU has AVX2.
        return unsafe { avx2::histogram(registers) };
    }
    scalar::histogram(registers)
}

mod scalar {
    use super::{Histogram, REGISTER_MAX};

    pub fn merge(registers: &mut [u8], packed: &[u8]) {
        let fours = registers.as_chunks_mut::<4>().0.iter_mut();
        for (four, &[a, b, c]) in fours.zip(packed.as_chunks::<3>().0) {
            let bits = u32::from_le_bytes([a, b, c, 0]);
            for (index, register) in four.iter_mut().enumerate() {
                *register = (*register).max((bits >> (6 * index)) as u8 & 63);
            }
        }
    }

    pub fn pack(registers: &[u8], packed: &mut [u8]) {
        let fours = registers.as_chunks::<4>().0.iter();
        for (&[a, b, c, d], three) in fours.zip(packed.as_chunks_mut::<3>().0) {
            *three = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        }
    }

    pub fn histogram(registers: &[u8]) -> Histogram {
        // Neighbors are counted apart, since equal ones would wait for each other.
        let mut counts = [[0; 4]; REGISTER_MAX + 1];
        for four in registers.as_chunks::<4>().0 {
            for (index, register) in four.iter().enumerate() {
                counts[usize::from(*register)][index] += 1;
            }
        }
        counts.map(|counts| counts.iter().sum())
    }
}

#[cfg(target_arch = "x86_64")]
mod avx512 {
    use std::arch::x86_64::*;

    use super::{Packed, Registers};

    /// Six bytes go to each 64-bit lane, from which one instruction picks the eight registers.
    #[target_feature(enable = "avx512f,avx512bw,avx512vbmi")]
    pub fn merge(registers: &mut Registers, packed: &Packed) {
        let lane = |index: i64| 0x0000_0504_0302_0100 + index * 0x0000_0606_0606_0606;
        let spread = _mm512_setr_epi64(
            lane(0),
            lane(1),
            lane(2),
            lane(3),
            lane(4),
            lane(5),
            lane(6),
            lane(7),
        );
        let offsets = _mm512_set1_epi64(i64::from_le_bytes([0, 6, 12, 18, 24, 30, 36, 42]));
        let targets = registers.as_chunks_mut::<64>().0.iter_mut();
        for (target, source) in targets.zip(packed.as_chunks::<48>().0) {
            // SAFETY: the masked load reads only the 48 bytes of `source`. `target` has the size of a vector, and may be unaligned.
            unsafe {
                let bytes = _mm512_maskz_loadu_epi8((1 << 48) - 1, source.as_ptr().cast());
                let fields =
                    _mm512_multishift_epi64_epi8(offsets, _mm512_permutexvar_epi8(spread, bytes));
                let other = _mm512_and_si512(fields, _mm512_set1_epi8(63));
                let higher = _mm512_max_epu8(_mm512_loadu_si512(target.as_ptr().cast()), other);
                _mm512_storeu_si512(target.as_mut_ptr().cast(), higher);
            }
        }
    }
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{Histogram, Packed, REGISTER_MAX, REGISTERS, Registers, scalar};

    /// Registers in a vector, and their packed bytes.
    const LANES: usize = 32;
    const PACKED: usize = 24;
    /// Packed bytes are accessed in whole vectors, which would overrun the end. So the last registers are left to the scalar code.
    const VECTORS: usize = REGISTERS / LANES - 1;

    #[inline]
    #[target_feature(enable = "avx2")]
    fn load(bytes: &[u8]) -> __m256i {
        // SAFETY: the slice has the size of a vector, and the load may be unaligned.
        unsafe { _mm256_loadu_si256(bytes[..LANES].as_ptr().cast()) }
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn store(bytes: &mut [u8], vector: __m256i) {
        // SAFETY: as in `load`.
        unsafe { _mm256_storeu_si256(bytes[..LANES].as_mut_ptr().cast(), vector) }
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn lanes(vector: __m256i) -> [u8; LANES] {
        let mut bytes = [0; LANES];
        store(&mut bytes, vector);
        bytes
    }

    #[target_feature(enable = "avx2")]
    pub fn merge(registers: &mut Registers, packed: &Packed) {
        let halves = _mm256_setr_epi32(0, 1, 2, 0, 3, 4, 5, 0);
        let pairs = _mm256_broadcastsi128_si256(_mm_setr_epi8(
            0, 1, 1, 2, 3, 4, 4, 5, 6, 7, 7, 8, 9, 10, 10, 11,
        ));
        for index in 0..VECTORS {
            // Twelve bytes go to each half, and then the two bytes that hold a pair of registers to each 16-bit lane.
            let bytes = _mm256_permutevar8x32_epi32(load(&packed[index * PACKED..]), halves);
            let words = _mm256_shuffle_epi8(bytes, pairs);
            // Every second pair is in bits 4 to 15. The others are shifted there.
            let words = _mm256_mullo_epi16(words, _mm256_set1_epi32(0x0001_0010));
            let first = _mm256_and_si256(_mm256_srli_epi16::<4>(words), _mm256_set1_epi16(0x003f));
            let second = _mm256_and_si256(_mm256_srli_epi16::<2>(words), _mm256_set1_epi16(0x3f00));
            let target = &mut registers[index * LANES..];
            let higher = _mm256_max_epu8(load(target), _mm256_or_si256(first, second));
            store(target, higher);
        }
        scalar::merge(
            &mut registers[VECTORS * LANES..],
            &packed[VECTORS * PACKED..],
        );
    }

    #[target_feature(enable = "avx2")]
    pub fn pack(registers: &Registers, packed: &mut Packed) {
        let threes = _mm256_broadcastsi128_si256(_mm_setr_epi8(
            0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 0, 0, 0, 0,
        ));
        let halves = _mm256_setr_epi32(0, 1, 2, 4, 5, 6, 0, 0);
        for index in 0..VECTORS {
            // Multiply and add: a + 64 b for each pair, then the same with 4096 for two pairs.
            let pairs =
                _mm256_maddubs_epi16(load(&registers[index * LANES..]), _mm256_set1_epi16(0x4001));
            let fours = _mm256_madd_epi16(pairs, _mm256_set1_epi32(0x1000_0001));
            let bytes = _mm256_permutevar8x32_epi32(_mm256_shuffle_epi8(fours, threes), halves);
            store(&mut packed[index * PACKED..], bytes); // the next round overwrites the last eight bytes
        }
        scalar::pack(
            &registers[VECTORS * LANES..],
            &mut packed[VECTORS * PACKED..],
        );
    }

    /// Registers lie in a narrow range of values, so each value in the range of a block is counted by comparing, four in a pass.
    #[target_feature(enable = "avx2")]
    pub fn histogram(registers: &Registers) -> Histogram {
        /// A lane counts to 255 at most.
        const BLOCK: usize = 128 * LANES;
        let zero = _mm256_setzero_si256();
        let mut histogram = [0; REGISTER_MAX + 1];
        for block in registers.as_chunks::<BLOCK>().0 {
            let vectors = block.as_chunks::<LANES>().0;
            let (mut lowest, mut highest) = (load(block), zero);
            for vector in vectors {
                lowest = _mm256_min_epu8(lowest, load(vector));
                highest = _mm256_max_epu8(highest, load(vector));
            }
            let lowest = lanes(lowest).into_iter().fold(u8::MAX, u8::min);
            let highest = lanes(highest).into_iter().fold(0, u8::max);
            for first in (lowest..=highest).step_by(4) {
                let value = |offset: i8| _mm256_set1_epi8(first as i8 + offset);
                let values = [value(0), value(1), value(2), value(3)];
                let mut counts = [zero; 4];
                for vector in vectors {
                    // A lane that is equal compares as -1.
                    let vector = load(vector);
                    counts[0] = _mm256_sub_epi8(counts[0], _mm256_cmpeq_epi8(vector, values[0]));
                    counts[1] = _mm256_sub_epi8(counts[1], _mm256_cmpeq_epi8(vector, values[1]));
                    counts[2] = _mm256_sub_epi8(counts[2], _mm256_cmpeq_epi8(vector, values[2]));
                    counts[3] = _mm256_sub_epi8(counts[3], _mm256_cmpeq_epi8(vector, values[3]));
                }
                for (total, count) in histogram[usize::from(first)..].iter_mut().zip(counts) {
                    let sums = lanes(_mm256_sad_epu8(count, zero));
                    let sums = sums.as_chunks::<8>().0.iter();
                    *total += sums.map(|sum| u64::from_le_bytes(*sum) as u32).sum::<u32>();
                }
            }
        }
        histogram
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn the_vector_code_agrees_with_the_scalar_code() {
        let mut random = Random::new(8);
        for (lowest, values) in [(0, 1), (0, 3), (5, 14), (0, 64), (61, 3), (63, 1)] {
            let mut draw =
                || -> Registers { std::array::from_fn(|_| lowest + random.below(values) as u8) };
            let (one, other) = (draw(), draw());
            assert_eq!(histogram(&one), scalar::histogram(&one));
            let (mut packed, mut expected) =
                ([0xff; size_of::<Packed>()], [0; size_of::<Packed>()]);
            pack(&one, &mut packed);
            scalar::pack(&one, &mut expected);
            assert_eq!(packed, expected);
            let higher: Registers = std::array::from_fn(|index| one[index].max(other[index]));
            let (mut merged, mut merged_by_scalar) = (other, other);
            merge(&mut merged, &packed);
            scalar::merge(&mut merged_by_scalar, &packed);
            assert_eq!((merged, merged_by_scalar), (higher, higher));
            #[cfg(target_arch = "x86_64")]
            if is_x86_feature_detected!("avx2") {
                merged = other;
                // SAFETY: the CPU has AVX2.
                unsafe { avx2::merge(&mut merged, &packed) };
                assert_eq!(merged, higher);
            }
        }
    }
}
