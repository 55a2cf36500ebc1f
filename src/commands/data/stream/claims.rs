//! Records the changes to a group's pending entries, for replicas and the AOF.

use smallvec::SmallVec;

use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::{Key, OwnedArgs};
use slotwise_foundation::structures::stream::{
    ConsumerPlace, Group as StreamGroup, Pending, StreamId,
};
use slotwise_shard::{Class, Shard};

/// A request's first claims are recorded one by one, as in Redis. After this many, equal ones share a command, up to as many.
const BATCH_CLAIMS: usize = 1024;

/// Consecutive claims that differ only in their IDs.
struct Batch {
    pending: Pending,
    owner: SmallVec<u8, 64>,
    last_id: StreamId,
    ids: SmallVec<StreamId, 1>,
}

/// What happened to the pending entries of one group, collected while the stream is borrowed, and recorded afterwards.
///
/// Replicas get the outcome: for each entry an XCLAIM that gives it to its owner with its time and count, whether it is
/// new there or not.
pub(super) struct Claims<'a> {
    db: usize,
    key: &'a [u8],
    group: &'a [u8],
    /// The effects have a reader.
    wanted: bool,
    created: bool,
    pub changes: u64,
    effects: Vec<OwnedArgs>,
    batch: Option<Batch>,
}

impl<'a> Claims<'a> {
    pub(super) fn new(shard: &Shard, db: usize, key: &'a [u8], group: &'a [u8]) -> Self {
        Claims {
            db,
            key,
            group,
            wanted: shard.effects.wanted(),
            created: false,
            changes: 0,
            effects: Vec::new(),
            batch: None,
        }
    }

    fn record(&mut self, parts: &[&[u8]]) {
        self.end_batch();
        self.effects.push(parts.iter().copied().collect());
    }

    /// The consumer of this name, made if it is missing.
    pub(super) fn consumer(
        &mut self,
        group: &mut StreamGroup,
        name: &[u8],
        now: i64,
    ) -> ConsumerPlace {
        group
            .find_consumer(name)
            .unwrap_or_else(|| self.create_consumer(group, name, now))
    }

    fn create_consumer(&mut self, group: &mut StreamGroup, name: &[u8], now: i64) -> ConsumerPlace {
        self.created = true;
        self.changes += 1;
        if self.wanted {
            self.record(&[b"XGROUP", b"CREATECONSUMER", self.key, self.group, name]);
        }
        group
            .create_consumer(name, now)
            .unwrap_or_else(|there| there)
    }

    /// Notes the present state of a pending entry.
    pub(super) fn claimed(&mut self, group: &StreamGroup, id: StreamId) {
        let (true, Some(pending)) = (self.wanted, group.pending(id)) else {
            return;
        };
        let Some(owner) = pending.owner() else {
            let count = format_i64(pending.deliveries as i64);
            return self.record(&[
                b"XNACK",
                self.key,
                self.group,
                b"FAIL",
                b"IDS",
                b"1",
                id.text().as_bytes(),
                b"RETRYCOUNT",
                count.as_bytes(),
                b"FORCE",
            ]);
        };
        match &mut self.batch {
            Some(batch)
                if self.effects.len() >= BATCH_CLAIMS
                    && batch.ids.len() < BATCH_CLAIMS
                    && batch.pending == *pending =>
            {
                batch.ids.push(id);
                batch.last_id = group.last_id;
            }
            _ => {
                self.end_batch();
                self.batch = Some(Batch {
                    pending: *pending,
                    owner: SmallVec::from(group.consumer(owner).name()),
                    last_id: group.last_id,
                    ids: [id].into(),
                });
            }
        }
    }

    fn end_batch(&mut self) {
        let Some(batch) = self.batch.take() else {
            return;
        };
        // Without a name and a time it would be an XNACK of earlier versions.
        let time = format_i64(
            batch
                .pending
                .delivery_time()
                .max(batch.owner.is_empty().into()),
        );
        let (count, last_id) = (
            format_i64(batch.pending.deliveries as i64),
            batch.last_id.text(),
        );
        let ids: SmallVec<_, 1> = batch.ids.iter().map(|id| id.text()).collect();
        let head: [&[u8]; 5] = [b"XCLAIM", self.key, self.group, &batch.owner, b"0"];
        let options: [&[u8]; 8] = [
            b"TIME",
            time.as_bytes(),
            b"RETRYCOUNT",
            count.as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            last_id.as_bytes(),
        ];
        self.effects.push(
            head.into_iter()
                .chain(ids.iter().map(|id| id.as_bytes()))
                .chain(options)
                .collect(),
        );
    }

    /// Forgets a pending entry whose entry was deleted.
    pub(super) fn drop_deleted(&mut self, group: &mut StreamGroup, id: StreamId) {
        let is_given_back = group.pending(id).is_some_and(Pending::is_given_back);
        if is_given_back && self.wanted {
            self.record(&[b"XACK", self.key, self.group, id.text().as_bytes()]);
        } else if !is_given_back {
            self.claimed(group, id); // a replica finds as well that the entry was deleted
        }
        self.changes += 1;
        group.acknowledge(id);
    }

    /// The group has read further.
    pub(super) fn group_moved(&mut self, group: &StreamGroup) {
        if self.wanted {
            let read = format_i64(group.entries_read);
            self.record(&[
                b"XGROUP",
                b"SETID",
                self.key,
                self.group,
                group.last_id.text().as_bytes(),
                b"ENTRIESREAD",
                read.as_bytes(),
            ]);
        }
    }

    /// Counts and records what was collected.
    pub(super) fn finish(mut self, shard: &mut Shard, key: &Key<'_>) {
        self.end_batch();
        shard.count_metadata_change(self.db, key, self.changes);
        if self.created {
            shard.notify(self.db, key, Class::Stream, "xgroup-createconsumer");
        }
        shard.effects.suppress();
        for effect in &self.effects {
            let args = effect.args(Default::default());
            let parts: SmallVec<&[u8], 16> = args.iter_from(0).collect();
            shard.effects.record(self.db, &parts);
        }
    }
}
