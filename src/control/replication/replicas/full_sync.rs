//! Full syncs for replicas: which replicas share one, when it begins, and what follows it.
//!
//! One full sync is made at a time. Replicas that wait for the same data when its cut is made share it. A full sync through a
//! file can be joined even later, while it is written, since the backlog still holds the stream from its offset on. If
//! another snapshot is being written, the cut waits for its end (`engine/replication/cuts.rs`).

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::SystemTime;

use crate::context::Context;
use crate::replication::replicas::replica::{Replica, Stage};
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::replicas::transfer::{self, Form, Reporter, Start, Target};
use crate::replication::role::Upstream;
use crate::replication::{Replicas, Replication};
use slotwise_foundation::base::clock::{steady_ms, unix_ms};
use slotwise_foundation::base::pool::Pending;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::control_message::CopyOutcome;
use slotwise_shard::replication::{Filter, Replid, Streaming, Wanted};
use slotwise_store::persistence::snapshot::{Header, StreamPlace};
use slotwise_store::persistence::status::Purpose;

/// A full sync under way.
struct FullSync {
    /// Its number.
    number: u64,
    /// The number of its cut.
    cut: u64,
    form: Form,
    wanted: Wanted,
    /// Tells its thread to begin; `None` after that, and for full syncs without data.
    starter: Option<Sender<Start>>,
    mark: [u8; 40],
    /// The place of its cut in the stream, once that is known.
    place: Option<StreamPlace>,
}

/// The full sync under way, and cuts that end or begin the stream.
#[derive(Default)]
pub(crate) struct FullSyncs {
    running: Option<FullSync>,
    last: u64,
    /// Identifies the file of the last disk-based full sync.
    file: Option<Pending<Option<FileVersion>>>,
    /// The number of the cut under way that ends the stream.
    ending: Option<u64>,
    /// The cut that begins the stream at start, and the channel to notify when it is done.
    pub(in crate::replication) beginning: Option<(u64, Sender<()>)>,
}

impl Replicas {
    /// A replica wants a full sync.
    pub(in crate::replication) fn request_full_sync(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
        place: u32,
    ) {
        if stream.backlog.is_none() {
            stream.begin_stream(cx);
            log::info!(
                "Replication backlog created, my new replication IDs are '{}' and '{}'",
                stream.history.id,
                Replid::NONE
            );
        }
        if let Some(replica) = self.get_mut(place) {
            replica.stage = Stage::Waits;
        }
        if !self.join(cx, stream, place) {
            self.begin_due_full_sync(cx, stream, upstream, steady_ms());
        }
    }

    /// Adds a replica to the full sync under way, if that goes through a file and has the data that the replica wants.
    fn join(&mut self, cx: &mut Context, stream: &mut ReplicationStream, place: u32) -> bool {
        let (Some(running), Some(replica)) = (&self.full_syncs.running, self.get(place)) else {
            return false;
        };
        let (Some(point), Form::DiskBased) = (running.place.clone(), running.form) else {
            log::info!("Waiting for next BGSAVE for SYNC");
            return false;
        };
        // The backlog must still hold the stream after the full sync.
        let is_held = |from| {
            let backlog = stream.backlog.as_ref();
            backlog.is_some_and(|backlog| backlog.holds(from))
        };
        if replica.facts.wanted() != running.wanted
            || replica.facts.is_local_backup
            || !is_held(point.offset + 1)
        {
            log::info!(
                "Can't attach the replica to the current BGSAVE. Waiting for next BGSAVE for SYNC"
            );
            return false;
        }
        let number = running.number;
        log::info!("Waiting for end of BGSAVE for SYNC");
        self.attach_to_full_sync(cx, stream, number, &point, place);
        true
    }

