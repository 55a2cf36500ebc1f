//! KEYS: all shards begin at one instant, and list their keys of that instant between other requests.

use std::sync::Arc;

use crate::base::glob;
use crate::command::query::{Origin, Outcome, Phase, Slice, Task};
use crate::keyspace::listing::Listing;
use crate::resp::request::Args;
use crate::resp::{ErrorReply, Reply};
use crate::shard::Shard;

#[derive(Clone)]
struct Request {
    db: usize,
    pattern: Arc<[u8]>,
    may_yield: bool,
}

struct ListKeys {
    request: Request,
    listing: Option<Listing>,
    count: usize,
    names: Vec<u8>,
}

pub(super) fn keys(_: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Ok(list(Request {
        db: args.db(),
        pattern: args.get(1).into(),
        may_yield: true,
    }))
}

fn list(request: Request) -> Phase {
    // Otherwise frequent flushes could restart it forever.
    let retry = Request {
        may_yield: false,
        ..request.clone()
    };
    let make = move || ListKeys {
        request: request.clone(),
        listing: None,
        count: 0,
        names: Vec::new(),
    };
    Phase::scatter_locally(make, |parts, _, reply| {
        let Some(parts) = parts.into_iter().collect::<Option<Vec<_>>>() else {
            return Ok(list(retry));
        };
        reply.array(parts.iter().map(|(count, _)| count).sum());
        parts
            .iter()
            .for_each(|(_, names)| reply.buffer().extend_from_slice(names));
        Ok(Phase::DONE)
    })
}

impl Task for ListKeys {
    /// The number of names and their bulk strings; `None` if all shards have to begin again.
    type Output = Option<(usize, Vec<u8>)>;

    fn run(
        &mut self,
        shard: &mut Shard,
        slice: &Slice,
    ) -> Result<Option<Self::Output>, ErrorReply> {
        // An element that a blocked client is about to move to another shard must not be seen.
        if self.listing.is_none() && slice.can_yield() && shard.blocked.has_ready() {
            return Ok(Some(None));
        }
        let Request {
            db,
            pattern,
            may_yield,
        } = &self.request;
        let listing = self
            .listing
            .get_or_insert_with(|| Listing::begin(&mut shard.keyspace, *db, shard.now));
        if !listing.is_valid(&shard.keyspace) {
            return Ok(Some(None));
        }
        let is_all = **pattern == *b"*";
        let mut reply = Reply::new(&mut self.names, false);
        let is_complete = listing.advance(
            &shard.keyspace,
            || *may_yield && slice.is_over(),
            |name| {
                if is_all || glob::matches(pattern, name, false) {
                    self.count += 1;
                    reply.bulk(name);
                }
            },
        );
        shard.reply_budget().check(self.names.len())?;
        Ok(is_complete.then(|| Some((self.count, std::mem::take(&mut self.names)))))
    }
}
