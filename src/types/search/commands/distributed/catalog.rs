//! Orders changes of the catalog, and copies them to all primaries.
//!
//! The owner of the lowest slot is the *leader*. It runs one change at a time, and reconciles the primaries before and after it.
//! Versions (`types/search/value/stamps.rs`) make the nodes converge under any leader. A periodic reconciliation repairs missed changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::flushes;
use crate::sharing::Entry;
use crate::{MERGE_WORDS, is_permitted, will_delete_documents};
use slotwise_cluster::members::{Access, Member};
use slotwise_cluster::{NodeId, SlotMap};
use slotwise_dispatch::client::Client;
use slotwise_dispatch::distributed::links::{
    Network, decoded, is_transient, node_request, with_retries,
};
use slotwise_dispatch::distributed::request::{stamps_of, words_of};
use slotwise_dispatch::distributed::workers::{CATALOG, REQUESTS};
use slotwise_dispatch::query::{Origin, Outcome, Phase};
use slotwise_dispatch::spec::Behavior;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::wire::{encode, wire_struct};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply, encode_command};
use slotwise_search::catalog::{Catalog, Definition};
use slotwise_search::error_texts;
use slotwise_search::stamps::{Kind, Name, Stamps};
use slotwise_shard::Shard;
use slotwise_shard::mesh::sync::lock;

const RECONCILE_INTERVAL_MS: i64 = 1000;
/// How long a change waits for replicas.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(1);
/// Within this time, a client may send the same change to the other primaries.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(5);
/// The entries of one FT._MERGE, which holds all shards.
const MERGE_ENTRIES_MAX: usize = 32;

/// A client's command on its way to the leader.
pub(super) struct Change {
    words: Vec<Vec<u8>>,
    /// The node that has received it.
    origin: NodeId,
    deletes_documents: bool,
    /// For a restricted user: the [`scope`] against which its permissions were checked.
    scope: Option<Vec<u8>>,
}

wire_struct!(Change { words, origin, deletes_documents, scope } if |it| it.words.len() >= 2);

/// The state of a node's catalog.
pub(super) struct Summary {
    digest: i64,
    has_unstamped: bool,
    is_moving: bool,
    /// The time since each temporary index was used.
    idle_ms: BTreeMap<Vec<u8>, u64>,
}

wire_struct!(Summary {
    digest,
    has_unstamped,
    is_moving,
    idle_ms
});

impl Summary {
    pub fn of(catalog: &Catalog, is_moving: bool, now: i64) -> Summary {
        let mut idle_ms = BTreeMap::new();
        for (name, definition) in &catalog.indexes {
            idle_ms.extend(definition.idle_ms(now).map(|ms| (name.to_vec(), ms)));
        }
        Summary {
            digest: catalog.digest(),
            has_unstamped: catalog.unstamped().next().is_some(),
            is_moving,
            idle_ms,
        }
    }
}

/// The encoded prefixes of the indexes that a command may name.
pub(super) fn scope(catalog: &Catalog, words: &[Vec<u8>]) -> Vec<u8> {
    let prefixes = |name: &Vec<u8>| catalog.find(name).map(|it| it.schema.prefixes.clone());
    words
        .iter()
        .skip(1)
        .take(2)
        .flat_map(|name| encode(&prefixes(name)))
        .collect()
}

/// Whether a command has to go through [`forward_change`].
pub fn is_shared_change(map: Option<&Arc<SlotMap>>, client: &Client, command: &Registered) -> bool {
    command.changes_search_catalog()
        && !command.is(Behavior::MergesCatalog)
        && map.is_some_and(|map| map.shares_catalog())
        && !(client.primary || client.is_node())
}

