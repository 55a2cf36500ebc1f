//! What a running script needs of the server.

use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::resp::request::OwnedArgs;

/// The answer to a script that has run for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pulse {
    /// The script continues.
    Continue,
    /// The script has to end: a client has asked for that, or the server stops.
    Kill,
}

/// The server as a running script sees it.
pub trait Host {
    /// Runs a command and appends its reply, in the given version of the protocol. An error that the command itself
    /// replies is a reply. The `Err` says why the command did not run at all: a text, without a code where that is `ERR`.
    fn call(&mut self, args: &OwnedArgs, resp3: bool, out: &mut Vec<u8>) -> Result<(), Vec<u8>>;

    /// Called when a command did not run: whether the script is aborted, even if it catches errors.
    fn is_over(&self) -> bool {
        false
    }

    /// The budget for the script's Lua values, and for the arguments of each command that it calls.
    fn budget(&self) -> Budget {
        Budget::UNLIMITED
    }

    /// Called at regular numbers of instructions.
    fn pulse(&mut self) -> Pulse;

    /// redis.set_repl: whether writes from here on go to the append-only file (1) and to replicas (2).
    fn set_repl(&mut self, flags: u8);

    /// Whether the caller may run the command, for redis.acl_check_cmd; `None` when there is no such command.
    fn may_run(&mut self, args: &OwnedArgs) -> Option<bool>;

    /// Whether redis.acl_check_cmd must fail because a known command has the wrong number of arguments.
    fn has_wrong_arity(&self, _args: &OwnedArgs) -> bool {
        false
    }

    /// redis.log: a line for the server's log; 0 is debug, 3 a warning.
    fn log(&mut self, level: u8, line: &[u8]);
}
