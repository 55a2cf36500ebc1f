//! Decides how many cores serve clients, and which clients move.
//!
//! Light requests are cheaper on fewer cores: each core handles more of them per wakeup, and borrows the parked shards of the others.
//! So clients gather if fewer cores would still be half idle, or if other programs, such as a load generator, take part of the CPUs.
//! The latter does not apply to pipelines and slow commands, whose work is sent to the owning core anyway. Time that exclusive transactions spend waiting for each other counts as one more program,
//! because a single core runs them without waiting.
//!
//! Programs of lower priority yield to this one. So niced work does not count, and other programs cannot take the CPUs that the
//! cgroup's weight reserves.
//!
//! While there is traffic, the control core compares the CPU time of all programs with that of this process, and asks cores to
//! pass clients on (`engine/clients/migration.rs`).

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::steady_ms;
use crate::base::pool::Pending;
use crate::base::{control_group, sys};
use crate::mesh::message::CoreMessage;

use super::context::Context;

/// How long a look at the CPUs takes while the load changes. The kernel counts in steps of 10 ms.
const LOOK_MS: i64 = 200;
/// The same while nothing changes.
const LOOK_STEADY_MS: i64 = 500;
/// With fewer commands than this in that time, clients stay where they are, and nothing is looked at.
const COMMANDS_MIN: u64 = 400;
/// CPU time that is lost when a step over several shards waits for those of another core: both cores sleep and wake, and the data
/// move to the other CPU's caches.
const WAIT_NS: f64 = 50_000.0;
/// Requests are light if the process uses less CPU time than this for each read from a socket.
const LIGHT_NS: u64 = 30_000;
/// A core serves clients as long as it lacks less than this part of a CPU.
const LACK_MAX: f64 = 0.6;
/// A core begins to serve clients when it lacks at most this part of a CPU.
const LACK_TO_BEGIN: f64 = 0.45;
/// It does so only when the process uses this much of a CPU for each core that serves clients now: fewer cores disturb each other
/// less.
const NEED_MIN: f64 = 0.7;
/// Clients gather on fewer cores if each of these would then use at most this much of a CPU.
const NEED_TO_GATHER: f64 = 0.55;
/// A core keeps clients beyond its share up to this part of the share: a difference that small is not worth a move.
const SURPLUS: usize = 4;

/// Read once, because finding the cgroup parses the mount table.
static RESERVED_CPUS: LazyLock<f64> = LazyLock::new(control_group::reserved_cpus);

/// A reading of the CPUs at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Look {
    time_ms: i64,
    /// CPU time of this process, nanoseconds.
    own_ns: u64,
    /// CPU time of all programs, on the CPUs that this process may use.
    cpus: CpuTimes,
    /// The CPUs that this process gets however busy other programs are.
    reserved_cpus: f64,
    /// How many steps over several shards have waited for them.
    waits: u64,
    /// How many reads from sockets there were.
    reads: u64,
}

/// CPU time of some CPUs, in the unit in which the kernel counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CpuTimes {
    /// Work of any process, unless it has a lower priority. Steal time is not included: it hits every CPU, so moving clients does not avoid it.
    busy: u64,
    /// All time.
    total: u64,
}

/// How clients are spread over the cores.
#[derive(Debug)]
pub(super) struct Balance {
    /// The CPUs that the shards share with other programs; none if each shard has a CPU of its own.
    cpus: Vec<usize>,
    shards: usize,
    /// The number of cores that serve clients: the first ones.
    serving: usize,
    /// When it was time to look, and how many commands the server had run.
    last_time: (i64, u64),
    /// The last look; none if there was no traffic.
    last: Option<Look>,
    /// The look that the sampler is taking.
    next: Option<Pending<Look>>,
    /// The last look has changed nothing.
    is_steady: bool,
    /// The last look has found that fewer cores should serve. Clients move only if the next one confirms that.
    was_crowded: bool,
    /// The number of commands at the last call of `is_due`.
    commands: u64,
}

