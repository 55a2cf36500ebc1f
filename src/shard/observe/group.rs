//! The state of a standalone group, as the control core last published it, the INFO section `group`, and its metrics.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use slotwise_cluster::standalone::{COMPARED_SETTINGS, GroupView};
use slotwise_foundation::base::clock::boot_ms;

use super::info::Facts;
use super::lines::Lines;
use super::metric_names::Kind::Gauge;
use super::metrics::{Metrics, Value::Count};

/// The condition of a group, as one member sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// This member has not joined it yet.
    Forming,
    /// It has a working primary.
    Ok,
    /// It has none, or this member cannot tell.
    Down,
}

impl GroupState {
    /// The state in a view.
    pub fn of(view: &GroupView) -> Self {
        match (view.epoch, &view.reason) {
            (0, _) => Self::Forming,
            (_, None) if view.is_current && view.primary().is_some_and(|it| it.is_up) => Self::Ok,
            _ => Self::Down,
        }
    }

    /// The name in INFO, the metrics and the dashboard.
    pub fn name(self) -> &'static str {
        match self {
            Self::Forming => "forming",
            Self::Ok => "ok",
            Self::Down => "down",
        }
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct GroupStatus {
    view: Mutex<Option<Arc<GroupView>>>,
    lease_until_ms: AtomicI64,
}

impl GroupStatus {
    /// The group; `None` on a server that is not a member of one.
    pub fn view(&self) -> Option<Arc<GroupView>> {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        view.clone()
    }

    /// Replaces the view.
    pub fn publish(&self, view: Arc<GroupView>) {
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = Some(view);
    }

    /// Sets until when, on the clock of leases, this member is the serving primary.
    pub fn set_lease(&self, until_ms: i64) {
        self.lease_until_ms.store(until_ms, Relaxed);
    }

    /// Whether it is that now. This never holds for two members at a time.
    pub fn is_serving(&self) -> bool {
        self.lease_until_ms.load(Relaxed) > boot_ms()
    }

    pub(super) fn write_metrics(&self, metrics: &mut Metrics) {
        const PREFIX: &str = "slotwise_group_";
        let Some(view) = self.view() else {
            return;
        };
        let help = "1 for the current state of the group";
        metrics.begin([PREFIX, "state"], Gauge.word(), [help, ""]);
        for state in [GroupState::Forming, GroupState::Ok, GroupState::Down] {
            let is_current = u64::from(state == GroupState::of(&view));
            metrics.line("", &[("state", state.name())], Count(is_current));
        }
        let help = "1 if the members that answer differ in this setting";
        metrics.begin([PREFIX, "difference"], Gauge.word(), [help, ""]);
        for setting in COMPARED_SETTINGS {
            let differs = (view.differences.iter()).any(|difference| difference.setting == setting);
            metrics.line("", &[("setting", setting)], Count(u64::from(differs)));
        }
        let up = || view.members.iter().filter(|it| it.is_up);
        let in_sync = up().filter(|it| it.is_in_sync).count();
        let is_in_sync = view.myself().is_some_and(|it| it.is_in_sync);
        for (name, help, value) in [
            ("members", "Members", view.members.len()),
            ("members_up", "Members that answer", up().count()),
            ("members_in_sync", "Those that are in sync", in_sync),
            (
                "in_sync",
                "Whether this member is in sync",
                usize::from(is_in_sync),
            ),
            (
                "is_primary",
                "Whether it is the serving primary",
                usize::from(self.is_serving()),
            ),
        ] {
            metrics.begin([PREFIX, name], Gauge.word(), [help, ""]);
            metrics.line("", &[], Count(value as u64));
        }
    }
}

pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    let Some(view) = facts.server.group.view() else {
        return;
    };
    lines.put("group_name", format_args!("{}", view.name));
    lines.put("group_state", GroupState::of(&view).name());
    if let Some(reason) = &view.reason {
        lines.put("group_reason", format_args!("{reason}"));
    }
    if let Some(primary) = view.primary() {
        lines.put("group_primary", format_args!("{}", primary.address));
    }
    if let Some(address) = &view.best_copy {
        lines.put("group_best_copy", format_args!("{address}"));
    }
    let members = || view.members.iter();
    lines.put("group_epoch", view.epoch);
    lines.put("group_members", members().count());
    lines.put("group_members_up", members().filter(|it| it.is_up).count());
    let in_sync = members().filter(|it| it.is_in_sync && it.is_up);
    lines.put("group_members_in_sync", in_sync.count());
    let is_in_sync = view.myself().is_some_and(|it| it.is_in_sync);
    lines.put("group_in_sync", u8::from(is_in_sync));
    for (number, member) in members().enumerate() {
        let role = match member.id {
            None => "unknown",
            Some(_) if member.is_primary => "primary",
            Some(_) => "replica",
        };
        let (host, port) = (&member.address.host, member.address.port);
        let (up, in_sync) = (u8::from(member.is_up), u8::from(member.is_in_sync));
        let offset = member.offset;
        lines.put(
            &format!("group_member{number}"),
            format_args!(
                "host={host},port={port},role={role},up={up},in_sync={in_sync},offset={offset}"
            ),
        );
    }
    lines.put("group_differences", view.differences.len());
    for (number, difference) in view.differences.iter().enumerate() {
        let values: String = (difference.values.iter())
            .map(|(address, value)| format!(",{address}={value}"))
            .collect();
        lines.put(
            &format!("group_difference{number}"),
            format_args!("setting={}{values}", difference.setting),
        );
    }
}
