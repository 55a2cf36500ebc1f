//! One member of a big sorted set: score and bytes in one allocation, behind a handle of one pointer.
//!
//! ```text
//! handle --> | score, f64 | tag, u8: shared bit and length 0 to 126 | the member's bytes |
//! handle --> | score, f64 | tag, u8: shared bit and 127 | length, u32 | the member's bytes |
//! ```
//!
//! The usual header has 9 bytes, so that a name of up to 15 bytes fits the allocator's size class of 24 bytes.
//!
//! A sorted set reaches its members two ways, by name (hash table) and by order (tree), and the bytes should lie in
//! memory once. So a member has at most two handles, and one bit says whether there are two: the first to be
//! dropped clears the bit, the other frees the memory. That is a reference count that costs no space, and it keeps
//! table and tree free of any rule about who must be emptied first. A tree of borrowed pointers was rejected: it
//! saves one memory access in deletion and makes every operation of the tree unsafe to call.
//!
//! The unsafe code is worth it for the size: `Rc<(f64, Box<[u8]>)>` takes 40 bytes and one more cache miss.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use super::table::{Element, Table, prefetch};
use crate::base::hash::hash;
use crate::base::relocate::Relocator;

/// A handle to a member. At most two exist for the same member (see [`Member::share`]).
pub struct Member {
    blob: NonNull<u8>,
}

const TAG_OFFSET: usize = 8;
/// The header of a member whose length is in the tag.
const SHORT_HEADER_BYTES: usize = TAG_OFFSET + 1;
/// The header of a member whose length follows the tag.
const LONG_HEADER_BYTES: usize = SHORT_HEADER_BYTES + size_of::<u32>();
const BLOB_ALIGN: usize = 8;
/// The bit of the tag that is set while the member has two handles.
const SHARED: u8 = 1 << 7;
/// The other bits of the tag have this value if the name has at least this many bytes.
const LONG: u8 = SHARED - 1;
/// How much of a member is prefetched. An allocation of this size may span two cache lines.
const PREFETCHED_BYTES: usize = 24;

/// Longest member. (`proto-max-bulk-len` is 512 MiB by default.)
pub const MEMBER_BYTES_MAX: usize = i32::MAX as usize;

// SAFETY: the bytes never change after `new`; score and tag are atomics (plain loads and stores on x86-64 and arm64).
// Only one of several threads that share a handle at once finds the shared bit clear. With the bit set, two drops at once may
// both find it set: then both clear it and the memory leaks, which is safe. Otherwise the release store of the one happens
// before the acquire load of the other, which frees.
unsafe impl Send for Member {}
// SAFETY: as for `Send`.
unsafe impl Sync for Member {}