impl Balance {
    /// As many cores as there are CPUs serve clients at first, and all of them if clients never move. Without `cpus` each core has
    /// a CPU of its own.
    pub(super) fn new(cpus: Vec<usize>, shards: usize, moves: bool) -> Self {
        let serving = match cpus.len() {
            count if moves && count > 0 => count.min(shards),
            _ => shards,
        };
        Balance {
            cpus: if shards > 1 { cpus } else { Vec::new() },
            shards,
            serving,
            last_time: (0, 0),
            last: None,
            next: None,
            is_steady: false,
            was_crowded: false,
            commands: 0,
        }
    }

    /// How many cores serve clients.
    pub(super) fn serving(&self) -> usize {
        self.serving
    }

    /// Whether it is time to look at the CPUs: now and then, while there is traffic. `commands` counts those run so far.
    fn is_due(&mut self, now_ms: i64, commands: u64) -> bool {
        if std::mem::replace(&mut self.commands, commands) == commands {
            // What other processes use while this one is idle says nothing about competition.
            (self.last, self.is_steady) = (None, false);
        }
        let (last_ms, before) = self.last_time;
        let span = match self.is_steady {
            true => LOOK_STEADY_MS,
            false => LOOK_MS,
        };
        if now_ms - last_ms < span {
            return false;
        }
        self.last_time = (now_ms, commands);
        let is_busy = commands.saturating_sub(before) >= COMMANDS_MIN;
        if !is_busy {
            self.last = None;
            self.is_steady = false;
        }
        is_busy
    }

    /// Takes a look into account. False if there is none to compare it with.
    fn take(&mut self, now: Look) -> bool {
        let was_crowded = std::mem::take(&mut self.was_crowded);
        let Some(last) = self.last.replace(now) else {
            return false;
        };
        let span_ns = (now.time_ms - last.time_ms) as f64 * 1e6;
        let total = now.cpus.total.saturating_sub(last.cpus.total);
        if total == 0 {
            return false; // a system that does not count it
        }
        let count = self.cpus.len() as f64;
        let busy = now.cpus.busy.saturating_sub(last.cpus.busy) as f64 / total as f64 * count;
        let own_ns = now.own_ns.saturating_sub(last.own_ns);
        let own = own_ns as f64 / span_ns;
        let is_light = own_ns < now.reads.saturating_sub(last.reads) * LIGHT_NS;
        let others = if is_light { (busy - own).max(0.0) } else { 0.0 };
        let lost = now.waits.saturating_sub(last.waits) as f64 * WAIT_NS / span_ns;
        let left = (count - others).max(now.reserved_cpus.min(count)) - lost;
        let (before, enough) = (
            self.serving,
            (own / NEED_TO_GATHER).ceil().max(1.0) as usize,
        );
        let mut wanted = serving(before, self.shards, left);
        if enough < before {
            wanted = wanted.min(enough);
        }
        self.was_crowded = wanted < before;
        let moves = match self.was_crowded {
            true => was_crowded,
            false => own >= NEED_MIN * before as f64,
        };
        if moves {
            self.serving = wanted;
        }
        self.is_steady = self.serving == before && !self.was_crowded;
        true
    }
}

/// The number of cores that should serve clients: `now` do, and other programs leave `left` CPUs to this process.
fn serving(now: usize, shards: usize, left: f64) -> usize {
    let cores = |lack: f64| ((left + lack).floor().max(1.0) as usize).min(shards);
    now.clamp(cores(LACK_TO_BEGIN), cores(LACK_MAX))
}

