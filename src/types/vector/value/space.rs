//! Element types, metrics and exact distances. A *blob* is a vector as clients send it: its elements in little-endian order.
//!
//! Exact distances are computed in f64 and in a fixed order, so they are the same on every CPU.

use half::{bf16, f16};

use slotwise_foundation::base::simd::vectorized;

/// The type of a vector's elements. The discriminant is its number in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementType {
    /// FLOAT32.
    F32,
    /// FLOAT64.
    F64,
    /// BFLOAT16.
    BF16,
    /// FLOAT16.
    F16,
    /// INT8.
    I8,
    /// UINT8.
    U8,
}

impl ElementType {
    /// All types, by discriminant.
    pub const ALL: [Self; 6] = [
        Self::F32,
        Self::F64,
        Self::BF16,
        Self::F16,
        Self::I8,
        Self::U8,
    ];

    /// The type with this name, in any case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    /// The name in FT.CREATE.
    pub fn name(self) -> &'static str {
        ["FLOAT32", "FLOAT64", "BFLOAT16", "FLOAT16", "INT8", "UINT8"][self as usize]
    }

    /// Bytes per element.
    pub fn size(self) -> usize {
        match self {
            Self::F64 => 8,
            Self::F32 => 4,
            Self::BF16 | Self::F16 => 2,
            Self::I8 | Self::U8 => 1,
        }
    }

    /// Appends one element to a blob. The integer types truncate and saturate.
    pub fn encode(self, value: f64, blob: &mut Vec<u8>) {
        match self {
            Self::F32 => blob.extend((value as f32).to_le_bytes()),
            Self::F64 => blob.extend(value.to_le_bytes()),
            Self::BF16 => blob.extend(bf16::from_f64(value).to_le_bytes()),
            Self::F16 => blob.extend(f16::from_f64(value).to_le_bytes()),
            Self::I8 => blob.push(value as i8 as u8),
            Self::U8 => blob.push(value as u8),
        }
    }

    pub(super) fn decode(self, blob: &[u8]) -> Vec<f64> {
        fn each<const N: usize>(blob: &[u8], decode: impl Fn([u8; N]) -> f64) -> Vec<f64> {
            blob.as_chunks().0.iter().map(|it| decode(*it)).collect()
        }
        match self {
            Self::F32 => each(blob, |it| f32::from_le_bytes(it).into()),
            Self::F64 => each(blob, f64::from_le_bytes),
            Self::BF16 => each(blob, |it| bf16::from_le_bytes(it).to_f32().into()),
            Self::F16 => each(blob, |it| f16::from_le_bytes(it).to_f32_const().into()),
            Self::I8 => each(blob, |it| i8::from_le_bytes(it).into()),
            Self::U8 => each(blob, |[it]| it.into()),
        }
    }
}

/// A distance function. The discriminant is its number in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// 1 minus the inner product.
    Ip,
    /// 1 minus the cosine. A zero vector has the distance 1 from every vector.
    Cosine,
}

impl Metric {
    /// All metrics, by discriminant.
    pub const ALL: [Self; 3] = [Self::L2, Self::Ip, Self::Cosine];

    /// The metric with this name, in any case.
    pub fn parse(name: &[u8]) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|it| name.eq_ignore_ascii_case(it.name().as_bytes()))
    }

    /// The name in FT.CREATE.
    pub fn name(self) -> &'static str {
        ["L2", "IP", "COSINE"][self as usize]
    }
}

/// Why a blob is not a vector of a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VectorError {
    /// It has the wrong length.
    Size {
        /// Bytes of one vector.
        expected: usize,
        /// Bytes of the blob.
        found: usize,
    },
    /// An element is NaN or infinite.
    NotFinite,
}

/// The vectors of one field, and how they are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The element type.
    pub element: ElementType,
    /// Elements per vector.
    pub dimension: usize,
    /// The distance function.
    pub metric: Metric,
}

impl Space {
    /// Bytes of one vector.
    pub fn blob_len(&self) -> usize {
        self.dimension * self.element.size()
    }

    /// Checks that `blob` is exactly one vector.
    pub fn validate(&self, blob: &[u8]) -> Result<(), VectorError> {
        self.decode(blob).map(drop)
    }

    /// The exact distance of two valid blobs, rounded to f32 unless the elements are f64.
    pub fn distance(&self, a: &[u8], b: &[u8]) -> f64 {
        self.distance_to(&self.element.decode(a), b)
    }

    pub(super) fn size_error(&self, blob: &[u8]) -> VectorError {
        VectorError::Size {
            expected: self.blob_len(),
            found: blob.len(),
        }
    }

    pub(super) fn decode(&self, blob: &[u8]) -> Result<Vec<f64>, VectorError> {
        if blob.len() != self.blob_len() {
            return Err(self.size_error(blob));
        }
        let values = self.element.decode(blob);
        let is_finite = values.iter().all(|it| it.is_finite());
        is_finite.then_some(values).ok_or(VectorError::NotFinite)
    }

    pub(super) fn distance_to(&self, a: &[f64], blob: &[u8]) -> f64 {
        let b = &self.element.decode(blob);
        let distance = match self.metric {
            Metric::L2 => squared_l2(a, b),
            Metric::Ip => 1.0 - dot(a, b),
            Metric::Cosine => match (dot(a, a) * dot(b, b)).sqrt() {
                0.0 => 1.0,
                lengths => (1.0 - dot(a, b) / lengths).clamp(0.0, 2.0),
            },
        };
        match self.element {
            _ if distance.is_nan() => f64::INFINITY,
            ElementType::F64 => distance,
            _ => f64::from(distance as f32),
        }
    }
}

pub(super) fn dot(a: &[f64], b: &[f64]) -> f64 {
    sum(a, b, |x, y| x * y)
}

pub(super) fn squared_l2(a: &[f64], b: &[f64]) -> f64 {
    sum(a, b, |x, y| (x - y) * (x - y))
}

fn sum(a: &[f64], b: &[f64], term: impl Fn(f64, f64) -> f64) -> f64 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<8>(), b.as_chunks::<8>());
    let sums = vectorized(
        #[inline(always)]
        || {
            let mut sums = [0.0; 8];
            for (a, b) in a.iter().zip(b) {
                for lane in 0..8 {
                    sums[lane] += term(a[lane], b[lane]);
                }
            }
            sums
        },
    );
    let rest = a_rest.iter().zip(b_rest).map(|(x, y)| term(*x, *y));
    sums.into_iter().chain(rest).sum()
}
