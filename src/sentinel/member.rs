//! Sentinel's discovery commands and events, as a member of a standalone group answers them from its view of the group.

use slotwise_cluster::standalone::{GroupView, MemberView};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use super::show::Fields;

/// The subcommands that are served.
const HELP: &[(&str, &[&str])] = &[
    (
        "CKQUORUM <name>",
        &["Checks whether enough members are reachable for a failover."],
    ),
    (
        "FAILOVER <name> [TAKEOVER]",
        &[
            "Hands over to an in-sync replica, without loss.",
            "With TAKEOVER, this member becomes the primary even if that loses writes.",
        ],
    ),
    (
        "GET-MASTER-ADDR-BY-NAME <name>",
        &["Reports the address of the primary."],
    ),
    ("MASTER <name>", &["Shows the primary."]),
    ("MASTERS", &["Shows the primary, in a list."]),
    ("MYID", &["Reports this member's ID."]),
    ("REPLICAS <name>", &["Shows the replicas."]),
    (
        "SENTINELS <name>",
        &["Shows the other members' Sentinel ports."],
    ),
];

/// A subcommand of SENTINEL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// HELP.
    Help,
    /// MYID.
    MyId,
    /// MASTERS.
    Primaries,
    /// MASTER.
    Primary,
    /// GET-MASTER-ADDR-BY-NAME.
    Address,
    /// REPLICAS.
    Replicas,
    /// SENTINELS.
    Sentinels,
    /// CKQUORUM.
    Quorum,
    /// FAILOVER, which the caller carries out.
    Failover {
        /// It has the option TAKEOVER.
        is_takeover: bool,
    },
}

impl Query {
    /// Parses a SENTINEL request, and checks the name in it.
    pub fn parse(args: &Args<'_>, view: &GroupView) -> Result<Self, ErrorReply> {
        let word = args.opt(1).ok_or(ErrorReply::wrong_arity("sentinel"))?;
        let word = String::from_utf8_lossy(word).to_ascii_lowercase();
        let (query, length) = match word.as_str() {
            "help" => (Query::Help, 2),
            "myid" => (Query::MyId, 2),
            "masters" | "primaries" => (Query::Primaries, 2),
            "master" | "primary" => (Query::Primary, 3),
            "get-master-addr-by-name" | "get-primary-addr-by-name" => (Query::Address, 3),
            "replicas" | "slaves" => (Query::Replicas, 3),
            "sentinels" => (Query::Sentinels, 3),
            "ckquorum" => (Query::Quorum, 3),
            "failover" => {
                // Valkey's COORDINATED asks for what always happens here.
                let is_takeover = args.len() == 4 && args.is(3, "takeover");
                let has_option = is_takeover || args.len() == 4 && args.is(3, "coordinated");
                (Query::Failover { is_takeover }, 3 + usize::from(has_option))
            }
            _ => return Err(ErrorReply::GROUP_NO_MONITORING),
        };
        if args.len() != length {
            return Err(ErrorReply::wrong_arity(&format!("sentinel|{word}")));
        }
        match query != Query::Address && length > 2 && args.get(2) != view.name.as_bytes() {
            true => Err(ErrorReply::NO_SUCH_PRIMARY),
            false => Ok(query),
        }
    }

