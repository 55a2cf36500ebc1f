//! What all cores share of scripting: cached scripts, function libraries, and the scripts that are running too long.
//!
//! Cores keep what they have compiled. A number that rises with every flush tells them when to drop it, so a reply to
//! SCRIPT LOAD or SCRIPT FLUSH is true on every core at once. The lock is taken when a core meets a script for the
//! first time, never for one that it knows.
//!
//! Of the scripts that only EVAL has added, the 500 most recently used are kept (Redis 7.4). An evicted script is marked, and
//! each core drops its compiled copy when it sees that the count of evictions has changed.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use super::json::SharedSettings;
use super::stateful::StatefulFunctions;
use slotwise_foundation::base::background_drop::drop_sized;
use slotwise_foundation::base::sha1::sha1_hex;
use slotwise_foundation::config::CompatVersion;

use super::analysis::CallCheck;
use super::flags::Flags;
use super::libraries::{Libraries, Library};
use super::reach::Reach;

/// Scripts that are kept without SCRIPT LOAD.
const EVAL_SCRIPTS_MAX: usize = 500;

/// The name of a script: forty hexadecimal digits in lower case.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Sha(pub [u8; 40]);

impl Sha {
    /// Of a script.
    pub fn of(body: &[u8]) -> Sha {
        Sha(sha1_hex(body))
    }

    /// As a client gave it, in any case; `None` when it cannot be one.
    pub fn parse(text: &[u8]) -> Option<Sha> {
        let digits: [u8; 40] = text.try_into().ok()?;
        Some(Sha(digits.map(|digit| digit.to_ascii_lowercase())))
    }

    /// As text.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or("")
    }
}

/// A cached script.
#[derive(Debug)]
pub struct Script {
    /// Its whole text.
    pub body: Vec<u8>,
    /// What its first line declares.
    pub flags: Flags,
    /// Length of that line.
    pub skip: usize,
    /// Whether it uses only the shards of its keys.
    pub reach: Reach,
    /// [`Scripts::clock`] at its last use.
    used: AtomicU64,
    is_evicted: AtomicBool,
}

impl Script {
    /// A script that has not run yet.
    pub fn new(body: Vec<u8>, flags: Flags, skip: usize) -> Self {
        Script {
            body,
            flags,
            skip,
            reach: Reach::default(),
            used: AtomicU64::new(0),
            is_evicted: AtomicBool::new(false),
        }
    }

    /// Whether it has been evicted from the cache.
    pub fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Relaxed)
    }

    fn bytes(&self) -> u64 {
        self.body.len() as u64 + 128
    }
}

/// The command that adds a script, which decides whether it may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// EVAL.
    Eval,
    /// SCRIPT LOAD: the script stays until SCRIPT FLUSH.
    Load,
}

#[derive(Debug, Default)]
struct Cache {
    by_sha: HashMap<Sha, Arc<Script>>,
    /// Those that may be evicted, oldest first.
    evictable: Vec<(Sha, Arc<Script>)>,
    /// The latest evictions, newest first, and at most as many as there are cached scripts.
    evicted: VecDeque<Sha>,
}

/// A script or function that has run for longer than its time limit.
#[derive(Clone, Debug)]
pub struct Running {
    /// The core it runs on.
    pub core: usize,
    /// The script's name in hexadecimal, or the function's.
    pub name: String,
    /// The shards that it holds.
    pub shards: Vec<u16>,
    /// The command that started it.
    pub command: Vec<Vec<u8>>,
    /// When it started, Unix milliseconds.
    pub since_ms: i64,
    /// EVAL rather than FCALL.
    pub is_eval: bool,
    /// It has written, so it cannot be killed.
    pub has_written: bool,
    /// A client has asked for its end.
    pub killed: bool,
}

/// What all cores share of scripting.
#[derive(Debug, Default)]
pub struct Scripts {
    scripts: Mutex<Cache>,
    /// Advances only when a script is added, so that running known scripts writes no shared memory.
    clock: AtomicU64,
    evictions: AtomicU64,
    /// `evictions` at the last CONFIG RESETSTAT.
    evictions_at_reset: AtomicU64,
    /// Rises with every SCRIPT FLUSH.
    generation: AtomicU64,
    count: AtomicU64,
    bytes: AtomicU64,
    /// Whether any script has run for too long: then every core answers BUSY.
    busy: AtomicBool,
    running: Mutex<Vec<Running>>,
    libraries: Mutex<Arc<Libraries>>,
    /// Rises with every change of the libraries.
    library_generation: AtomicU64,
    /// Scripts may call commands that are not for scripts: for tests.
    everything_allowed: AtomicBool,
    /// The version of Redis that scripts are told, from the start on.
    version: OnceLock<CompatVersion>,
    /// Without it no script counts as confined.
    call_check: OnceLock<CallCheck>,
    /// The settings of `cjson` in scripts.
    pub(super) script_json: Arc<SharedSettings>,
    /// The same in functions.
    pub(super) function_json: Arc<SharedSettings>,
    /// The interpreter of the functions that use variables of their library.
    pub(super) stateful: StatefulFunctions,
}

