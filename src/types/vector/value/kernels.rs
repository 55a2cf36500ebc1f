//! The inner loops of distance computations, for the widest instruction set of this CPU.
//!
//! A kernel takes two little-endian arrays of equal length, a multiple of [`BLOCK`] bytes. int8 elements exclude -128.
//! The float kernels add in the order of the scalar one and without FMA, so all CPUs
//! compute the same bits. bench/data_types/vectors.py measures the kernels within searches.
#![allow(unsafe_code)]

use std::sync::LazyLock;

/// Arrays are padded with zeros to a multiple of this many bytes.
pub const BLOCK: usize = 32;

type Function = unsafe fn(&[u8], &[u8]) -> f32;

/// A function of two arrays that this CPU can run.
#[derive(Clone, Copy, Debug)]
pub struct Kernel(Function);

impl Kernel {
    #[inline]
    pub fn run(self, a: &[u8], b: &[u8]) -> f32 {
        debug_assert!(a.len() == b.len() && a.len().is_multiple_of(BLOCK));
        // SAFETY: the functions only require CPU features, which `supported` has detected.
        unsafe { self.0(a, b) }
    }
}

/// The kernels for one instruction set.
#[derive(Clone, Copy, Debug)]
pub struct Kernels {
    pub dot_i8: Kernel,
    pub dot_f32: Kernel,
    pub squared_l2_f32: Kernel,
    pub hamming: Kernel,
}

/// The fastest kernels for this CPU.
pub fn best() -> &'static Kernels {
    static BEST: LazyLock<Kernels> = LazyLock::new(|| {
        supported()
            .pop()
            .expect("the portable kernels run anywhere")
    });
    &BEST
}

/// All kernels that this CPU can run, the fastest last.
fn supported() -> Vec<Kernels> {
    let mut all = vec![Kernels {
        dot_i8: Kernel(dot_i8_scalar),
        dot_f32: Kernel(sum_f32::<false>),
        squared_l2_f32: Kernel(sum_f32::<true>),
        hamming: Kernel(different_bits),
    }];
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        let avx2 = Kernels {
            dot_i8: Kernel(x86::dot_i8_avx2),
            dot_f32: Kernel(x86::sum_f32::<false>),
            squared_l2_f32: Kernel(x86::sum_f32::<true>),
            hamming: Kernel(x86::different_bits),
        };
        all.push(avx2);
        if is_x86_feature_detected!("avx512bw") {
            all.push(Kernels {
                dot_i8: Kernel(x86::dot_i8_avx512),
                ..avx2
            });
        }
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        all.push(Kernels {
            dot_i8: Kernel(dot_i8_neon),
            dot_f32: Kernel(sum_f32_neon::<false>),
            squared_l2_f32: Kernel(sum_f32_neon::<true>),
            ..all[0]
        });
    }
    all
}

#[inline(always)]
fn blocks<'a, const N: usize>(
    a: &'a [u8],
    b: &'a [u8],
) -> impl Iterator<Item = (&'a [u8; N], &'a [u8; N])> {
    a.as_chunks().0.iter().zip(b.as_chunks().0)
}

/// The sum of the squared differences, or of the products. Alternate blocks go to two sets of eight partial sums.
fn sum_f32<const L2: bool>(a: &[u8], b: &[u8]) -> f32 {
    let mut sums = [0.0; 16];
    for (at, (a, b)) in blocks(a, b).enumerate() {
        let (x, y) = (f32::from_le_bytes(*a), f32::from_le_bytes(*b));
        sums[at % 16] += if L2 { (x - y) * (x - y) } else { x * y };
    }
    let sum = |lane: usize| (sums[lane] + sums[lane + 8]) + (sums[lane + 4] + sums[lane + 12]);
    (sum(0) + sum(2)) + (sum(1) + sum(3))
}

#[inline(always)]
fn different_bits(a: &[u8], b: &[u8]) -> f32 {
    let mut count = 0;
    for (a, b) in blocks(a, b) {
        count += (u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b)).count_ones();
    }
    count as f32
}