/// Which clients move, if the first `serving` cores are to have them all: from which core, to which, and how many.
fn moves(clients: &[usize], serving: usize) -> Vec<(usize, usize, usize)> {
    let share = clients.iter().sum::<usize>().div_ceil(serving);
    let mut room: Vec<(usize, usize)> = clients[..serving]
        .iter()
        .enumerate()
        .filter(|(_, have)| **have < share)
        .map(|(core, have)| (core, share - have))
        .collect();
    let mut moves = Vec::new();
    for (core, &have) in clients.iter().enumerate() {
        let mut surplus = match core < serving {
            true if have <= share + share / SURPLUS => 0,
            true => have - share,
            false => have,
        };
        while surplus > 0
            && let Some((to, free)) = room.last_mut()
        {
            let count = surplus.min(*free);
            moves.push((core, *to, count));
            surplus -= count;
            *free -= count;
            if *free == 0 {
                room.pop();
            }
        }
    }
    moves
}

/// The CPU time of these CPUs, from the text of `/proc/stat`. Niced work is busy time only if this process `is_niced` too.
fn cpu_times(text: &str, cpus: &[usize], is_niced: bool) -> CpuTimes {
    let mut times = CpuTimes::default();
    for line in text.lines() {
        let mut words = line.split_ascii_whitespace();
        let name = words.next().and_then(|word| word.strip_prefix("cpu"));
        let Some(cpu) = name.and_then(|number| number.parse::<usize>().ok()) else {
            continue;
        };
        if !cpus.contains(&cpu) {
            continue;
        }
        // user nice system idle iowait irq softirq steal
        let mut fields = [0; 8];
        for (field, word) in fields.iter_mut().zip(words) {
            *field = word.parse::<u64>().unwrap_or(0);
        }
        let [user, nice, system, ..] = fields;
        times.busy += user + system + if is_niced { nice } else { 0 };
        times.total += fields.iter().sum::<u64>();
    }
    times
}

impl Balance {
    /// Looks at the CPUs now and then, and moves clients where that serves them faster. To be called regularly.
    pub(super) fn balance_clients(&mut self, cx: &Context, now_ms: i64) {
        if cx.observatory.clients_wander.load(Relaxed) {
            move_all_clients(cx);
        }
        if !cx.config.move_clients {
            self.serving = self.shards;
            return;
        }
        let commands = cx.observatory.sum(|core| core.processed.get());
        let look = self.next.as_ref().and_then(Pending::take);
        let is_compared = look.is_some_and(|look| self.take(look));
        if !self.cpus.is_empty() && self.is_due(now_ms, commands) {
            let (cpus, observatory) = (self.cpus.clone(), cx.observatory.clone());
            self.next = Some(cx.sampler.compute(move || {
                Look {
                    time_ms: steady_ms(),
                    own_ns: sys::process_cpu_ns(),
                    cpus: std::fs::read_to_string("/proc/stat")
                        .map(|text| cpu_times(&text, &cpus, sys::is_niced()))
                        .unwrap_or_default(),
                    reserved_cpus: *RESERVED_CPUS,
                    waits: observatory.sum(|core| core.waits.get()),
                    reads: observatory.sum(|core| core.reads.get()),
                }
            }));
        }
        if !is_compared {
            return;
        }
        let clients: Vec<usize> = cx
            .links
            .shard_cores()
            .iter()
            .map(|core| core.connections.load(Relaxed))
            .collect();
        for (from, to, count) in moves(&clients, self.serving) {
            move_clients(cx, from, to, count);
        }
    }
}

fn move_clients(cx: &Context, from: usize, to: usize, count: usize) {
    let link = cx.links.core(from);
    let (to, count) = (to as u16, count.min(u32::MAX as usize) as u32);
    link.mail(CoreMessage::MoveClients { to, count });
    link.wake_by_event();
}

