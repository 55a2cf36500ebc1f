//! A sum that every core both changes and reads on its request path.
//!
//! With a counter for each core, a read would miss the cache once per core. With one counter, all cores would contend for it.
//! So neighboring cores share one of a fixed number of stripes.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::mesh::sync::Padded;

const STRIPES_MAX: usize = 17; // a power of two for the shards, and one for the control core

/// See the module documentation. Arithmetic is modulo 2^64.
#[derive(Debug)]
pub struct StripedSum {
    stripes: Box<[Padded<AtomicU64>]>,
    /// The binary logarithm of the number of cores that share a stripe.
    shift: u32,
}

impl StripedSum {
    /// Zero, for this many cores.
    pub fn new(cores: usize) -> Self {
        let sharing = cores.div_ceil(STRIPES_MAX).next_power_of_two();
        StripedSum {
            stripes: (0..cores.div_ceil(sharing))
                .map(|_| Padded::default())
                .collect(),
            shift: sharing.ilog2(),
        }
    }

    /// Adds on behalf of a core.
    #[inline]
    pub fn add(&self, core: usize, amount: u64) {
        if amount != 0 {
            self.stripes[core >> self.shift]
                .0
                .fetch_add(amount, Relaxed);
        }
    }

    /// The sum.
    #[inline]
    pub fn get(&self) -> u64 {
        let stripes = self.stripes.iter().map(|it| it.0.load(Relaxed));
        stripes.fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_is_exact_with_few_stripes_for_any_number_of_cores() {
        for cores in 1..=1025 {
            let sum = StripedSum::new(cores);
            (0..cores).for_each(|core| sum.add(core, 3));
            sum.add(0, (cores as u64).wrapping_neg());
            assert_eq!(sum.get(), 2 * cores as u64);
            assert!(sum.stripes.len() <= STRIPES_MAX);
        }
    }
}
