//! The admission checks decide whether a request may take effect now, by its permissions, its slot, the server's role and state, and
//! pauses.
//!
//! A request that waits before it has begun stays in its connection's input, and passes admission again (`admit.rs`). One that waits
//! within a batch returns to its home core, where [`Core::readmit`] asks the same function, [`check`]. So a pause or a slot handoff
//! has to await only the requests that are running, and never those that are suspended.

use crate::net::{Batch, Connection};
use slotwise_dispatch::admit;
use slotwise_dispatch::client::{Client, Multi};
use slotwise_dispatch::permit::Refusal;
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Span};
use slotwise_sentinel::HELLO_CHANNEL;
use slotwise_shard::acl;
use slotwise_shard::mesh::Fragment;
use slotwise_shard::mesh::fragment::FragmentRequest;
use slotwise_store::persistence::Trouble;

use crate::clients::permissions::{check_again, note_refusal};
use crate::cluster::slots::{Routing, route_by_slot};
use crate::cluster::transfer::holds_back;
use crate::context::Context;
use crate::persistence::load::check_loading;
use crate::persistence::snapshot::waits_for_snapshot;
use crate::replication::member::Access;
use crate::replication::role::is_being_promoted;
use crate::request::admit::queue;
use crate::request::batch::stand_in;
use crate::request::busy::busy_error;
use crate::request::pause::{is_paused, may_write};

/// Why a request may not take effect now.
pub(super) enum Obstacle {
    /// Its client lacks a permission, or the server's role or state forbids it.
    Refused(Refusal),
    /// This node does not serve its slot.
    Redirected(ErrorReply),
    /// It waits for the end of a pause, a handoff or a promotion.
    Paused,
    /// It waits for replication or a snapshot to catch up. Redis would have run it, so it runs even if its client disconnects.
    Throttled,
    /// Nothing else prevents it, but its redirection depends on the keys of the home shard, which is lent.
    NeedsShard,
}

/// Checks a client's request. The order of the checks decides which error it gets, and is that of Redis.
pub(super) fn check(
    cx: &Context,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) -> Result<(), Obstacle> {
    let refuse = |error| Err(Obstacle::Refused(Refusal::Error(error)));
    if let Some(error) = redirection_to_primary(cx, client, command) {
        return refuse(error);
    }
    admit::admit_client(&cx.config, command, client, args).map_err(Obstacle::Refused)?;
    let slot = check_slot(cx, client, command, args);
    if matches!(slot, Err(Obstacle::Redirected(_) | Obstacle::Paused)) {
        return slot;
    }
    match cx.member.access(client, command) {
        Access::Paused if !cx.restrictions.loading => return Err(Obstacle::Paused),
        Access::Refused(error) if !cx.restrictions.loading => return refuse(error.clone()),
        _ => {}
    }
    let writes = || may_write(cx, command, args, client);
    if cx.restrictions.read_only && is_being_promoted(cx) && writes() {
        return Err(Obstacle::Paused);
    }
    if cx.restrictions.out_of_memory && cx.scripting.scripts().is_denied_on_oom(command, args) {
        return refuse(ErrorReply::OUT_OF_MEMORY);
    }
    let mut restrictions = cx.restrictions;
    if restrictions.trouble == Some(Trouble::Snapshot)
        && cx.server.persistence.log.trouble().is_none()
        && command.removes_unreadable_values(args, client)
    {
        restrictions.trouble = None; // only such a write lets the next snapshot succeed
    }
    admit::admit_now(command, client, restrictions).map_err(Obstacle::Refused)?;
    if cx.restrictions.busy && !command.spec.flags.has(Flags::ALLOW_BUSY) {
        return refuse(busy_error(cx));
    }
    if is_paused(cx, command, args, client) {
        return Err(Obstacle::Paused);
    }
    if is_throttled(cx, client, command, args) {
        return Err(Obstacle::Throttled);
    }
    slot
}

/// Whether a request waits for replication or a snapshot to catch up.
pub(super) fn is_throttled(
    cx: &Context,
    client: &Client,
    command: &Registered,
    args: &Args<'_>,
) -> bool {
    let waits_for_stream = cx.restrictions.stream_backpressure
        && may_write(cx, command, args, client)
        && !is_sentinel_hello(command, args);
    waits_for_stream
        || cx.restrictions.snapshot_memory_full && waits_for_snapshot(cx, command, args, client)
}

/// A Sentinel sends its hello and its PING on one connection. If the hello waited, the Sentinel would fail a healthy primary over.
pub(super) fn is_sentinel_hello(command: &Registered, args: &Args<'_>) -> bool {
    command.publishes()
        && !command.spec.flags.has(Flags::SHARDED)
        && args.opt(1) == Some(HELLO_CHANNEL.as_bytes())
}

/// The part of [`check`] that concerns hash slots. A request that passes may still be redirected by the holder of its shard.
#[inline]
pub(super) fn check_slot(
    cx: &Context,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) -> Result<(), Obstacle> {
    if cx.slots.map().is_none() {
        return Ok(());
    }
    match route_by_slot(cx, client, command, args) {
        Routing::Refused(error) => Err(Obstacle::Redirected(error)),
        Routing::AwaitPromotion => Err(Obstacle::Paused),
        _ if holds_back(cx, command, args, client) => Err(Obstacle::Paused),
        Routing::Wait => Err(Obstacle::NeedsShard),
        Routing::Proceed => Ok(()),
    }
}

