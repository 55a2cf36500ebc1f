//! Texts of SENTINEL.

use super::{ErrorReply, printed};

impl ErrorReply {
    /// SENTINEL with the name of a primary that is not watched.
    pub const NO_SUCH_PRIMARY: ErrorReply = ErrorReply::fixed("ERR No such master with that name");
    /// SENTINEL FAILOVER while one is under way.
    pub const FAILOVER_IN_PROGRESS: ErrorReply =
        ErrorReply::fixed("INPROG Failover already in progress");
    /// SENTINEL FAILOVER without a replica that could take over.
    pub const NO_GOOD_REPLICA: ErrorReply =
        ErrorReply::fixed("NOGOODSLAVE No suitable replica to promote");
    /// PUBLISH to a Sentinel on any other channel.
    pub const ONLY_HELLOS: ErrorReply =
        ErrorReply::fixed("ERR Only HELLO messages are accepted by Sentinel instances.");
    /// The configuration file of a Sentinel cannot be written.
    pub const SENTINEL_SAVE_FAILED: ErrorReply =
        ErrorReply::fixed("ERR Failed to save config file. Check server logs.");
    /// SENTINEL SET of a script where `deny-scripts-reconfig` holds.
    pub const SCRIPTS_DENIED: ErrorReply = ErrorReply::fixed(
        "ERR Reconfiguration of scripts path is denied for security reasons. Check the deny-scripts-reconfig configuration directive in your Sentinel configuration",
    );
    /// SENTINEL SET notification-script with something that cannot be run.
    pub const NOTIFICATION_SCRIPT: ErrorReply =
        ErrorReply::fixed("ERR Notification script seems non existing or non executable");
    /// SENTINEL SET client-reconfig-script with something that cannot be run.
    pub const RECONFIG_SCRIPT: ErrorReply =
        ErrorReply::fixed("ERR Client reconfiguration script seems non existing or non executable");
    /// SENTINEL MONITOR with a number of Sentinels that is none.
    pub const INVALID_QUORUM: ErrorReply = ErrorReply::fixed("ERR Invalid quorum");
    /// SENTINEL MONITOR with zero Sentinels or fewer.
    pub const QUORUM_TOO_SMALL: ErrorReply = ErrorReply::fixed("ERR Quorum must be 1 or greater.");
    /// SENTINEL MONITOR with a port that is no number.
    pub const INVALID_PORT: ErrorReply = ErrorReply::fixed("ERR Invalid port");
    /// SENTINEL MONITOR with a host that stands for no address.
    pub const INVALID_HOST: ErrorReply =
        ErrorReply::fixed("ERR Invalid IP address or hostname specified");
    /// SENTINEL SIMULATE-FAILURE with a failure that it does not know.
    pub const UNKNOWN_FAILURE: ErrorReply =
        ErrorReply::fixed("ERR Unknown failure simulation specified");
    /// SENTINEL CONFIG with anything but GET and SET.
    pub const SENTINEL_CONFIG: ErrorReply = ErrorReply::fixed(
        "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...]/ SET <param> <value> [<param> <value> ...] are supported.",
    );

    /// A name, address or path given to SENTINEL contains a control character.
    pub fn sentinel_control_characters(what: &str) -> Self {
        Self::text(format!("ERR {what} must not contain control characters"))
    }

    /// SENTINEL CKQUORUM when a failover could not be decided on.
    pub fn no_quorum(usable: usize, lacks_quorum: bool, lacks_majority: bool) -> Self {
        let quorum = "Not enough available Sentinels to reach the specified quorum for this master";
        let majority =
            "Not enough available Sentinels to reach the majority and authorize a failover";
        let reasons = [(lacks_quorum, quorum), (lacks_majority, majority)];
        let reasons: Vec<&str> = reasons
            .iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, text)| *text)
            .collect();
        Self::text(format!(
            "NOQUORUM {usable} usable Sentinels. {}",
            reasons.join(". ")
        ))
    }

    /// SENTINEL SET, CONFIG SET or DEBUG with a value that the option does not take.
    pub fn sentinel_value(value: &[u8], command: &str, option: &[u8]) -> Self {
        let text = [
            b"ERR Invalid argument '",
            printed(value, usize::MAX),
            b"' for SENTINEL ",
            command.as_bytes(),
            b" '",
            printed(option, usize::MAX),
            b"'",
        ];
        Self::text(text.concat())
    }

    /// SENTINEL SET or DEBUG with an option that it does not know, or one without its value.
    pub fn sentinel_option(command: &str, option: &[u8]) -> Self {
        let text = [
            b"ERR Unknown option or number of arguments for SENTINEL ",
            command.as_bytes(),
            b" '",
            printed(option, usize::MAX),
            b"'",
        ];
        Self::text(text.concat())
    }

    /// SENTINEL CONFIG SET: what is wrong with an option.
    pub fn sentinel_config(what: &str, option: &[u8], end: &str) -> Self {
        let option = printed(option, usize::MAX);
        Self::text(
            [
                b"ERR ",
                what.as_bytes(),
                b" '",
                option,
                b"'",
                end.as_bytes(),
            ]
            .concat(),
        )
    }

    /// SENTINEL CONFIG SET with a value that the option does not take.
    pub fn sentinel_config_value(value: &[u8], option: &[u8]) -> Self {
        let text = [
            b"ERR Invalid value '",
            printed(value, usize::MAX),
            b"' to SENTINEL CONFIG SET '",
            printed(option, usize::MAX),
            b"'",
        ];
        Self::text(text.concat())
    }
}
