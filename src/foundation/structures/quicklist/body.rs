//! What a node of a quicklist holds.

use std::cell::RefCell;

use super::{Fill, Walked};
use crate::base::lzf::{self, Compressor};
use crate::base::relocate::Relocator;
use crate::structures::listpack::Listpack;
use crate::structures::thin::{PREFIX, ThinBytes, class_below};

/// Shorter nodes are not worth compressing.
const COMPRESSED_MIN: usize = 48;
/// Longer elements stay uncompressed, because compressing them would block the core.
const COMPRESSED_MAX: usize = 256 * 1024;

thread_local! {
    /// Scratch space, which has no effect on the result.
    static COMPRESSOR: RefCell<(Compressor, Vec<u8>)> = RefCell::default();
}

#[derive(Clone)]
pub(super) enum Body {
    Packed(Listpack),
    Plain(Box<[u8]>),
    Compressed(Compressed),
}

/// One of the other bodies, compressed.
#[derive(Clone)]
pub(super) struct Compressed {
    /// The compressed bytes. The first piece fills a size class exactly; one allocation would waste a tenth on average.
    pieces: [ThinBytes; 2],
    len: u32,
    is_listpack: bool,
}

impl Compressed {
    #[cold]
    fn decompressed(&self) -> Body {
        let pieces = self
            .pieces
            .each_ref()
            .map(|piece| &piece.as_slice()[PREFIX..]);
        let bytes =
            lzf::decompress(&pieces.concat(), self.len as usize).expect("it was compressed here");
        match self.is_listpack {
            true => Body::Packed(Listpack::from_own_bytes(&bytes)),
            false => Body::Plain(bytes.into()),
        }
    }
}

impl Body {
    pub(super) fn of(element: &[u8], fill: Fill) -> Self {
        if fill.is_large(element.len()) {
            return Self::Plain(element.into());
        }
        let mut pack = Listpack::new();
        pack.push_back(element);
        Self::Packed(pack)
    }

    /// Shows the content to `read`. A compressed body is decompressed for the duration of the call.
    #[inline]
    pub(super) fn read<R>(&self, read: impl FnOnce(Walked<'_>) -> R) -> R {
        let decompressed;
        let body = match self {
            Self::Compressed(compressed) => {
                decompressed = compressed.decompressed();
                &decompressed
            }
            Self::Packed(_) | Self::Plain(_) => self,
        };
        read(match body {
            Self::Packed(pack) => Walked::Packed(pack),
            Self::Plain(element) => Walked::Plain(element),
            Self::Compressed(_) => unreachable!("it has been decompressed"),
        })
    }

    /// Whether the content is a listpack, compressed or not.
    #[inline]
    pub(super) fn is_listpack(&self) -> bool {
        match self {
            Self::Packed(_) => true,
            Self::Plain(_) => false,
            Self::Compressed(compressed) => compressed.is_listpack,
        }
    }

    /// Bytes of the uncompressed content.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Packed(pack) => pack.byte_len(),
            Self::Plain(element) => element.len(),
            Self::Compressed(compressed) => compressed.len as usize,
        }
    }

    pub(super) fn allocated(&self) -> usize {
        match self {
            Self::Packed(pack) => pack.allocated(),
            Self::Plain(element) => element.len(),
            Self::Compressed(it) => it.pieces.iter().map(ThinBytes::allocated).sum(),
        }
    }

    pub(super) fn relocate(&mut self, relocator: &mut Relocator) {
        match self {
            Self::Packed(pack) => pack.relocate(relocator),
            Self::Plain(element) => relocator.slice(element),
            Self::Compressed(it) => it
                .pieces
                .iter_mut()
                .for_each(|piece| piece.relocate(relocator)),
        }
    }

    /// Compresses the content; false if that would save less than an eighth.
    pub(super) fn compress(&mut self) -> bool {
        let bytes = match self {
            Self::Packed(pack) => pack.bytes(),
            Self::Plain(element) => element,
            Self::Compressed(_) => return true,
        };
        if !(COMPRESSED_MIN..=COMPRESSED_MAX).contains(&bytes.len()) {
            return false;
        }
        let pieces = COMPRESSOR.with_borrow_mut(|(compressor, out)| {
            out.clear();
            let has_gain = compressor.compress(bytes, bytes.len() - bytes.len() / 8, out);
            has_gain.then(|| {
                let (first, rest) = out.split_at(class_below(PREFIX + out.len()) - PREFIX);
                [first, rest].map(ThinBytes::with_body)
            })
        });
        let Some(pieces) = pieces else {
            return false;
        };
        *self = Self::Compressed(Compressed {
            pieces,
            len: bytes.len() as u32,
            is_listpack: self.is_listpack(),
        });
        true
    }

    #[inline]
    pub(super) fn decompress(&mut self) {
        if let Self::Compressed(compressed) = self {
            *self = compressed.decompressed();
        }
    }
}