    /// Begins a full sync if replicas wait for one and none is under way.
    pub(in crate::replication) fn begin_due_full_sync(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
        now: i64,
    ) {
        if self.full_syncs.running.is_some() || self.full_syncs.ending.is_some() || cx.stopping {
            return;
        }
        let mut waiting: Vec<&Replica> = self.waiting_for_full_sync().collect();
        waiting.cold_sort_by_key(|replica| replica.client.id);
        let Some(first) = waiting.first() else {
            return;
        };
        let wanted = first.facts.wanted();
        waiting.retain(|replica| replica.facts.wanted() == wanted);
        // BACKUP starts at once, and leaves the server's own snapshot alone.
        let is_local = waiting.iter().any(|replica| replica.facts.is_local_backup);
        let all_marked = waiting.iter().all(|replica| replica.facts.takes_marked);
        let is_marked = is_local
            || all_marked && (cx.config.repl_diskless_sync || !wanted.filter.is_everything());
        let most = cx.config.repl_diskless_sync_max_replicas as usize;
        let delay = i64::from(cx.config.repl_diskless_sync_delay_s) * 1000;
        let longest = waiting.iter().map(|replica| now - replica.client.active_ms);
        // A full sync to sockets waits a while, so that more replicas can share it. One through a file can be joined later.
        // A group does not wait, because it lacks a copy meanwhile.
        let is_due = is_local
            || cx.config.is_group()
            || !cx.config.repl_diskless_sync
            || !all_marked
            || (most > 0 && waiting.len() >= most)
            || longest.max().is_some_and(|longest| longest >= delay);
        if is_due {
            let form = if is_marked {
                Form::Diskless
            } else {
                Form::DiskBased
            };
            self.begin_full_sync(cx, stream, upstream, form, wanted);
        }
    }

    fn waiting_for_full_sync(&self) -> impl Iterator<Item = &Replica> {
        let waits = |replica: &&Replica| replica.stage == Stage::Waits;
        self.iter().filter(waits)
    }

    fn begin_full_sync(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
        form: Form,
        wanted: Wanted,
    ) {
        self.full_syncs.last += 1;
        let number = self.full_syncs.last;
        let target = match form {
            Form::Diskless => "replicas sockets",
            Form::DiskBased => "disk",
        };
        log::info!("Starting BGSAVE for SYNC with target: {target}");
        let streaming = match upstream.is_replica() {
            true => Streaming::Same,
            false => stream.begin_stream(cx),
        };
        let mark = *cx.new_replid().as_bytes();
        let (copy, starter) = match wanted.filter.data {
            true => {
                let path = cx.config.dir.join(&cx.config.dbfilename);
                let how = (form, wanted);
                let (copy, starter) =
                    transfer::of_everything(how, mark, path, reporter(cx, number));
                (Some(copy), Some(starter))
            }
            false => (None, None),
        };
        let cut = stream.cut_stream(cx, streaming, copy);
        self.full_syncs.running = Some(FullSync {
            number,
            cut,
            form,
            wanted,
            starter,
            mark,
            place: None,
        });
    }

    fn send_without_data(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
        number: u64,
        (filter, mark): (Filter, [u8; 40]),
        start: Start,
    ) {
        let functions = match filter.functions {
            true => cx.server.persistence.functions.sources(),
            false => Vec::new(),
        };
        let about = Header {
            now: unix_ms(),
            used_memory: cx.server.observatory.used_memory(),
            aof_base: false,
            aof_enabled: None,
            functions,
            stream: Some(start.stream.clone()),
            position: None,
            upstream: None,
        };
        let reporter = reporter(cx, number);
        let sent = transfer::send_without_data(about, cx.config.rdbchecksum, mark, start, reporter);
        if let Err(error) = sent {
            self.on_full_sync_ended(
                cx,
                stream,
                upstream,
                number,
                CopyOutcome::Failed(error.to_string()),
            );
        }
    }

