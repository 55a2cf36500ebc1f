//! Gives the target of an automatic migration this node's search definitions. The copy of the slots is incomplete until it has them.

use std::sync::Arc;

use super::catalog::reconcile_with;
use slotwise_cluster::NodeId;
use slotwise_cluster::migration::transfer::Transfer;
use slotwise_dispatch::distributed::links::{Network, with_retries};
use slotwise_dispatch::distributed::workers::CATALOG;
use slotwise_foundation::resp::{ErrorReply, encode_command};
use slotwise_search::catalog::Catalog;
use slotwise_shard::Shard;

/// The terms of one FT.DICTADD, which holds all shards of the target.
const TERMS_MAX: usize = 1000;

/// Called by one shard, before it joins the transfer.
pub fn send_definitions(shard: &Shard, transfer: &Arc<Transfer>) {
    let Some(target) = transfer
        .definitions_to()
        .filter(|_| shard.catalog().has_entries())
    else {
        return;
    };
    let (catalog, transfer) = (shard.keyspace.catalog.clone(), transfer.clone());
    transfer.copied.extend();
    let sent = CATALOG.run(move || {
        with_retries(&mut |network| match network.map.prevents_sharing() {
            true => add_dictionaries(network, target, &catalog),
            false => reconcile_with(network, target),
        })
    });
    sent.on_result(move |result| match result {
        Ok(()) => transfer.copied.arrive(),
        Err(error) => {
            let error = String::from_utf8_lossy(error.as_bytes());
            transfer.fail(format!("Cannot copy the search definitions: {error}"));
        }
    });
}

/// A mixed cluster shares no catalog. There the slots of an index stay on its node, so only dictionaries have to follow.
fn add_dictionaries(
    network: &Network,
    target: NodeId,
    catalog: &Catalog,
) -> Result<(), ErrorReply> {
    for (name, terms) in &catalog.dictionaries {
        let terms: Vec<&[u8]> = terms.iter().map(|term| &term[..]).collect();
        let head: [&[u8]; 2] = [b"FT.DICTADD", name];
        for batch in terms.chunks(TERMS_MAX) {
            network.call(target, encode_command(&[&head[..], batch].concat()))?;
        }
    }
    Ok(())
}
