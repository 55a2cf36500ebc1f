//! The dashboard's tables, built from command replies. All text comes from users: it goes out as JSON strings,
//! and the dashboard inserts it as text.

use serde_json::{Map, Value as Json, json};

use slotwise_foundation::resp::value::Value;
use slotwise_sentinel::Status;
use slotwise_shard::Hot;
use slotwise_shard::observe::LosslessInfo;
use slotwise_shard::observe::slowlog::SlowEntry;

/// Clients and nodes that are shown at most.
const ROWS_MAX: usize = 200;
/// Slot migrations that are shown at most.
const MIGRATIONS_MAX: usize = 10;
/// How many bytes of a key or an argument are shown.
const WORD_BYTES_MAX: usize = 128;

/// The lines of CLIENT LIST as objects.
pub(super) fn clients(text: &[u8]) -> Json {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().filter(|line| !line.is_empty());
    let total = lines.clone().count();
    let shown: Vec<Json> = lines
        .take(ROWS_MAX)
        .map(|line| {
            let fields = line.split(' ').filter_map(|field| field.split_once('='));
            let wanted = [
                "id", "addr", "name", "db", "age", "idle", "cmd", "user", "omem",
            ];
            let fields = fields.filter(|(name, _)| wanted.contains(name));
            let fields = fields.map(|(name, value)| (name.to_owned(), Json::from(value)));
            Json::Object(fields.collect::<Map<_, _>>())
        })
        .collect();
    json!({ "total": total, "shown": shown })
}

/// The lines of CLUSTER NODES as objects.
pub(super) fn nodes(text: &[u8]) -> Json {
    let text = String::from_utf8_lossy(text);
    let nodes = text.lines().take(ROWS_MAX).filter_map(|line| {
        let words: Vec<&str> = line.split(' ').collect();
        let [id, address, flags, primary, _, _, _, link, slots @ ..] = &words[..] else {
            return None;
        };
        let address = address.split(['@', ',']).next().unwrap_or_default();
        let slots = slots.iter().filter(|range| !range.starts_with('['));
        Some(json!({
            "id": id, "address": address, "flags": flags, "primary": primary, "link": link,
            "slots": slots.collect::<Vec<_>>(),
        }))
    });
    nodes.collect()
}

/// The state of lossless mode in the text of CLUSTER INFO, or null unless the mode is on.
pub(super) fn lossless(info: &str) -> Json {
    let info = LosslessInfo::parse(info);
    if info.state() != "on" {
        return Json::Null;
    }
    let groups = info.groups().into_iter().take(ROWS_MAX).map(|group| {
        json!({ "primary": group.primary, "slots": group.slots, "copies": group.copies, "in_sync": group.in_sync })
    });
    json!({
        "role": info.text("role"), "keepers": info.count("keepers"), "reachable": info.count("keepers_reachable"),
        "p50_us": info.count("commit_p50_usec"), "p99_us": info.count("commit_p99_usec"),
        "groups": groups.collect::<Json>(),
    })
}

/// The first jobs of CLUSTER GETSLOTMIGRATIONS as objects.
pub(super) fn migrations(jobs: &Value) -> Json {
    fn elements(value: &Value) -> &[Value] {
        match value {
            Value::Array(elements) => elements,
            _ => &[],
        }
    }
    let text =
        |value: &Value| String::from_utf8_lossy(value.bulk().unwrap_or_default()).into_owned();
    let object = |job: &Value| {
        let fields = elements(job)
            .as_chunks::<2>()
            .0
            .iter()
            .map(|[name, value]| match value {
                Value::Integer(number) => (text(name), Json::from(*number)),
                _ => (text(name), Json::from(text(value))),
            });
        Json::Object(fields.collect())
    };
    elements(jobs)
        .iter()
        .take(MIGRATIONS_MAX)
        .map(object)
        .collect()
}

/// The primaries that a Sentinel monitors.
pub(super) fn primaries(status: &Status) -> Json {
    let primaries = status.primaries.iter().map(|primary| {
        json!({
            "name": primary.name, "address": primary.address, "state": primary.state,
            "failover": primary.is_failing_over, "quorum": primary.quorum,
            "replicas": [primary.replicas_up, primary.replicas],
            "sentinels": [primary.sentinels_up, primary.sentinels],
        })
    });
    primaries.collect()
}

/// Keys with their requests per second.
pub(super) fn keys(keys: &[Hot]) -> Json {
    let keys = keys
        .iter()
        .map(|(key, rate)| json!({ "key": readable(key), "rate": rate }));
    keys.collect()
}

/// The hot hash tags that share a shard.
pub(super) fn tags(tags: &[(usize, Hot)]) -> Json {
    let row = |(shard, (tag, rate)): &(usize, Hot)| json!({ "shard": shard, "tag": readable(tag), "rate": rate });
    tags.iter().map(row).collect()
}

/// Bytes as text, cut if they are long. Control characters and bytes that are no UTF-8 become `\xNN`.
pub(super) fn readable(bytes: &[u8]) -> String {
    let mut text = String::new();
    let escape = |byte: &u8| format!("\\x{byte:02x}");
    for chunk in bytes[..bytes.len().min(WORD_BYTES_MAX)].utf8_chunks() {
        for one in chunk.valid().chars() {
            match one.is_control() {
                true => text.extend(one.to_string().as_bytes().iter().map(escape)),
                false => text.push(one),
            }
        }
        text.extend(chunk.invalid().iter().map(escape));
    }
    if bytes.len() > WORD_BYTES_MAX {
        text.push('…');
    }
    text
}

/// The slow log.
pub(super) fn slow_log(entries: &[SlowEntry]) -> Json {
    let entries = entries.iter().map(|entry| {
        let words = entry.args.iter();
        let words = words.map(|word| readable(word));
        json!({
            "at": entry.time_s, "us": entry.amount, "words": words.collect::<Vec<_>>(),
            "client": entry.peer, "name": String::from_utf8_lossy(&entry.name),
        })
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_any_bytes_are_shown_as_text() {
        assert_eq!(readable("user:<b>é".as_bytes()), "user:<b>é");
        assert_eq!(readable(b"a\n\xff\x00b"), "a\\x0a\\xff\\x00b");
        assert_eq!(readable(&[b'k'; 500]).chars().count(), WORD_BYTES_MAX + 1);
    }

    #[test]
    fn lines_of_clients_and_nodes_become_objects() {
        let shown = clients(b"id=3 addr=127.0.0.1:5000 name=<b>a</b> db=0 flags=N cmd=get\n");
        assert_eq!(shown["total"], 1);
        assert_eq!(shown["shown"][0]["name"], "<b>a</b>");
        assert_eq!(shown["shown"][0].get("flags"), None);
        let shown = nodes(
            b"aa 10.0.0.1:6379@16379,host myself,master - 0 0 1 connected 0-5460 [5461->-bb]\n",
        );
        assert_eq!(shown[0]["address"], "10.0.0.1:6379");
        assert_eq!(shown[0]["slots"], json!(["0-5460"]));
    }
}
