//! The health checks of Kubernetes and load balancers. They need no password, so their texts name no group and no member.

use slotwise_cluster::standalone::GroupView;
use slotwise_foundation::config::Config;
use slotwise_shard::ServerState;
use slotwise_shard::observe::{GroupState, LosslessInfo, Shown};
use slotwise_shard::replication::report::LinkState;

/// A check passes, or fails with the reason.
type Check = Result<(), &'static str>;

/// The text with which the probe at `path` passes or fails. `None` if the path is not that of a probe.
pub(super) fn answer(
    server: &ServerState,
    path: &str,
    query: &str,
) -> Option<Result<&'static str, &'static str>> {
    let check_role: fn(&ServerState, &Shown) -> Check = match path {
        "/health" => return Some(Ok("ok\n")),
        "/ready" => |_, _| Ok(()),
        "/primary" => check_primary,
        "/replica" => check_replica,
        _ => return None,
    };
    let check = || {
        if server.persistence.loading.blocks_data() {
            return Err("The data set is loading.\n");
        }
        let shown = server.window.look().ok_or("The server is starting.\n")?;
        check_identity(&shown.config, query)?;
        check_role(server, &shown)?;
        check_ready(&shown)?;
        Ok("ready\n")
    };
    Some(check())
}

fn require(condition: bool, reason: &'static str) -> Check {
    condition.then_some(()).ok_or(reason)
}

/// Checks that this server belongs to the group that the query names. Other parameters are ignored, as monitors add their own.
fn check_identity(config: &Config, query: &str) -> Check {
    let is_expected =
        form_urlencoded::parse(query.as_bytes()).all(|(name, value)| match name.as_ref() {
            "group" => config.is_group() && config.group_name == value,
            "member" => lists_member(config, &value),
            _ => true,
        });
    require(
        is_expected,
        "This server is not in the group that the request names.\n",
    )
}

/// Whether `group-members` has a member with this host, or this `HOST:PORT`.
fn lists_member(config: &Config, wanted: &str) -> bool {
    let members = config.member_addresses().unwrap_or_default();
    members.iter().any(|member| {
        let address = member.to_string();
        let without_bus_port = address.split('@').next().unwrap_or_default();
        [member.host.as_str(), without_bus_port, address.as_str()]
            .iter()
            .any(|spelling| spelling.eq_ignore_ascii_case(wanted))
    })
}

/// Whether a load balancer may send writes here. In a group, this passes on at most one member at a time.
fn check_primary(server: &ServerState, shown: &Shown) -> Check {
    let is_primary = match shown.config.is_group() {
        true => server.group.is_serving(),
        false => (shown.replication.as_ref()).is_some_and(|report| report.link.is_none()),
    };
    require(is_primary, "This server is not the primary.\n")
}

fn check_replica(_: &ServerState, shown: &Shown) -> Check {
    require(
        (shown.replication.as_ref()).is_some_and(|report| report.link.is_some()),
        "This server is not a replica.\n",
    )
}

/// Whether a load balancer may send clients here.
fn check_ready(shown: &Shown) -> Check {
    if let Some(view) = &shown.group {
        check_member(view, shown)?;
    }
    let replication = shown.replication.as_ref();
    let link = replication.and_then(|report| report.link.as_ref());
    require(
        link.is_none_or(|link| link.state == LinkState::Connected),
        "This replica has no link to its primary.\n",
    )?;
    require(shown.cluster_is_up != Some(false), "The cluster is down.\n")
}

/// A rolling update waits for a member to be ready, so a ready replica must be able to take over.
fn check_member(view: &GroupView, shown: &Shown) -> Check {
    let lossless = LosslessInfo::parse(shown.cluster_info.as_deref().unwrap_or_default());
    match GroupState::of(view) {
        GroupState::Forming => Err("The group has not formed yet. INFO group has the reason.\n"),
        GroupState::Down => Err("The group has no working primary that this member can reach.\n"),
        GroupState::Ok => require(
            lossless.count("in_sync") == Some(1),
            "This member is not in sync with its group.\n",
        ),
    }
}
