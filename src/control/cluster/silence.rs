//! A node that cannot serve, for example because a shard hangs, is cut off from the bus in both directions.
//!
//! Leaving pings unanswered would be enough for the other nodes to replace it. But its other shards still run, and
//! would accept writes that are then lost. A node that hears no other node stops serving by the rule for minorities,
//! and in time, since that rule is made for exactly this. So there is no new decision here: all links end, and none
//! begins until the silence is over.
//!
//! Links are closed instead of losing packets, since nodes rely on a connection losing none: a node whose ping was
//! dropped would wait for the answer for as long as other packets come. Other nodes may still connect, as they can to a
//! process that is stopped: a node that gets no answer tries again less often than one whose connection is refused.

use std::os::fd::OwnedFd;

use crate::cluster::Bus;

/// Connections kept during the silence; later ones are closed at once.
const UNHEARD_MAX: usize = 1024;

/// Connections accepted during the silence, which are not read.
#[derive(Debug, Default)]
pub(super) struct Silence {
    unheard: Vec<OwnedFd>,
}

impl Silence {
    /// Keeps a connection that another node has made.
    pub(super) fn keep(&mut self, fd: OwnedFd) {
        if self.unheard.len() < UNHEARD_MAX {
            self.unheard.push(fd);
        }
    }
}

impl Bus {
    /// Begins the silence, or ends it if there is no `reason`.
    pub(super) fn set_silence(&mut self, reason: Option<&str>) {
        let silent = reason.is_some();
        if self.silence.is_some() == silent {
            return;
        }
        // What other nodes have sent during the silence is never read: they have to connect again.
        self.silence = silent.then(Silence::default);
        self.broken.extend(self.wires.keys().copied());
        self.handover = None;
        match reason {
            Some(reason) => log::warn!(
                "The cluster bus is suspended: {reason}, so other nodes will see this node as failed."
            ),
            None => log::warn!("The cluster bus is active again."),
        }
    }
}
