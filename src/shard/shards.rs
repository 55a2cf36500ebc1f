//! Access to several shards at once, for multi-key commands.
//!
//! If all keys are on one shard, it is just that one; otherwise these are the shards lent to a transaction. The handler is the
//! same.

use super::state::Shard;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_store::effect::Audience;
use slotwise_store::keyspace::blocked::{Wait, Waiter};

/// Exclusive access to the shards that own a command's keys.
pub struct Shards<'a> {
    held: &'a mut [&'a mut Shard],
    /// How many shards the server has.
    total: usize,
    /// The blocked client whose request runs again.
    waiter: Option<&'a Waiter>,
    /// This run has claimed the waiter.
    won: bool,
    /// The command wants to block.
    wait: Option<Wait>,
}

impl<'a> Shards<'a> {
    /// The held shards, out of `total`.
    pub fn new(held: &'a mut [&'a mut Shard], total: usize) -> Self {
        assert!(!held.is_empty(), "at least one shard is held");
        Shards {
            held,
            total,
            waiter: None,
            won: false,
            wait: None,
        }
    }

    /// The same for the request of a blocked client, after a key that it waits for has changed.
    pub fn for_waiter(held: &'a mut [&'a mut Shard], total: usize, waiter: &'a Waiter) -> Self {
        let mut shards = Shards::new(held, total);
        shards.waiter = Some(waiter);
        shards
    }

    /// Called by a blocking command that has found nothing: its client waits until a key of `wait` changes, and then the
    /// command runs again. The reply that it writes now is only used where blocking is not allowed (in EXEC and scripts). A
    /// client whose request was run again keeps waiting as before.
    pub fn block(&mut self, wait: Wait) {
        self.wait = Some(wait);
    }

    /// Called by a blocking command before it changes anything. False if another core has already answered the client: then the
    /// command must return at once without a change.
    #[must_use]
    pub fn claim(&mut self) -> bool {
        if !self.won {
            self.won = self.waiter.is_none_or(Waiter::win);
        }
        self.won
    }

    /// Whether this is the request of a blocked client, running again because a key has changed.
    pub fn is_retry(&self) -> bool {
        self.waiter.is_some()
    }

    /// Takes what the command has passed to `block`.
    pub fn take_wait(&mut self) -> Option<Wait> {
        self.wait.take()
    }

    /// The shard that owns `key`, if it is held. For blocking commands, which skip keys of other shards: those were checked when
    /// the client blocked, and if one has changed since, its own shard serves the client.
    pub fn get(&mut self, key: &Key<'_>) -> Option<&mut Shard> {
        let index = key.shard(self.total);
        self.held
            .iter_mut()
            .find(|shard| shard.index == index)
            .map(|shard| &mut **shard)
    }

    /// The shard that owns `key`. Panics if it is not held, which means that routing has failed.
    #[inline]
    pub fn of(&mut self, key: &Key<'_>) -> &mut Shard {
        if self.held.len() == 1 {
            debug_assert_eq!(self.held[0].index, key.shard(self.total));
            return self.held[0];
        }
        let index = key.shard(self.total);
        self.held
            .iter_mut()
            .find(|shard| shard.index == index)
            .expect("routing holds the shard of every key")
    }

    /// The same for reading: several shards can be borrowed together.
    #[inline]
    pub fn at(&self, key: &Key<'_>) -> &Shard {
        let index = key.shard(self.total);
        self.held
            .iter()
            .find(|shard| shard.index == index)
            .expect("routing holds the shard of every key")
    }

    /// Any of the shards: for what does not depend on a key (time, configuration, random numbers).
    pub fn any(&mut self) -> &mut Shard {
        self.held[0]
    }

    /// All held shards.
    pub fn all(&mut self) -> &mut [&'a mut Shard] {
        self.held
    }

    /// All of them, one after the other.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.held.iter_mut().map(|shard| &mut **shard)
    }

    /// The same for reading.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.held.iter().map(|shard| &**shard)
    }

    /// The number of held shards.
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// Records a request whose keys, from argument 1 on and `step` arguments apart, are on several shards: each shard that has
    /// changed something records `name` with its own keys and the arguments that belong to them. With a single shard held
    /// nothing needs to be recorded: the request itself is the effect.
    pub fn record_parts(&mut self, args: &Args<'_>, name: &[u8], step: usize) {
        if self.held.len() == 1 || !self.held[0].effects.wanted() {
            return;
        }
        let (total, mut position) = (self.total, None);
        let (mut parts, mut keys) = (vec![name], Vec::new());
        for shard in self
            .held
            .iter_mut()
            .filter(|shard| shard.effects.has_changed())
        {
            parts.truncate(1);
            keys.clear();
            for at in (1..args.len()).step_by(step) {
                if usize::from(key_slot(args.get(at))) % total == shard.index {
                    parts.extend((at..at + step).filter_map(|at| args.opt(at)));
                    keys.extend(shard.effects.streamed().then_some(at as u32));
                }
            }
            shard
                .effects
                .record_share(args.db(), &parts, &keys, &mut position);
        }
    }

    /// Runs a move from the first key of `args` to the second. If they are on different shards, what `run` records goes only to
    /// the AOFs. Replicas get `request`, and so send the same keyspace notifications.
    #[inline]
    pub fn replicate_as_move<'r, T>(
        &mut self,
        args: &Args<'_>,
        request: impl Iterator<Item = &'r [u8]>,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let is_streamed = self.held.len() > 1 && self.held[0].effects.streamed();
        let keys = is_streamed.then(|| [args.key(1), args.key(2)]);
        let Some(keys) = keys.filter(|[from, to]| !self.together(from, to)) else {
            return run(self);
        };
        let audiences = keys.map(|key| self.of(&key).effects.narrow_audience(Audience::Logs));
        let result = run(self);
        for (key, audience) in keys.iter().zip(audiences) {
            self.of(key).effects.set_audience(audience);
        }
        if keys.iter().any(|key| self.at(key).effects.has_changed()) {
            self.ensure_streamed_parts();
            let effects = &mut self.of(&keys[0]).effects;
            effects.narrow_audience(Audience::Replicas);
            effects.record(args.db(), &request.collect::<Vec<_>>());
            effects.set_audience(audiences[0]);
        }
        result
    }

    /// Records a command of the whole server, such as FLUSHALL: in the AOF of every shard, and once for replicas.
    pub fn record_everywhere(&mut self, db: usize, parts: &[&[u8]]) {
        self.held[0].effects.record(db, parts);
        for shard in &mut self.held[1..] {
            shard.effects.record_duplicate(db, parts);
        }
    }

    /// Keeps the current unit in order with the other writes of every held shard, for a command that one shard sends to replicas
    /// although it uses the keys of several.
    pub fn ensure_streamed_parts(&mut self) {
        self.iter_mut()
            .for_each(|shard| shard.effects.ensure_streamed_part());
    }

    /// How many shards the server has.
    pub fn total(&self) -> usize {
        self.total
    }

    /// Whether two keys are on the same shard.
    pub fn together(&self, a: &Key<'_>, b: &Key<'_>) -> bool {
        a.shard(self.total) == b.shard(self.total)
    }
}
