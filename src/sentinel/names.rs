//! Keeps the address of a server in line with its host name.
//!
//! Restarted containers can swap addresses, and a run ID does not identify a server across a restart. With an old address, a Sentinel
//! would take one server for another. So each attempt to connect begins with a new lookup. A slow name server delays the attempt only
//! briefly, and its answer is checked when it arrives.

use super::address::{Address, is_name};
use super::instance::Instance;
use super::link::Lookup;
use super::own::{Level, Own, Surroundings};

/// An attempt waits for its lookup for at most this fraction (1 / n) of `down-after-milliseconds`, and half a ping period.
const DOWN_AFTER_SHARE: i64 = 4;

fn has_name(own: &Own, it: &Instance) -> bool {
    own.resolve_hostnames && is_name(&it.address.host)
}

/// Whether the missing connections of a server are to be made now. That is once per ping period at most, and after the lookup.
pub(super) fn is_attempt_due(
    own: &mut Own,
    outside: &mut dyn Surroundings,
    it: &mut Instance,
    down_after_ms: i64,
    now: i64,
) -> bool {
    let (has_name, ping_ms) = (has_name(own, it), own.periods.ping);
    let link = own.links.get_mut(it.link);
    if link.lookup.is_none_or(|it| it.awaited_until.is_none()) {
        if now - link.tried_at < ping_ms {
            return false;
        }
        link.tried_at = now;
        link.lookup = has_name.then(|| Lookup {
            mark: outside.mark(),
            awaited_until: Some(now + (down_after_ms / DOWN_AFTER_SHARE).min(ping_ms / 2)),
        });
    }
    let Some(lookup) = &mut link.lookup else {
        return true;
    };
    if !has_name || outside.renew(&it.address.host, lookup.mark) {
        link.lookup = None;
    } else if lookup.awaited_until.take_if(|at| *at <= now).is_none() {
        return false;
    }
    // One of the two connections may still lead to the old address.
    let lookup = link.lookup;
    if has_name && adopt_address(own, outside, it) {
        let link = own.links.get_mut(it.link);
        (link.tried_at, link.lookup) = (now, lookup);
    }
    true
}

/// Disconnects from a server if its name now belongs to another address.
///
/// That is checked if the connection was made before its lookup had ended, if the server reports an unexpected role, and if clients are
/// given the name. In other cases an established connection stays, as in Redis: the name may be an alias that follows the primary.
pub(super) fn check_address(own: &mut Own, outside: &mut dyn Surroundings, it: &mut Instance) {
    if !has_name(own, it) {
        return;
    }
    let (host, link) = (&it.address.host, own.links.get_mut(it.link));
    let has_answer = match link.lookup {
        Some(lookup) => outside.renew(host, lookup.mark),
        None => (own.announce_hostnames || it.role != it.kind) && outside.refresh(host),
    };
    if !has_answer {
        return;
    }
    link.lookup = None;
    if it
        .address
        .ip
        .parse()
        .is_ok_and(|ip| outside.has_left(host, ip))
    {
        adopt_address(own, outside, it);
    }
}

/// Takes the last answer for a server's name. Returns whether it differs, in which case the connections are closed.
fn adopt_address(own: &mut Own, outside: &dyn Surroundings, it: &mut Instance) -> bool {
    let known = Address::known(&it.address.host, it.address.port, true, outside);
    let Some(address) = known.filter(|address| *address != it.address) else {
        return false;
    };
    let text = format!("{} now has the address {}", address.host, address.ip);
    own.log(Level::Verbose, text);
    own.drop_connections(it.link);
    // The last INFO may have come from another server.
    (it.address, it.info_at) = (address, 0);
    true
}
