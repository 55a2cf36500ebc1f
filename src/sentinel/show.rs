//! Watched servers as SENTINEL MASTERS, REPLICAS and SENTINELS show them, with Redis's fields in Redis's order.

use slotwise_foundation::resp::Reply;

use super::instance::{Instance, Kind, Peer, Reconfigured, Replica};
use super::own::Own;
use super::primary::Primary;

/// Fields of one server.
#[derive(Default)]
pub(super) struct Fields(Vec<(&'static str, String)>);

impl Fields {
    pub fn put(&mut self, name: &'static str, value: impl ToString) {
        self.0.push((name, value.to_string()));
    }

    pub fn write(self, reply: &mut Reply<'_>) {
        reply.map(self.0.len());
        for (name, value) in self.0 {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
    }
}

/// The fields of all kinds. `flags` are the words that differ between them.
fn common(
    own: &Own,
    primary: &Primary,
    it: &Instance,
    name: &str,
    flags: &[(bool, &str)],
    now: i64,
) -> Fields {
    let mut fields = Fields(Vec::new());
    let link = own.links.get(it.link);
    fields.put("name", name);
    fields.put("ip", it.address.shown(own.announce_hostnames));
    fields.put("port", it.address.port);
    fields.put("runid", it.runid.as_deref().unwrap_or_default());
    let is_primary = it.kind == Kind::Primary;
    let first = [
        (it.is_down, "s_down"),
        (is_primary && primary.is_agreed_down, "o_down"),
        (true, it.kind.word()),
        (link.is_broken(), "disconnected"),
    ];
    let last = [
        (it.script_killed, "script_kill_sent"),
        (is_primary && primary.rebooted_at.is_some(), "master_reboot"),
    ];
    let flags = first.iter().chain(flags).chain(&last);
    let flags: Vec<&str> = flags
        .filter(|(is_set, _)| *is_set)
        .map(|(_, word)| *word)
        .collect();
    fields.put("flags", flags.join(","));
    fields.put("link-pending-commands", link.pending());
    fields.put("link-refcount", link.owners);
    if is_primary && primary.fails_over() {
        fields.put("failover-state", primary.failover.step.word());
    }
    let since = |at: i64| if at == 0 { 0 } else { now - at };
    fields.put("last-ping-sent", since(link.ping_since));
    fields.put("last-ok-ping-reply", now - link.available_at);
    fields.put("last-ping-reply", now - link.pong_at);
    if it.is_down {
        fields.put("s-down-time", now - it.down_since);
    }
    if is_primary && primary.is_agreed_down {
        fields.put("o-down-time", now - primary.agreed_since);
    }
    fields.put("down-after-milliseconds", primary.down_after_ms);
    if it.kind != Kind::Sentinel {
        fields.put("info-refresh", since(it.info_at));
        fields.put("role-reported", it.role.word());
        fields.put("role-reported-time", now - it.role_since);
    }
    fields
}

pub(super) fn primary(own: &Own, primary: &Primary, now: i64, reply: &mut Reply<'_>) {
    let flags = [
        (primary.fails_over(), "failover_in_progress"),
        (primary.failover.is_forced, "force_failover"),
    ];
    let mut fields = common(own, primary, &primary.it, &primary.name, &flags, now);
    fields.put("config-epoch", primary.config_epoch);
    fields.put("num-slaves", primary.replicas.len());
    fields.put("num-other-sentinels", primary.peers.len());
    fields.put("quorum", primary.quorum);
    fields.put("failover-timeout", primary.failover_timeout_ms);
    fields.put("parallel-syncs", primary.parallel_syncs);
    if let Some(script) = &primary.notification_script {
        fields.put("notification-script", script);
    }
    if let Some(script) = &primary.client_reconfig_script {
        fields.put("client-reconfig-script", script);
    }
    fields.write(reply);
}

pub(super) fn replica(
    own: &Own,
    primary: &Primary,
    (key, replica): (&str, &Replica),
    now: i64,
    reply: &mut Reply<'_>,
) {
    let state = replica.reconfigured;
    let flags = [
        (replica.is_promoted, "promoted"),
        (matches!(state, Reconfigured::Sent(_)), "reconf_sent"),
        (state == Reconfigured::InProgress, "reconf_inprog"),
        (state == Reconfigured::Done, "reconf_done"),
    ];
    let mut fields = common(own, primary, &replica.it, key, &flags, now);
    fields.put("master-link-down-time", replica.link_down_ms);
    let status = if replica.link_is_up { "ok" } else { "err" };
    fields.put("master-link-status", status);
    let host = replica.primary_host.as_deref();
    fields.put("master-host", host.unwrap_or("?"));
    fields.put("master-port", replica.primary_port);
    fields.put("slave-priority", replica.priority);
    fields.put("slave-repl-offset", replica.offset);
    fields.put("replica-announced", u8::from(replica.is_announced));
    fields.write(reply);
}

pub(super) fn peer(own: &Own, primary: &Primary, peer: &Peer, now: i64, reply: &mut Reply<'_>) {
    let flags = [(peer.says_down, "master_down")];
    let name = peer.it.runid.as_deref().unwrap_or_default();
    let mut fields = common(own, primary, &peer.it, name, &flags, now);
    fields.put("last-hello-message", now - peer.hello_at);
    fields.put("voted-leader", peer.vote.as_deref().unwrap_or("?"));
    fields.put("voted-leader-epoch", peer.vote_epoch);
    fields.write(reply);
}