    /// Writes the reply. For FAILOVER, that is the one after success.
    pub fn answer(
        self,
        args: &Args<'_>,
        view: &GroupView,
        reply: &mut Reply<'_>,
    ) -> Result<(), ErrorReply> {
        match self {
            Query::Help => reply.help("SENTINEL", HELP),
            Query::MyId => reply.bulk(view.myself().map(id_of).unwrap_or_default().as_bytes()),
            Query::Primaries => {
                reply.array(view.primary().iter().len());
                view.primary()
                    .into_iter()
                    .for_each(|it| primary_fields(view, it).write(reply));
            }
            Query::Primary => {
                let primary = view.primary().ok_or_else(|| not_ready(view))?;
                primary_fields(view, primary).write(reply);
            }
            Query::Address if args.get(2) != view.name.as_bytes() => reply.null_array(),
            Query::Address => {
                let primary = primary_for_clients(view).ok_or(ErrorReply::GROUP_PRIMARY_UNKNOWN)?;
                reply.array(2);
                reply.bulk(primary.address.host.as_bytes());
                reply.bulk_integer(primary.address.port.into());
            }
            Query::Replicas => {
                reply.array(view.replicas().count());
                (view.replicas()).for_each(|it| replica_fields(view, it).write(reply));
            }
            Query::Sentinels => {
                reply.array(peers(view).count());
                peers(view).for_each(|it| peer_fields(view, it).write(reply));
            }
            Query::Quorum => {
                let usable = view.members.iter().filter(|it| it.is_up).count();
                if usable < view.quorum {
                    return Err(ErrorReply::no_quorum(usable, true, true));
                }
                reply.simple(&format!(
                    "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
                ));
            }
            Query::Failover { .. } => reply.ok(),
        }
        Ok(())
    }
}

/// The last known primary, as a Sentinel names it even when it is cut off. The exception is a primary that is cut off together with
/// this member: it cannot serve, and clients that were sent to it would never ask the members that know its successor.
/// A server that has left the group names no primary either, because its answer would stay outdated for ever.
fn primary_for_clients(view: &GroupView) -> Option<&MemberView> {
    let is_cut_off = |primary: &MemberView| {
        !view.is_current && primary.is_up && (primary.is_myself || primary.has_outage)
    };
    view.primary()
        .filter(|primary| !view.has_left && !is_cut_off(primary))
}

fn not_ready(view: &GroupView) -> ErrorReply {
    let reason = view.reason.as_deref().unwrap_or("The group is not ready");
    ErrorReply::text(format!("LOADING {reason}"))
}

fn id_of(member: &MemberView) -> String {
    member.id.map(|id| id.to_string()).unwrap_or_default()
}

/// The other members whose Sentinel ports are known.
fn peers(view: &GroupView) -> impl Iterator<Item = &MemberView> {
    (view.members.iter()).filter(|it| !it.is_myself && it.sentinel_port != 0)
}

/// Whether clients have to avoid a server. That includes a primary that cannot serve, or that may have been replaced.
fn is_down(view: &GroupView, member: &MemberView) -> bool {
    let is_unable = member.id.is_some() && view.reason.is_some();
    !member.is_up || member.is_primary && is_unable
}

/// The fields of all kinds of instances. Those about Sentinel's own connections are zero, since libraries expect them.
fn common_fields(
    view: &GroupView,
    member: &MemberView,
    (name, port): (&str, u16),
    (kind, is_down): (&str, bool),
) -> Fields {
    let mut fields = Fields::default();
    fields.put("name", name);
    fields.put("ip", &member.address.host);
    fields.put("port", port);
    fields.put("runid", id_of(member));
    let flags = [
        is_down.then_some("s_down"),
        Some(kind),
        (!member.is_up).then_some("disconnected"),
    ];
    let flags: Vec<&str> = flags.into_iter().flatten().collect();
    fields.put("flags", flags.join(","));
    fields.put("link-pending-commands", 0);
    fields.put("link-refcount", 1);
    fields.put("last-ping-sent", 0);
    fields.put("last-ok-ping-reply", member.silent_ms);
    fields.put("last-ping-reply", member.silent_ms);
    if is_down {
        fields.put("s-down-time", member.silent_ms);
    }
    fields.put("down-after-milliseconds", view.down_after_ms);
    if kind != "sentinel" {
        fields.put("info-refresh", 0);
        fields.put("role-reported", kind);
        fields.put("role-reported-time", 0);
    }
    fields
}

