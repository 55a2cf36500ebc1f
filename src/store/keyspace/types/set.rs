//! The set as a value type.

use crate::keyspace::sizes::Group;
use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_foundation::structures::listpack::TextBuffer;
use slotwise_foundation::structures::set::Set;

impl ValueType for Set {
    const NAME: &'static str = "set";
    const DIGEST_TYPE: u32 = 2;

    fn encoding(&self) -> &'static str {
        self.encoding_name()
    }

    #[inline]
    fn is_empty(&self) -> bool {
        Set::is_empty(self)
    }

    #[inline]
    fn elements(&self) -> usize {
        self.len()
    }

    fn allocated(&self, samples: usize) -> usize {
        Set::allocated(self, samples)
    }

    #[inline]
    fn size_group(&self) -> (Group, usize) {
        (Group::Sets, self.len())
    }

    fn copy(&self) -> Self {
        match self {
            Set::Intset(intset) => Set::Intset(intset.clone()),
            Set::Listpack(pack) => Set::Listpack(pack.clone()),
            Set::Table(members) => Set::Table(members.copy().into()),
        }
    }

    fn digest(&self, digest: &mut Digest) {
        for member in self.iter() {
            digest.add(member.text(&mut TextBuffer::new()));
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.drain_some(budget)
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        match self {
            Set::Table(members) => Some(members.address()),
            Set::Intset(_) | Set::Listpack(_) => None,
        }
    }

    fn begin_walk(&mut self) {
        if let Set::Table(members) = self {
            members.begin_walk();
        }
    }

    fn is_walking(&self) -> bool {
        Set::is_walking(self)
    }

    fn walk_kept_bytes(&self) -> usize {
        match self {
            Set::Table(members) => members.walk_kept_bytes(),
            Set::Intset(_) | Set::Listpack(_) => 0,
        }
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        if let Set::Table(members) = self {
            members.end_walk();
        }
        None
    }

    fn rollback(&mut self) {
        if let Set::Table(members) = self {
            members.rollback();
        }
    }
}
