//! Decides how many cores serve clients. The rule uses only shares of CPUs and of requests, so it holds on hosts of any speed.
//!
//! Requests are cheaper on fewer cores: each handles more of them per wakeup, and borrows the parked shards of the others. So another
//! core serves only if the present ones are busy and a CPU is free for it. The more the requests contend, the stricter both conditions
//! are, because spreading then adds waiting as well as capacity. A core whose capacity is not needed at all serves only if it has a
//! CPU nearly to itself: two cores that take turns on one CPU only make requests dearer.

/// What a core has to lack of a CPU to stop serving, and what it may lack to begin: without contention, and with it.
const LACK_TO_STOP: [f64; 2] = [0.6, 0.2];
const LACK_TO_BEGIN: [f64; 2] = [0.45, 0.1];
/// The same two limits for a core whose capacity is not needed, because the other serving cores could do all the work.
const SPARE_LACK_TO_STOP: f64 = 0.2;
const SPARE_LACK_TO_BEGIN: f64 = 0.1;
/// Clients spread when the process uses this much of a CPU for each serving core, and gather if fewer cores would each use at most that.
const USE_TO_SPREAD: [f64; 2] = [0.7, 0.9];
const USE_TO_GATHER: [f64; 2] = [0.55, 0.75];
/// From this much on, the demand is unknown, and the clients spread to all free CPUs.
const USE_SATURATED: f64 = 0.94;
/// From this share of contending requests on, the second of each of these values applies.
const CONTENDED_SHARE: f64 = 0.2;
/// Requests are heavy if a socket read brings this many, or if commands take this share of the CPU time. Most of their work then goes to
/// the cores that own the shards, wherever the clients are.
const HEAVY_REQUESTS_PER_READ: f64 = 24.0;
const HEAVY_COMMAND_SHARE: f64 = 0.6;
/// The error of a sample grows with what other programs use. This share of it widens the gap between beginning and stopping.
const NOISE: f64 = 0.04;
/// Clients that have gathered for lack of CPUs spread only with this much more of a free CPU, or after this many samples.
const RETRY_MARGIN: f64 = 0.15;
const RETRY_SAMPLES: u32 = 120;

/// The load during one sample.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// The CPUs that the process may use, those that it has used, and those that other programs leave to it.
    pub cpus: f64,
    pub used: f64,
    pub available: f64,
    /// The share of requests that hold several shards at once, or wait for the same fsync.
    pub contending: f64,
    pub requests_per_read: f64,
    /// The share of the process's CPU time that commands have taken.
    pub command_share: f64,
}

/// Clients have gathered for lack of CPUs. A load generator slows down with the server, so the CPUs that are then free only seem to be.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    /// The cores for which there was room in the first sample afterwards, but no more than have been too many.
    room: f64,
    samples: u32,
}

/// See the module documentation.
#[derive(Debug)]
pub(super) struct Rule {
    shards: usize,
    /// The number of cores that serve clients: the first ones.
    pub serving: usize,
    /// The last sample asked for fewer cores. Clients gather only if the next one confirms that.
    pub wants_fewer: bool,
    shortage: Option<Shortage>,
}

impl Rule {
    pub fn new(shards: usize, serving: usize) -> Self {
        Rule {
            shards,
            serving,
            wants_fewer: false,
            shortage: None,
        }
    }

    /// Takes a sample into account.
    pub fn update(&mut self, load: Load) {
        let contention = (load.contending / CONTENDED_SHARE).min(1.0);
        let limit = |[free, contended]: [f64; 2]| free + (contended - free) * contention;
        let is_heavy = load.requests_per_read >= HEAVY_REQUESTS_PER_READ
            || load.command_share >= HEAVY_COMMAND_SHARE;
        let available = if is_heavy {
            limit([load.cpus, load.available])
        } else {
            load.available
        };
        let cores = |room: f64| (room as usize).clamp(1, self.shards);
        let needed = cores((load.used / limit(USE_TO_GATHER)).ceil());
        let saturates = |cores: usize| load.used >= USE_SATURATED * cores as f64;
        let most = cores(available + limit(LACK_TO_STOP));
        let worthwhile = match saturates(self.serving - 1) {
            true => most,
            false => cores(available + SPARE_LACK_TO_STOP),
        };
        let (others, noise) = (load.cpus - available, NOISE * (load.cpus - available));
        let room = available + limit(LACK_TO_BEGIN) - noise;

        self.shortage.take_if(|it| {
            if it.samples == 0 {
                it.room = it.room.min(room);
            }
            it.samples += 1;
            it.samples > RETRY_SAMPLES
                || room > it.room + RETRY_MARGIN + noise
                || others < RETRY_MARGIN / 2.0
        });
        let is_confirmed = std::mem::take(&mut self.wants_fewer);
        if worthwhile.min(needed) >= self.serving {
            if self.shortage.is_none() && load.used >= limit(USE_TO_SPREAD) * self.serving as f64 {
                let wanted = match saturates(self.serving) {
                    true => cores(room),
                    false => cores(available + SPARE_LACK_TO_BEGIN - noise).min(needed),
                };
                self.serving = wanted.max(self.serving);
            }
        } else if is_confirmed {
            self.shortage = (most < self.serving).then_some(Shortage {
                room: self.serving as f64 + 1.0,
                samples: 0,
            });
            self.serving = worthwhile.min(needed);
        } else {
            self.wants_fewer = true;
        }
    }
}

#[cfg(test)]
mod tests;
