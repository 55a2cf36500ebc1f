//! The binary encoding of what cluster nodes exchange for queries: fields in order, without names.
//!
//! Counts and lengths are LEB128, and other numbers are eight bytes, little-endian. Borsh cannot be used, because it refuses NaN and
//! does not limit nesting.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use smallvec::SmallVec;

use super::background_drop::BackgroundDrop;

/// Counts saturate here, so that the sum over all shards of a cluster cannot overflow.
const COUNT_MAX: u64 = (1 << 49) - 1;
/// Above the nesting of any query.
const DEPTH_MAX: usize = 1100;

/// The bytes that remain to be decoded.
pub struct Input<'a> {
    rest: &'a [u8],
    depth: usize,
}

/// A type with an encoding.
pub trait Wire: Sized {
    /// Appends the encoding, which is never empty.
    fn put(&self, out: &mut Vec<u8>);

    /// `None` if the input is invalid.
    fn take(input: &mut Input<'_>) -> Option<Self>;

    /// Appends the elements of a list.
    fn put_all(items: &[Self], out: &mut Vec<u8>) {
        for item in items {
            item.put(out);
        }
    }

    /// Decodes the elements of a list. The count is not trusted for allocation.
    fn take_all(input: &mut Input<'_>, count: usize) -> Option<Vec<Self>> {
        let mut items = Vec::with_capacity(count.min(16));
        for _ in 0..count {
            items.push(Self::take(input)?);
        }
        Some(items)
    }
}

/// Encodes a value.
pub fn encode(value: &impl Wire) -> Vec<u8> {
    let mut out = Vec::new();
    value.put(&mut out);
    out
}

/// `None` unless the bytes are exactly one valid value.
pub fn decode<T: Wire>(bytes: &[u8]) -> Option<T> {
    let mut input = Input {
        rest: bytes,
        depth: 0,
    };
    T::take(&mut input).filter(|_| input.rest.is_empty())
}

/// Implements [`Wire`] for a struct. An optional function validates the decoded value.
#[macro_export]
macro_rules! wire_struct {
    (impl<$($param:ident)?> $name:ty { $($field:tt),+ } $(if $is_valid:expr)?) => {
        impl<$($param: $crate::base::wire::Wire)?> $crate::base::wire::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::base::wire::Wire::put(&self.$field, out);)+
            }

            fn take(input: &mut $crate::base::wire::Input<'_>) -> Option<Self> {
                Some(Self { $($field: $crate::base::wire::Wire::take(input)?),+ })$(.filter($is_valid))?
            }
        }
    };
    ($($rest:tt)+) => { $crate::wire_struct!(impl<> $($rest)+); };
}
pub use wire_struct;

impl Wire for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(input: &mut Input<'_>) -> Option<u8> {
        input.rest.split_off_first().copied()
    }

    fn put_all(items: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(items);
    }

    fn take_all(input: &mut Input<'_>, count: usize) -> Option<Vec<u8>> {
        input.rest.split_off(..count).map(<[u8]>::to_vec)
    }
}

impl<const N: usize> Wire for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        input.rest.split_off(..N)?.try_into().ok()
    }
}

impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        let mut rest = COUNT_MAX.min(*self);
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    fn take(input: &mut Input<'_>) -> Option<u64> {
        let mut count = 0;
        for shift in (0..COUNT_MAX.count_ones()).step_by(7) {
            let byte = u8::take(input)?;
            count |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(count);
            }
        }
        None
    }
}

macro_rules! converted {
    ($($name:ty: $encoded:ty, $to:expr, $from:expr;)+) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                let convert: fn(&$name) -> $encoded = $to;
                convert(self).put(out);
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                <$encoded as Wire>::take(input).and_then($from)
            }
        }
    )+};
}

converted! {
    bool: u8, |it| (*it).into(), |it| (it < 2).then_some(it == 1);
    u32: u64, |it| (*it).into(), |it| it.try_into().ok();
    usize: u64, |it| *it as u64, |it| it.try_into().ok();
    i64: [u8; 8], |it| it.to_le_bytes(), |it| Some(i64::from_le_bytes(it));
    f64: [u8; 8], |it| it.to_le_bytes(), |it| Some(f64::from_le_bytes(it));
    String: Vec<u8>, |it| it.as_bytes().to_vec(), |it| String::from_utf8(it).ok();
}