    /// Assigns the full sync with this number to a replica, which gets the stream from its cut on. Returns what is to be
    /// sent before the full sync, for the thread that writes to sockets. If the full sync goes through a file, that is sent here.
    fn attach_to_full_sync(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        number: u64,
        point: &StreamPlace,
        place: u32,
    ) -> Vec<u8> {
        let is_disk_based = self.is_disk_based(number);
        let Some(replica) = self.get_mut(place) else {
            return Vec::new();
        };
        replica.stage = Stage::Copied(number);
        replica.next = point.offset + 1;
        replica.has_acked = false;
        let id = String::from_utf8_lossy(&point.id);
        let line = match replica.is_legacy {
            true => Vec::new(),
            false => format!("+FULLRESYNC {id} {}\r\n", point.offset).into_bytes(),
        };
        if is_disk_based {
            if !replica.write(&line) {
                self.close_replica(cx, stream, place);
            }
            return Vec::new();
        }
        line
    }

    /// Whether the full sync with this number goes through a file.
    pub(in crate::replication) fn is_disk_based(&self, number: u64) -> bool {
        let running = self.full_syncs.running.as_ref();
        running.is_some_and(|running| running.number == number && running.form == Form::DiskBased)
    }

    fn is_wanted(&self, number: u64) -> bool {
        let mut all = self.iter();
        all.any(|replica| replica.stage == Stage::Copied(number))
    }

    /// A full sync has ended, or a part of it.
    pub fn on_full_sync_ended(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
        number: u64,
        outcome: CopyOutcome,
    ) {
        if !matches!(outcome, CopyOutcome::FileSent(..)) {
            self.full_syncs
                .running
                .take_if(|running| running.number == number);
        }
        match outcome {
            CopyOutcome::Sent(places) => {
                for place in self.in_full_sync(number) {
                    match places.contains(&place) {
                        true => self.on_snapshot_sent(cx, stream, place, true),
                        false => self.close_replica(cx, stream, place),
                    }
                }
            }
            CopyOutcome::Written(file) => self.feed_file(cx, stream, number, Arc::new(file)),
            CopyOutcome::FileSent(place, is_sent) => {
                let replica = self.get(place);
                if replica.is_some_and(|replica| replica.stage == Stage::Fed(number)) {
                    match is_sent {
                        true => self.on_snapshot_sent(cx, stream, place, false),
                        false => self.close_replica(cx, stream, place),
                    }
                    self.remove_sync_file(cx);
                }
            }
            CopyOutcome::Failed(reason) => {
                let places = self.in_full_sync(number);
                if !places.is_empty() {
                    log::warn!("SYNC failed. BGSAVE child returned an error: {reason}");
                }
                places
                    .into_iter()
                    .for_each(|place| self.close_replica(cx, stream, place));
            }
        }
        self.publish_replicas(cx, stream);
        self.begin_due_full_sync(cx, stream, upstream, steady_ms());
    }

    fn in_full_sync(&self, number: u64) -> Vec<u32> {
        let all = self.iter();
        let in_it = all.filter(|replica| replica.stage == Stage::Copied(number));
        in_it.map(|replica| replica.place).collect()
    }

    /// The full sync is in a file: for each replica a thread sends it.
    fn feed_file(
        &mut self,
        cx: &Context,
        stream: &mut ReplicationStream,
        number: u64,
        file: Arc<File>,
    ) {
        for place in self.in_full_sync(number) {
            let reporter = reporter(cx, number);
            let Some(replica) = self.get_mut(place) else {
                continue;
            };
            replica.stage = Stage::Fed(number);
            let sent = replica
                .socket
                .try_clone()
                .and_then(|socket| transfer::send_file(file.clone(), place, socket, reporter));
            if let Err(error) = sent {
                log::warn!("Can't send a full sync: {error}");
                self.close_replica(cx, stream, place);
            }
        }
        // The worker also drops this handle: closing the last one of a deleted file blocks.
        self.full_syncs.file = Some(cx.files.compute(move || version(file.metadata())));
    }

