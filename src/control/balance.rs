//! Samples the load, and moves clients to the cores that `balance/rule.rs` lets serve.
//!
//! Programs of lower priority yield to this one. So niced work in the same scheduling group does not count (`base/niced.rs`), and other
//! programs cannot take the CPUs that the cgroup's weight reserves.
//!
//! While there is traffic, the control core compares the CPU time of all programs with that of this process, and asks cores to
//! pass clients on (`engine/clients/migration.rs`).

mod rule;

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::pool::Pending;
use slotwise_foundation::base::{control_group, niced, sys};
use slotwise_shard::ServerState;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::observe::{Path, PathTotals};

use super::context::Context;
use rule::{Load, Rule};

/// The sampling interval while the load changes. Kernel CPU times have 10 ms resolution.
const SAMPLE_MS: i64 = 200;
/// The same while nothing changes.
const SAMPLE_STEADY_MS: i64 = 500;
/// With fewer commands than this in that time, clients stay where they are, and nothing is sampled.
const COMMANDS_MIN: u64 = 400;
/// A core keeps clients beyond its share up to this part of the share: a difference that small is not worth a move.
const SURPLUS: usize = 4;
/// The niced threads are counted at most this often, because that reads a file of every process.
const NICED_COUNT_MS: i64 = 5000;
/// A kernel has no IRQ time accounting if its time for hardware interrupts is at most this fraction of its time for softirqs.
const IRQ_TIME_DIVISOR: u64 = 1000;

/// Read once, because finding the cgroup parses the mount table.
static RESERVED_CPUS: LazyLock<f64> = LazyLock::new(control_group::reserved_cpus);

/// A reading of the CPUs at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Sample {
    time_ms: i64,
    /// CPU time of this process, nanoseconds.
    own_ns: u64,
    /// CPU time of all programs, on the CPUs that this process may use.
    cpus: CpuTimes,
    /// The last count of the niced threads that yield to this process.
    yielding: Option<YieldingThreads>,
    /// The CPUs that this process gets however busy other programs are.
    reserved_cpus: f64,
    /// All requests, and those that have held several shards or waited for the journal.
    requests: u64,
    contending: u64,
    /// The time that commands have taken, in nanoseconds.
    command_ns: u64,
    /// How many reads from sockets there were.
    reads: u64,
}

/// The number of niced threads that yield to this process, and when they were counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct YieldingThreads {
    count: usize,
    counted_ms: i64,
}

/// CPU time of some CPUs, in the unit in which the kernel counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CpuTimes {
    /// The time that the CPU clocks of all processes count. Steal time is not included: it hits every CPU, so moving clients does not avoid it.
    busy: u64,
    /// The part of that which niced threads have spent outside the kernel.
    niced: u64,
    /// All time.
    total: u64,
}

