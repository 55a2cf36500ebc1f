//! A *row* is the stored form of a vector, on which graphs compute approximate distances.
//!
//! ```text
//!   row = scale(f32) offset(f32) length(f32) extra(f32) codes, padded with zeros
//! ```

use super::kernels::{self, BLOCK, Kernels};

const HEADER_BYTES: usize = 16;
/// The largest magnitude of an int8 code.
pub const CODE_MAX: f32 = 127.0;

/// How elements are stored. The discriminant is the number in a vector set's RDB encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantization {
    /// 32-bit floats.
    F32,
    /// Multiples of 1/127 of the vector's largest magnitude.
    Int8,
    /// One bit, set for a positive element.
    Bits,
}

/// What is computed from two rows. Smaller is nearer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// The squared Euclidean distance.
    L2,
    /// 1 minus the inner product.
    Dot,
    /// `L2` after mapping x to x / |x|². The inner product is no metric, but a graph that is linked by this one serves it.
    InvertedL2,
}

/// The numbers before a row's codes.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    /// The value of the int8 code 1.
    pub scale: f32,
    /// The row's own term in `Measure::L2`: for int8, its squared length.
    pub offset: f32,
    /// The length of the original vector.
    pub length: f32,
    /// In an index, the length of the quantization error. In a vector set, the largest magnitude.
    pub extra: f32,
}

impl Header {
    #[inline(always)]
    pub fn of(row: &[u8]) -> Header {
        let fields = row[..HEADER_BYTES].as_chunks().0;
        let field = |at: usize| f32::from_le_bytes(fields[at]);
        Header {
            scale: field(0),
            offset: field(1),
            length: field(2),
            extra: field(3),
        }
    }

    pub fn store(self, row: &mut [u8]) {
        let fields = [self.scale, self.offset, self.length, self.extra];
        row[..HEADER_BYTES].copy_from_slice(fields.map(f32::to_le_bytes).as_flattened());
    }
}

/// The layout of a graph's rows.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    pub quantization: Quantization,
    pub dimension: usize,
    /// Vectors have the length 1, or are zero and count as orthogonal to all others.
    is_normalized: bool,
    kernels: &'static Kernels,
}

impl Format {
    pub fn new(quantization: Quantization, dimension: usize, is_normalized: bool) -> Format {
        assert!(dimension > 0);
        Format {
            quantization,
            dimension,
            is_normalized,
            kernels: kernels::best(),
        }
    }

    /// Bytes of the codes without padding.
    pub fn codes_len(&self) -> usize {
        match self.quantization {
            Quantization::F32 => 4 * self.dimension,
            Quantization::Int8 => self.dimension,
            Quantization::Bits => self.dimension.div_ceil(64) * 8,
        }
    }

    pub fn row_len(&self) -> usize {
        HEADER_BYTES + self.codes_len().next_multiple_of(BLOCK)
    }

    pub fn codes<'a>(&self, row: &'a [u8]) -> &'a [u8] {
        &row[HEADER_BYTES..][..self.codes_len()]
    }

    /// Reduces a budget by the cost of `count` distances to rows that are not in the cache.
    pub fn charge(&self, budget: &mut u64, count: usize) {
        *budget = budget.saturating_sub((count * (24 + self.row_len() / 10)) as u64);
    }

    /// Quantizes a vector, with the same rounding as Redis's vector sets.
    pub fn encode(&self, values: &[f32], length: f32) -> Vec<u8> {
        let mut range = 0.0;
        let codes: Vec<u8> = match self.quantization {
            Quantization::F32 => values.iter().flat_map(|it| it.to_le_bytes()).collect(),
            Quantization::Int8 => {
                range =
                    f32::from_bits(values.iter().fold(0, |max, it| max.max(it.abs().to_bits())));
                let factor = CODE_MAX / range;
                // `round` would be a library call on the x86-64 baseline.
                let round = |value: f32| (value + 0.5_f32.next_down().copysign(value)) as i8;
                values.iter().map(|it| round(it * factor) as u8).collect()
            }
            Quantization::Bits => {
                let push = |byte: u8, value: &f32| byte << 1 | u8::from(*value > 0.0);
                values
                    .chunks(8)
                    .map(|it| it.iter().rfold(0, push))
                    .collect()
            }
        };
        self.assemble(&codes, range, length)
    }

    /// The row of a quantized vector whose largest magnitude is `range`.
    pub fn assemble(&self, codes: &[u8], range: f32, length: f32) -> Vec<u8> {
        let mut row = vec![0; self.row_len()];
        let padded = &mut row[HEADER_BYTES..];
        padded[..codes.len()].copy_from_slice(codes);
        let (scale, mut offset) = (range / CODE_MAX, 0.0);
        if self.quantization == Quantization::Int8 {
            padded
                .iter_mut()
                .for_each(|it| *it = (*it as i8).max(-127) as u8);
            offset = self.kernels.dot_i8.run(padded, padded) * (scale * scale);
        }
        if self.is_normalized && padded.iter().all(|it| *it == 0) {
            offset = 1.0;
        }
        Header {
            scale,
            offset,
            length,
            extra: range,
        }
        .store(&mut row);
        row
    }

    /// Between bit vectors, every measure is 1 minus the cosine.
    #[inline(always)]
    pub fn distance(&self, measure: Measure, a: &[u8], b: &[u8]) -> f32 {
        let (x, y, kernels) = (Header::of(a), Header::of(b), self.kernels);
        let (a, b) = (&a[HEADER_BYTES..], &b[HEADER_BYTES..]);
        let dot_i8 = || kernels.dot_i8.run(a, b) * (x.scale * y.scale);
        let mutual = match (self.quantization, measure) {
            (Quantization::Bits, _) => {
                return kernels.hamming.run(a, b) * 2.0 / self.dimension as f32;
            }
            (Quantization::Int8, Measure::Dot) => return 1.0 - dot_i8(),
            (Quantization::F32, Measure::Dot) => return 1.0 - kernels.dot_f32.run(a, b),
            (Quantization::Int8, _) => -2.0 * dot_i8(),
            (Quantization::F32, _) => kernels.squared_l2_f32.run(a, b),
        };
        let squared = x.offset + y.offset + mutual;
        match measure {
            Measure::InvertedL2 => {
                let lengths = (x.length * y.length).max(f32::MIN_POSITIVE);
                squared / lengths / lengths
            }
            _ => squared,
        }
    }
}
