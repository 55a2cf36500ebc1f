//! Floating-point sums that are rounded only once, and so do not depend on the order of their terms.
//!
//! The sum is an *expansion* (Shewchuk, 1997): doubles of increasing magnitude whose bits do not overlap. An intermediate sum
//! beyond the range of a double is infinite.

use slotwise_foundation::base::wire::wire_struct;

use smallvec::SmallVec;

/// Parts do not overlap, so there is at most one for each bit in the range of a double.
const PARTS_MAX: usize = 2100;

#[derive(Clone, Debug, Default)]
pub(super) struct ExactSum(SmallVec<f64, 2>);

wire_struct!(ExactSum { 0 } if |it| it.0.len() <= PARTS_MAX);

/// The rounded sum and its error.
fn two_sum(a: f64, b: f64) -> (f64, f64) {
    let (large, small) = if a.abs() < b.abs() { (b, a) } else { (a, b) };
    let sum = large + small;
    (sum, small - (sum - large))
}

impl ExactSum {
    pub fn add(&mut self, mut carry: f64) {
        self.0.retain_mut(|part| {
            (carry, *part) = two_sum(carry, *part);
            *part != 0.0
        });
        if !carry.is_finite() {
            self.0.clear();
        }
        self.0.push(carry);
    }

    pub fn add_product(&mut self, a: f64, b: f64) {
        self.add(a * b);
        self.add(a.mul_add(b, -(a * b)));
    }

    pub fn parts(&self) -> impl Iterator<Item = f64> {
        self.0.iter().copied()
    }

    /// The nearest double.
    pub fn rounded(&self) -> f64 {
        let mut parts = self.0.iter().rev();
        let (mut sum, mut error) = (parts.next().copied().unwrap_or(0.0), 0.0);
        while error == 0.0
            && let Some(part) = parts.next()
        {
            (sum, error) = two_sum(sum, *part);
        }
        // If the error is exactly half a unit in the last place, the remaining parts break the tie.
        let neighbor = sum + 2.0 * error;
        let is_past_half = parts
            .next()
            .is_some_and(|part| part.signum() == error.signum());
        if is_past_half && neighbor - sum == 2.0 * error {
            neighbor
        } else {
            sum
        }
    }
}
