//! Limits the work of one request on one document, so that no path can block a core.
//!
//! A unit is about 40 ns: visiting a value, or scanning a few bytes. The limit grows with the document, so a path that visits
//! each value a few times always fits.

use super::error::JsonError;
use super::view::{Json, Stored};

/// Units for any document.
const UNITS_BASE: usize = 1 << 22;
/// Further units for each byte of the document.
const UNITS_PER_BYTE: usize = 8;
/// Units for a millisecond.
const UNITS_SHORT: usize = 1 << 15;
/// Units for the largest documents.
const UNITS_MAX: usize = 1 << 28;
/// Bytes that are scanned or compared for one unit.
const SCANNED_BYTES_PER_UNIT: usize = 32;
/// Bytes whose values are decoded one by one for one unit.
const READ_BYTES_PER_UNIT: usize = 8;
/// Units for changing one value.
const UNITS_PER_EDIT: usize = 16;

/// The work that a request may still do.
#[derive(Debug)]
pub struct Budget {
    units: usize,
    is_short: bool,
}

impl Budget {
    /// The budget for a request on this document.
    #[inline]
    pub fn of(root: Json<'_>) -> Budget {
        let mut budget = Budget::for_several();
        budget.add(root);
        budget
    }

    /// The budget for a request on several documents, before any is added.
    pub fn for_several() -> Budget {
        Budget {
            units: UNITS_BASE,
            is_short: false,
        }
    }

    /// A budget of about a millisecond.
    pub fn short() -> Budget {
        Budget {
            units: UNITS_SHORT,
            is_short: true,
        }
    }

    /// Whether nothing is left, as after a failed charge.
    pub fn is_spent(&self) -> bool {
        self.units == 0
    }

    /// Adds the share of one document.
    #[inline]
    pub fn add(&mut self, root: Json<'_>) {
        self.units = (self.units + UNITS_PER_BYTE * root.text_len()).min(UNITS_MAX);
    }

    /// Charges for reading these values completely. They may overlap, and so be much larger than their document.
    pub fn charge_reading<'v, 'a: 'v>(
        &mut self,
        values: impl IntoIterator<Item = &'v Json<'a>>,
    ) -> Result<(), JsonError> {
        let bytes: usize = values.into_iter().map(|value| value.text_len()).sum();
        self.charge(bytes / READ_BYTES_PER_UNIT)
    }

    /// Charges a short budget for writing these values to a reply. Otherwise the size of the reply is the limit.
    #[inline]
    pub fn charge_copying(&mut self, values: &[Json<'_>]) -> Result<(), JsonError> {
        match self.is_short {
            true => self.charge_scan(values.iter().map(|value| value.text_len()).sum()),
            false => Ok(()),
        }
    }

    /// Charges a short budget for changing this many values. Otherwise finding them is the limit.
    #[inline]
    pub(super) fn charge_edits(&mut self, count: usize) -> Result<(), JsonError> {
        self.charge(if self.is_short {
            count * UNITS_PER_EDIT
        } else {
            0
        })
    }

    /// Charges a short budget for reaching a packed array, which an edit has to unpack.
    #[inline]
    pub(super) fn charge_unpacking(&mut self, value: Json<'_>) -> Result<(), JsonError> {
        match value.0 {
            Stored::Packed(array) if self.is_short => self.charge(array.len()),
            _ => Ok(()),
        }
    }

    /// For a write from the AOF or a primary, which has been accepted before and must not fail now.
    pub fn unlimited() -> Budget {
        Budget {
            units: usize::MAX,
            is_short: false,
        }
    }

    #[inline]
    pub(super) fn charge(&mut self, units: usize) -> Result<(), JsonError> {
        let left = self.units.checked_sub(units);
        self.units = left.unwrap_or(0);
        left.map(drop).ok_or(JsonError::PathTooComplex)
    }

    /// Charges one visit that scans this many bytes.
    #[inline]
    pub(super) fn charge_scan(&mut self, bytes: usize) -> Result<(), JsonError> {
        self.charge(1 + bytes / SCANNED_BYTES_PER_UNIT)
    }
}
