//! Sends keys from a file to the cores that own them: one thread reads, every core decodes and stores its own keys.
//!
//! The reader gathers keys for each core and sends them in shipments. The amount under way is bounded: above that the reader
//! waits until cores have stored some.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::load::{LoadError, Report};
use super::rdb::Loaded;

/// Bytes gathered for one core before they are sent: a few milliseconds of decoding.
const SHIPMENT_BYTES: usize = 128 * 1024;
/// Bytes on their way to each core above which the reader waits.
const UNDER_WAY_BYTES: usize = 1 << 20;
/// What a key counts for beside its bytes.
const KEY_BYTES: usize = 64;

/// What the cores have done with the shipments.
#[derive(Debug, Default)]
struct Account {
    under_way: usize,
    empty: u64,
    error: Option<LoadError>,
}

/// Shared by the reader and the cores.
#[derive(Debug, Default)]
pub struct Flow {
    account: Mutex<Account>,
    moved: Condvar,
}

impl Flow {
    fn account(&self) -> MutexGuard<'_, Account> {
        // A panic ends the process, so a poisoned lock is never met.
        self.account.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A core has stored a shipment of `bytes` bytes; `empty` of its keys had no content.
    pub fn taken_in(&self, bytes: usize, empty: u64, outcome: Result<(), LoadError>) {
        let mut account = self.account();
        account.under_way -= bytes;
        account.empty += empty;
        if let Err(error) = outcome {
            account.error.get_or_insert(error);
        }
        drop(account);
        self.moved.notify_all();
    }

    /// Waits until at most `bytes` bytes are under way, or a core has failed, or `is_over` returns true, which is called from
    /// time to time.
    fn wait(&self, bytes: usize, is_over: impl Fn() -> bool) -> Result<(), LoadError> {
        const LOOK: std::time::Duration = std::time::Duration::from_millis(50);
        let mut account = self.account();
        loop {
            if let Some(error) = account.error.take() {
                return Err(error);
            }
            if account.under_way <= bytes {
                return Ok(());
            }
            if is_over() {
                return Err(LoadError::Stopped);
            }
            account = self
                .moved
                .wait_timeout(account, LOOK)
                .map_or_else(|poisoned| poisoned.into_inner().0, |(account, _)| account);
        }
    }
}

/// Keys for one core.
#[derive(Debug)]
pub struct Shipment {
    /// The keys.
    pub keys: Vec<Loaded>,
    /// With the last keys of a file that has search definitions or migration intents, the report that holds them.
    pub report: Option<Arc<Report>>,
    /// The bytes that they count for.
    pub bytes: usize,
    /// Where to report that they were stored.
    pub flow: Arc<Flow>,
    /// They are stored beside the present data, not in it.
    pub apart: bool,
}

/// Gathers keys and sends them.
pub struct Sender<S, O> {
    flow: Arc<Flow>,
    gathered: Vec<(Vec<Loaded>, usize)>,
    /// Sends a shipment to a core.
    send: S,
    /// Whether the server is stopping.
    is_over: O,
    apart: bool,
}

impl<S: FnMut(usize, Shipment), O: Fn() -> bool> Sender<S, O> {
    /// A sender to `cores` cores.
    pub fn new(cores: usize, send: S, is_over: O) -> Self {
        Sender {
            flow: Arc::default(),
            gathered: (0..cores).map(|_| (Vec::new(), 0)).collect(),
            send,
            is_over,
            apart: false,
        }
    }

    /// Stores the keys beside the present data: for a full copy.
    #[must_use]
    pub fn apart(self) -> Self {
        Sender {
            apart: true,
            ..self
        }
    }

    /// Adds a key for a core.
    pub fn add(&mut self, core: usize, loaded: Loaded) -> Result<(), LoadError> {
        let (keys, bytes) = &mut self.gathered[core];
        *bytes += KEY_BYTES + loaded.key.len() + loaded.content.raw_len();
        keys.push(loaded);
        if *bytes < SHIPMENT_BYTES {
            return Ok(());
        }
        self.hand_over(core, None);
        let room = UNDER_WAY_BYTES * self.gathered.len();
        self.flow.wait(room, &self.is_over)
    }

    fn hand_over(&mut self, core: usize, report: Option<Arc<Report>>) {
        let (keys, mut bytes) = std::mem::take(&mut self.gathered[core]);
        bytes += usize::from(report.is_some());
        if bytes == 0 {
            return;
        }
        self.flow.account().under_way += bytes;
        let flow = self.flow.clone();
        let apart = self.apart;
        (self.send)(
            core,
            Shipment {
                keys,
                report,
                bytes,
                flow,
                apart,
            },
        );
    }

    /// Sends the remaining keys and the metadata, and waits until all were stored. Returns the number of keys without content.
    pub fn finish(mut self, report: &Report) -> Result<u64, LoadError> {
        let has_metadata = !report.catalog.is_empty() || !report.intents.is_empty();
        let report = has_metadata.then(|| Arc::new(report.clone()));
        (0..self.gathered.len()).for_each(|core| self.hand_over(core, report.clone()));
        self.flow.wait(0, &self.is_over)?;
        Ok(self.flow.account().empty)
    }
}