    /// A replica has been sent its full sync.
    fn on_snapshot_sent(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
        is_marked: bool,
    ) {
        let now = steady_ms();
        let Some(replica) = self.get_mut(place) else {
            return;
        };
        if replica.facts.copy_only {
            log::info!(
                "RDB transfer completed, rdb only replica ({}) should be disconnected asap",
                replica.name()
            );
            self.close_replica(cx, stream, place);
            return;
        }
        replica.acked_ms = now;
        replica.stage = Stage::Silent;
        let (name, has_acked) = (replica.name(), replica.has_acked);
        log::info!("Synchronization with replica {name} succeeded");
        // After a marked full sync the replica has to find the mark before it can read the stream. It acknowledges when it has.
        if !is_marked || has_acked {
            self.begin_to_follow(cx, stream, place);
        }
    }

    /// Removes a snapshot that was made for replicas only, if that is wanted and nothing else is saved.
    fn remove_sync_file(&mut self, cx: &Context) {
        let config = &cx.config;
        let is_kept = !config.rdb_del_sync_files || config.appendonly || !config.save.is_empty();
        let is_needed = |replica: &Replica| matches!(replica.stage, Stage::Fed(_));
        if is_kept || self.iter().any(is_needed) {
            return;
        }
        let path = config.dir.join(&config.dbfilename);
        let Some(sent) = self.full_syncs.file.take() else {
            return;
        };
        cx.files.submit(move || {
// A later snapshot may have replaced the file.
let is_same = sent.take() == Some(version(std::fs::metadata(&path)));
if is_same && std::fs::remove_file(&path).is_ok() { let path = path.display();
log::info!("Removing the RDB file {path} used to feed replicas in a persistence-less instance"); } });
    }

    /// A replica has left: the full sync under way is cancelled if no other replica wants it.
    pub(in crate::replication) fn replica_left(&mut self, cx: &Context) {
        let Some(running) = &self.full_syncs.running else {
            return;
        };
        // A full sync through a file continues where save points would write one anyway, as in Redis.
        let is_useful = running.form == Form::DiskBased && !cx.config.save.is_empty();
        if running.place.is_some() && !is_useful && !self.is_wanted(running.number) {
            log::info!("Diskless rdb transfer, last replica dropped, killing fork child.");
            self.cancel_full_sync(cx);
        }
    }

    pub fn cancel_full_sync(&mut self, cx: &Context) {
        self.full_syncs.running = None;
        for purpose in [Purpose::Sync, Purpose::Backup] {
            cx.server.persistence.saves.cancel(purpose);
        }
    }

    /// Ends the stream, which no replica follows, and with it the history.
    pub(in crate::replication) fn end_stream(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
    ) {
        stream.change_id(cx);
        stream.backlog = None;
        self.full_syncs.ending = Some(stream.cut_stream(cx, Streaming::Off, None));
    }

    /// This core could not keep up, and an unknown part of the stream is missing. All replicas need a full sync.
    pub(in crate::replication) fn on_stream_lost(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &mut Upstream,
    ) {
        log::warn!(
            "The control thread fell behind the replication stream: all replicas need a full sync"
        );
        stream.change_id(cx);
        let next = stream.history.offset + 1;
        stream.backlog = Some(slotwise_shard::replication::Backlog::new(next));
        self.drop_replicas(cx, stream, upstream);
        stream.on_stream_ended();
        let cut = stream.cut_stream(cx, Streaming::Anew, None);
        // Barriers that were not merged yet have been dropped with the flows.
        self.full_syncs.ending = None;
        upstream.repeat_role_cut(cx, stream, cut);
    }
}

