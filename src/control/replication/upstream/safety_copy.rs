//! Saves a replica's data before a full sync from a primary that has returned empty or older.
//!
//! The sync is never refused, because Sentinel would take the empty primary for healthy and never fail over. The link's thread only
//! delays it while the cores write a snapshot. `shard/replication/provenance.rs` decides whether that is needed.

use std::cell::Cell;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::context::Context;
use crate::replication::upstream::link::{Failure, Incoming, Thread};
use slotwise_foundation::base::clock::{steady_ms, unix_ms};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::encode_command;
use slotwise_io::remote::{Client, auth_request};
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::Replid;
use slotwise_shard::replication::link::Attempt;
use slotwise_shard::replication::provenance::{self, ChosenBy, Provenance, ReplicaData};
use slotwise_store::persistence::safety_copy::SafetyCopy;

/// How long the primary may take to answer one question about its provenance.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the thread checks whether the link has ended while it waits for the copy.
const POLL: Duration = Duration::from_millis(50);
/// A copy that is older than this many seconds is taken to be from an earlier incident.
const INCIDENT_S: i64 = 24 * 3600;

/// At startup: reports a copy that an earlier run has left.
pub(in crate::replication) fn find_at_startup(cx: &Context) {
    let copy = SafetyCopy::find(SafetyCopy::path(&cx.config));
    if let Some(copy) = &copy {
        log::warn!(
            "The safety copy '{}' has data that a primary had lost. Restore it as the runbook describes, or delete it.",
            copy.path.display()
        );
    }
    cx.server.persistence.safety_copy().copy = copy;
}

/// Ends the report when the operator has deleted the copy. Called once a second.
pub(in crate::replication) fn watch(cx: &Context) {
    let status = cx.server.persistence.clone();
    let Some(known) = status.safety_copy().copy.clone() else {
        return;
    };
    cx.files.submit(move || {
        if known.path.try_exists().is_ok_and(|exists| !exists) {
            let mut status = status.safety_copy();
            if status.copy.take_if(|copy| *copy == known).is_some() {
                status.has_failed = false;
            }
        }
    });
}

/// How much of a replica's data a full sync may lack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    Part,
    /// The primary has started with less than half of its keys.
    Most,
}

impl Thread {
    /// What the full sync at `position` may lack of the data that this replica has, if anything.
    pub(super) fn expected_loss(
        &self,
        attempt: &Attempt,
        position: Option<(Replid, u64)>,
    ) -> Option<Loss> {
        let observatory = &self.server.observatory;
        let keys = observatory.keys();
        let data = ReplicaData {
            lineage: attempt.lineage,
            keys,
            persistent_keys: keys.saturating_sub(observatory.expiring_keys()),
        };
        let mut loss = Loss::Part;
        let ask = || {
            let answer = self.ask_provenance(attempt);
            let unknown = |error: &io::Error| {
                log::warn!("Can't ask the primary whether it has lost data: {error}");
            };
            let primary = answer.inspect_err(unknown).ok()?;
            if 2 * primary.startup_keys() < keys {
                loss = Loss::Most;
            }
            Some(primary)
        };
        // In lossless mode the primary has all acknowledged writes.
        let may_lose = self.link.token.is_none() && data.may_be_lost(position, steady_ms(), ask);
        // The replicas of this replica are about to ask the same question. They may have more data if it has restarted or flushed its own.
        let has_their_data = attempt.lineage.linked_ms.is_some()
            && self.server.persistence.has_data_set.load(Relaxed);
        let status = &self.server.replication;
        if may_lose {
            status.superseded().clear();
        } else if has_their_data || attempt.lineage.chosen_by == ChosenBy::Operator {
            status.supersede(attempt.history);
        }
        may_lose.then_some(loss)
    }