/// Has the leader run a command.
pub fn forward_change(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let (shard, reader) = (&*origin.shard, &origin.reader);
    let map = shard
        .slot_map
        .as_ref()
        .ok_or(ErrorReply::CLUSTER_DISABLED)?;
    if !is_permitted(shard, reader, args) {
        return Err(error_texts::INDEX_DENIED);
    }
    let words = words_of(reader.command, args);
    let change = encode(&Change {
        origin: map.my_id(),
        deletes_documents: will_delete_documents(shard, reader.command, args),
        scope: reader
            .is_restricted()
            .then(|| scope(shard.catalog(), &words)),
        words,
    });
    let line = REQUESTS.run(move || {
        with_retries(&mut |network| {
            let leader = network.map.first_owner().ok_or(ErrorReply::CLUSTER_DOWN)?;
            call_once(network, leader, node_request("CHANGE", &change))
        })
    });
    Ok(line.then(|line, _, reply| {
        match line?.strip_prefix(b":").and_then(parse_i64) {
            Some(count) => reply.integer(count),
            None => reply.ok(),
        }
        Ok(Phase::DONE)
    }))
}

/// Sends a request that is not idempotent. Its error is only transient if it has had no effect.
fn call_once(network: &Network, node: NodeId, request: Vec<u8>) -> Result<Vec<u8>, ErrorReply> {
    network
        .send(node, request)?
        .receive_reply()
        .map_err(ErrorReply::change_unconfirmed)?
}

/// Runs a change on the leader, and returns the line of its reply.
pub(super) fn lead_change(change: Change) -> Result<Vec<u8>, ErrorReply> {
    let network = &Network::current()?;
    prepare(network, &change)?;
    let result = run_change(network, &change);
    let line = accept_repeat(&change, result)?;
    send_terms(network, &change.words, &line).ok(); // the reconciliation can send the whole dictionary
    with_retries(&mut |network| reconcile(network, &|_| true, true))
        .map_err(ErrorReply::change_unconfirmed)?;
    await_replicas(network).ok();
    Ok(line)
}

/// Brings the leader up to date, and fails if the change could not be completed now.
fn prepare(network: &Network, change: &Change) -> Result<(), ErrorReply> {
    let (map, members) = (&network.map, &network.map.facts().members);
    if map.facts().is_down {
        return Err(ErrorReply::CLUSTER_DOWN);
    }
    if map.prevents_sharing() {
        return Err(error_texts::INDEX_LACKS_SLOTS);
    }
    let is_joining =
        |it: &Member| matches!(it.access, Access::Unknown(_)) && it.id == change.origin;
    if map.first_owner() != Some(map.my_id()) || members.iter().any(is_joining) {
        return Err(ErrorReply::TOPOLOGY_CHANGED);
    }
    let summaries = reconcile(network, &|_| true, true)?;
    match change.deletes_documents {
        true if members.iter().any(|it| it.has_slots && it.is_failing) => {
            Err(ErrorReply::SLOT_NOT_SERVED)
        }
        true if summaries.iter().any(|it| it.is_moving) => Err(ErrorReply::QUERY_DURING_MIGRATION),
        _ => Ok(()),
    }
}

fn run_change(network: &Network, change: &Change) -> Result<Vec<u8>, ErrorReply> {
    let me = network.map.my_id();
    if let Some(checked) = &change.scope
        && *checked != network.call(me, node_request("SCOPE", &encode(&change.words)))?
    {
        return Err(ErrorReply::INDEX_DIFFERS);
    }
    let words: Vec<_> = change.words.iter().map(Vec::as_slice).collect();
    call_once(network, me, encode_command(&words))
}

/// Some clients create and drop an index on every primary. So each node may repeat such a change once, if it is the last of its name.
fn accept_repeat(
    change: &Change,
    result: Result<Vec<u8>, ErrorReply>,
) -> Result<Vec<u8>, ErrorReply> {
    struct Recent {
        words: Vec<Vec<u8>>,
        origins: Vec<NodeId>,
        time: Instant,
    }
    static RECENT: Mutex<Vec<Recent>> = Mutex::new(Vec::new());
    const OK: &[u8] = b"+OK";
    let mut recent = lock(&RECENT);
    recent.retain(|it| it.time.elapsed() < REPEAT_TIME_MAX);
    match &result {
        Ok(line) if line == OK => {
            recent.retain(|it| !it.words.iter().take(3).any(|word| *word == change.words[1]));
            if matches!(
                &change.words[0][..],
                b"FT.CREATE" | b"FT.DROPINDEX" | b"FT.DROP"
            ) {
                recent.push(Recent {
                    words: change.words.clone(),
                    origins: vec![change.origin],
                    time: Instant::now(),
                });
            }
        }
        Err(error) if !is_transient(error) || *error == ErrorReply::INDEX_DIFFERS => {
            let same = recent.iter_mut().find(|it| it.words == change.words);
            if let Some(same) = same.filter(|it| !it.origins.contains(&change.origin)) {
                same.origins.push(change.origin);
                return Ok(OK.to_vec());
            }
        }
        _ => {}
    }
    result
}