impl Member {
    /// Makes a member with one handle. The score must not be NaN, and the bytes at most [`MEMBER_BYTES_MAX`].
    pub fn new(score: f64, bytes: &[u8]) -> Member {
        assert!(!score.is_nan(), "a score is never NaN");
        let layout = Member::layout(bytes.len());
        let tag = bytes.len().min(LONG.into()) as u8;
        // SAFETY: the layout is never empty. The writes stay within it: the header for this length, then the name.
        unsafe {
            let Some(blob) = NonNull::new(alloc(layout)) else {
                handle_alloc_error(layout)
            };
            blob.cast::<u64>().write(score.to_bits());
            blob.add(TAG_OFFSET).write(tag);
            if tag == LONG {
                let length_field = blob.add(SHORT_HEADER_BYTES).cast::<u32>();
                length_field.write_unaligned(bytes.len() as u32);
            }
            blob.add(header_bytes(bytes.len()))
                .copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len());
            Member { blob }
        }
    }

    /// The member's score.
    #[inline]
    pub fn score(&self) -> f64 {
        f64::from_bits(self.score_cell().load(Ordering::Relaxed))
    }

    /// The member's name.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        let short_len = self.tag_cell().load(Ordering::Relaxed) & !SHARED;
        // SAFETY: `new` wrote the header that the tag announces, and that many bytes after it. Nothing changes the length or
        // the bytes, and they live as long as any handle.
        unsafe {
            let after_tag = self.blob.add(SHORT_HEADER_BYTES);
            if short_len < LONG {
                return NonNull::slice_from_raw_parts(after_tag, short_len.into()).as_ref();
            }
            let len = after_tag.cast::<u32>().read_unaligned() as usize;
            NonNull::slice_from_raw_parts(self.blob.add(LONG_HEADER_BYTES), len).as_ref()
        }
    }

    /// Bytes asked of the allocator for this member.
    pub fn memory_bytes(&self) -> usize {
        let len = self.bytes().len();
        header_bytes(len) + len
    }

    /// Prefetches the score and the start of the name, without reading the member.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.address());
        self.prefetch_rest();
    }

    /// Makes the second handle. A member that has two already is an error of the caller.
    pub(super) fn share(&self) -> Member {
        let tag = self.tag_cell().fetch_or(SHARED, Ordering::AcqRel);
        assert!(tag & SHARED == 0, "a member has at most two handles");
        Member { blob: self.blob }
    }

    /// Changes the score, for all handles. Only the ordered index does so, when it has moved the member.
    pub(super) fn set_score(&self, score: f64) {
        self.score_cell().store(score.to_bits(), Ordering::Relaxed);
    }

    /// Offers the allocation for defragmentation. The member's other handle must be in `table`.
    pub(super) fn relocate(&mut self, table: &mut Table<Member>, relocator: &mut Relocator) {
        // The handle is found first, so that it cannot be left dangling.
        let other = table.find_mut_by(self.hash(), |other| other.is_same(self));
        let other = other.expect("table and order hold the same members");
        // SAFETY: it was allocated with this layout, and both of its handles are borrowed exclusively.
        self.blob = unsafe { relocator.raw(self.blob, Member::layout(self.bytes().len())) };
        other.blob = self.blob;
    }

    /// Whether both are handles of the same member, not only of equal ones.
    #[inline]
    pub fn is_same(&self, other: &Member) -> bool {
        self.blob == other.blob
    }

    #[inline]
    fn score_cell(&self) -> &AtomicU64 {
        // SAFETY: 8 initialized bytes at an address that is a multiple of 8, only ever used as this atomic.
        unsafe { AtomicU64::from_ptr(self.blob.as_ptr().cast()) }
    }

    #[inline]
    fn tag_cell(&self) -> &AtomicU8 {
        // SAFETY: an initialized byte that is only ever used as this atomic.
        unsafe { AtomicU8::from_ptr(self.blob.as_ptr().add(TAG_OFFSET)) }
    }

    fn layout(len: usize) -> Layout {
        assert!(len <= MEMBER_BYTES_MAX, "a member is shorter than 2 GiB");
        Layout::from_size_align(header_bytes(len) + len, BLOB_ALIGN)
            .expect("the size is far below isize::MAX")
    }
}

/// The size of the header before a name of `len` bytes.
#[inline]
fn header_bytes(len: usize) -> usize {
    if len < LONG.into() {
        SHORT_HEADER_BYTES
    } else {
        LONG_HEADER_BYTES
    }
}

impl Element for Member {
    #[inline]
    fn key(&self) -> &[u8] {
        self.bytes()
    }

    #[inline]
    fn hash(&self) -> u64 {
        hash(self.bytes())
    }

    #[inline]
    fn address(&self) -> *const u8 {
        self.blob.as_ptr()
    }

    #[inline]
    fn prefetch_rest(&self) {
        prefetch(self.address().wrapping_add(PREFETCHED_BYTES - 1));
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let tag = self.tag_cell().load(Ordering::Acquire);
        if tag & SHARED != 0 {
            self.tag_cell().store(tag & !SHARED, Ordering::Release);
            return;
        }
        // SAFETY: this is the last handle, and the layout is the one of `new`.
        unsafe { dealloc(self.blob.as_ptr(), Member::layout(self.bytes().len())) }
    }
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({}, {})", self.score(), self.bytes().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_keeps_its_score_and_bytes_until_the_last_handle_goes() {
        for len in (0..300).chain([65_535, 65_536]) {
            let bytes: Vec<u8> = (0..len).map(|at| at as u8).collect();
            let first = Member::new(-1.5, &bytes);
            let header_bytes = if len < 127 { 9 } else { 13 };
            assert_eq!(first.memory_bytes(), header_bytes + len);
            let second = first.share();
            assert!(first.is_same(&second));
            second.set_score(2.5);
            drop(first);
            assert_eq!((second.score(), second.bytes()), (2.5, &bytes[..]));
            let third = second.share();
            drop(second);
            assert_eq!(third.bytes(), bytes);
        }
        assert_eq!(size_of::<Option<Member>>(), 8);
    }

    #[test]
    #[should_panic(expected = "at most two handles")]
    fn a_third_handle_is_refused() {
        let first = Member::new(0.0, b"x");
        let _second = first.share();
        let _third = first.share();
    }
}
