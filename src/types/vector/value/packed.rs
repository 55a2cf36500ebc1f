//! An array of records of integers, in copy-on-write chunks. Each chunk stores its integers with as many bits as its largest needs,
//! so a link takes 20 bits in a graph of a million nodes. Writing a larger integer repacks one chunk.

use std::sync::Arc;

use super::chunks::{CHUNK_OVERHEAD, Item};
use slotwise_foundation::base::accounting::usable_bytes;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

/// A chunk has at least this many integers, and fewer than twice as many.
const CHUNK_FIELDS: usize = if cfg!(test) { 512 } else { 16 * 1024 };
/// An integer is accessed through the word that starts with its first byte.
const WORD_BYTES: usize = 8;

#[derive(Clone, Debug)]
pub struct PackedRecords {
    /// All bits beyond the last record are zero.
    chunks: Vec<Arc<Vec<u8>>>,
    /// Bits per integer, by chunk.
    bits: Vec<u8>,
    /// Integers per record.
    width: usize,
    /// The base-2 logarithm of the records per chunk.
    shift: u32,
    len: u32,
    chunk_bytes: usize,
    copied_bytes: usize,
}

/// A view of one record.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    chunk: &'a [u8],
    bits: usize,
    /// The index of its first integer in the chunk.
    first: usize,
}

impl Record<'_> {
    #[inline(always)]
    pub fn get(&self, field: usize) -> u32 {
        let bit = (self.first + field) * self.bits;
        let word = self.chunk[bit / 8..]
            .first_chunk()
            .expect("chunks are padded");
        (u64::from_le_bytes(*word) >> (bit % 8) & ((1 << self.bits) - 1)) as u32
    }
}

fn write(chunk: &mut [u8], bits: usize, index: usize, value: u32) {
    let (byte, offset) = (index * bits / 8, index * bits % 8);
    let word = chunk[byte..].first_chunk_mut().expect("chunks are padded");
    let others = u64::from_le_bytes(*word) & !(((1 << bits) - 1) << offset);
    *word = (others | u64::from(value) << offset).to_le_bytes();
}

fn allocated(chunk: &[u8]) -> usize {
    usable_bytes(chunk.len(), 1)
}

fn bits_of(value: u32) -> usize {
    (u32::BITS - value.leading_zeros()).max(8) as usize
}

impl PackedRecords {
    pub fn new(width: usize) -> Self {
        PackedRecords {
            chunks: Vec::new(),
            bits: Vec::new(),
            width,
            shift: CHUNK_FIELDS.div_ceil(width).next_power_of_two().ilog2(),
            len: 0,
            chunk_bytes: 0,
            copied_bytes: 0,
        }
    }

    pub fn len(&self) -> u32 {
        self.len
    }

    /// The chunk of a record, and the index of its first integer there.
    #[inline(always)]
    fn locate(&self, at: u32) -> (usize, usize) {
        assert!(at < self.len);
        let at = at as usize;
        (
            at >> self.shift,
            (at & ((1 << self.shift) - 1)) * self.width,
        )
    }