fn take_list<T: Wire>(input: &mut Input<'_>) -> Option<Vec<T>> {
    let count = usize::take(input).filter(|_| input.depth < DEPTH_MAX)?;
    input.depth += 1;
    let items = T::take_all(input, count);
    input.depth -= 1;
    items
}

macro_rules! lists {
    ($([$($generics:tt)+] $name:ty;)+) => {$(
        impl<$($generics)+> Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.len().put(out);
                T::put_all(self, out);
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                take_list::<T>(input).map(Into::into)
            }
        }
    )+};
}

lists! {
    [T: Wire] Vec<T>;
    [T: Wire] Box<[T]>;
    [T: Wire] Arc<[T]>;
    [T: Wire, const N: usize] SmallVec<T, N>;
}

impl<T: Wire> Wire for VecDeque<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        take_list(input).map(Into::into)
    }
}

impl<T: Wire + Ord> Wire for BTreeSet<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        let mut set = BTreeSet::new();
        set.extend(take_list::<T>(input)?);
        Some(set)
    }
}

impl<K: Wire + Ord, V: Wire> Wire for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        let mut map = BTreeMap::new();
        map.extend(take_list::<(K, V)>(input)?); // `collect` would instantiate a sort for each type
        Some(map)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        T::put_all(self.as_slice(), out);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        match bool::take(input)? {
            true => T::take(input).map(Some),
            false => Some(None),
        }
    }
}

macro_rules! tuple {
    ($($name:ident $index:tt),+) => {
        impl<$($name: Wire),+> Wire for ($($name),+) {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$index.put(out);)+
            }

            fn take(input: &mut Input<'_>) -> Option<Self> {
                Some(($($name::take(input)?),+))
            }
        }
    };
}

tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);

/// A value that knows its size, so that it can be decoded into a [`BackgroundDrop`].
pub trait Measured {
    /// The allocated bytes.
    fn bytes(&self) -> usize;
}

impl<T: Wire + Measured + Send> Wire for BackgroundDrop<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        T::take(input).map(|it| BackgroundDrop::new(it, T::bytes))
    }
}

/// The output of a query's task (`dispatch/query.rs`), which may come from another node.
pub trait Part: Wire + Send + 'static {
    /// One output with all that the tasks of later phases need of these. Other nodes pass only that to the continuation.
    fn summary(_parts: &[&Self]) -> Option<Self> {
        None
    }
}

impl<T: Send + 'static> Part for Vec<T> where Self: Wire {}

impl<T: Send + 'static> Part for std::collections::VecDeque<T> where Self: Wire {}

impl<A: Wire + Send + 'static, B: Wire + Send + 'static> Part for (A, B) {}

#[cfg(test)]
mod tests {
    use super::*;

    struct Tree(Vec<Tree>);
    wire_struct!(Tree { 0 });

    #[test]
    fn only_a_complete_encoding_is_decoded() {
        type Sample = (Vec<u64>, Option<String>, f64);
        let bytes = encode(&(vec![0, 128, u64::MAX], Some("text".to_owned()), f64::NAN));
        let (counts, text, number): Sample = decode(&bytes).unwrap();
        assert_eq!(
            (counts, text.as_deref()),
            (vec![0, 128, COUNT_MAX], Some("text"))
        );
        assert!(number.is_nan());
        assert!((0..bytes.len()).all(|len| decode::<Sample>(&bytes[..len]).is_none()));
        assert!(decode::<Sample>(&[&bytes[..], &[0]].concat()).is_none());
    }

    #[test]
    fn nesting_and_lengths_are_limited() {
        let nested = |depth| decode::<Tree>(&[vec![1; depth], vec![0]].concat());
        assert!(nested(DEPTH_MAX - 1).is_some() && nested(1_000_000).is_none());
        assert!(decode::<Vec<f64>>(&encode(&COUNT_MAX)).is_none());
    }
}
