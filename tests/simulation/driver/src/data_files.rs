//! Faults in which a whole group crashes, and one node returns with files that lack acknowledged writes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use kernel::random::Random;
use kernel::{MS, with};

use crate::executor::sleep;
use crate::faults::{exclusively, has_synced_lately};
use crate::machine::{Machine, files};
use crate::operator::insist;
use crate::world::{World, note};

/// The node's AOF is corrupt, and the operator runs `slotwise-dump check --fix`.
pub async fn repair(world: &World, host: usize, random: &mut Random) {
    change_during_outage(world, host, |machine| {
        let directory = machine.path("data/appendonlydir");
        let mut logs = files(&directory);
        logs.retain(|path| path.extension().is_some_and(|it| it == "aof"));
        let Some(log) = logs.iter().max_by_key(|it| it.metadata().unwrap().len()) else {
            return;
        };
        let mut bytes = fs::read(log).unwrap();
        let lengths: Vec<_> = (0..bytes.len()).filter(|&it| bytes[it] == b'$').collect();
        if lengths.is_empty() {
            return; // the group has no slot that clients use
        }
        bytes[random.pick(&lengths)] = b'?';
        fs::write(log, bytes).unwrap();
        let output = Command::new("./slotwise-dump")
            .arg("check")
            .arg(directory)
            .args(["--fix", "--yes"])
            .output();
        if !output.as_ref().is_ok_and(|it| it.status.success()) {
            world.fail(&format!(
                "slotwise-dump, which must be beside the server, cannot repair the AOF: {output:?}"
            ));
        }
        // Their names contain the real time.
        machine.delete_files(|path| path.contains(".before-fix-"));
    })
    .await;
}

/// The node gets back an earlier snapshot, an earlier AOF, or an earlier state of its whole directory.
pub async fn restore(world: &World, host: usize, random: &mut Random) {
    insist(world, host, "SAVE").await;
    // The rollback of a whole directory is only noticed while another member is reachable.
    let choices = if world.faults.borrow().len() == 1 {
        3
    } else {
        2
    };
    let restored = ["data/dump.rdb", "data/appendonlydir", "data"][random.index(choices)];
    note(format!("a backup of {restored} is taken on node {host}"));
    let machine = world.machine(host);
    let backup: Vec<_> = files(&machine.path("data"))
        .into_iter()
        .filter(|path| path.starts_with(machine.path(restored)))
        .map(|path| (fs::read(&path).unwrap(), path))
        .collect();
    change_during_outage(world, host, |machine| {
        machine.delete_files(|path| !path.contains("nodes.conf"));
        for (bytes, path) in backup {
            fs::write(path, bytes).unwrap();
        }
    })
    .await;
}

async fn change_during_outage(world: &World, host: usize, change: impl FnOnce(&Machine)) {
    // Clients write meanwhile, and the AOFs of recent full syncs come to count as complete.
    sleep(1200 * MS..1500 * MS).await;
    let (group, machine) = (world.setup.group_of(host), world.machine(host));
    exclusively(world, group.clone(), async {
        for member in group.clone().map(|it| world.machine(it)) {
            member.kill();
            if has_synced_lately(world, member.host) {
                member.has_lost_data.set(true);
            }
        }
        machine.has_lost_data.set(true);
        change(machine);
        files(&machine.path("data"))
            .into_iter()
            .for_each(|path| sync(host, path));
        sleep(0..500 * MS).await;
        group.for_each(|it| world.start(it));
    })
    .await;
}

/// Makes a file durable, and removes the real time from it.
fn sync(host: usize, path: PathBuf) {
    let file = fs::File::open(path).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let metadata = file.metadata().unwrap();
    with(|kernel| {
        kernel.hosts[host]
            .disk
            .synced
            .insert(metadata.ino(), metadata.len())
    });
}