/// Spreads a change of a dictionary without its other terms.
fn send_terms(network: &Network, words: &[Vec<u8>], line: &[u8]) -> Result<(), ErrorReply> {
    let adds = words[0] == b"FT.DICTADD";
    if !adds && words[0] != b"FT.DICTDEL" || line == b":0" {
        return Ok(());
    }
    let name: Name = (Kind::Dictionary, words[1][..].into());
    for (name, stamp) in stamps_of(network, network.map.my_id(), vec![name])? {
        let terms = words[2..].iter().map(|it| it[..].into()).collect();
        let entries = encode(&vec![Entry {
            name,
            stamp,
            content: Some(terms),
            delta: Some(adds),
        }]);
        let primaries: Vec<_> = reachable(network)
            .filter(|it| it.is_primary)
            .map(|it| it.id)
            .collect();
        network.call_all(&primaries, &|_| merge_request(&entries))?;
    }
    Ok(())
}

fn await_replicas(network: &Network) -> Result<(), ErrorReply> {
    let (begun, digest) = (
        Instant::now(),
        summary_of(network, network.map.my_id())?.digest,
    );
    for replica in reachable(network).filter(|it| !it.is_primary) {
        while begun.elapsed() < REPLICA_WAIT_MAX
            && summary_of(network, replica.id).is_ok_and(|it| it.digest != digest)
        {
            std::thread::sleep(begun.elapsed() / 4);
        }
    }
    Ok(())
}

/// Fails unless `node` has the same entries as this one afterwards.
pub(super) fn reconcile_with(network: &Network, node: NodeId) -> Result<(), ErrorReply> {
    let me = network.map.my_id();
    reconcile(network, &|it| it == me || it == node, true)?;
    match summary_of(network, me)?.digest == summary_of(network, node)?.digest {
        true => Ok(()),
        false => Err(ErrorReply::INDEX_DIFFERS),
    }
}

fn reachable(network: &Network) -> impl Iterator<Item = &Member> {
    network
        .map
        .facts()
        .members
        .iter()
        .filter(|it| !it.is_failing && it.access != Access::Unsupported)
}

pub(super) fn merge_request(entries: &[u8]) -> Vec<u8> {
    encode_command(&[MERGE_WORDS[0], MERGE_WORDS[1], entries])
}

fn summary_of(network: &Network, node: NodeId) -> Result<Summary, ErrorReply> {
    decoded(&network.call(node, node_request("SUMMARY", b""))?)
}

/// Gives the selected primaries the newest version of each entry, and returns their earlier summaries. A node that fails is skipped,
/// unless it has slots and the caller `needs_owners`.
fn reconcile(
    network: &Network,
    selects: &dyn Fn(NodeId) -> bool,
    needs_owners: bool,
) -> Result<Vec<Summary>, ErrorReply> {
    let skip = |node: &Member, error| {
        if needs_owners && node.has_slots {
            Err(error)
        } else {
            Ok(())
        }
    };
    let mut summaries = Vec::new();
    for node in reachable(network).filter(|it| it.is_primary && selects(it.id)) {
        match summary_of(network, node.id) {
            Ok(summary) => summaries.push((node, summary)),
            Err(error) => skip(node, error)?,
        }
    }
    if summaries
        .iter()
        .any(|(_, it)| it.has_unstamped || it.digest != summaries[0].1.digest)
    {
        let (mut all, mut flushing) = (Vec::new(), Vec::new());
        for (node, summary) in &summaries {
            if summary.has_unstamped {
                let stamped = network.call(node.id, merge_request(&encode(&Vec::<Entry>::new())));
                stamped.map(drop).or_else(|error| skip(node, error))?;
            }
            let mut stamps = stamps_of(network, node.id, Vec::new())?;
            if flushes::settle(network, node.id, &mut stamps)? && !needs_owners {
                flushing.push(node.id);
            }
            all.push((*node, stamps));
        }
        let newest = newest_versions(&all);
        for (node, stamps) in all.iter().filter(|it| !flushing.contains(&it.0.id)) {
            update(network, node.id, stamps, &newest).or_else(|error| skip(node, error))?;
        }
    }
    Ok(summaries.into_iter().map(|(_, summary)| summary).collect())
}

