//! DEBUG DIGEST and DEBUG DIGEST-VALUE: one number for a data set or a value, the same as Redis's, so that tests can
//! compare servers.

use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shards;
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::{Digest, Keyspace};

/// DEBUG DIGEST.
pub fn digest(
    shards: &mut Shards<'_>,
    _: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let keyspaces: Vec<&Keyspace> = shards.iter().map(|shard| &shard.keyspace).collect();
    reply.simple(
        &digest_of(&keyspaces).map_err(|error| ErrorReply::text(format!("IOERR {error}")))?,
    );
    Ok(())
}

/// The digest of a data set, given the keyspaces of its shards.
pub fn digest_of(keyspaces: &[&Keyspace]) -> std::io::Result<String> {
    let mut total = Digest::default();
    for db in 0..keyspaces[0].databases() {
        if keyspaces.iter().all(|keyspace| keyspace.db(db).keys() == 0) {
            continue;
        }
        total.mix(&(db as u32).to_be_bytes());
        for keyspace in keyspaces {
            keyspace.for_each_loaded(db, &mut |entry| {
                let mut sum = Digest::default();
                sum.mix(entry.key());
                sum.value(entry);
                total.add_digest(&sum);
            })?;
        }
    }
    Ok(total.text())
}

/// DEBUG DIGEST-VALUE key [key ...].
pub(super) fn digest_values(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    reply.array(args.len() - 2);
    for at in 2..args.len() {
        let key = args.key(at);
        let mut sum = Digest::default();
        if let Some(entry) = shards.at(&key).keyspace.find(args.db(), &key) {
            sum.value(entry.loaded()?);
        }
        reply.simple(&sum.text());
    }
    Ok(())
}
