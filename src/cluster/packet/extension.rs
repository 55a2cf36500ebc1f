//! What a ping may add: host name, human name, forgotten nodes, shard id, client addresses (specification, 1.6).
//!
//! An extension begins with its length, so that a reader that does not know its type can skip it. Each ping carries all
//! names of its sender: if one is missing the sender has none.

use core::net::{Ipv4Addr, Ipv6Addr};

use super::super::address::{IpText, NODE_NAME_BYTES_MAX, is_hostname, is_node_name, literal_of};
use super::super::migration::Secret;
use super::super::node_id::NodeId;
use super::layout::*;

const HOSTNAME: u16 = 0;
const NODE_NAME: u16 = 1;
const FORGOTTEN: u16 = 2;
const SHARD_ID: u16 = 3;
/// Valkey's numbers from here on. Redis 8 uses this one for its internal secret, which is never a valid address.
const CLIENT_IPV4: u16 = 4;
const CLIENT_IPV6: u16 = 5;
const CLIENT_PORT: u16 = 6;
const CLIENT_TLS_PORT: u16 = 7;
/// Slotwise's own, far from the numbers of Redis and Valkey.
const QUERY_SECRET: u16 = 0x5301;
const HISTORY_DATE: u16 = 0x5302;
const CLUSTER_NUMBER: u16 = 0x5303;

