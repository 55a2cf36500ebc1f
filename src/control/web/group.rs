//! The dashboard's view of a standalone group as JSON. It has nothing that needs more than the permission for INFO.

use serde_json::{Value as Json, json};

use slotwise_cluster::standalone::{GroupView, MemberView};
use slotwise_shard::observe::{GroupState, LosslessInfo};

/// The group and its members.
pub(super) fn render(view: &GroupView, lossless: &LosslessInfo<'_>) -> Json {
    let members = view.members.iter().map(|it| member(it, view));
    json!({
        "name": view.name, "state": GroupState::of(view).name(), "reason": outage(view),
        "p50_us": lossless.count("commit_p50_usec"), "p99_us": lossless.count("commit_p99_usec"),
        "members": members.collect::<Json>(),
    })
}

fn member(member: &MemberView, view: &GroupView) -> Json {
    let role = match member.is_primary {
        true => Some("primary"),
        false => member.id.filter(|_| view.epoch > 0).map(|_| "replica"),
    };
    // Members report their offsets at different moments, so a replica can seem to be ahead.
    let lag = view
        .primary()
        .filter(|primary| primary.id.is_some() && primary.is_up && member.is_linked)
        .filter(|_| !member.is_primary)
        .map(|primary| primary.offset.saturating_sub(member.offset));
    json!({
        "address": member.address.to_string(), "role": role, "myself": member.is_myself,
        "up": member.is_up, "in_sync": member.is_in_sync, "lag": lag,
    })
}

/// One sentence on why the group does not serve; `None` if it does.
pub(super) fn outage(view: &GroupView) -> Option<String> {
    let cause = match (GroupState::of(view), view.reason.as_deref()) {
        (GroupState::Ok, _) => return None,
        (GroupState::Forming, reason) => reason.unwrap_or("The group is not ready"),
        // The other sentences of an error reply are its remedy.
        (GroupState::Down, Some(reason)) => reason.split(". ").next().unwrap_or(reason),
        (GroupState::Down, None) => "The primary does not answer",
    };
    Some(format!("{}.", cause.trim_end_matches('.')))
}
