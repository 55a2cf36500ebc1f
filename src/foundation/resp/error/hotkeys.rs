//! Texts of HOTKEYS, as in Redis 8.6.

use super::ErrorReply;

impl ErrorReply {
    /// HOTKEYS START during a session.
    pub const HOTKEYS_GOES_ON: ErrorReply =
        ErrorReply::fixed("ERR hotkey tracking session already in progress");
    /// HOTKEYS RESET during a session.
    pub const HOTKEYS_STOP_FIRST: ErrorReply =
        ErrorReply::fixed("ERR hotkey tracking session in progress, stop tracking first");
    /// START without METRICS in the first place.
    pub const HOTKEYS_METRICS: ErrorReply = ErrorReply::fixed("ERR METRICS parameter is required");
    /// METRICS with a number out of range.
    pub const HOTKEYS_METRICS_COUNT: ErrorReply =
        ErrorReply::fixed("ERR METRICS count must be > 0 and <= 2");
    /// METRICS with fewer words than announced.
    pub const HOTKEYS_METRICS_MISSING: ErrorReply =
        ErrorReply::fixed("ERR METRICS count does not match number of metric types provided");
    /// METRICS with unknown words only.
    pub const HOTKEYS_METRICS_UNKNOWN: ErrorReply =
        ErrorReply::fixed("ERR METRICS no valid metrics passed. Supported: CPU|NET");
    /// METRICS with CPU twice.
    pub const HOTKEYS_CPU_REPEATED: ErrorReply =
        ErrorReply::fixed("ERR METRICS CPU defined more than once!");
    /// METRICS with NET twice.
    pub const HOTKEYS_NET_REPEATED: ErrorReply =
        ErrorReply::fixed("ERR METRICS NET defined more than once!");
    /// COUNT out of range.
    pub const HOTKEYS_COUNT: ErrorReply = ErrorReply::fixed("ERR COUNT must be between 1 and 64");
    /// DURATION out of range.
    pub const HOTKEYS_DURATION: ErrorReply =
        ErrorReply::fixed("ERR DURATION must be between 1 and 1000000");
    /// SAMPLE out of range.
    pub const HOTKEYS_SAMPLE: ErrorReply = ErrorReply::fixed("ERR SAMPLE ratio must be positive");
    /// SLOTS without cluster mode.
    pub const HOTKEYS_NO_CLUSTER: ErrorReply =
        ErrorReply::fixed("ERR SLOTS parameter cannot be used in non-cluster mode");
    /// SLOTS twice.
    pub const HOTKEYS_SLOTS_REPEATED: ErrorReply =
        ErrorReply::fixed("ERR SLOTS parameter already specified");
    /// SLOTS with a number out of range.
    pub const HOTKEYS_SLOTS_COUNT: ErrorReply =
        ErrorReply::fixed("ERR SLOTS count must be between 1 and 16384");
    /// SLOTS with fewer slots than announced.
    pub const HOTKEYS_SLOTS_MISSING: ErrorReply =
        ErrorReply::fixed("ERR not enough slot numbers provided");
    /// SLOTS with a slot twice.
    pub const HOTKEYS_SLOT_REPEATED: ErrorReply = ErrorReply::fixed("ERR duplicate slot number");

    /// SLOTS with a slot of another node.
    pub fn slot_is_elsewhere(slot: u16) -> Self {
        Self::text(format!("ERR slot {slot} not handled by this node"))
    }
}
