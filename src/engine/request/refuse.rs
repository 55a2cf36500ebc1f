//! Answers requests that do not run: unknown commands, closed gates, an EXEC that ends without running its commands.

use crate::command::permit::Refusal;
use crate::command::table::Registered;
use crate::command::transactions;
use crate::net::Connection;
use crate::resp::ErrorReply;
use crate::resp::request::Args;

use crate::engine::core::Core;
use crate::engine::request::input::Flow;
use crate::engine::request::plan::Path;

impl Core {
    /// Answers a request that a gate has refused.
    #[cold]
    pub(super) fn reject(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        refusal: Refusal,
    ) -> Flow {
        let is_exec = transactions::is_exec(command);
        self.counters().commands[usize::from(command.id)]
            .rejected
            .add(1);
        if let Refusal::Denied(denial) = refusal {
            self.note_denial(connection, command, args, denial);
        }
        let error = refusal.into_reply(&connection.client.user, command);
        if is_exec {
            return self.abort_exec(connection, &error);
        }
        self.refuse(connection, &error)
    }

    /// Answers an EXEC that does not run: it ends the transaction, and gets this error even without one, as in Redis.
    #[cold]
    pub(super) fn abort_exec(&mut self, connection: &mut Connection, reason: &ErrorReply) -> Flow {
        connection.client.multi = None;
        self.forget_watches(connection);
        self.write_error(connection, &ErrorReply::exec_abort(reason));
        self.after_refusal()
    }

    /// Answers a request with an unknown command or a wrong number of arguments. It still counts as the next command for CLIENT
    /// REPLY SKIP, CLIENT CACHING and ASKING.
    #[cold]
    pub(super) fn refuse_unread(
        &mut self,
        connection: &mut Connection,
        command: Option<&'static Registered>,
        args: &Args<'_>,
        error: &ErrorReply,
    ) -> Flow {
        let client = &mut connection.client;
        client.take_turn();
        // An unknown subcommand counts as an unknown command.
        let known = command.and_then(|_| self.table.resolve(args));
        client.last_command = known.filter(|known| known.subcommands.is_empty() || args.len() == 1);
        if let Some(command) = client.last_command {
            self.counters().commands[usize::from(command.id)]
                .rejected
                .add(1);
        }
        self.refuse(connection, error)
    }

    /// Answers a request that does not run.
    #[cold]
    pub(super) fn refuse(&mut self, connection: &mut Connection, error: &ErrorReply) -> Flow {
        if let Some(multi) = &mut connection.client.multi {
            multi.refused = true;
        }
        self.write_error(connection, error);
        self.after_refusal()
    }

    /// The plan for a batch has assumed that a MULTI or EXEC succeeds.
    pub(super) fn after_refusal(&self) -> Flow {
        match self.reading.path {
            Path::Batch { .. } => Flow::Replan,
            Path::Direct | Path::Mixed => Flow::Next,
        }
    }

    /// Answers an EXEC with arguments: it ends the transaction all the same, and gets this error even without one, as in Redis.
    #[cold]
    pub(super) fn refuse_exec(
        &mut self,
        connection: &mut Connection,
        exec: Option<&'static Registered>,
    ) -> Flow {
        connection.client.take_turn();
        connection.client.last_command = exec;
        connection.client.multi = None;
        self.forget_watches(connection);
        self.write_error(connection, &ErrorReply::EXEC_WITH_ARGUMENTS);
        self.after_refusal()
    }
}
