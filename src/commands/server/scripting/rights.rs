//! Whether a script may start, and which commands it may call, by its declared flags and the state of the server.

use slotwise_dispatch::admit::{self, Restrictions};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::{CommandTable, Registered};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_script::Flags as Declared;

/// The error for a script that uses several slots in cluster mode.
pub const CROSSED: &str = "Script attempted to access keys that do not hash to the same slot";

/// What a script may do, determined before it starts.
#[derive(Clone, Copy)]
pub struct Rights {
    /// It must not write.
    read_only: bool,
    /// Memory was used up when it started, and it has not declared that it can run then.
    short_of_memory: bool,
    may_cross_slots: bool,
    /// It comes from the primary, which is never refused for being on a replica.
    is_primary: bool,
}

impl Rights {
    /// Refuses a script that must not run in cluster mode.
    pub fn check_cluster(flags: Declared) -> Result<(), ErrorReply> {
        match !flags.has(Declared::COMPATIBLE) && flags.has(Declared::NO_CLUSTER) {
            true => Err(ErrorReply::SCRIPT_NO_CLUSTER),
            false => Ok(()),
        }
    }

    /// The rights of a script, or why it may not start. `read_only` is for EVAL_RO and its like. `is_full` evicts keys if
    /// necessary, and tells whether memory is still short.
    #[inline]
    pub fn of(
        flags: Declared,
        read_only: bool,
        restrictions: Restrictions,
        is_primary: bool,
        is_full: impl FnOnce() -> bool,
    ) -> Result<Self, ErrorReply> {
        let has_flags = !flags.has(Declared::COMPATIBLE);
        let declares = |flag| has_flags && flags.any(flag);
        let writes = has_flags && !declares(Declared::NO_WRITES);
        if read_only && writes {
            return Err(ErrorReply::SCRIPT_MAY_WRITE);
        }
        let short_of_memory =
            !read_only && !declares(Declared::ALLOW_OOM.and(Declared::NO_WRITES)) && is_full();
        if short_of_memory && has_flags {
            return Err(ErrorReply::OUT_OF_MEMORY);
        }
        if restrictions.read_only && writes && !is_primary {
            return Err(ErrorReply::READONLY);
        }
        if restrictions.stale && !is_primary && !declares(Declared::ALLOW_STALE) {
            return Err(ErrorReply::MASTERDOWN);
        }
        if let Some(trouble) = restrictions.trouble.filter(|_| writes && !is_primary) {
            return Err(admit::misconfigured(trouble));
        }
        if restrictions.lacks_replicas && writes {
            return Err(ErrorReply::NO_REPLICAS);
        }
        Ok(Rights {
            read_only: read_only || declares(Declared::NO_WRITES),
            short_of_memory,
            may_cross_slots: !has_flags || declares(Declared::ALLOW_CROSS_SLOT),
            is_primary,
        })
    }

    /// Whether the script may use keys of several slots in cluster mode.
    pub fn may_cross_slots(&self) -> bool {
        self.may_cross_slots
    }

    /// The reason why the script may not call a command with these flags, if so. A text that starts with `-` has its error code.
    #[inline]
    pub fn refusal(
        &self,
        flags: Flags,
        restrictions: Restrictions,
        has_written: bool,
    ) -> Option<Vec<u8>> {
        if self.read_only && flags.any(Flags::WRITE.and(Flags::MAY_REPLICATE)) {
            return Some(b"Write commands are not allowed from read-only scripts.".to_vec());
        }
        let obeys = self.is_primary;
        if restrictions.stale && !flags.has(Flags::STALE) && !obeys {
            return Some(b"Can not execute the command on a stale replica".to_vec());
        }
        if restrictions.unsynced && flags.has(Flags::READONLY) && !obeys {
            return Some([b"-", ErrorReply::NOT_SYNCED.as_bytes()].concat());
        }
        if restrictions.read_only && flags.has(Flags::WRITE) && !obeys {
            return Some([b"-", ErrorReply::READONLY.as_bytes()].concat());
        }
        if let Some(trouble) = restrictions.trouble
            && flags.has(Flags::WRITE)
            && !obeys
        {
            return Some([b"-", admit::misconfigured(trouble).as_bytes()].concat());
        }
        if restrictions.lacks_replicas && flags.has(Flags::WRITE) {
            return Some([b"-", ErrorReply::NO_REPLICAS.as_bytes()].concat());
        }
        if self.short_of_memory && !has_written && flags.has(Flags::DENYOOM) {
            return Some([b"-", ErrorReply::OUT_OF_MEMORY.as_bytes()].concat());
        }
        None
    }
}

