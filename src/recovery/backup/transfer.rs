//! Receives the snapshot of one server, by requesting a full sync without the replication stream.
//!
//! ```text
//!   $<length>\r\n <snapshot>                        from the server's disk
//!   $EOF:<40 bytes>\r\n <snapshot> <the 40 bytes>   diskless
//! ```

use std::path::Path;

use crate::export::claim_snapshot;
use slotwise_shard::replication::handshake::VALKEY_VERSION;
use slotwise_store::persistence::compression::Compression;
use slotwise_store::persistence::output_file::OutputFile;
use slotwise_store::persistence::streams::{MARK_BYTES, is_stream};

use super::connection::{Access, Address, Connection};
use super::progress::Progress;
use super::verifier::{Summary, Verifier};

/// Writes a verified snapshot of the server at `address` to `out`, a file or a stream. An existing file is replaced only
/// with `replace`, and only when the new one is complete. A node of a cluster is refused unless `is_one_node_wanted`.
pub fn back_up(
    address: &Address,
    access: &Access,
    out: &Path,
    compression: Compression,
    replace: bool,
    is_one_node_wanted: bool,
    progress: &Progress,
) -> Result<Summary, String> {
    if out.is_dir() && !is_stream(out) {
        return Err(format!(
            "'{}' is a directory: give the name of a file, or use --cluster.",
            out.display()
        ));
    }
    drop(claim_snapshot(out, replace)?);
    // Before connecting, so that the reader of a FIFO sees its end after any failure.
    let mut output = OutputFile::open(out)?.compressed(compression);
    let mut connection = Connection::open(address, access)?;
    let info = connection.call(&[b"INFO"])?;
    if !is_one_node_wanted && info.lines().any(|line| line == "cluster_enabled:1") {
        return Err(format!(
            "{address} is a cluster node, so it may have only a part of the keys. Use --cluster to back up all primaries, or --single-node for this node alone."
        ));
    }
    let summary = receive(connection, &info, &mut output, progress)?;
    let _locks = claim_snapshot(out, replace)?; // a file or a server may have appeared meanwhile
    output.publish()?;
    Ok(summary)
}

/// Receives a snapshot into `output`. `info` is the server's reply to INFO.
pub(super) fn receive(
    mut connection: Connection,
    info: &str,
    output: &mut OutputFile,
    progress: &Progress,
) -> Result<Summary, String> {
    // A replica that diverges from now on refuses or aborts the full sync itself.
    if info.lines().any(|line| line == "replica_diverged:1") {
        return Err(format!(
            "{} is a replica that has diverged, so its data differs from its primary's. Back up the primary, or wait for a full sync.",
            connection.address
        ));
    }
    let mut output = Verifier::new(
        Some(output),
        format!("The data from {}", connection.address),
    );
    connection.call(&[b"REPLCONF", b"capa", b"eof"])?;
    connection.call(&[b"REPLCONF", b"rdb-only", b"1"])?;
    if needs_version(info) {
        connection.call(&[b"REPLCONF", b"version", VALKEY_VERSION])?;
    }
    progress.expect_keys(keys_in(info));
    let header = connection.request(&[b"SYNC"])?;
    let framing = match header.strip_prefix(b"$EOF:") {
        Some(mark) => (mark.len() == MARK_BYTES).then_some((mark, u64::MAX)),
        None => length_in(&header).map(|length| (&[][..], length)),
    };
    let (mark, length) = framing.ok_or_else(|| connection.unexpected(&header))?;
    // The last bytes received are held back while they could be the delimiter.
    let (mut pending, mut written) = (Vec::new(), 0);
    while written < length && (mark.is_empty() || pending != mark) {
        connection
            .receive(&mut pending, length - written)
            .map_err(|text| {
                format!("{text} at offset {written} of the snapshot. Its log may give the reason.")
            })?;
        let (ready, keys) = (pending.len().saturating_sub(mark.len()), output.keys());
        output.append(&pending[..ready])?;
        pending.drain(..ready);
        written += ready as u64;
        progress.advance(output.keys() - keys, ready as u64);
    }
    output.finish()
}

/// Whether the server is Valkey 9 or later, which sends hash field TTLs only to a peer that announces such a version.
fn needs_version(info: &str) -> bool {
    let major = |line: &str| {
        line.strip_prefix("valkey_version:")?
            .split('.')
            .next()?
            .parse::<u32>()
            .ok()
    };
    info.lines().find_map(major) >= Some(9)
}

fn length_in(header: &[u8]) -> Option<u64> {
    str::from_utf8(header.strip_prefix(b"$")?)
        .ok()?
        .parse()
        .ok()
}

/// The sum over the lines `db0:keys=1,...`.
fn keys_in(info: &str) -> u64 {
    let count = |line: &str| {
        let (_, fields) = line.strip_prefix("db")?.split_once(":keys=")?;
        fields.split(',').next()?.parse::<u64>().ok()
    };
    info.lines().filter_map(count).fold(0, u64::saturating_add)
}