    /// Uses a second connection, because the link already carries the snapshot.
    fn ask_provenance(&self, attempt: &Attempt) -> io::Result<Provenance> {
        let stream = self.connect(attempt);
        let mut client = Client::new(stream.map_err(|_| io::Error::other("no connection"))?);
        let mut call = |request| -> io::Result<_> {
            client.stream.send_all(request)?;
            Ok(client.receive(ANSWER_TIMEOUT, &|| Ok(()))??)
        };
        let config = &attempt.config;
        if !config.peer_password().is_empty() {
            call(auth_request(&config.masteruser, config.peer_password()))?;
        }
        let question: [&[u8]; 3] = [b"REPLCONF", b"capa", provenance::CAPABILITY];
        let reply = call(encode_command(&question))?;
        let status = String::from_utf8_lossy(reply.line().unwrap_or_default());
        if let Some(provenance) = Provenance::of_status(&status) {
            return Ok(provenance);
        }
        let reply = call(encode_command(&[b"INFO"]))?;
        match reply.bulk() {
            Some(info) => Ok(Provenance::of_info(&String::from_utf8_lossy(info))),
            None => Err(io::Error::other(
                "it refuses INFO. Allow that command for the replication user",
            )),
        }
    }

    /// Writes the safety copy, or reports why there is none. Fails only if the link ends meanwhile.
    pub(super) fn keep_safety_copy(
        &self,
        attempt: &Attempt,
        incoming: &Incoming,
        loss: Loss,
    ) -> Result<(), Failure> {
        let config = &attempt.config;
        let keys = self.server.observatory.keys();
        let changes = self.server.observatory.sum(|core| core.changes.get());
        let data = Some((attempt.history, changes));
        if self.copied.get() == data {
            return Ok(()); // an earlier attempt has failed after it had written the copy
        }
        log::warn!(
            "The primary {}:{} seems to have returned with less data. Its full sync replaces the {keys} keys of this replica.",
            self.host,
            self.port
        );
        if config.save.is_empty() && !config.appendonly {
            log::warn!("No safety copy is written, because this replica has no persistence.");
            return Ok(());
        }
        let signed = Cell::new(Instant::now());
        let keep_alive = || {
            if signed.get().elapsed() >= Duration::from_secs(1) {
                signed.set(Instant::now());
                incoming.client.stream.send_now(b"\n");
            }
        };
        let outcome = match self.check_previous_copy(config, keys, loss, &keep_alive) {
            Ok(()) => self.write_safety_copy(&keep_alive)?,
            refused => refused,
        };
        let path = SafetyCopy::path(config);
        match &outcome {
            Ok(()) => {
                log::warn!(
                    "The data of this replica is kept in the safety copy '{}'. Restore it as the runbook describes, or delete it.",
                    path.display()
                );
                self.copied.set(data);
            }
            Err(error) => log::warn!(
                "Can't write the safety copy '{}': {error}. The full sync continues without it.",
                path.display()
            ),
        }
        let copy = SafetyCopy::find(path);
        let mut status = self.server.persistence.safety_copy();
        status.copy = copy;
        status.has_failed = outcome.is_err();
        Ok(())
    }

    /// Fails if there is a copy that may be better than the `keys` keys in memory, as there is while the primary keeps crashing.
    fn check_previous_copy(
        &self,
        config: &Config,
        keys: u64,
        loss: Loss,
        keep_alive: &dyn Fn(),
    ) -> io::Result<()> {
        let Some(previous) = SafetyCopy::find(SafetyCopy::path(config)) else {
            return Ok(());
        };
        let previous_keys = previous.count_keys(keep_alive)?;
        let needed_keys = match loss {
            _ if unix_ms() / 1000 - previous.written_s > INCIDENT_S => previous_keys / 2,
            Loss::Most => previous_keys - previous_keys / 10,
            Loss::Part => previous_keys + previous_keys / 10,
        };
        if keys > needed_keys {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the previous copy, with {previous_keys} keys, is kept instead"
        )))
    }

    /// Has the cores write the copy, and waits for the outcome.
    fn write_safety_copy(&self, keep_alive: &dyn Fn()) -> Result<io::Result<()>, Failure> {
        let request = || {
            let (done, outcome) = mpsc::channel();
            self.tell_first(CoreMessage::SaveSafetyCopy(done));
            outcome
        };
        let mut outcome = request();
        while !self.is_over() {
            match outcome.recv_timeout(POLL) {
                Ok(outcome) => return Ok(outcome),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    std::thread::sleep(POLL);
                    outcome = request();
                }
            }
            keep_alive();
        }
        Err(Failure::Stopped)
    }
}
