//! What backpressure keeps for each connection: its share of the allowance, the usual size of its replies, and its progress.

use slotwise_foundation::base::in_flight::{Buffered, Reserved};

/// The expected reply to a command that the connection has not sent before, and what each further argument adds to that.
const UNKNOWN_BYTES: usize = 1 << 20;
const UNKNOWN_BYTES_PER_UNIT: usize = 16 << 10;
/// The least that is expected for each key.
const UNIT_BYTES_MIN: usize = 64;

/// See the module documentation.
#[derive(Default)]
pub struct Pacing {
    /// The memory of its input and of its postponed messages.
    pub input: Buffered,
    /// The memory of the commands that MULTI has queued.
    pub queued: Buffered,
    /// The memory of the value that its next RESTORE has decoded so far.
    pub decoded: Buffered,
    /// The expected replies to its running requests.
    pub reserved: Reserved,
    /// Its next request has waited for the allowance, and has got this share.
    pub grant: Option<Reserved>,
    /// Predicts the replies of its batches.
    pub estimate: ReplyEstimate,
    /// [`Output::written`](super::Output::written) when its current pipeline began.
    pub written: usize,
    /// The memory of the messages that this pipeline has caused since its last grant.
    pub pushed_bytes: usize,
    /// Its socket has been full since its output was last empty.
    pub is_congested: bool,
    /// A number that changes whenever the client does what the server waits for, and when that last happened on the steady clock.
    pub progress: (u64, i64),
    /// The bytes that are freed only when its client acts.
    pub held_bytes: usize,
    /// The same bytes if its client has stalled and may be closed for them, and otherwise zero.
    pub stalled_bytes: usize,
    /// Its client neither reads its replies nor completes its request.
    pub is_stalled: bool,
    /// Its client may not read before its requests have run, so they get no backpressure.
    pub is_exempt: bool,
    /// Memory was below `maxmemory` when its current batch was planned.
    pub had_room: bool,
    /// How often its next range of requests has waited for a locked key.
    pub lock_waits: u8,
}

impl Pacing {
    /// Adds requests to the running batch.
    #[inline]
    pub fn reserve(&mut self, expected: ExpectedReplies) {
        self.estimate.running |= expected.commands;
        self.estimate.running_units += expected.units;
        self.reserved.add(expected.bytes);
    }
}

/// The prediction for requests that have not joined a batch yet.
#[derive(Clone, Copy, Default)]
pub struct ExpectedReplies {
    /// The size of all their replies.
    pub bytes: usize,
    commands: u128,
    units: usize,
}

impl ExpectedReplies {
    /// Adds `count` requests with the same command and number of units.
    #[inline]
    pub fn add(&mut self, estimate: &ReplyEstimate, command: u16, count: usize, units: usize) {
        self.bytes += count * estimate.bytes(command, units);
        self.commands |= bit(command);
        self.units += count * units;
    }
}

/// Predicts the size of replies from the connection's last batches. A *unit* is a key, or an argument of a command with several.
#[derive(Default)]
pub struct ReplyEstimate {
    unit_bytes: usize,
    /// One bit for each command whose replies have been measured, and for each command of the running batch. Commands share bits.
    known: u128,
    running: u128,
    running_units: usize,
}

impl ReplyEstimate {
    /// The expected bytes of one reply.
    #[inline]
    fn bytes(&self, command: u16, units: usize) -> usize {
        match self.known & bit(command) {
            0 => UNKNOWN_BYTES + (units - 1) * UNKNOWN_BYTES_PER_UNIT,
            _ => units * self.unit_bytes,
        }
    }

    /// Begins a batch.
    #[inline]
    pub fn begin(&mut self) {
        (self.running, self.running_units) = (0, 0);
    }

    /// Ends the batch, whose replies had this many bytes.
    #[inline]
    pub fn end(&mut self, bytes: usize) {
        if let Some(mean) = bytes.checked_div(std::mem::take(&mut self.running_units)) {
            self.unit_bytes = mean.max(self.unit_bytes / 2).max(UNIT_BYTES_MIN);
            self.known |= self.running;
        }
    }
}

#[inline]
fn bit(command: u16) -> u128 {
    1 << (u32::from(command) % u128::BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_measured_commands_are_expected_to_be_small() {
        let (mut pacing, mut expected) = (Pacing::default(), ExpectedReplies::default());
        expected.add(&pacing.estimate, 7, 5, 2);
        pacing.reserve(expected);
        let estimate = &mut pacing.estimate;
        estimate.end(1000);
        assert_eq!(
            (estimate.bytes(7, 2), estimate.bytes(8, 1)),
            (200, UNKNOWN_BYTES)
        );
    }
}
