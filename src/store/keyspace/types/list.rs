//! The list as a value type.

use crate::keyspace::blocked::Awaits;
use crate::keyspace::sizes::Group;
use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::quicklist::End;

impl ValueType for List {
    const NAME: &'static str = "list";
    const DIGEST_TYPE: u32 = 1;
    const SERVES: Option<Awaits> = Some(Awaits::List);

    fn encoding(&self) -> &'static str {
        self.encoding_name()
    }

    #[inline]
    fn is_empty(&self) -> bool {
        List::is_empty(self)
    }

    #[inline]
    fn elements(&self) -> usize {
        self.len()
    }

    fn allocated(&self, samples: usize) -> usize {
        List::allocated(self, samples)
    }

    #[inline]
    fn size_group(&self) -> (Group, usize) {
        (Group::Lists, self.len())
    }

    fn copy(&self) -> Self {
        self.clone()
    }

    fn digest(&self, digest: &mut Digest) {
        self.for_each(0, End::Tail, usize::MAX, |item| digest.mix_item(item));
    }

    fn free_some(&mut self, budget: usize) -> bool {
        match self {
            List::Quick(list) => list.drain_some(budget / 16 + 1),
            List::Packed(_) => true,
        }
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        match self {
            List::Quick(list) => Some(list.address()),
            List::Packed(_) => None,
        }
    }

    fn begin_walk(&mut self) {
        if let List::Quick(list) = self {
            list.begin_walk();
        }
    }

    fn is_walking(&self) -> bool {
        matches!(self, List::Quick(list) if list.is_walking())
    }

    fn walk_kept_bytes(&self) -> usize {
        match self {
            List::Quick(list) => list.walk_kept_bytes(),
            List::Packed(_) => 0,
        }
    }

    fn end_walk(&mut self, limits: &Limits) -> Option<Self> {
        List::end_walk(self, limits.list);
        None
    }

    fn rollback(&mut self) {
        if let List::Quick(list) = self {
            list.rollback();
        }
    }
}
