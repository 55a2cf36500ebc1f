//! Sentinel as a state machine: it watches primaries, agrees with other Sentinels that one is down, and has a replica take its place.
//!
//! Everything here is pure. The time, random numbers, replies and host names come in. Requests to send, events to publish, scripts to run
//! and lines for the configuration file go out as values, which `control/sentinel/` carries out. So several Sentinels with their servers
//! run in one test over virtual time (`simulation.rs`).
//!
//! This crate uses the foundation, and the cluster crate for the view of a standalone group. Start reading at `state.rs`.
//!
//! `state.rs` has the Sentinel and its entry points; `own.rs` is what it knows of itself, and its pending actions;
//! `instance.rs` is one watched server, `primary.rs` a primary with its replicas and the other Sentinels; `link.rs`
//! their connections. A turn goes through `watch.rs` (pings, INFO, who is down), `report.rs` (what INFO reports),
//! `hello.rs` (how Sentinels find each other), `vote.rs` (agreement and election) and `failover.rs`;
//! `handover.rs` is the old primary's part in a manual failover. `settings.rs`
//! reads and writes the `sentinel` lines of the configuration file, `commands.rs` answers SENTINEL, `change.rs` changes
//! its settings, `show.rs` writes instances for it. `scripts.rs` is the queue of the operator's scripts, `address.rs`
//! where a server is, `names.rs` when its name is resolved again, `text.rs` how bytes are kept in strings.
//! `status.rs` copies the state for the metrics and the dashboard. `member.rs` answers for a standalone group, which needs none of this.

mod address;
mod change;
mod commands;
mod failover;
mod handover;
mod hello;
mod instance;
mod link;
pub mod member;
mod names;
mod own;
mod primary;
mod report;
mod scripts;
mod settings;
mod show;
#[cfg(test)]
mod simulation;
mod state;
mod status;
mod text;
mod vote;
mod watch;

use address::Address;
pub use hello::Route;
pub use own::{Action, Level, Surroundings, Turn};
pub use scripts::Ending;
pub use settings::{SettingError, rewrite};
pub use settings::{declare_the_same, host_names, is_sentinel_line};
pub use state::Sentinel;
pub use status::{PrimaryStatus, Status};
pub use text::text;
pub use watch::HELLO_CHANNEL;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