/// Moves every client to the next core.
fn move_all_clients(cx: &Context) {
    let shards = cx.links.shards();
    for core in 0..shards {
        move_clients(cx, core, (core + 1) % shards, usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_served_by_as_many_cores_as_there_are_cpus_left() {
        assert_eq!(serving(2, 2, 2.0), 2);
        assert_eq!(serving(2, 2, 1.0), 1, "a load generator takes a CPU");
        assert_eq!(serving(1, 2, 1.0), 1);
        assert_eq!(serving(1, 2, 1.9), 2, "it has ended");
        assert_eq!((serving(2, 2, 1.5), serving(1, 2, 1.5)), (2, 1), "stays");
        assert_eq!(serving(16, 16, 2.0), 2, "more shards than CPUs");
        assert_eq!(serving(4, 4, -0.3), 1);
    }

    #[test]
    fn clients_move_to_the_cores_that_serve_until_all_have_a_like_share() {
        assert_eq!(moves(&[25, 25], 1), [(1, 0, 25)]);
        assert_eq!(moves(&[50, 0], 2), [(0, 1, 25)]);
        assert_eq!(moves(&[26, 24], 2), []);
        assert_eq!(moves(&[1, 0], 2), []);
        for clients in [[9, 0, 31, 4], [0, 0, 0, 100], [7, 7, 7, 7], [0, 1, 0, 1]] {
            for serving in 1..=4 {
                let mut after = clients;
                for (from, to, count) in moves(&clients, serving) {
                    after[from] -= count;
                    after[to] += count;
                }
                let share = clients.iter().sum::<usize>().div_ceil(serving);
                assert_eq!(after[serving..].iter().sum::<usize>(), 0);
                assert!(
                    after[..serving]
                        .iter()
                        .all(|have| *have <= share + share / SURPLUS)
                );
                assert_eq!(moves(&after, serving), [], "{clients:?} {serving}");
            }
        }
    }

    #[test]
    fn only_the_cpus_of_the_server_count() {
        let text = "cpu  9 9 9 9 9 9 9 9 0 0\ncpu0 10 1 5 70 3 4 6 1 0 0\ncpu1 1 1 1 1 1 1 1 1 0 0\nintr 5\n";
        let times = cpu_times(text, &[0], true);
        assert_eq!((times.busy, times.total), (16, 100));
        assert_eq!(cpu_times("", &[0], true), CpuTimes::default());
    }

    #[test]
    fn a_load_on_the_same_machine_gathers_the_clients_and_its_end_spreads_them() {
        assert_eq!(Balance::new(vec![0, 1], 16, true).serving(), 2);
        assert_eq!(Balance::new(vec![0, 1], 16, false).serving(), 16);
        let mut balance = Balance::new(vec![0, 1], 2, true);
        let mut look = Look::default();
        let mut commands = 0;
        let mut pass = |balance: &mut Balance, more: u64, own_share: f64, idle_share: f64| {
            look.time_ms += LOOK_STEADY_MS;
            commands += more;
            look.reads += more;
            look.own_ns += (own_share * LOOK_STEADY_MS as f64 * 1e6) as u64;
            look.cpus.total += 100;
            look.cpus.busy += ((1.0 - idle_share / 2.0) * 100.0) as u64;
            if balance.is_due(look.time_ms, commands) {
                balance.take(look);
            }
            balance.serving()
        };
        assert_eq!(
            pass(&mut balance, 50_000, 1.2, 0.0),
            2,
            "there is nothing to compare"
        );
        assert_eq!(pass(&mut balance, 50_000, 1.2, 0.0), 2, "a single burst");
        assert_eq!(
            pass(&mut balance, 50_000, 1.2, 0.0),
            1,
            "others take 0.8 CPUs"
        );
        assert_eq!(pass(&mut balance, 50_000, 1.0, 0.0), 1);
        assert_eq!(pass(&mut balance, 10, 0.0, 2.0), 1, "nothing happens");
        assert_eq!(pass(&mut balance, 50_000, 1.0, 1.0), 1);
        assert_eq!(
            pass(&mut balance, 50_000, 0.5, 1.5),
            1,
            "one core is enough"
        );
        assert_eq!(pass(&mut balance, 50_000, 1.0, 1.0), 2);
    }

    #[test]
    fn pipelines_stay_on_all_cores_beside_another_program() {
        let mut balance = Balance::new(vec![0, 1], 2, true);
        let mut look = Look::default();
        let mut pass = |reads: u64| {
            look.time_ms += 1000;
            look.own_ns += 1_200_000_000;
            look.cpus.total += 200;
            look.cpus.busy += 200; // others take 0.8 CPUs
            look.reads += reads;
            balance.take(look);
            balance.serving()
        };
        assert_eq!([10_000; 4].map(&mut pass), [2; 4]);
        assert_eq!([150_000; 2].map(&mut pass), [2, 1], "single requests");
        assert_eq!(pass(10_000), 2, "pipelines again");
    }

    #[test]
    fn a_light_load_gathers_the_clients_and_a_heavier_one_spreads_them() {
        let mut balance = Balance::new((0..8).collect(), 8, true);
        let mut look = Look::default();
        let mut pass = |percent: u64| {
            look.time_ms += 1000;
            look.own_ns += percent * 10_000_000;
            look.cpus.total += 800;
            look.cpus.busy += percent;
            balance.take(look);
            balance.serving()
        };
        assert_eq!([40, 40, 40, 60].map(&mut pass), [8, 8, 1, 1]);
        assert_eq!([95, 700, 200, 200, 200].map(&mut pass), [8, 8, 8, 4, 4]);
    }

    #[test]
    fn a_pause_in_the_traffic_discards_the_sample() {
        let mut balance = Balance::new(vec![0, 1], 2, true);
        assert!(balance.is_due(1000, 50_000) && !balance.take(Look::default()));
        assert!(!balance.is_due(1100, 50_000));
        assert!(balance.is_due(1200, 100_000) && balance.last.is_none());
    }

    #[test]
    fn steps_that_wait_for_those_of_another_core_gather_the_clients() {
        let mut balance = Balance::new(vec![0, 1], 16, true);
        let mut look = Look::default();
        let mut pass = |balance: &mut Balance, waits: u64| {
            look.time_ms += 1000;
            look.own_ns += 1_400_000_000;
            look.cpus.total += 200;
            look.cpus.busy += 190; // others take 0.5 CPUs
            look.waits += waits;
            look.reads += 100_000;
            balance.take(look);
            balance.serving()
        };
        pass(&mut balance, 0);
        assert_eq!(pass(&mut balance, 500), 2, "now and then one waits");
        assert_eq!([9000, 9000].map(|waits| pass(&mut balance, waits)), [2, 1]);
        assert_eq!(
            pass(&mut balance, 0),
            1,
            "a single core has no reason to wait"
        );
    }

    /// The serving cores on 8 CPUs, when this process uses 2 for light requests and other programs use the rest.
    /// `nice` percent of all time is niced.
    fn serving_on_a_full_host(nice: u64, is_niced: bool, reserved_cpus: f64) -> usize {
        let mut balance = Balance::new((0..8).collect(), 16, true);
        balance.serving = 2;
        for second in 0..2 {
            let (user, nice) = ((90 - nice) * second, nice * second);
            let line = |cpu| format!("cpu{cpu} {user} {nice} {} 0 0 0 0 0\n", 10 * second);
            let text: String = (0..8).map(line).collect();
            balance.take(Look {
                time_ms: 1000 * second as i64,
                own_ns: 2_000_000_000 * second,
                cpus: cpu_times(&text, &balance.cpus, is_niced),
                reserved_cpus,
                waits: 0,
                reads: 300_000 * second,
            });
        }
        balance.serving()
    }

    #[test]
    fn niced_programs_compete_only_with_a_niced_server() {
        assert_eq!(serving_on_a_full_host(0, false, 0.0), 2);
        assert_eq!(serving_on_a_full_host(25, false, 0.0), 4);
        assert_eq!(serving_on_a_full_host(75, false, 0.0), 8);
        assert_eq!(serving_on_a_full_host(90, true, 0.0), 2);
    }

    #[test]
    fn other_programs_cannot_take_the_cpus_that_the_cgroup_reserves() {
        let serving = [1.0, 6.0, 100.0].map(|cpus| serving_on_a_full_host(0, false, cpus));
        assert_eq!(serving, [2, 6, 8]);
    }
}