impl Scripts {
    fn scripts(&self) -> MutexGuard<'_, Cache> {
        self.scripts
            .lock()
            .unwrap_or_else(|broken| broken.into_inner())
    }

    /// Sets the version of Redis that scripts are told (`compat-version`).
    pub fn tell_version(&self, version: CompatVersion) {
        self.version.get_or_init(|| version);
    }

    /// Enables the analysis of new scripts.
    pub fn set_call_check(&self, check: CallCheck) {
        self.call_check.get_or_init(|| check);
    }

    pub(super) fn call_check(&self) -> Option<CallCheck> {
        self.call_check.get().copied()
    }

    pub(super) fn version(&self) -> CompatVersion {
        self.version.get().copied().unwrap_or_default()
    }

    fn running(&self) -> MutexGuard<'_, Vec<Running>> {
        self.running
            .lock()
            .unwrap_or_else(|broken| broken.into_inner())
    }

    /// DEBUG SET-DISABLE-DENY-SCRIPTS.
    pub fn allow_everything(&self, allowed: bool) {
        self.everything_allowed.store(allowed, Ordering::Release);
    }

    /// Whether scripts may call commands that are not for scripts.
    pub fn is_everything_allowed(&self) -> bool {
        self.everything_allowed.load(Ordering::Acquire)
    }

    /// Bytes of Lua memory that stateful functions use outside the cores' own interpreters.
    pub fn stateful_bytes(&self) -> u64 {
        self.stateful.bytes()
    }

    /// The function libraries as they are now.
    pub fn libraries(&self) -> Arc<Libraries> {
        self.libraries
            .lock()
            .unwrap_or_else(|broken| broken.into_inner())
            .clone()
    }

    /// How often the libraries have changed.
    #[inline]
    pub fn library_generation(&self) -> u64 {
        self.library_generation.load(Ordering::Acquire)
    }

    /// [`Libraries::add`] on the current libraries.
    pub fn add_library(&self, library: Arc<Library>, replace: bool) -> Result<(), String> {
        let mut current = self
            .libraries
            .lock()
            .unwrap_or_else(|broken| broken.into_inner());
        Arc::make_mut(&mut current).add(library, replace)?;
        self.library_generation.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Changes the libraries: `change` works on a copy, which replaces the old ones if it succeeds.
    pub fn change_libraries<E>(
        &self,
        change: impl FnOnce(&mut Libraries) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut current = self
            .libraries
            .lock()
            .unwrap_or_else(|broken| broken.into_inner());
        let mut copy = Libraries::clone(&current);
        change(&mut copy)?;
        if copy.is_empty() {
            self.function_json.reset();
        }
        *current = Arc::new(copy);
        self.library_generation.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    /// Drops all libraries.
    pub fn flush_libraries(&self) {
        /// An estimate, because the exact size takes as long to find as to free.
        const FUNCTION_BYTES: usize = 512;
        let mut current = self
            .libraries
            .lock()
            .unwrap_or_else(|broken| broken.into_inner());
        let dropped = std::mem::take(&mut *current);
        self.function_json.reset();
        self.library_generation.fetch_add(1, Ordering::AcqRel);
        drop(current);
        drop_sized(dropped.functions() * FUNCTION_BYTES, dropped);
    }

    /// How often the cache has been flushed: what was compiled under another number must be dropped.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The cached script of that name.
    pub fn find(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.scripts().by_sha.get(sha).cloned()
    }

    /// Keeps a script that has compiled. Returns the cached one, which another core may have added meanwhile.
    pub fn add(&self, sha: Sha, script: Arc<Script>, origin: Origin) -> Arc<Script> {
        let mut cache = self.scripts();
        if let Some(known) = cache.by_sha.get(&sha).cloned() {
            if origin == Origin::Load {
                cache
                    .evictable
                    .retain(|(_, other)| !Arc::ptr_eq(other, &known));
            }
            return known;
        }
        if origin == Origin::Eval {
            if cache.evictable.len() == EVAL_SCRIPTS_MAX {
                self.evict(&mut cache);
            }
            cache.evictable.push((sha, script.clone()));
        }
        script.used.store(
            self.clock.fetch_add(2, Ordering::Relaxed) + 1,
            Ordering::Relaxed,
        );
        self.count.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(script.bytes(), Ordering::Relaxed);
        cache.by_sha.insert(sha, script.clone());
        script
    }

    /// Evicts the least recently used script.
    fn evict(&self, cache: &mut Cache) {
        let used = |at: &usize| cache.evictable[*at].1.used.load(Ordering::Relaxed);
        let oldest = (0..cache.evictable.len()).min_by_key(used);
        let (sha, script) = cache.evictable.remove(oldest.expect("the cache is full"));
        cache.by_sha.remove(&sha);
        cache.evicted.push_front(sha);
        cache.evicted.truncate(cache.by_sha.len());
        script.is_evicted.store(true, Ordering::Relaxed);
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(script.bytes(), Ordering::Relaxed);
        self.evictions.fetch_add(1, Ordering::Release);
    }

    /// Records a use of a script.
    #[inline]
    pub(super) fn touch(&self, script: &Script) {
        let now = self.clock.load(Ordering::Relaxed);
        if script.used.load(Ordering::Relaxed) != now {
            script.used.store(now, Ordering::Relaxed);
        }
    }

    /// How many scripts have been evicted since startup.
    #[inline]
    pub(super) fn evictions(&self) -> u64 {
        self.evictions.load(Ordering::Acquire)
    }

    /// The scripts that were evicted after the first `known` evictions. `None` if they are not all remembered.
    pub(super) fn evicted_after(&self, known: u64) -> Option<Vec<Sha>> {
        let cache = self.scripts();
        let count = (self.evictions() - known) as usize;
        (count <= cache.evicted.len()).then(|| cache.evicted.range(..count).copied().collect())
    }

    /// INFO's `evicted_scripts`.
    pub fn evicted(&self) -> u64 {
        self.evictions()
            .saturating_sub(self.evictions_at_reset.load(Ordering::Relaxed))
    }

    /// CONFIG RESETSTAT.
    pub fn reset_stats(&self) {
        self.evictions_at_reset
            .store(self.evictions(), Ordering::Relaxed);
    }

    /// Drops all scripts, everywhere.
    pub fn flush(&self) {
        self.script_json.reset();
        let mut scripts = self.scripts();
        let dropped = std::mem::take(&mut *scripts);
        self.count.store(0, Ordering::Relaxed);
        let bytes = self.bytes.swap(0, Ordering::Relaxed);
        self.generation.fetch_add(1, Ordering::AcqRel);
        drop(scripts);
        drop_sized(bytes as usize, dropped);
    }

    /// How many scripts are cached.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Bytes that the cached scripts take, about.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether some script has run for too long.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Acquire)
    }

    /// A script has run for too long.
    pub fn begin_busy(&self, running: Running) {
        let mut all = self.running();
        all.push(running);
        self.busy.store(true, Ordering::Release);
    }

    /// A script that had run for too long has ended on this core.
    pub fn end_busy(&self, core: usize) {
        let mut all = self.running();
        all.retain(|running| running.core != core);
        self.busy.store(!all.is_empty(), Ordering::Release);
    }

    /// Notes whether the script that has run for too long on a core has written. Returns whether it has to end.
    pub fn update_busy(&self, core: usize, has_written: bool) -> bool {
        let mut all = self.running();
        all.iter_mut()
            .find(|running| running.core == core)
            .is_some_and(|running| {
                running.has_written |= has_written;
                running.killed && !running.has_written
            })
    }

    /// The scripts that have run for too long.
    pub fn busy_ones(&self) -> Vec<Running> {
        self.running().clone()
    }

    /// Asks for the end of all scripts that have run for too long. `Err` is a script that cannot be killed; `Ok(false)`
    /// means that there is none.
    pub fn kill(&self, eval: bool) -> Result<bool, Running> {
        let mut all = self.running();
        let mut is_any_killed = false;
        for running in all.iter_mut() {
            if running.is_eval == eval && !running.has_written {
                (running.killed, is_any_killed) = (true, true);
            }
        }
        match all.first() {
            _ if is_any_killed => Ok(true),
            None => Ok(false),
            Some(other) => Err(other.clone()),
        }
    }
}