/// Finds the command that a script calls.
#[inline]
pub fn called_command(
    table: &CommandTable,
    args: &Args<'_>,
) -> Result<&'static Registered, &'static str> {
    const UNKNOWN: &str = "Unknown Redis command called from script";
    const ARITY: &str = "Wrong number of args calling Redis command from script";
    let command = table.find(args.get(0)).ok_or(UNKNOWN)?;
    let command = match (command.subcommands.is_empty(), args.opt(1)) {
        (true, _) => command,
        (false, Some(word)) => command.subcommand(word).ok_or(UNKNOWN)?,
        (false, None) => command.bare().ok_or(ARITY)?,
    };
    if command.spec.arity.accepts(args.len()) {
        Ok(command)
    } else {
        Err(ARITY)
    }
}

/// What a script is told instead of a redirection.
pub fn cluster_refusal(error: &ErrorReply, command: &Registered) -> String {
    let name = &command.name;
    let text = match () {
        () if *error == ErrorReply::CLUSTER_DOWN => {
            "Script attempted to execute a command while the cluster is down"
        }
        () if *error == ErrorReply::CLUSTER_DOWN_READ_ONLY => {
            "Script attempted to execute a write command while the cluster is down and readonly"
        }
        () if *error == ErrorReply::CROSS_SLOT => &format!(
            "Command '{name}' in script attempted to access keys that don't hash to the same slot"
        ),
        () if *error == ErrorReply::TRY_AGAIN => &format!(
            "Unable to execute command '{name}' in script because undeclared keys were accessed during rehashing of the slot"
        ),
        () if *error == ErrorReply::SLOT_NOT_SERVED => {
            "Script attempted to access a slot not served"
        }
        () => "Script attempted to access a non local key in a cluster node",
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(
        flags: Declared,
        restrictions: Restrictions,
        is_full: bool,
    ) -> Result<Rights, ErrorReply> {
        Rights::of(flags, false, restrictions, false, || is_full)
    }

    #[test]
    fn a_script_with_flags_is_refused_at_its_start_and_one_without_at_its_first_write() {
        let (open, grows) = (Restrictions::default(), Flags::WRITE.and(Flags::DENYOOM));
        let error = start(Declared::ALLOW_STALE, open, true).err();
        assert_eq!(error, Some(ErrorReply::OUT_OF_MEMORY));
        let rights = start(Declared::COMPATIBLE, open, true).unwrap();
        assert!(
            rights
                .refusal(grows, open, false)
                .is_some_and(|it| it.starts_with(b"-OOM"))
        );
        assert_eq!(rights.refusal(grows, open, true), None, "it has to finish");
    }

    #[test]
    fn a_replica_runs_scripts_that_do_not_write() {
        let replica = Restrictions {
            read_only: true,
            ..Restrictions::default()
        };
        assert_eq!(
            start(Declared::ALLOW_OOM, replica, false).err(),
            Some(ErrorReply::READONLY)
        );
        let rights = start(Declared::NO_WRITES, replica, true).unwrap();
        assert_eq!(rights.refusal(Flags::READONLY, replica, false), None);
        assert!(rights.refusal(Flags::WRITE, replica, false).is_some());
    }
}
