//! Undoes scripts that have started with the shards of their keys and need others.
//!
//! With all shards for every script, only one script could run on the server at a time. So a script starts with the shards of
//! the keys that it declares. If it calls a command for another shard, it is aborted, its changes are undone
//! (`shard/undo.rs`), and it starts again with all shards. Messages to clients that the script causes are kept here until it has
//! ended, so no client sees anything of the first attempt.
//!
//! **Why there is no deadlock.** A script never waits for a shard while it holds others: it returns the shards of the first
//! attempt before it asks for all. Both attempts are transactions like any other, and the argument for these holds. The second
//! attempt cannot fail, because there is no other shard.

use slotwise_dispatch::spec::Scope;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::pubsub::Outgoing;
use slotwise_shard::transaction::Owners;

use crate::clients::outbox::Outbox;
use crate::context::{Context, Held, shard_for};

impl Outbox {
    /// Called before a script runs: its messages are kept, and its changes can be undone if it `may_leave` its shards.
    pub fn begin_attempt(&mut self, held: &mut Held, may_leave: bool) {
        if may_leave {
            held.iter_mut().for_each(|shard| shard.begin_undo());
        }
        self.buffer_script(Some(Vec::new()));
    }

    /// Called when the script has ended: its changes stay, and its messages are sent.
    pub fn commit_attempt(&mut self, cx: &Context, held: &mut Held, may_leave: bool) {
        if may_leave {
            held.iter_mut().for_each(|shard| shard.end_undo());
        }
        for (outgoing, client) in self.buffer_script(None).unwrap_or_default() {
            self.enqueue(cx, outgoing, client);
        }
    }

    /// Undoes the changes of a script and drops its messages.
    #[cold]
    pub fn roll_back_attempt(&mut self, held: &mut Held) {
        slotwise_shard::rollback(held);
        for (outgoing, _) in self.buffer_script(None).unwrap_or_default() {
            // The shard has forgotten that this client has read the key, because the message was on its way.
            if let Outgoing::Invalid(tracker, Some(key)) = outgoing
                && let Some(shard) = shard_for(held, &key)
            {
                shard.remember_read(tracker.client, &key);
            }
        }
    }
}

/// Whether a command may follow a link to a shard that is not held.
pub fn links_to_others(cx: &Context, held: &Held, command: &Registered, args: &Args<'_>) -> bool {
    let mut linked = Owners::new();
    cx.add_linked(&mut linked, command, args);
    linked
        .iter()
        .any(|&owner| held.iter().all(|shard| shard.index != usize::from(owner)))
}

/// Whether a command needs shards that are not held.
pub fn needs_others(
    cx: &Context,
    held: &Held,
    command: &'static Registered,
    args: &Args<'_>,
) -> bool {
    let is_held = |owner: usize| held.iter().any(|shard| shard.index == owner);
    match command.scope(args) {
        _ if command.has_one_key() => !is_held(args.key(command.first_key.into()).shard(cx.shards)),
        Scope::Any => false,
        Scope::Keys => !cx
            .owners_of(command, args)
            .iter()
            .all(|&it| is_held(it.into())),
        Scope::Slot(_) | Scope::All => true,
    }
}
