//! A server as a Sentinel sees it: a role, an offset in its stream, and replies.

use std::fmt::Write;

use slotwise_foundation::resp::value::Value;

/// A server.
pub(super) struct Server {
    pub(super) ip: String,
    pub(super) is_up: bool,
    /// Counts starts, each of which has a run id of its own.
    pub(super) start: u32,
    /// The place of the server that it follows; `None` for a primary.
    pub(super) follows: Option<usize>,
    /// Its offset in the stream.
    pub(super) offset: u64,
    /// Since when it has no link to the server that it follows, in the world's milliseconds.
    pub(super) alone_since: Option<i64>,
    /// The part of the network that it is in.
    pub(super) side: u8,
}

impl Server {
    pub(super) fn new(ip: String, follows: Option<usize>) -> Server {
        Server {
            ip,
            is_up: true,
            start: 1,
            follows,
            offset: 0,
            alone_since: None,
            side: 0,
        }
    }
}

/// INFO of a server.
pub(super) fn info(all: &[Server], at: usize, now_ms: i64) -> String {
    let server = &all[at];
    let mut text = format!("run_id:{:040x}\r\n", at * 1000 + server.start as usize);
    match server.follows {
        None => {
            text.push_str("role:master\r\n");
            let replicas = all
                .iter()
                .filter(|it| it.follows == Some(at) && it.alone_since.is_none() && it.is_up);
            for (number, it) in replicas.enumerate() {
                let _ = write!(
                    text,
                    "slave{number}:ip={},port=6379,state=online,offset={},lag=0\r\n",
                    it.ip, it.offset
                );
            }
        }
        Some(primary) => {
            let status = if server.alone_since.is_none() {
                "up"
            } else {
                "down"
            };
            let _ = write!(
                text,
                "role:slave\r\nmaster_host:{}\r\nmaster_port:6379\r\nmaster_link_status:{status}\r\n",
                all[primary].ip
            );
            if let Some(since) = server.alone_since {
                let seconds = (now_ms - since) / 1000;
                let _ = write!(text, "master_link_down_since_seconds:{seconds}\r\n");
            }
            let offset = server.offset;
            let _ = write!(
                text,
                "slave_repl_offset:{offset}\r\nslave_priority:100\r\nreplica_announced:1\r\n"
            );
        }
    }
    text
}

/// The words of a request.
pub(super) fn words_of(request: &[u8]) -> Vec<Vec<u8>> {
    let (value, length) = Value::read(request)
        .expect("a request is RESP")
        .expect("a request is sent whole");
    assert_eq!(length, request.len());
    let Value::Array(words) = value else {
        panic!("a request is an array");
    };
    let words = words
        .iter()
        .map(|word| word.bulk().expect("of strings").to_vec());
    words.collect()
}