fn primary_fields(view: &GroupView, primary: &MemberView) -> Fields {
    let (name, kind) = (
        (&*view.name, primary.address.port),
        ("master", is_down(view, primary)),
    );
    let mut fields = common_fields(view, primary, name, kind);
    fields.put("config-epoch", view.epoch);
    fields.put("num-slaves", view.replicas().count());
    fields.put("num-other-sentinels", peers(view).count());
    fields.put("quorum", view.quorum);
    fields.put("failover-timeout", view.failover_timeout_ms);
    fields.put("parallel-syncs", view.replicas().count());
    fields
}

fn replica_fields(view: &GroupView, replica: &MemberView) -> Fields {
    let (name, primary) = (replica.address.to_string(), view.primary());
    let kind = ("slave", is_down(view, replica));
    let mut fields = common_fields(view, replica, (&name, replica.address.port), kind);
    fields.put("master-link-down-time", 0);
    let status = if replica.is_linked { "ok" } else { "err" };
    fields.put("master-link-status", status);
    fields.put("master-host", primary.map_or("?", |it| &it.address.host));
    fields.put("master-port", primary.map_or(0, |it| it.address.port));
    fields.put("slave-priority", if replica.is_in_sync { 100 } else { 0 });
    fields.put("slave-repl-offset", replica.offset);
    fields.put("replica-announced", 1);
    fields
}

fn peer_fields(view: &GroupView, peer: &MemberView) -> Fields {
    let (id, kind) = (id_of(peer), ("sentinel", !peer.is_up));
    let mut fields = common_fields(view, peer, (&id, peer.sentinel_port), kind);
    fields.put("last-hello-message", 0);
    fields.put("voted-leader", "?");
    fields.put("voted-leader-epoch", 0);
    fields
}

/// The INFO section `sentinel`.
pub fn info(view: &GroupView) -> String {
    let mut info = format!(
        "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\nsentinel_total_tilt:0\r\n\
         sentinel_running_scripts:0\r\nsentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n",
        view.primary().iter().len()
    );
    if let Some(primary) = view.primary() {
        let status = if is_down(view, primary) {
            "sdown"
        } else {
            "ok"
        };
        let (host, port) = (&primary.address.host, primary.address.port);
        info.push_str(&format!(
            "master0:name={},status={status},address={host}:{port},slaves={},sentinels={}\r\n",
            view.name,
            view.replicas().count(),
            peers(view).count() + 1
        ));
    }
    info
}

/// The events that lead from one view to the next, each with its channel.
pub fn events(old: &GroupView, new: &GroupView) -> Vec<(&'static str, String)> {
    let Some(primary) = new.primary() else {
        return Vec::new();
    };
    let place = |it: &MemberView| format!("{} {}", it.address.host, it.address.port);
    let (name, mut events) = (&new.name, Vec::new());
    let at = format!("{name} {}", place(primary));
    let switched = old.primary().filter(|it| it.address != primary.address);
    if let Some(former) = switched {
        let text = format!("{name} {} {}", place(former), place(primary));
        events.push(("+switch-master", text));
    } else if (old.primary()).is_some_and(|it| is_down(old, it) != is_down(new, primary)) {
        let channel = if is_down(new, primary) {
            "+sdown"
        } else {
            "-sdown"
        };
        events.push((channel, format!("master {at}")));
    }
    for replica in new.replicas() {
        let before = old.replicas().find(|it| it.address == replica.address);
        let text = format!("slave {} {} @ {at}", replica.address, place(replica));
        if before.is_none() || switched.is_some() {
            events.push(("+slave", text.clone()));
        }
        match (before.is_none_or(|it| it.is_up), replica.is_up) {
            (true, false) => events.push(("+sdown", text.clone())),
            (false, true) => events.push(("-sdown", text.clone())),
            _ => {}
        }
        if replica.is_linked && !before.is_some_and(|it| it.is_linked) {
            events.push(("+slave-reconf-done", text));
        }
    }
    for peer in peers(new).filter(|peer| peers(old).all(|it| it.id != peer.id)) {
        let (host, port) = (&peer.address.host, peer.sentinel_port);
        let text = format!("sentinel {} {host} {port} @ {at}", id_of(peer));
        events.push(("+sentinel", text));
    }
    events
}
