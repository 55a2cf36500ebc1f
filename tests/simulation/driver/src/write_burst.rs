//! A burst of large writes that exceeds the output buffer limit of the replicas, in the lossless mode.

use kernel::random::Random;
use kernel::{MS, SECOND, with};

use crate::connection::{Connection, Reply};
use crate::executor::{Task, join, now};
use crate::faults::Fault;
use crate::workload::TAGS;
use crate::world::{World, note};

/// The servers' `client-output-buffer-limit` for replicas. A larger backlog raises it.
pub const OUTPUT_LIMIT_BYTES: usize = 64 << 10;
const LARGE_BACKLOG_BYTES: usize = 1 << 20;

/// Makes several clients write to `primary` at the same time, with keys that have this hash tag.
///
/// If no other fault of the round can harm a member, each acknowledged write must be on all members of the group.
pub async fn strike(world: &World, primary: usize, tag: usize, random: &mut Random) {
    let limit_bytes = match world.setup.arguments.contains("--repl-backlog-size 1mb") {
        true => LARGE_BACKLOG_BYTES,
        false => OUTPUT_LIMIT_BYTES,
    };
    let total_bytes = 4 * (limit_bytes + with(|kernel| kernel.network.window));
    let writers = random.pick(&[4, 8, 24]);
    let value = "x".repeat(total_bytes / writers);
    let keys: Vec<String> = (0..writers)
        .map(|writer| format!("{{{}}}burst{writer}", TAGS[tag].0))
        .collect();
    let is_healthy = (world.faults.borrow().iter())
        .all(|fault| matches!(fault, Fault::WriteBurst | Fault::ClockJump));
    let first_line = with(|kernel| kernel.log.len());
    let write = async |key: &String| {
        let request = format!("SET {key} {value}");
        let deadline = now() + 20 * SECOND;
        let reply = Connection::open(primary).call(&request, deadline).await;
        if !is_healthy {
            return;
        }
        // A dropped replica may have completed a full sync by the time that it is asked for the key.
        let has_removed_replica = with(|kernel| {
            let mut lines = kernel.log[first_line..].iter();
            lines.any(|(_, _, text)| text.contains("removing it from the in-sync set"))
        });
        if has_removed_replica {
            world.fail("a burst of writes has cost a healthy replica its place in the in-sync set");
        }
        if reply != Some(Reply::Text("OK".to_owned())) {
            world.fail(&format!("a write of a burst ends as {reply:?}"));
        }
        for host in world.setup.group_of(primary) {
            require_copy(world, host, key, value.len()).await;
        }
    };
    join(
        keys.iter()
            .map(|key| Box::pin(write(key)) as Task)
            .collect(),
    )
    .await;
    if is_healthy {
        note("every member has every write of the burst".into());
    }
    // The keys would slow down the full syncs of later faults.
    let request = format!("DEL {}", keys.join(" "));
    let deadline = now() + 500 * MS;
    Connection::open(primary).call(&request, deadline).await;
}

/// Fails the run unless this member has the value of an acknowledged write.
async fn require_copy(world: &World, host: usize, key: &str, length: usize) {
    let mut connection = Connection::open(host);
    let deadline = now() + 5 * SECOND;
    connection.call("READONLY", deadline).await;
    let reply = connection.call(&format!("STRLEN {key}"), deadline).await;
    if reply != Some(Reply::Integer(length as i64)) {
        world.fail(&format!(
            "the healthy node {host} lacks the acknowledged write of {key}: STRLEN returns {reply:?}"
        ));
    }
}
