//! KEYS, and SCAN with a large COUNT: all shards begin at one instant, and list their keys of that instant between other requests.

use std::sync::Arc;
use std::vec::IntoIter;

use slotwise_dispatch::query::{BeginFn, Origin, Outcome, Phase, Reader, Slice, Task};
use slotwise_foundation::base::glob;
use slotwise_foundation::base::number::format_u64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, job};
use slotwise_store::keyspace::listing::Listing;

use super::scan::{cursor_at, cursor_of, filter, first_of_next, place_of, slot_of};

/// Names are collected in chunks of about this size, because growing or copying one large buffer would stall the core.
const CHUNK_BYTES: usize = 60 * 1024;

#[derive(Clone)]
struct Request {
    db: usize,
    pattern: Option<Arc<[u8]>>,
    type_name: Option<Arc<[u8]>>,
    /// `None` for KEYS, which lists all keys and replies with no cursor.
    cursor: Option<u64>,
    /// The number of keys after which it stops.
    count: u64,
    may_yield: bool,
    /// The client's permissions.
    reader: Reader,
}

/// The names from one shard.
#[derive(Default)]
struct Part {
    /// The cursors at which they begin and end. There is none if the shard is left to a later call.
    start: Option<u64>,
    end: u64,
    visited: u64,
    count: usize,
    /// Bulk strings, and their total length.
    chunks: Vec<Vec<u8>>,
    bytes: usize,
}

impl Part {
    fn push(&mut self, name: &[u8]) {
        if self.chunks.last().is_none_or(|it| it.len() >= CHUNK_BYTES) {
            self.chunks.push(Vec::new());
        }
        let chunk = self.chunks.last_mut().expect("there is a chunk");
        let before = chunk.len();
        Reply::new(chunk, false).bulk(name);
        self.bytes += chunk.len() - before;
        self.count += 1;
    }
}

struct ListKeys {
    request: Request,
    listing: Option<Listing>,
    part: Part,
}

pub(super) fn keys(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Ok(list(Request {
        db: args.db(),
        pattern: Some(args.get(1)).filter(|it| *it != b"*").map(Arc::from),
        type_name: None,
        cursor: None,
        count: u64::MAX,
        may_yield: true,
        reader: origin.reader.clone(),
    }))
}

/// The query for a SCAN whose COUNT makes it long.
pub(super) fn long_scan(args: &Args<'_>) -> Option<BeginFn> {
    (filter(args, &Reader::default()).ok()?.count >= job::LONG_ELEMENTS as u64).then_some(scan)
}

fn scan(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let cursor = cursor_of(args.get(1)).ok_or(ErrorReply::INVALID_CURSOR)?;
    let filter = filter(args, &origin.reader)?;
    Ok(list(Request {
        db: args.db(),
        pattern: filter.pattern.map(Arc::from),
        type_name: filter.type_name.map(Arc::from),
        cursor: Some(cursor),
        count: filter.count,
        may_yield: true,
        reader: origin.reader.clone(),
    }))
}

fn list(request: Request) -> Phase {
    let shared = request.clone();
    let make = move || ListKeys {
        request: shared.clone(),
        listing: None,
        part: Part::default(),
    };
    Phase::scatter_locally(make, |parts, slice, reply| {
        match parts.into_iter().collect::<Option<Vec<_>>>() {
            Some(parts) => write_reply(&request, parts, slice, reply),
            // Otherwise frequent flushes could restart it forever.
            None => Ok(list(Request {
                may_yield: false,
                ..request
            })),
        }
    })
}

/// Joins the parts that continue one another, until they have enough keys.
fn write_reply(
    request: &Request,
    mut parts: Vec<Part>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    let mut all = Part {
        end: request.cursor.unwrap_or(0),
        ..Part::default()
    };
    while all.visited < request.count
        && let Some(at) = parts.iter().position(|it| it.start == Some(all.end))
    {
        let part = parts.swap_remove(at);
        all.end = part.end;
        all.visited += part.visited;
        all.count += part.count;
        all.bytes += part.bytes;
        all.chunks.extend(part.chunks);
    }
    if request.cursor.is_some() {
        reply.array(2);
        reply.bulk(&format_u64(all.end));
    }
    reply.array(all.count);
    reply.reserve(all.bytes)?;
    copy_chunks(all.chunks.into_iter(), slice, reply)
}

fn copy_chunks(mut chunks: IntoIter<Vec<u8>>, slice: &Slice, reply: &mut Reply<'_>) -> Outcome {
    while let Some(chunk) = chunks.next() {
        reply.buffer().extend_from_slice(&chunk);
        if chunks.len() > 0 && slice.is_over() {
            return Ok(Phase::resume(|slice, reply| {
                copy_chunks(chunks, slice, reply)
            }));
        }
    }
    Ok(Phase::DONE)
}

impl Request {
    /// The cursor at which a shard begins. The first call of SCAN also takes later shards with few keys, so that it lists a small
    /// database completely.
    fn start_on(&self, shard: &Shard) -> Option<u64> {
        let cursor = self.cursor.unwrap_or(0);
        if shard.has_slot(slot_of(cursor)) {
            return Some(cursor);
        }
        let is_small = shard.keyspace.visible_keys(self.db) as u64 <= self.count;
        (cursor == 0 && is_small).then_some(shard.index as u64)
    }
}

impl Task for ListKeys {
    /// `None` if all shards have to begin again.
    type Output = Option<Part>;

    fn run(
        &mut self,
        shard: &mut Shard,
        slice: &Slice,
    ) -> Result<Option<Self::Output>, ErrorReply> {
        let (request, part) = (&self.request, &mut self.part);
        let listing = match &mut self.listing {
            Some(listing) => listing,
            // An element that a blocked client is about to move to another shard must not be seen.
            None if slice.can_yield() && shard.blocked.has_ready() => return Ok(Some(None)),
            None => {
                part.start = request.start_on(shard);
                let Some(start) = part.start else {
                    return Ok(Some(Some(Part::default())));
                };
                let from = (request.db, place_of(&shard.keyspace, start));
                let type_name = request.type_name.as_deref();
                let listing = Listing::begin(&mut shard.keyspace, from, type_name, shard.now);
                self.listing.insert(listing)
            }
        };
        if !listing.is_valid(&shard.keyspace) {
            return Ok(Some(None));
        }
        let must_stop = |visited| visited >= request.count || request.may_yield && slice.is_over();
        let next = listing.advance(&shard.keyspace, must_stop, |name| {
            let pattern = request.pattern.as_ref();
            if pattern.is_none_or(|pattern| glob::matches(pattern, name, false))
                && request.reader.may_see(name)
            {
                part.push(name);
            }
        });
        shard.reply_budget().check(part.bytes)?;
        part.visited = listing.visited;
        part.end = match next {
            Some(_) if part.visited < request.count => return Ok(None),
            Some(place) => cursor_at(&shard.keyspace, place),
            None => first_of_next(shard),
        };
        self.listing = None;
        Ok(Some(Some(std::mem::take(part))))
    }
}