impl Replication {
    /// A cut has been made, at this offset of the stream.
    pub(in crate::replication) fn on_barrier(
        &mut self,
        cx: &mut Context,
        number: u64,
        offset: u64,
        db: u32,
    ) {
        let moments = &cx.server.persistence.moments;
        let id = self.stream.history.id;
        let place = || StreamPlace {
            id: id.as_bytes().to_vec(),
            offset,
            db,
        };
        if moments.tell(number, place) || self.on_role_barrier(cx, number) {
            return;
        }
        if let Some((_, begun)) = self
            .replicas
            .full_syncs
            .beginning
            .take_if(|(cut, _)| *cut == number)
        {
            let _ = begun.send(()); // the receiver may have given up
            return;
        }
        if self.replicas.full_syncs.ending == Some(number) {
            self.replicas.full_syncs.ending = None;
            self.stream.on_stream_ended();
            return;
        }
        let Some(running) = self
            .replicas
            .full_syncs
            .running
            .as_mut()
            .filter(|one| one.cut == number)
        else {
            return;
        };
        let point = place();
        running.place = Some(point.clone());
        let (copy, form, wanted, mark) =
            (running.number, running.form, running.wanted, running.mark);
        let starter = running.starter.take();
        let places: Vec<u32> = self
            .replicas
            .waiting_for_full_sync()
            .filter(|replica| {
                replica.facts.wanted() == wanted
                    && match form {
                        Form::DiskBased => !replica.facts.is_local_backup,
                        Form::Diskless => replica.facts.takes_marked,
                    }
            })
            .map(|replica| replica.place)
            .collect();
        let mut targets = Vec::with_capacity(places.len());
        for place in places {
            let preamble =
                self.replicas
                    .attach_to_full_sync(cx, &mut self.stream, copy, &point, place);
            let Some(replica) = self.replicas.get(place).filter(|_| form == Form::Diskless) else {
                continue;
            };
            match replica.socket.try_clone() {
                Ok(socket) => targets.push(Target {
                    place,
                    name: replica.name(),
                    socket,
                    preamble,
                }),
                Err(error) => {
                    log::warn!("Can't send a full sync: {error}");
                    self.replicas.close_replica(cx, &mut self.stream, place);
                }
            }
        }
        if !self.replicas.is_wanted(copy) {
            self.replicas.cancel_full_sync(cx); // without a starter its thread ends
            return;
        }
        if form == Form::Diskless {
            let pid = std::process::id();
            log::info!("Background RDB transfer started by pid {pid}");
        }
        let start = Start {
            stream: point,
            targets,
        };
        match starter {
            // The thread may have failed already, and then reports that itself.
            Some(starter) => drop(starter.send(start)),
            None => self.replicas.send_without_data(
                cx,
                &mut self.stream,
                &self.upstream,
                copy,
                (wanted.filter, mark),
                start,
            ),
        }
    }

    /// The thread of a full sync could not be started.
    pub fn on_full_sync_refused(&mut self, cx: &Context, cut: u64) {
        let Some(running) = self
            .replicas
            .full_syncs
            .running
            .take_if(|running| running.cut == cut)
        else {
            return;
        };
        let line = [b"-", ErrorReply::SYNC_FAILED.as_bytes(), b"\r\n"].concat();
        let mut places = self.replicas.in_full_sync(running.number);
        places.extend(
            self.replicas
                .waiting_for_full_sync()
                .map(|replica| replica.place),
        );
        for place in places {
            if let Some(replica) = self.replicas.get(place) {
                replica.write(&line);
            }
            self.replicas.close_replica(cx, &mut self.stream, place);
        }
    }

    /// A cut was made while the shards sent no changes to the stream.
    pub fn on_cut_without_stream(&mut self, cx: &mut Context, cut: u64, db: u32) {
        self.replicas
            .full_syncs
            .ending
            .take_if(|ending| *ending == cut);
        let offset = self.stream.history.offset;
        self.on_barrier(cx, cut, offset, db);
    }
}

fn reporter(cx: &Context, number: u64) -> Reporter {
    Reporter {
        links: cx.links.clone(),
        number,
        status: cx.server.replication.clone(),
    }
}

/// An inode number and a modification time.
type FileVersion = (u64, SystemTime);

fn version(metadata: std::io::Result<Metadata>) -> Option<FileVersion> {
    let metadata = metadata.ok()?;
    Some((metadata.ino(), metadata.modified().ok()?))
}