fn dot_i8_scalar(a: &[u8], b: &[u8]) -> f32 {
    let product = |(a, b): (&u8, &u8)| i32::from(*a as i8) * i32::from(*b as i8);
    a.iter().zip(b).map(product).sum::<i32>() as f32
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::{BLOCK, blocks};

    #[inline]
    #[target_feature(enable = "avx2")]
    fn load(block: &[u8; BLOCK]) -> __m256i {
        // SAFETY: the unaligned load reads exactly the array.
        unsafe { _mm256_loadu_si256(block.as_ptr().cast()) }
    }

    #[target_feature(enable = "avx2")]
    pub fn dot_i8_avx2(a: &[u8], b: &[u8]) -> f32 {
        let mut sums = _mm256_setzero_si256();
        for (a, b) in blocks(a, b) {
            // The multiplication takes one unsigned operand, so the sign of `a` moves to `b`.
            let (a, b) = (load(a), load(b));
            let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
            sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1)));
        }
        let high = _mm256_extracti128_si256::<1>(sums);
        let four = _mm_add_epi32(_mm256_castsi256_si128(sums), high);
        let two = _mm_add_epi32(four, _mm_unpackhi_epi64(four, four));
        _mm_cvtsi128_si32(_mm_add_epi32(two, _mm_shuffle_epi32::<1>(two))) as f32
    }

    #[target_feature(enable = "avx2")]
    pub fn sum_f32<const L2: bool>(a: &[u8], b: &[u8]) -> f32 {
        let (mut next, mut other) = (_mm256_setzero_ps(), _mm256_setzero_ps());
        for (a, b) in blocks(a, b) {
            let (x, y) = (_mm256_castsi256_ps(load(a)), _mm256_castsi256_ps(load(b)));
            let [x, y] = if L2 { [_mm256_sub_ps(x, y); 2] } else { [x, y] };
            (next, other) = (other, _mm256_add_ps(next, _mm256_mul_ps(x, y)));
        }
        let sums = _mm256_add_ps(next, other);
        let four = _mm_add_ps(
            _mm256_castps256_ps128(sums),
            _mm256_extractf128_ps::<1>(sums),
        );
        let two = _mm_add_ps(four, _mm_movehl_ps(four, four));
        _mm_cvtss_f32(_mm_add_ss(two, _mm_movehdup_ps(two)))
    }

    #[target_feature(enable = "avx2,popcnt")]
    pub fn different_bits(a: &[u8], b: &[u8]) -> f32 {
        super::different_bits(a, b)
    }

    #[target_feature(enable = "avx512bw")]
    pub fn dot_i8_avx512(a: &[u8], b: &[u8]) -> f32 {
        let mut sums = _mm512_setzero_si512();
        for (a, b) in blocks(a, b) {
            let (a, b) = (_mm512_cvtepi8_epi16(load(a)), _mm512_cvtepi8_epi16(load(b)));
            sums = _mm512_add_epi32(sums, _mm512_madd_epi16(a, b));
        }
        _mm512_reduce_add_epi32(sums) as f32
    }
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn dot_i8_neon(a: &[u8], b: &[u8]) -> f32 {
    use std::arch::aarch64::*;
    let mut sums = vdupq_n_s32(0);
    for (a, b) in blocks::<16>(a, b) {
        // SAFETY: each load reads exactly its array.
        let (a, b) = unsafe { (vld1q_s8(a.as_ptr().cast()), vld1q_s8(b.as_ptr().cast())) };
        let low = vmull_s8(vget_low_s8(a), vget_low_s8(b));
        sums = vpadalq_s16(sums, vmlal_high_s8(low, a, b));
    }
    vaddvq_s32(sums) as f32
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn sum_f32_neon<const L2: bool>(a: &[u8], b: &[u8]) -> f32 {
    use std::arch::aarch64::*;
    let mut sums = [vdupq_n_f32(0.0); 4];
    for (a, b) in blocks::<16>(a, b) {
        // SAFETY: each load reads exactly its array.
        let (a, b) = unsafe { (vld1q_u8(a.as_ptr()), vld1q_u8(b.as_ptr())) };
        let (x, y) = (vreinterpretq_f32_u8(a), vreinterpretq_f32_u8(b));
        let [x, y] = if L2 { [vsubq_f32(x, y); 2] } else { [x, y] };
        sums = [
            sums[1],
            sums[2],
            sums[3],
            vaddq_f32(sums[0], vmulq_f32(x, y)),
        ];
    }
    let four = vaddq_f32(vaddq_f32(sums[0], sums[2]), vaddq_f32(sums[1], sums[3]));
    vaddv_f32(vadd_f32(vget_low_f32(four), vget_high_f32(four)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    #[test]
    fn all_kernels_agree_with_scalar_arithmetic() {
        let mut random = Random::new(1);
        for len in (8..300).step_by(8) {
            let mut draw =
                || -> Vec<i32> { (0..len).map(|_| random.below(255) as i32 - 127).collect() };
            let (a, b) = (draw(), draw());
            let sum = |term: fn(i32, i32) -> i32| {
                (0..len).map(|at| term(a[at], b[at])).sum::<i32>() as f32
            };
            let [a8, b8] = [&a, &b].map(|values| {
                let mut bytes: Vec<u8> = values.iter().map(|it| *it as u8).collect();
                bytes.resize(len.next_multiple_of(BLOCK), 0);
                bytes
            });
            let [a32, b32]: [Vec<u8>; 2] = [&a, &b].map(|values| {
                values
                    .iter()
                    .flat_map(|it| (*it as f32).to_le_bytes())
                    .collect()
            });
            for kernels in supported() {
                assert_eq!(kernels.dot_i8.run(&a8, &b8), sum(|x, y| x * y));
                assert_eq!(kernels.dot_f32.run(&a32, &b32), sum(|x, y| x * y));
                assert_eq!(
                    kernels.squared_l2_f32.run(&a32, &b32),
                    sum(|x, y| (x - y).pow(2))
                );
                assert_eq!(
                    kernels.hamming.run(&a8, &b8),
                    sum(|x, y| ((x ^ y) as u8).count_ones() as i32)
                );
            }
        }
    }

    #[test]
    fn float_kernels_round_alike() {
        let bytes: Vec<u8> = (0..800)
            .flat_map(|it| (it as f32).sin().to_le_bytes())
            .collect();
        for len in (BLOCK..1600).step_by(BLOCK) {
            let (a, b) = (&bytes[..len], &bytes[len..2 * len]);
            for kernels in supported() {
                assert_eq!(kernels.dot_f32.run(a, b), sum_f32::<false>(a, b));
                assert_eq!(kernels.squared_l2_f32.run(a, b), sum_f32::<true>(a, b));
            }
        }
    }

    #[test]
    fn the_largest_int8_product_does_not_overflow() {
        let (a, b) = (vec![127; 65_536], vec![-127_i8 as u8; 65_536]);
        for kernels in supported() {
            assert_eq!(kernels.dot_i8.run(&a, &b), -127.0 * 127.0 * 65_536.0);
        }
    }
}