/// The highest version of each entry, and a node that has it.
type Newest<'a> = BTreeMap<&'a Name, (i64, NodeId)>;

fn newest_versions<'a>(all: &'a [(&Member, Stamps)]) -> Newest<'a> {
    let mut newest = Newest::new();
    for (node, stamps) in all {
        for (name, stamp) in stamps {
            let best = newest.entry(name).or_insert((stamp.version, node.id));
            *best = (stamp.version, node.id).max(*best);
        }
    }
    newest
}

/// Copies the entries that a node lacks, indexes before their aliases.
fn update(
    network: &Network,
    node: NodeId,
    stamps: &Stamps,
    newest: &Newest<'_>,
) -> Result<(), ErrorReply> {
    let is_missing = |name: &Name, version| stamps.get(name).is_none_or(|it| it.version < version);
    let missing: Vec<_> = newest
        .iter()
        .filter_map(|(name, (version, source))| {
            is_missing(name, *version).then_some((*source, *name))
        })
        .collect();
    for batch in missing
        .chunk_by(|a, b| a.0 == b.0)
        .flat_map(|it| it.chunks(MERGE_ENTRIES_MAX))
    {
        let names: Vec<Name> = batch.iter().map(|it| it.1.clone()).collect();
        let entries = network.call(batch[0].0, node_request("EXPORT", &encode(&names)))?;
        network.call(node, merge_request(&entries))?;
    }
    Ok(())
}

/// Starts a reconciliation each second, and when the nodes change: the leader with all primaries, any other with the leader.
pub fn tick(shard: &Shard) {
    static LAST: Mutex<(i64, Vec<Member>)> = Mutex::new((0, Vec::new()));
    let is_urgent = flushes::is_urgent(shard);
    let takes_part = |map: &&Arc<SlotMap>| {
        map.shares_catalog()
            && !map.facts().is_replica
            && (is_urgent || !shard.catalog().is_empty())
    };
    let Some(map) = shard.slot_map.as_ref().filter(takes_part) else {
        return;
    };
    let mut last = lock(&LAST);
    if !is_urgent
        && shard.steady_ms - last.0 < RECONCILE_INTERVAL_MS
        && last.1 == map.facts().members
        || !CATALOG.is_idle()
    {
        return;
    }
    *last = (shard.steady_ms, map.facts().members.clone());
    let (me, leader, now) = (map.my_id(), map.first_owner(), shard.now);
    let indexes = shard.catalog().indexes.values();
    let temporary: Vec<_> = indexes
        .filter(|it| it.schema.options.temporary_ms.is_some())
        .cloned()
        .collect();
    CATALOG.run(move || {
        let selects = |node| leader == Some(me) || leader == Some(node) || node == me;
        for summary in reconcile(&Network::current()?, &selects, false)? {
            temporary
                .iter()
                .for_each(|it| note_remote_use(it, &summary, now));
        }
        Ok(())
    });
}

/// Keeps a temporary index alive for as long as another node would.
fn note_remote_use(definition: &Definition, summary: &Summary, now: i64) {
    if let Some(idle_ms) = summary.idle_ms.get(&definition.schema.name) {
        definition.touch(now.saturating_sub_unsigned(*idle_ms));
    }
}