/// One extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extension<'a> {
    /// cluster-announce-hostname; has passed [`is_hostname`].
    Hostname(&'a str),
    /// cluster-announce-human-nodename; has passed [`is_node_name`].
    NodeName(&'a str),
    /// A node that an operator has removed.
    Forgotten {
        /// Which.
        id: NodeId,
        /// For how many seconds other nodes must not add it again.
        ttl_s: u64,
    },
    /// The sender's replica group.
    ShardId(NodeId),
    /// cluster-announce-client-ipv4.
    ClientIpv4(IpText),
    /// cluster-announce-client-ipv6.
    ClientIpv6(IpText),
    /// cluster-announce-client-port.
    ClientPort(u16),
    /// cluster-announce-client-tls-port.
    ClientTlsPort(u16),
    /// Redis 8's internal secret. We never send one, because Valkey would announce it to clients as an address.
    Secret(Secret),
    /// The password for distributed queries on the sender. Only Slotwise nodes get it.
    QuerySecret(Secret),
    /// The date in the replication ID of a replica's data. Only its primary gets it, if that is a Slotwise node.
    HistoryDate(u64),
    /// The `cluster` number of the sender's membership record. A node in lossless mode sends it to every receiver, known or not.
    ClusterNumber(u64),
    /// A type of another version, or one with invalid data: ignored.
    Unknown(u16),
}

impl<'a> Extension<'a> {
    fn read(kind: u16, data: &'a [u8]) -> Self {
        let text = || {
            let end = memchr::memchr(0, data).unwrap_or(data.len());
            &data[..end]
        };
        let utf8 = |text| std::str::from_utf8(text).expect("a checked name is UTF-8");
        match kind {
            HOSTNAME if is_hostname(text()) => Extension::Hostname(utf8(text())),
            NODE_NAME if text().len() <= NODE_NAME_BYTES_MAX && is_node_name(text()) => {
                Extension::NodeName(utf8(text()))
            }
            FORGOTTEN if data.len() + EXTENSION_HEADER == EXTENSION_FORGOTTEN => {
                Extension::Forgotten {
                    id: NodeId(array_at(data, 0)),
                    ttl_s: u64_at(data, 40),
                }
            }
            SHARD_ID if data.len() + EXTENSION_HEADER == EXTENSION_SHARD_ID => {
                let id = NodeId(array_at(data, 0));
                if id.is_valid() {
                    Extension::ShardId(id)
                } else {
                    Extension::Unknown(kind)
                }
            }
            CLIENT_IPV4 if text().len() == size_of::<Secret>() => {
                Extension::Secret(Secret(array_at(data, 0)))
            }
            CLIENT_IPV4 => literal_of::<Ipv4Addr>(text())
                .map_or(Extension::Unknown(kind), Extension::ClientIpv4),
            CLIENT_IPV6 => literal_of::<Ipv6Addr>(text())
                .map_or(Extension::Unknown(kind), Extension::ClientIpv6),
            QUERY_SECRET if data.len() == size_of::<Secret>() => {
                Extension::QuerySecret(Secret(array_at(data, 0)))
            }
            HISTORY_DATE if data.len() == 8 => Extension::HistoryDate(u64_at(data, 0)),
            CLUSTER_NUMBER if data.len() == 8 => Extension::ClusterNumber(u64_at(data, 0)),
            CLIENT_PORT if data.len() >= 2 => Extension::ClientPort(u16_at(data, 0)),
            CLIENT_TLS_PORT if data.len() >= 2 => Extension::ClientTlsPort(u16_at(data, 0)),
            _ => Extension::Unknown(kind),
        }
    }

    /// Bytes it takes.
    pub(super) fn length(&self) -> usize {
        // The text, its end, and zeros up to a multiple of 8.
        let of_text = |text: &str| EXTENSION_HEADER + (text.len() + 1).next_multiple_of(8);
        match self {
            Extension::Hostname(text) | Extension::NodeName(text) => of_text(text),
            Extension::ClientIpv4(ip) | Extension::ClientIpv6(ip) => of_text(ip.as_str()),
            Extension::Secret(secret) | Extension::QuerySecret(secret) => {
                EXTENSION_HEADER + secret.0.len()
            }
            Extension::ClientPort(_)
            | Extension::ClientTlsPort(_)
            | Extension::HistoryDate(_)
            | Extension::ClusterNumber(_) => EXTENSION_HEADER + 8,
            Extension::Forgotten { .. } => EXTENSION_FORGOTTEN,
            Extension::ShardId(_) => EXTENSION_SHARD_ID,
            Extension::Unknown(_) => EXTENSION_HEADER,
        }
    }

    pub(super) fn write(&self, to: &mut Vec<u8>) {
        let end = to.len() + self.length();
        let kind = match self {
            Extension::Hostname(_) => HOSTNAME,
            Extension::NodeName(_) => NODE_NAME,
            Extension::Forgotten { .. } => FORGOTTEN,
            Extension::ShardId(_) => SHARD_ID,
            Extension::ClientIpv4(_) | Extension::Secret(_) => CLIENT_IPV4,
            Extension::ClientIpv6(_) => CLIENT_IPV6,
            Extension::ClientPort(_) => CLIENT_PORT,
            Extension::ClientTlsPort(_) => CLIENT_TLS_PORT,
            Extension::QuerySecret(_) => QUERY_SECRET,
            Extension::HistoryDate(_) => HISTORY_DATE,
            Extension::ClusterNumber(_) => CLUSTER_NUMBER,
            Extension::Unknown(kind) => *kind,
        };
        to.extend_from_slice(&(self.length() as u32).to_be_bytes());
        to.extend_from_slice(&kind.to_be_bytes());
        to.extend_from_slice(&[0, 0]);
        match self {
            Extension::Hostname(text) | Extension::NodeName(text) => {
                to.extend_from_slice(text.as_bytes());
            }
            Extension::Forgotten { id, ttl_s } => {
                to.extend_from_slice(id.as_bytes());
                to.extend_from_slice(&ttl_s.to_be_bytes());
            }
            Extension::ShardId(id) => to.extend_from_slice(id.as_bytes()),
            Extension::ClientIpv4(ip) | Extension::ClientIpv6(ip) => {
                to.extend_from_slice(ip.as_str().as_bytes());
            }
            Extension::ClientPort(port) | Extension::ClientTlsPort(port) => {
                to.extend_from_slice(&port.to_be_bytes());
            }
            Extension::Secret(secret) | Extension::QuerySecret(secret) => {
                to.extend_from_slice(&secret.0)
            }
            Extension::HistoryDate(number) | Extension::ClusterNumber(number) => {
                to.extend_from_slice(&number.to_be_bytes())
            }
            Extension::Unknown(_) => {}
        }
        to.resize(end, 0);
    }
}

/// The extensions of one packet, not copied. Their lengths have been checked.
#[derive(Clone, Copy, Debug)]
pub struct Extensions<'a>(pub(super) &'a [u8]);

impl<'a> Extensions<'a> {
    /// The extensions in order.
    pub fn iter(&self) -> impl Iterator<Item = Extension<'a>> + use<'a> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let (one, behind) = rest.split_at(u32_at(rest, 0) as usize);
            rest = behind;
            Some(Extension::read(u16_at(one, 4), &one[EXTENSION_HEADER..]))
        })
    }
}

/// Bytes that `count` extensions at the front of `bytes` take; `None` if they do not fit or are not padded.
pub(super) fn measure(bytes: &[u8], count: u16) -> Option<usize> {
    let mut at = 0;
    for _ in 0..count {
        let rest = &bytes[at..];
        if rest.len() < EXTENSION_HEADER {
            return None;
        }
        let length = u32_at(rest, 0) as usize;
        if length < EXTENSION_HEADER || !length.is_multiple_of(8) || length > rest.len() {
            return None;
        }
        at += length;
    }
    Some(at)
}
