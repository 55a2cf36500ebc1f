//! The labels of a series, and the filter expressions that select series by them.

use slotwise_foundation::base::wire::{Input, Wire};

/// The most labels of one series, and the most labels or filters in one query.
pub const LABELS_MAX: usize = 4096;

/// Names and values in their given order, each preceded by a 32-bit length.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels(pub(super) Box<[u8]>);

impl Wire for Labels {
    fn put(&self, out: &mut Vec<u8>) {
        let pairs = self
            .iter()
            .map(|(name, value)| (name.to_vec(), value.to_vec()));
        pairs.collect::<Vec<_>>().put(out);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        let pairs: Vec<(Vec<u8>, Vec<u8>)> = Wire::take(input)?;
        Some(
            pairs
                .iter()
                .map(|(name, value)| (&name[..], &value[..]))
                .collect(),
        )
    }
}

impl<'a> FromIterator<(&'a [u8], &'a [u8])> for Labels {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], &'a [u8])>>(pairs: I) -> Self {
        let mut packed = Vec::new();
        for text in pairs.into_iter().flat_map(<[_; 2]>::from) {
            packed.extend_from_slice(&(text.len() as u32).to_le_bytes());
            packed.extend_from_slice(text);
        }
        Labels(packed.into())
    }
}

impl Labels {
    /// Each name with its value.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &*self.0;
        let mut next = move || {
            let (len, after) = rest.split_first_chunk()?;
            let text;
            (text, rest) = after.split_at(u32::from_le_bytes(*len) as usize);
            Some(text)
        };
        std::iter::from_fn(move || next().zip(next()))
    }

    /// The value of a label.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|it| it.0 == name).map(|it| it.1)
    }
}

/// A filter expression: `l=v`, `l=(a,b)` or `l=` (absent), or one of these with `!=`.
#[derive(Clone, Debug)]
pub struct Matcher {
    /// The label's name.
    pub name: Box<[u8]>,
    /// Sorted, each once.
    pub values: Vec<Box<[u8]>>,
    is_negated: bool,
}

fn unquoted(text: &[u8]) -> &[u8] {
    match text {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => inner,
        _ => text,
    }
}

impl Matcher {
    /// `None` if it is malformed.
    pub fn parse(text: &[u8]) -> Option<Matcher> {
        let (left, right) = text.split_at(memchr::memchr(b'=', text)?);
        let name = left.strip_suffix(b"!").unwrap_or(left);
        let mut values: Vec<Box<[u8]>> = match &right[1..] {
            [] => Vec::new(),
            [b'(', list @ .., b')']
                if !list.is_empty() && list.split(|byte| *byte == b',').any(<[u8]>::is_empty) =>
            {
                return None;
            }
            [b'(', list @ .., b')'] => list
                .split(|byte| *byte == b',')
                .map(|it| unquoted(it).into())
                .collect(),
            [b'(', ..] => return None,
            value => vec![unquoted(value).into()],
        };
        values.sort_unstable();
        values.dedup();
        (!name.is_empty()).then(|| Matcher {
            name: name.into(),
            values,
            is_negated: name.len() < left.len(),
        })
    }

    /// Whether a series needs one of `values` to match, so that an index can find the candidates.
    pub fn requires_value(&self) -> bool {
        !self.is_negated && !self.values.is_empty()
    }

    /// Whether a series with these labels matches.
    pub fn matches(&self, labels: &Labels) -> bool {
        let mut own = labels.iter().filter(|it| *it.0 == *self.name);
        let is_equal = match self.values.is_empty() {
            true => own.next().is_none(),
            false => {
                own.any(|(_, value)| self.values.binary_search_by(|it| (**it).cmp(value)).is_ok())
            }
        };
        is_equal != self.is_negated
    }
}
