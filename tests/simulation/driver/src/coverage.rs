//! Counts what a run has exercised, so that a set of seeds cannot pass by reaching nothing.

use kernel::{SECOND, with};

use crate::executor::now;
use crate::faults::FAULTS;
use crate::group;
use crate::world::World;

/// Events, each with a text that identifies its log line.
const EVENTS: &[(&str, &str)] = &[
    ("rounds that must not lose writes", "must not lose writes"),
    ("rounds that may lose writes", "may lose writes"),
    ("checks of availability", "served during the fault"),
    ("full syncs", "Full resync from master"),
    ("partial syncs", "Successful partial resynchronization"),
    ("interruptions of redis-cli", " was interrupted"),
    ("slots that fix has reassigned", "as the slot owner"),
    ("migrations of a hot key", "was hot during its MIGRATE"),
    ("elections won", "election won"),
    ("lossless promotions", "Promoted to primary"),
    (
        "removals from an in-sync set",
        "removing it from the in-sync set",
    ),
    (
        "groups without an in-sync copy",
        "no in-sync copy is left on",
    ),
    ("halves of completed atomic migrations", " completed"),
    ("loads of a snapshot", "DB loaded from disk"),
    ("loads of an AOF", "DB loaded from append only file"),
    (
        "switches to the slow-disk writer",
        "until the disk is fast again",
    ),
];

const VERBS: &str =
    "create check info fix reshard rebalance add-node del-node call set-timeout import backup";

/// Prints one count and its name per line.
pub fn print(world: &World) {
    let count =
        |text: &str| with(|kernel| kernel.log.iter().filter(|it| it.2.contains(text)).count());
    let is_group = world.setup.is_group;
    for (event, text) in if is_group { group::EVENTS } else { EVENTS } {
        println!("{} {event}", count(text));
    }
    for verb in VERBS.split(' ').filter(|_| !is_group) {
        println!(
            "{} redis-cli --cluster {verb}",
            count(&format!("{verb} has succeeded"))
        );
    }
    for (fault, _) in FAULTS
        .iter()
        .filter(|it| !is_group || it.0.suits(&world.setup))
    {
        println!(
            "{} faults: {fault:?}",
            count(&format!("fault {fault:?} begins"))
        );
    }
    let history = world.history.borrow();
    println!(
        "{} acknowledged operations",
        history.iter().filter(|it| it.is_acknowledged()).count()
    );
    println!("{} virtual seconds", now() / SECOND);
}
