//! What all parts of the cluster state share: the inputs of a turn, and the outputs that it has collected.

use super::{Counters, Observed};
use crate::{Action, Settings};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_store::persistence::loading::StartupData;

/// After an outage that may have hit all nodes, the others get this long to recover from it, but at most the node timeout.
const RECOVERY_MS: i64 = 3000;

/// What is left to do at the end of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Todo {
    pub save: bool,
    pub is_durable: bool,
    pub health: bool,
    pub election: bool,
    pub manual: bool,
    pub map: bool,
    /// All nodes get a PONG, so that they soon know what has changed.
    pub pong: bool,
}

/// The inputs and outputs of a turn.
pub struct Env {
    pub now_ms: i64,
    pub settings: Settings,
    pub observed: Observed,
    /// This replica is saving its final snapshot. It serves no reads, and must not be promoted.
    pub is_exiting: bool,
    /// Until this time the node keeps its suspicions to itself.
    reports_after_ms: i64,
    pub random: Random,
    pub counters: Counters,
    pub todo: Todo,
    /// The next tick saves, durably.
    pub owes_save: bool,
    pub actions: Vec<Action>,
    /// Limits the log lines that an unknown peer on the bus can cause.
    strangers: Seldom,
}

impl Env {
    pub fn new(random: Random, now_ms: i64) -> Self {
        Env {
            now_ms,
            settings: Settings::default(),
            observed: Observed {
                repl_offset: 0,
                history_date: None,
                is_replicating: false,
                is_linked: false,
                is_loading: false,
                has_diverged: false,
                has_data: false,
                startup: StartupData::Complete,
                primary_seen_ms: None,
            },
            is_exiting: false,
            reports_after_ms: 0,
            random,
            counters: Counters::default(),
            todo: Todo::default(),
            owes_save: false,
            actions: Vec::new(),
            strangers: Seldom::new(),
        }
    }

    /// Keeps this node from reporting failures until the other nodes have had time to recover too.
    pub fn withhold_reports(&mut self, now_ms: i64) {
        self.reports_after_ms = now_ms + RECOVERY_MS.min(self.settings.timeout_ms());
    }

    pub fn withholds_reports(&self) -> bool {
        self.now_ms < self.reports_after_ms
    }

    /// Whether this node is a member of a standalone group, in which only the listed addresses say who and where the nodes are.
    pub fn is_standalone(&self) -> bool {
        self.settings.group.is_some()
    }

    pub fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub fn note(&mut self, level: log::Level, text: String) {
        self.actions.push(Action::Log(level, text));
    }

    /// Logs a line that a stranger can cause who only reaches the bus. Such lines are bounded.
    pub fn note_stranger(&mut self, text: &str) {
        if let Some(more) = self.strangers.due_at(self.now_ms) {
            self.note(log::Level::Warn, format!("{text}{more}"));
        }
    }

    /// nodes.conf has changed and is saved at the end of the turn.
    pub fn save_soon(&mut self) {
        self.todo.save = true;
    }

    /// nodes.conf has changed, and no other node may see that before it is on disk.
    pub fn save_durably(&mut self) {
        self.todo.save = true;
        self.todo.is_durable = true;
    }

    /// nodes.conf has changed by what another node claims of itself, and is saved durably with the next tick. The other node
    /// repeats the claim with every ping, so a crash before the tick loses no more than a packet; only promises of this node
    /// have to be saved at once. While slots are moved one by one this joins their saves, where Redis syncs for each.
    pub fn save_by_tick(&mut self) {
        self.owes_save = true;
    }

    /// The end of the turn checks again whether the cluster is up.
    pub fn check_health_soon(&mut self) {
        self.todo.health = true;
        self.todo.map = true;
    }
}