    #[inline(always)]
    pub fn record(&self, at: u32) -> Record<'_> {
        let (index, first) = self.locate(at);
        Record {
            chunk: &self.chunks[index],
            bits: self.bits[index].into(),
            first,
        }
    }

    /// The bytes that hold a record.
    #[inline(always)]
    pub fn storage(&self, at: u32) -> &[u8] {
        let Record { chunk, bits, first } = self.record(at);
        &chunk[first * bits / 8..((first + self.width) * bits).div_ceil(8)]
    }

    /// Appends records of zeros if `at` is beyond the end.
    pub fn set(&mut self, at: u32, field: usize, value: u32) {
        while self.len <= at {
            self.push();
        }
        let (index, first) = self.locate(at);
        if bits_of(value) > self.bits[index].into() {
            self.repack(index, bits_of(value), self.capacity(index));
        }
        let chunk = &mut self.chunks[index];
        if Arc::strong_count(chunk) > 1 {
            self.copied_bytes += chunk.len();
        }
        let chunk: &mut Vec<u8> = Arc::make_mut(chunk);
        write(chunk, self.bits[index].into(), first + field, value);
    }

    /// The integers that fit into a chunk.
    fn capacity(&self, index: usize) -> usize {
        self.chunks[index].len().saturating_sub(WORD_BYTES) * 8 / usize::from(self.bits[index])
    }

    /// Only the first chunk starts small.
    fn push(&mut self) {
        self.len += 1;
        let (index, first) = self.locate(self.len - 1);
        if index == self.chunks.len() {
            self.chunks.push(Arc::default());
            self.bits.push(bits_of(self.len) as u8);
        }
        if self.capacity(index) < first + self.width {
            let full = self.width << self.shift;
            let wanted = if index == 0 {
                first * 3 / 2 + self.width
            } else {
                full
            };
            self.repack(index, self.bits[index].into(), wanted.min(full));
        }
    }

    /// Replaces a chunk by one for `capacity` integers of `bits` bits.
    #[cold]
    fn repack(&mut self, index: usize, bits: usize, capacity: usize) {
        let mut new = vec![0; (capacity * bits).div_ceil(8) + WORD_BYTES];
        let old = Record {
            chunk: &self.chunks[index],
            bits: self.bits[index].into(),
            first: 0,
        };
        // The bits of the last, incomplete byte stay in a register, so that no store is read back.
        let mut word = 0;
        for field in 0..capacity.min(self.capacity(index)) {
            let (byte, offset) = (field * bits / 8, field * bits % 8);
            word |= u64::from(old.get(field)) << offset;
            new[byte..][..WORD_BYTES].copy_from_slice(&word.to_le_bytes());
            word >>= (offset + bits) / 8 * 8;
        }
        self.chunk_bytes = self.chunk_bytes + allocated(&new) - allocated(old.chunk);
        if Arc::strong_count(&self.chunks[index]) > 1 {
            self.copied_bytes += new.len();
        }
        (self.chunks[index], self.bits[index]) = (Arc::new(new), bits as u8);
    }

    /// Removes a record, and puts the last one in its place.
    pub fn swap_remove(&mut self, at: u32) {
        let last = self.len - 1;
        for field in 0..self.width {
            self.set(at, field, self.record(last).get(field));
            self.set(last, field, 0);
        }
        let (index, used) = self.locate(last);
        self.len = last;
        if used == 0 {
            self.free_chunk();
        } else if index == 0 && used < self.capacity(0) / 4 {
            self.repack(0, self.bits[0].into(), used);
        }
    }

    /// Frees the last chunk, whose records are not used again; false if none was left.
    pub fn free_chunk(&mut self) -> bool {
        self.chunk_bytes -= self.chunks.pop().map_or(0, |chunk| allocated(&chunk));
        self.bits.pop().is_some()
    }

    /// Bytes that writes have copied because a clone shared them.
    pub fn copied_bytes(&self) -> usize {
        self.copied_bytes
    }

    pub fn bytes(&self) -> usize {
        self.chunk_bytes + self.chunks.len() * CHUNK_OVERHEAD + self.bits.capacity()
    }
}

impl Relocate for PackedRecords {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        let is_done = u8::relocate_chunks(&mut self.chunks, cursor, relocator);
        if is_done {
            relocator.vec(&mut self.bits);
        }
        is_done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    fn unpack(packed: &PackedRecords) -> Vec<[u32; 7]> {
        (0..packed.len())
            .map(|at| std::array::from_fn(|field| packed.record(at).get(field)))
            .collect()
    }

    #[test]
    fn records_and_clones_keep_their_values_through_every_width() {
        let mut random = Random::new(1);
        let (mut packed, mut model) = (PackedRecords::new(7), Vec::new());
        for bits in 1..=32 {
            let (clone, cloned_model) = (packed.clone(), model.clone());
            for _ in 0..300 {
                let at = random.below(model.len() as u64 + 50) as usize;
                let (field, value) = (random.below(7) as usize, random.below(1 << bits) as u32);
                model.resize(model.len().max(at + 1), [0; 7]);
                model[at][field] = value;
                packed.set(at as u32, field, value);
            }
            for _ in 0..random.below(model.len() as u64) {
                let at = random.below(model.len() as u64);
                model.swap_remove(at as usize);
                packed.swap_remove(at as u32);
            }
            assert_eq!(unpack(&packed), model);
            assert_eq!(unpack(&clone), cloned_model);
        }
        while packed.len() > 0 {
            model.swap_remove(0);
            packed.swap_remove(0);
            assert_eq!(unpack(&packed), model);
        }
        assert_eq!(packed.chunk_bytes, 0);
    }
}
