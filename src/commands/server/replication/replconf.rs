//! REPLCONF: what a replica says of itself before it asks for the stream.
//!
//! It is remembered with the client and moves to the control core with the connection. What a replica sends later (ACK)
//! never comes here: the control core reads its connection then.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Arity, Behavior, Command, Docs, Flags, Group, Reveals, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::words;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shards;
use slotwise_shard::replication::provenance;
use slotwise_shard::replication::{Filter, KeyCount, PeerFacts, handshake};

use super::Outcome;

/// The first version of Valkey with a form of its own for hashes in which fields expire.
const VALKEY_FORM_SINCE: i64 = 9;
/// The first version of Valkey whose replicas apply CLUSTER SETSLOT.
const SETSLOT_SINCE: i64 = 8;
/// An address must be shorter than this (Redis: NET_HOST_STR_LEN).
const ADDRESS_MAX: usize = 256;

pub(super) const REPLCONF: Command = Command {
    name: "REPLCONF",
    behavior: Behavior::ConfiguresReplication,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN_ANYTIME
        .and(Flags::ALLOW_BUSY)
        .and(Flags::SYSTEM)
        .and(Flags::IN_STREAM),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "3.0.0",
        complexity: "O(1)",
        summary: "Exchanges replication settings and acknowledgments between a replica and its primary.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(replconf),
    ..Command::PLAIN
};

/// Options take effect one by one: those before a wrong one are kept.
fn replconf(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::SYNTAX);
    }
    if context.client.primary && args.opt(2).and_then(KeyCount::parse).is_some() {
        return Ok(Step::Whole(check_key_count));
    }
    let facts = context.client.peer_facts.get_or_insert_default();
    let mut status = "OK".to_owned();
    for at in (1..args.len()).step_by(2) {
        let value = args.get(at + 1);
        if args.is(at, "listening-port") {
            let port = parse_i64(value).ok_or(ErrorReply::NOT_INTEGER)?;
            facts.port = u16::try_from(port).unwrap_or(0);
        } else if args.is(at, "ip-address") {
            if value.len() >= ADDRESS_MAX {
                return Err(ErrorReply::replica_address_too_long(value.len()));
            }
            facts.ip = String::from_utf8_lossy(value).into_owned();
        } else if args.is(at, "capa") {
            // Unknown capabilities are ignored: more recent servers then do without them.
            facts.takes_marked |= value.eq_ignore_ascii_case(b"eof");
            facts.knows_two_histories |= value.eq_ignore_ascii_case(b"psync2");
            facts.is_redis_8 |= value.eq_ignore_ascii_case(b"rdb-channel-repl");
            if value == handshake::IDENTIFY {
                status = handshake::IDENTITY.to_owned();
            } else if value == handshake::NODE_ID {
                status = handshake::node_status(context.core.server.replication.node_id());
            } else if value == provenance::CAPABILITY {
                status = provenance::status(context.core.server);
            }
            facts.is_slotwise |= value.starts_with(handshake::FLOWS);
        } else if args.is(at, "ack") || args.is(at, "getack") {
            return Ok(Step::Done); // the client is no replica, and gets no reply
        } else if args.is(at, "rdb-only") {
            facts.copy_only = match parse_i64(value).ok_or(ErrorReply::NOT_INTEGER)? {
                0 => false,
                1 => true,
                _ => return Err(ErrorReply::out_of_range(0, 1)),
            };
        } else if args.is(at, "rdb-filter-only") {
            filter(facts, value)?;
        } else if args.is(at, handshake::TOKEN_OPTION) {
            facts.token = Some(handshake::parse_token(value).ok_or(ErrorReply::SYNTAX)?);
        } else if args.is(at, "version") {
            // Replicas of Redis do not tell theirs.
            let major = value.split(|byte| *byte == b'.').next();
            let major = major.and_then(parse_i64);
            facts.reads_valkey = major.is_some_and(|major| major >= VALKEY_FORM_SINCE);
            facts.takes_setslot = major.is_some_and(|major| major >= SETSLOT_SINCE);
        } else {
            return Err(ErrorReply::unrecognized_replconf(args.get(at)));
        }
    }
    reply.simple(&status);
    Ok(Step::Done)
}

/// Fails if this replica's key count differs from its primary's. Like any error in the stream, that marks it as diverged.
fn check_key_count(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let expected = KeyCount::parse(args.get(2)).ok_or(ErrorReply::SYNTAX)?;
    let keys: usize = shards
        .iter()
        .map(|shard| shard.keys_in(&expected.slots))
        .sum();
    if keys != expected.keys {
        return Err(ErrorReply::key_count_differs(keys, expected.keys));
    }
    reply.ok();
    Ok(())
}

/// Sets what a copy has to hold: only what is named.
fn filter(facts: &mut PeerFacts, value: &[u8]) -> Result<(), ErrorReply> {
    let names = words::split(value).ok_or(ErrorReply::MISSING_FILTER)?;
    facts.filter.data = false;
    let mut wanted = Filter {
        data: false,
        functions: false,
    };
    for name in names {
        if !name.eq_ignore_ascii_case(b"functions") {
            facts.filter = wanted;
            return Err(ErrorReply::unsupported_filter(&name));
        }
        wanted.functions = true;
    }
    facts.filter = wanted;
    Ok(())
}
