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

use crate::pubsub::Outgoing;
use crate::resp::request::{Args, Key, OwnedArgs};
use crate::shard;

use crate::command::table::Registered;
use crate::mesh::Fragment;
use crate::net::Connection;
use crate::transaction::Work;

use crate::engine::core::{Core, Held};
use crate::engine::transaction::pending::{Pending, ShardsTask};

/// Messages to clients that the running script has caused, each with the client whose command it was.
#[derive(Default)]
pub(in crate::engine) struct Trial {
    said: Option<Vec<(Outgoing, u64)>>,
}

impl Trial {
    /// Keeps a message until the script has ended. Returns it if no script is running.
    pub(in crate::engine) fn keep(
        &mut self,
        outgoing: Outgoing,
        client: u64,
    ) -> Option<(Outgoing, u64)> {
        match &mut self.said {
            Some(said) => {
                said.push((outgoing, client));
                None
            }
            None => Some((outgoing, client)),
        }
    }

    /// Called before the core serves other clients in the middle of a script: their messages are not kept. `resume` must follow.
    pub(in crate::engine) fn pause(&mut self) -> Self {
        std::mem::take(self)
    }

    /// Called when the script continues.
    pub(in crate::engine) fn resume(&mut self, paused: Self) {
        *self = paused;
    }
}

impl Core {
    /// Called before a script runs: its messages are kept, and its changes can be undone if it `may_leave` its shards.
    pub(in crate::engine) fn begin_trial(&mut self, held: &mut Held, may_leave: bool) {
        if may_leave {
            held.iter_mut().for_each(|shard| shard.begin_undo());
        }
        self.trial.said = Some(Vec::new());
    }

    /// Called when the script has ended: its changes stay, and its messages are sent.
    pub(in crate::engine) fn end_trial(&mut self, held: &mut Held, may_leave: bool) {
        if may_leave {
            held.iter_mut().for_each(|shard| shard.end_undo());
        }
        for (outgoing, client) in self.trial.said.take().unwrap_or_default() {
            self.say(outgoing, client);
        }
    }

    /// Undoes the changes of a script and drops its messages.
    #[cold]
    pub(in crate::engine) fn take_back_trial(&mut self, held: &mut Held) {
        shard::take_back(held);
        for (outgoing, _) in self.trial.said.take().unwrap_or_default() {
            // The shard has forgotten that this client has read the key, because the message was on its way.
            if let Outgoing::Invalid(tracker, Some(key)) = outgoing {
                let owner = usize::from(Key::new(&key).slot) % self.shards;
                if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                    shard.remember_read(tracker.client, &key);
                }
            }
        }
    }

    /// Starts a script again with all shards after its changes were undone; `held` are those that it had.
    #[cold]
    pub(in crate::engine) fn begin_again(
        &mut self,
        connection: &mut Connection,
        held: Held,
        command: &'static Registered,
        args: OwnedArgs,
    ) {
        self.give_back(held);
        let task = ShardsTask::Script(command, args);
        self.begin(connection, self.everyone(), Pending::Lent(task), Work::Lend);
    }

    /// The same for a forwarded script, the only request of this fragment.
    #[cold]
    pub(in crate::engine) fn start_script_again(
        &mut self,
        connection: &mut Connection,
        fragment: &Fragment,
    ) {
        let request = &fragment.requests[0];
        let command = self.table.by_id(request.command);
        if self.gates.busy {
            self.refuse_busy(connection, command);
            return self.resume(connection);
        }
        let args = OwnedArgs::copy_of(&fragment.args(request));
        self.begin_again(connection, Held::new(), command, args);
    }

    /// Whether a command needs shards that are not held.
    pub(in crate::engine) fn needs_others(
        &self,
        held: &Held,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        use crate::command::spec::Run;
        let is_at_hand = |owner: usize| held.iter().any(|shard| shard.index == owner);
        match command.spec.run {
            Run::Shard(_) => {
                let key = args.key(usize::from(command.first_key));
                !is_at_hand(key.shard(self.shards))
            }
            Run::Reach { everything, .. } if everything(args) => true,
            Run::Keys { .. } | Run::Plan(_) | Run::Reach { .. } => {
                let owners = self.owners_of(command, args);
                !owners.iter().all(|&owner| is_at_hand(owner.into()))
            }
            Run::Every { .. } | Run::Whole(_) | Run::Cursor { .. } => true,
            Run::Any(_)
            | Run::Publish(_)
            | Run::Client(_)
            | Run::Script { .. }
            | Run::Container => false,
        }
    }
}
