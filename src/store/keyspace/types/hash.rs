//! The hash as a value type.

use crate::keyspace::sizes::Group;
use crate::keyspace::{Digest, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_foundation::structures::hash::Hash;
use slotwise_foundation::structures::times::NEVER;

impl ValueType for Hash {
    const NAME: &'static str = "hash";
    const DIGEST_TYPE: u32 = 4;

    fn encoding(&self) -> &'static str {
        self.encoding_name()
    }

    #[inline]
    fn is_empty(&self) -> bool {
        Hash::is_empty(self)
    }

    #[inline]
    fn elements(&self) -> usize {
        self.len()
    }

    fn allocated(&self, samples: usize) -> usize {
        Hash::allocated(self, samples)
    }

    #[inline]
    fn size_group(&self) -> (Group, usize) {
        match self.earliest() {
            NEVER => (Group::Hashes, self.len()),
            _ => (Group::ExpiringHashes, self.len()),
        }
    }

    fn copy(&self) -> Self {
        match self {
            Hash::Small(small) => Hash::Small(small.clone()),
            Hash::Table(members) => Hash::Table(members.copy().into()),
        }
    }

    fn digest(&self, digest: &mut Digest) {
        for (field, value, time) in self.fields() {
            let mut pair = Digest::default();
            pair.mix_item(field);
            pair.mix_item(value);
            if time.is_some() {
                pair.add(b"!!hexpire!!");
            }
            digest.add_digest(&pair);
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.drain_some(budget)
    }

    fn earliest_expiry(&self) -> i64 {
        self.earliest()
    }

    fn expire_parts(&mut self, now: i64, budget: usize, fields: &mut Vec<Box<[u8]>>) -> bool {
        self.take_due(now, budget, fields)
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        match self {
            Hash::Table(members) => Some(members.address()),
            Hash::Small(_) => None,
        }
    }

    fn begin_walk(&mut self) {
        if let Hash::Table(members) = self {
            members.begin_walk();
        }
    }

    fn is_walking(&self) -> bool {
        Hash::is_walking(self)
    }

    fn walk_kept_bytes(&self) -> usize {
        match self {
            Hash::Table(members) => members.walk_kept_bytes(),
            Hash::Small(_) => 0,
        }
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        if let Hash::Table(members) = self {
            members.end_walk();
        }
        None
    }

    fn rollback(&mut self) {
        if let Hash::Table(members) = self {
            members.rollback();
        }
    }
}
