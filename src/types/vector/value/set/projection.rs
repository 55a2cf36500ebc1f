//! The matrix by which `VADD ... REDUCE` lowers the dimension. It is stored with the set, so a loaded one may have any entries.

use std::sync::Arc;

/// The largest product of both dimensions for a new matrix.
pub const PROJECTION_ENTRIES_MAX: usize = 1 << 24;

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct Projection {
    /// The dimension of the vectors that clients send.
    pub input_dimension: usize,
    /// Little-endian f32 entries, row by row.
    pub matrix: Arc<Vec<u8>>,
}

impl Projection {
    /// The first rows of a scaled Hadamard matrix, as in Redis.
    pub fn new(input_dimension: usize, dimension: usize) -> Projection {
        let scale = (input_dimension as f64).sqrt().recip() as f32;
        let mut matrix = Vec::with_capacity(4 * input_dimension * dimension);
        for row in 0..dimension {
            let entry = |column: usize| [scale, -scale][(row & column).count_ones() as usize % 2];
            matrix.extend((0..input_dimension).flat_map(|column| entry(column).to_le_bytes()));
        }
        Projection {
            input_dimension,
            matrix: Arc::new(matrix),
        }
    }

    /// Multiplies a vector by the matrix. Each sum is sequential, to round as in Redis, so several rows are interleaved instead.
    pub fn apply(&self, input: &[f32]) -> Vec<f32> {
        const ROWS: usize = 8;
        assert_eq!(input.len(), self.input_dimension);
        let mut output = Vec::new();
        for block in self.matrix.as_chunks().0.chunks(ROWS * input.len()) {
            let count = block.len() / input.len();
            let rows: [_; ROWS] =
                std::array::from_fn(|row| &block[row % count * input.len()..][..input.len()]);
            let mut sums = [0.0; ROWS];
            for (column, value) in input.iter().enumerate() {
                for (sum, row) in sums.iter_mut().zip(rows) {
                    *sum += f32::from_le_bytes(row[column]) * value;
                }
            }
            output.extend(&sums[..count]);
        }
        output
    }
}
