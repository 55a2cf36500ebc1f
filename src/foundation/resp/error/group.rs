//! Errors of a standalone group. Outages that usually end by themselves have the code LOADING, after which libraries reconnect.

use super::ErrorReply;

texts! {
    /// A restarted primary that has its data.
    GROUP_RESTARTED = "LOADING This primary has restarted, and waits for most members of its group to confirm or replace it. Start the missing members";
    /// A restarted primary that may lack data.
    GROUP_NO_COPY = "LOADING This primary has restarted without all acknowledged writes, and no in-sync member has taken over. Start one, or accept the loss with SENTINEL FAILOVER <name> TAKEOVER on the Sentinel port of the member with the most data";
    /// An isolated primary.
    GROUP_NO_LEASE = "MASTERDOWN This primary cannot reach most members of its group. Restore them. They may be serving, so send SENTINEL FAILOVER <name> TAKEOVER, which can lose writes, only if they are stopped and lost for good";
    /// A primary that has not been replaced.
    GROUP_NO_SUCCESSOR = "MASTERDOWN This member cannot reach the primary, and no other has replaced it. If the other members report that too, start the missing ones. If they are stopped and lost for good, send SENTINEL FAILOVER <name> TAKEOVER to the Sentinel port of the member with the most data, which can lose writes";
    /// GET-MASTER-ADDR-BY-NAME on a member that can name no primary. Libraries know this code from Sentinel, and ask the next member.
    GROUP_PRIMARY_UNKNOWN = "IDONTKNOW This member does not know the current primary of its group. Ask another member";
    /// REPLICAOF or FAILOVER on the client port.
    GROUP_ROLE = "ERR The group chooses its primary. To replace it, send SENTINEL FAILOVER <name> to the Sentinel port of a member";
    /// SENTINEL FAILOVER with TAKEOVER.
    GROUP_NO_TAKEOVER = "ERR There is nothing to take over. This member is the working primary, or has not joined its group yet";
    /// SENTINEL FAILOVER of a user who may not run FAILOVER.
    GROUP_FAILOVER_DENIED = "NOPERM SENTINEL FAILOVER needs a user with the permission +failover";
    /// TAKEOVER on a copy with less data.
    GROUP_BETTER_COPY = "ERR Another member has more data. Send TAKEOVER to the one that INFO group names as group_best_copy, or stop that member to discard its data";
    /// TAKEOVER while a member that is in sync is running.
    GROUP_COMPLETE_COPY = "ERR This member is not in sync, and another is running with all acknowledged writes. Wait until this member has caught up, or stop the other to discard its data";
    /// REPLICAOF NO ONE on a member that still reaches the server that it replicates.
    GROUP_SOURCE_RUNS = "ERR The server that this member replicates is still running, and the group would lose the writes that it accepts from now on. Wait for master_link_status:up on all members, stop that server, and repeat the command";
    /// A subcommand of SENTINEL that would change what is monitored.
    GROUP_NO_MONITORING = "ERR This is the Sentinel port of a group, which monitors itself. It serves the subcommands that SENTINEL HELP lists. Change settings with CONFIG SET on the client port";
}

impl ErrorReply {
    /// A member that is neither the primary nor a replica yet.
    pub fn group_not_ready(obstacle: &str) -> Self {
        Self::text(format!(
            "LOADING The group is not ready, because {obstacle}"
        ))
    }

    /// TAKEOVER while a listed server is running, but refuses this member.
    pub fn group_takeover_refused(refusal: &str) -> Self {
        Self::text(format!(
            "ERR A takeover could lose the writes of a running member. Correct the settings, or stop that server. {refusal}"
        ))
    }

    /// The equivalent of an error of a lossless cluster, with advice that works in a group.
    pub fn in_group(self) -> Self {
        let equivalents = [
            (Self::LOSSLESS_RESTARTED, Self::GROUP_RESTARTED),
            (Self::LOSSLESS_NO_COPY, Self::GROUP_NO_COPY),
            (Self::LOSSLESS_NO_LEASE, Self::GROUP_NO_LEASE),
        ];
        let found = equivalents.into_iter().find(|pair| pair.0 == self);
        found.map_or(self, |pair| pair.1)
    }
}