/// Where the primary is, if this is a replica, and the client has asked for a redirect for such a command.
fn redirection_to_primary(
    cx: &Context,
    client: &Client,
    command: &Registered,
) -> Option<ErrorReply> {
    if !(client.redirects && cx.role.is_replica && client.authenticated) || cx.slots.map().is_some()
    {
        return None;
    }
    let reads = !client.readonly && command.spec.flags.has(Flags::READONLY);
    let (host, port) = cx.config.replicaof.as_ref()?;
    let is_for_primary = reads || command.spec.flags.has(Flags::WRITE);
    is_for_primary.then(|| ErrorReply::primary_is_at(host, *port))
}

/// A batch has a request that must wait ([`Obstacle::Paused`] or [`Obstacle::Throttled`]).
pub(super) struct Paused {
    pub is_throttled: bool,
}

fn readmit_fragment(
    cx: &Context,
    connection: &mut Connection,
    fragment: &mut Fragment,
) -> Result<(), Paused> {
    // Scripts check the permissions of their commands while they run.
    fragment.renew_stand_ins(|caller| stand_in(cx, &connection.client, caller.db));
    let mut index = fragment.ends.len();
    while let Some(request) = fragment.requests.get(index) {
        let execs = &fragment.execs;
        let exec = execs.binary_search_by_key(&index, |it| it.requests.start);
        let end = exec.map_or(index + 1, |at| execs[at].requests.end);
        connection.client.db = fragment.caller_of(request).db;
        // A request that lists key names has joined the batch only because its client could see all keys then.
        let needs_filter = |request: &FragmentRequest| {
            let command = cx.table.by_id(request.command);
            fragment.job.is_none() && command.filtered_for(&connection.client).is_some()
        };
        let would_reveal_keys = fragment.requests[index..end].iter().any(needs_filter);
        let refusal = match exec {
            _ if fragment.refusals.contains_key(&index) => None,
            Ok(_) if would_reveal_keys => {
                Some(ErrorReply::exec_abort(&ErrorReply::NO_KEY_PERMISSION))
            }
            Err(_) if would_reveal_keys => Some(ErrorReply::NO_KEY_PERMISSION),
            Ok(_) => refusal_of_exec(cx, connection, fragment, &fragment.requests[index..end])?,
            Err(_) => {
                let command = cx.table.by_id(request.command);
                refusal_of(cx, connection, command, &fragment.args(request))?
            }
        };
        fragment.refusals.extend(refusal.map(|it| (index, it)));
        index = end;
    }
    Ok(())
}

/// The error for a request that [`check`] no longer admits.
fn refusal_of(
    cx: &Context,
    connection: &Connection,
    command: &'static Registered,
    args: &Args<'_>,
) -> Result<Option<ErrorReply>, Paused> {
    let client = &connection.client;
    match check(cx, client, command, args) {
        Ok(()) | Err(Obstacle::NeedsShard) => Ok(None),
        Err(Obstacle::Paused) => Err(Paused {
            is_throttled: false,
        }),
        Err(Obstacle::Throttled) => Err(Paused { is_throttled: true }),
        // The shard cannot be left to redirect it, because its slot map may be older than this core's.
        Err(Obstacle::Redirected(error)) => Ok(Some(error)),
        Err(Obstacle::Refused(refusal)) => {
            let who = (client, &connection.facts(cx.index));
            note_refusal(cx, who, acl::Context::TopLevel, command, args, &refusal);
            let error = refusal.into_reply(&client.user, command);
            Ok(Some(match client.multi {
                Some(_) => ErrorReply::exec_abort(&error),
                None => error,
            }))
        }
    }
}

/// The error for the EXEC of these `requests`, if one of them is no longer admitted.
fn refusal_of_exec(
    cx: &Context,
    connection: &mut Connection,
    fragment: &Fragment,
    requests: &[FragmentRequest],
) -> Result<Option<ErrorReply>, Paused> {
    let mut multi = Box::<Multi>::default();
    for request in requests {
        let (command, args) = (cx.table.by_id(request.command), fragment.args(request));
        if let Some(refusal) = check_again(cx, connection, acl::Context::Multi, command, &args) {
            let error = refusal.into_reply(&connection.client.user, command);
            return Ok(Some(ErrorReply::exec_abort(&error)));
        }
        multi.has_writing_script |= cx.scripting.scripts().is_writing_script(command, &args);
        queue(&mut multi, command, &args);
    }
    let (start, length) = (0, 4);
    let spans = [Span { start, length }];
    let args = Args::new(b"EXEC", &spans, connection.client.caller());
    connection.client.multi = Some(multi);
    let refusal = refusal_of(cx, connection, cx.table.exec(), &args);
    connection.client.multi = None;
    refusal
}

/// Checks the requests of a returned batch that have not run, and marks those that are now refused.
pub(super) fn readmit(
    cx: &mut Context,
    connection: &mut Connection,
    batch: &mut Batch,
) -> Result<(), Paused> {
    let is_unchanged = batch.admission_version == cx.admission_version
        && !cx.has_restrictions()
        && !cx.restrictions.refused.any(Flags::CHANGES);
    if is_unchanged || connection.client.primary {
        return Ok(());
    }
    if cx.restrictions.loading {
        check_loading(cx);
    }
    cx.restrictions.out_of_memory = false; // the holder of the shard checks `maxmemory`
    // The client's state is that after the batch, which may have selected a database or begun a transaction.
    let (db, multi) = (connection.client.db, connection.client.multi.take());
    let outer = cx.dependency.take();
    let outcome = batch
        .own_fragments()
        .try_for_each(|fragment| readmit_fragment(cx, connection, fragment));
    connection.dependency.merge(cx.dependency.replace(outer));
    (connection.client.db, connection.client.multi) = (db, multi);
    outcome.inspect(|()| batch.admission_version = cx.admission_version)
}