/// How clients are spread over the cores.
#[derive(Debug)]
pub(super) struct Balance {
    /// The CPUs that the shards share with other programs; none if each shard has a CPU of its own.
    cpus: Vec<usize>,
    shards: usize,
    rule: Rule,
    /// When it was time to sample, and how many commands the server had run.
    last_time: (i64, u64),
    /// The last sample; none if there was no traffic.
    last: Option<Sample>,
    /// The sample that the sampler is taking.
    next: Option<Pending<Sample>>,
    /// The last sample has changed nothing.
    is_steady: bool,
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
            rule: Rule::new(shards, serving),
            last_time: (0, 0),
            last: None,
            next: None,
            is_steady: false,
            commands: 0,
        }
    }

    /// How many cores serve clients.
    pub(super) fn serving(&self) -> usize {
        self.rule.serving
    }

    /// Whether it is time to sample the CPUs: now and then, while there is traffic. `commands` counts those run so far.
    fn is_due(&mut self, now_ms: i64, commands: u64) -> bool {
        if std::mem::replace(&mut self.commands, commands) == commands {
            // What other processes use while this one is idle says nothing about competition.
            (self.last, self.is_steady) = (None, false);
        }
        let (last_ms, before) = self.last_time;
        let span = match self.is_steady {
            true => SAMPLE_STEADY_MS,
            false => SAMPLE_MS,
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

    /// Takes a sample into account. False if there is none to compare it with.
    fn take(&mut self, now: Sample) -> bool {
        let last = self.last.replace(now);
        let Some(load) = last.and_then(|last| now.load_since(&last, self.cpus.len() as f64)) else {
            self.rule.wants_fewer = false;
            return false;
        };
        let before = self.rule.serving;
        self.rule.update(load);
        log::debug!("{} cores serve clients: {load:.2?}", self.rule.serving);
        self.is_steady = self.rule.serving == before && !self.rule.wants_fewer;
        true
    }
}

impl Sample {
    /// Reads files, so it does not run on a core.
    fn read(cpus: &[usize], server: &ServerState, last: Option<Sample>) -> Self {
        let paths = PathTotals::of(&server.observatory).paths;
        let command_ticks = server
            .observatory
            .sum(|core| core.commands.used().map(|it| it.1.ticks.get()).sum());
        let mut sample = Sample {
            time_ms: steady_ms(),
            own_ns: sys::process_cpu_ns(),
            cpus: std::fs::read_to_string("/proc/stat")
                .map(|text| cpu_times(&text, cpus))
                .unwrap_or_default(),
            yielding: None,
            reserved_cpus: *RESERVED_CPUS,
            requests: paths.iter().sum(),
            contending: paths[Path::Exclusive as usize]
                + server.observatory.sum(|core| core.journal_waits.get()),
            command_ns: server.observatory.scale.ns(command_ticks),
            reads: server.observatory.sum(|core| core.reads.get()),
        };
        if let Some(last) = last {
            sample.update_yielding(&last, niced::yielding_threads);
        }
        sample
    }

    /// Takes over the last count of yielding threads while it is recent. Otherwise calls `count`, if there has been niced work.
    fn update_yielding(&mut self, last: &Sample, count: impl FnOnce() -> usize) {
        let is_recent =
            |yielding: &YieldingThreads| self.time_ms - yielding.counted_ms < NICED_COUNT_MS;
        self.yielding = last.yielding.filter(is_recent);
        if self.yielding.is_none() && self.cpus.niced > last.cpus.niced {
            self.yielding = Some(YieldingThreads {
                count: count(),
                counted_ms: self.time_ms,
            });
        }
    }

    /// The load since an earlier sample. `None` if the system does not count CPU time.
    fn load_since(&self, last: &Sample, cpus: f64) -> Option<Load> {
        let growth = |of: fn(&Sample) -> u64| of(self).saturating_sub(of(last)) as f64;
        let ratio = |part, whole| growth(part) / growth(whole).max(1.0);
        let used = ratio(|it| it.own_ns, |it| it.time_ms as u64) / 1e6;
        let busy = ratio(|sample| sample.cpus.busy, |sample| sample.cpus.total) * cpus;
        let niced = ratio(|sample| sample.cpus.niced, |sample| sample.cpus.total) * cpus;
        // Each thread that yields accounts for at most one CPU. The remaining niced work belongs to other scheduling groups.
        let yielding_threads = self.yielding.map_or(0, |yielding| yielding.count);
        let others = (busy - niced.min(yielding_threads as f64) - used).max(0.0);
        (self.cpus.total > last.cpus.total).then(|| Load {
            cpus,
            used,
            available: (cpus - others).max(self.reserved_cpus.min(cpus)),
            contending: ratio(|it| it.contending, |it| it.requests),
            requests_per_read: ratio(|it| it.requests, |it| it.reads),
            command_share: ratio(|it| it.command_ns, |it| it.own_ns),
        })
    }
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

/// The CPU time of these CPUs, from the text of `/proc/stat`.
fn cpu_times(text: &str, cpus: &[usize]) -> CpuTimes {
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
        let [user, nice, system, _idle, _iowait, irq, softirq, _steal] = fields;
        // A kernel without IRQ time accounting charges softirqs to the CPU clock of the thread that they interrupt. This process's clock
        // is subtracted from the busy time, so both have to include them. Such a kernel reports next to no time for hardware interrupts.
        let clocks_include_softirq = irq <= softirq / IRQ_TIME_DIVISOR;
        times.busy += user + nice + system + if clocks_include_softirq { softirq } else { 0 };
        times.niced += nice;
        times.total += fields.iter().sum::<u64>();
    }
    times
}

impl Balance {
    /// Samples the CPUs now and then, and moves clients where that serves them faster. To be called regularly.
    pub(super) fn balance_clients(&mut self, cx: &Context, now_ms: i64) {
        if cx.server.clients_wander.load(Relaxed) {
            move_all_clients(cx);
        }
        if !cx.config.move_clients {
            self.rule.serving = self.shards;
            return;
        }
        let commands = cx.server.observatory.sum(|core| core.processed.get());
        let sample = self.next.as_ref().and_then(Pending::take);
        let is_compared = sample.is_some_and(|sample| self.take(sample));
        if !self.cpus.is_empty() && self.is_due(now_ms, commands) {
            let (cpus, server) = (self.cpus.clone(), cx.server.clone());
            let last = self.last;
            self.next = Some(
                cx.sampler
                    .compute(move || Sample::read(&cpus, &server, last)),
            );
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
        for (from, to, count) in moves(&clients, self.serving()) {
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
        let times = cpu_times(text, &[0]);
        assert_eq!((times.busy, times.total), (16, 100));
        assert_eq!(cpu_times("", &[0]), CpuTimes::default());
    }

    #[test]
    fn softirq_time_is_busy_time_where_the_clocks_of_processes_include_it() {
        let busy = |irq: u64| cpu_times(&format!("cpu0 100 0 50 0 0 {irq} 2000 0\n"), &[0]).busy;
        assert_eq!([0, 2, 3, 400].map(busy), [2150, 2150, 150, 150]);
    }

    #[test]
    fn yielding_threads_are_counted_seldom_and_only_while_there_is_niced_work() {
        let mut last = Sample::default();
        let mut pass = |time_ms: i64, niced: u64, threads: usize| {
            let mut sample = Sample {
                time_ms,
                ..Sample::default()
            };
            sample.cpus.niced = niced;
            sample.update_yielding(&last, || threads);
            last = sample;
            sample.yielding.map(|yielding| yielding.count)
        };
        assert_eq!(pass(100, 0, 1), None);
        assert_eq!(pass(200, 10, 2), Some(2));
        assert_eq!(pass(199 + NICED_COUNT_MS, 20, 3), Some(2));
        assert_eq!(pass(200 + NICED_COUNT_MS, 30, 4), Some(4));
        assert_eq!(pass(200 + 2 * NICED_COUNT_MS, 30, 5), None);
    }

    #[test]
    fn a_load_on_the_same_machine_gathers_the_clients_and_its_end_spreads_them() {
        assert_eq!(Balance::new(vec![0, 1], 16, true).serving(), 2);
        assert_eq!(Balance::new(vec![0, 1], 16, false).serving(), 16);
        let mut balance = Balance::new(vec![0, 1], 2, true);
        let mut sample = Sample::default();
        let mut commands = 0;
        let mut pass = |balance: &mut Balance, more: u64, own_share: f64, idle_share: f64| {
            sample.time_ms += SAMPLE_STEADY_MS;
            commands += more;
            sample.reads += more;
            sample.own_ns += (own_share * SAMPLE_STEADY_MS as f64 * 1e6) as u64;
            sample.cpus.total += 100;
            sample.cpus.busy += ((1.0 - idle_share / 2.0) * 100.0) as u64;
            if balance.is_due(sample.time_ms, commands) {
                balance.take(sample);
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
        let mut sample = Sample::default();
        let mut pass = |reads: u64| {
            sample.time_ms += 1000;
            sample.own_ns += 1_200_000_000;
            sample.cpus.total += 200;
            sample.cpus.busy += 200; // others take 0.8 CPUs
            sample.reads += reads;
            sample.requests += if reads < 100_000 { 100 * reads } else { reads };
            balance.take(sample);
            balance.serving()
        };
        assert_eq!([10_000; 4].map(&mut pass), [2; 4]);
        assert_eq!([150_000; 2].map(&mut pass), [2, 1], "single requests");
        assert_eq!(pass(10_000), 2, "pipelines again");
    }

    #[test]
    fn a_light_load_gathers_the_clients_and_a_heavier_one_spreads_them() {
        let mut balance = Balance::new((0..8).collect(), 8, true);
        let mut sample = Sample::default();
        let mut pass = |percent: u64| {
            sample.time_ms += 1000;
            sample.own_ns += percent * 10_000_000;
            sample.cpus.total += 800;
            sample.cpus.busy += percent;
            balance.take(sample);
            balance.serving()
        };
        assert_eq!([40, 40, 40, 60].map(&mut pass), [8, 8, 1, 1]);
        assert_eq!([95, 700, 200, 200, 200].map(&mut pass), [8, 8, 8, 4, 4]);
    }

    #[test]
    fn a_pause_in_the_traffic_discards_the_sample() {
        let mut balance = Balance::new(vec![0, 1], 2, true);
        assert!(balance.is_due(1000, 50_000) && !balance.take(Sample::default()));
        assert!(!balance.is_due(1100, 50_000));
        assert!(balance.is_due(1200, 100_000) && balance.last.is_none());
    }

    /// The serving cores on 8 CPUs, when this process uses 2 for light requests and other programs use the rest.
    /// `nice` percent of all time is niced.
    fn serving_on_a_full_host(nice: u64, yielding_threads: usize, reserved_cpus: f64) -> usize {
        let mut balance = Balance::new((0..8).collect(), 16, true);
        balance.rule.serving = 2;
        for second in 0..2 {
            let (user, nice) = ((90 - nice) * second, nice * second);
            let line = |cpu| format!("cpu{cpu} {user} {nice} {} 0 0 0 0 0\n", 10 * second);
            let text: String = (0..8).map(line).collect();
            balance.take(Sample {
                time_ms: 1000 * second as i64,
                own_ns: 2_000_000_000 * second,
                cpus: cpu_times(&text, &balance.cpus),
                yielding: Some(YieldingThreads {
                    count: yielding_threads,
                    counted_ms: 0,
                }),
                reserved_cpus,
                ..Sample::default()
            });
        }
        balance.serving()
    }

    #[test]
    fn niced_programs_compete_unless_they_yield_to_the_server() {
        assert_eq!(serving_on_a_full_host(0, 8, 0.0), 2);
        assert_eq!(serving_on_a_full_host(25, 8, 0.0), 4);
        assert_eq!(serving_on_a_full_host(75, 8, 0.0), 8);
        assert_eq!(serving_on_a_full_host(75, 2, 0.0), 4);
        assert_eq!(serving_on_a_full_host(90, 0, 0.0), 2);
    }

    #[test]
    fn other_programs_cannot_take_the_cpus_that_the_cgroup_reserves() {
        let serving = [1.0, 6.0, 100.0].map(|cpus| serving_on_a_full_host(0, 0, cpus));
        assert_eq!(serving, [2, 6, 8]);
    }
}
