//! The stream as a value type.

use crate::keyspace::blocked::Awaits;
use crate::keyspace::{Digest, Peer, ValueType};
use slotwise_foundation::codec::Limits;
use slotwise_foundation::structures::stream::{Extras, Producers, Stream, StreamId};
use slotwise_foundation::structures::times::NEVER;

impl ValueType for Stream {
    const NAME: &'static str = "stream";
    const DIGEST_TYPE: u32 = 6;
    const SERVES: Option<Awaits> = Some(Awaits::Stream);

    fn encoding(&self) -> &'static str {
        "stream"
    }

    #[inline]
    fn elements(&self) -> usize {
        self.weight()
    }

    fn allocated(&self, samples: usize) -> usize {
        Stream::allocated(self, samples)
    }

    fn copy(&self) -> Self {
        self.clone()
    }

    fn digest(&self, digest: &mut Digest) {
        for entry in self.range(StreamId::MIN, StreamId::MAX) {
            digest.mix(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
            for (field, value) in entry.pairs() {
                digest.mix_item(field);
                digest.mix_item(value);
            }
        }
    }

    fn free_some(&mut self, budget: usize) -> bool {
        self.drain_some(budget / 16 + 1)
    }

    fn earliest_expiry(&self) -> i64 {
        self.producers().map_or(NEVER, Producers::earliest)
    }

    fn expire_parts(&mut self, now: i64, budget: usize, _: &mut Vec<Box<[u8]>>) -> bool {
        self.forget_some(now, budget)
    }

    fn unsupported_by(&self, peer: &Peer) -> Option<String> {
        // Redis 8.8, which added arrays, is the first version that reads all of these.
        ((peer.is_valkey || !peer.has_arrays) && Stream::extras(self) != Extras::default())
            .then(|| "a stream with idempotent producers or NACKed entries".into())
    }

    fn extras(&self) -> Extras {
        Stream::extras(self)
    }

    #[inline]
    fn address(&self) -> Option<usize> {
        Some(std::ptr::from_ref(self).addr()) // a `Value` keeps it in a box
    }

    fn begin_walk(&mut self) {
        Stream::begin_walk(self);
    }

    fn is_walking(&self) -> bool {
        self.is_walked()
    }

    fn walk_kept_bytes(&self) -> usize {
        Stream::walk_kept_bytes(self)
    }

    fn end_walk(&mut self, _: &Limits) -> Option<Self> {
        Some(Stream::end_walk(self))
    }

    fn rollback(&mut self) {
        Stream::rollback(self);
    }

    fn is_costly_to_walk(&self, elements_max: usize) -> bool {
        let groups = self.groups().take(elements_max + 1);
        groups.map(|it| 1 + it.consumers_len()).sum::<usize>() > elements_max
    }
}
