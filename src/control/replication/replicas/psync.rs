//! Answers SYNC and PSYNC: with a partial resync, a full sync, or an error.

use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::replicas::replica::{Replicas, Stage};
use crate::replication::replicas::stream::ReplicationStream;
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::replication::SyncRequest;
use slotwise_shard::replication::psync::{self, Refusal};

impl ReplicationStream {
    /// Whether a replica may continue from byte `from` of a history. Logs the reason if not.
    fn may_continue(&self, name: &str, id: &[u8], from: i64) -> Result<u64, Refusal> {
        let history = &self.history;
        let backlog = self.backlog.as_ref();
        let held = backlog.map(|backlog| (backlog.first(), backlog.next()));
        let outcome = psync::may_continue(history, held, id, from);
        match outcome {
            Ok(_) => {}
            Err(Refusal::Asked) => log::info!("Full resync requested by replica {name}"),
            Err(Refusal::OtherHistory) => log::info!(
                "Partial resynchronization not accepted: Replication ID mismatch (Replica asked for '{}', my replication \
                 IDs are '{}' and '{}')",
                String::from_utf8_lossy(id),
                history.id,
                history
                    .previous
                    .map_or(slotwise_shard::replication::Replid::NONE, |(id, _)| id)
            ),
            Err(Refusal::BeyondCommon(until)) => log::info!(
                "Partial resynchronization not accepted: Requested offset for second ID was {from}, but I can reply up to \
                 {until}"
            ),
            Err(Refusal::NotHeld) => {
                log::info!(
                    "Unable to partial resync with replica {name} for lack of backlog (Replica request was: {from})."
                );
                if from > history.offset as i64 {
                    log::warn!(
                        "Warning: replica {name} tried to PSYNC with an offset that is greater than the master \
                         replication offset."
                    );
                }
            }
        }
        outcome
    }
}

impl Replicas {
    /// Accepts a partial sync: the replica continues from byte `next`.
    fn accept_partial_sync(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
        next: u64,
    ) {
        let id = stream.history.id;
        let left = (stream.history.offset + 1).saturating_sub(next);
        let Some(replica) = self.get_mut(place) else {
            return;
        };
        let line = match replica.facts.knows_two_histories {
            true => format!("+CONTINUE {id}\r\n"),
            false => "+CONTINUE\r\n".to_owned(),
        };
        replica.stage = Stage::Follows;
        replica.next = next;
        replica.has_continued = true;
        log::info!(
            "Partial resynchronization request from {} accepted. Sending {left} bytes of backlog starting from offset \
             {next}.",
            replica.name()
        );
        if replica.write(line.as_bytes()) {
            self.send_more(cx, stream, place);
        } else {
            self.close_replica(cx, stream, place);
        }
    }
}

impl Replication {
    /// Grants the request of a new replica, or sends it the error and closes it.
    pub(in crate::replication) fn take_or_refuse(
        &mut self,
        cx: &mut Context,
        place: u32,
        request: &SyncRequest,
    ) {
        if let Err(error) = self.take_request(cx, place, request) {
            if let Some(replica) = self.replicas.get(place) {
                let line = [b"-", error.as_bytes(), b"\r\n"].concat();
                replica.write(&line);
            }
            self.replicas.close_replica(cx, &mut self.stream, place);
        }
    }

    /// Decides whether a new replica continues or gets a full sync.
    fn take_request(
        &mut self,
        cx: &mut Context,
        place: u32,
        request: &SyncRequest,
    ) -> Result<(), ErrorReply> {
        self.merge_stream(cx);
        self.track_divergence(cx);
        if !self.may_serve(self.replicas.get(place).and_then(|it| it.facts.token)) {
            return Err(ErrorReply::SYNC_FENCED);
        }
        if let SyncRequest::Partial {
            id,
            takes_over: true,
            from,
        } = request
        {
            return self.take_over(cx, place, id, *from);
        }
        if self.failover.is_some() {
            return Err(ErrorReply::SYNC_WHILE_FAILING_OVER);
        }
        let status = cx.server.replication.clone();
        if cx.may_be_stale {
            return Err(ErrorReply::SYNC_FROM_STALE);
        }
        if self.upstream.is_cut_off() {
            return Err(ErrorReply::SYNC_WITHOUT_PRIMARY);
        }
        let name = self.replicas.name_of(place);
        log::info!("Replica {name} asks for synchronization");
        if let SyncRequest::Partial { id, from, .. } = request {
            match self.stream.may_continue(&name, id, *from) {
                Ok(next) => {
                    self.replicas
                        .accept_partial_sync(cx, &mut self.stream, place, next);
                    status.syncs_partial.fetch_add(1, Relaxed);
                    return Ok(());
                }
                Err(Refusal::Asked) => {}
                Err(_) => {
                    status.syncs_partial_refused.fetch_add(1, Relaxed);
                }
            }
        }
        if cx.has_diverged() {
            return Err(ErrorReply::SYNC_FROM_DIVERGED);
        }
        status.syncs_full.fetch_add(1, Relaxed);
        if cx.config.repl_disable_tcp_nodelay
            && let Some(replica) = self.replicas.get(place)
        {
            let _ = replica.socket.socket().set_tcp_nodelay(false);
        }
        self.replicas
            .request_full_sync(cx, &mut self.stream, &self.upstream, place);
        Ok(())
    }

    /// PSYNC ... FAILOVER: this server's primary hands over to it.
    fn take_over(
        &mut self,
        cx: &mut Context,
        place: u32,
        id: &[u8],
        from: i64,
    ) -> Result<(), ErrorReply> {
        log::info!(
            "Failover request received for replid {}.",
            String::from_utf8_lossy(id)
        );
        if cx.config.is_group() {
            return Err(ErrorReply::GROUP_ROLE);
        }
        if !self.upstream.is_replica() {
            return Err(ErrorReply::FAILOVER_OF_PRIMARY);
        }
        if !id.eq_ignore_ascii_case(self.stream.history.id.as_bytes()) {
            return Err(ErrorReply::FAILOVER_OF_OTHERS);
        }
        let line = self.replicas.line_of(place);
        // The request is answered when this server is a primary. Until then the replica is spared when others are
        // closed because their history ends.
        let request = SyncRequest::Partial {
            id: id.to_vec(),
            from,
            takes_over: false,
        };
        self.upstream.park(place, request);
        self.promote(cx, &format!("failover request from '{line}'"));
        Ok(())
    }
}
