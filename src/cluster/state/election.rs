//! A replica takes the place of its primary: when it stands for election, how it asks, what it does when it has won
//! (specification, 5.1).
//!
//! A replica stands at once if it knows that it is the best of its group, that the voters know of the failure, and that
//! no other group goes first. Otherwise it waits for a time that scales with the node timeout. A request without a
//! majority is repeated under a new epoch. Votes count for one epoch and a limited time.

use super::super::action::Action;
use super::super::flags::NodeFlags;
use super::super::packet::{self, Header, Kind, MessageFlags};
use super::Cluster;
use super::table::NodeKey;
use slotwise_foundation::base::slot::Slot;

/// The base delay is the node timeout divided by this, as in Valkey.
const TIMEOUT_PER_DELAY: i64 = 30;
/// The longest base delay, which Redis always uses, in milliseconds.
const DELAY_MS_MAX: i64 = 500;
/// Delay for each replica with more data. It is not scaled, because that replica may be a Redis, which waits up to this long.
const RANK_MS: i64 = 1000;
/// The least time before a request is repeated.
const RETRY_MS_MIN: i64 = 100;
/// The most requests in one election.
const REQUESTS_MAX: usize = 4;
/// Time before the same reason is logged again.
const LOG_AGAIN_MS: i64 = 10_000;
/// Time after the node time-out in which a slow failover is not logged.
const LOG_QUIET_MS: i64 = 5000;

/// The state of this node's election.
#[derive(Debug, Default)]
pub(super) struct Election {
    /// When the delay began.
    scheduled_ms: Option<i64>,
    /// The random part of the delay.
    jitter_ms: i64,
    /// The requests for votes, oldest first. A repeated request does not cancel the earlier ones, since Redis does not vote again.
    requests: Vec<Request>,
    /// When the request is repeated.
    retry_ms: i64,
    /// The voters receive the FAIL about the primary before any request of this node.
    pub(super) is_announced: bool,
    /// The primary has declared itself failed, because this replica has newer data.
    pub(super) is_invited: bool,
    /// What it is waiting for, and when that was logged.
    hindrance: Option<Hindrance>,
    logged_ms: i64,
}

impl Election {
    /// Whether this node waits for its turn, which news from another node may bring forward.
    pub(super) fn is_delayed(&self) -> bool {
        self.scheduled_ms.is_some() && self.requests.is_empty()
    }

    /// The request with the most votes.
    fn best(&self) -> Option<&Request> {
        self.requests.iter().max_by_key(|it| it.votes.len())
    }
}

/// A request for votes.
#[derive(Debug)]
struct Request {
    epoch: u64,
    sent_ms: i64,
    /// The nodes that have granted it. Redis counts packets; here a duplicate counts once.
    votes: Vec<NodeKey>,
}

/// Why a replica of a primary that has failed does not take its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hindrance {
    Loading,
    Diverged,
    DataAge,
    Delay,
    Expired,
    Votes,
}

impl Hindrance {
    fn text(self) -> &'static str {
        match self {
            Hindrance::Loading => "The data set is being loaded.",
            Hindrance::Diverged => {
                "This replica failed to apply a write of its master. CLUSTER FAILOVER FORCE promotes it without that write."
            }
            Hindrance::DataAge => {
                "Disconnected from master for longer than allowed. Please check the 'cluster-replica-validity-factor' configuration option."
            }
            Hindrance::Delay => "Waiting the delay before I can start a new failover.",
            Hindrance::Expired => "Failover attempt expired.",
            Hindrance::Votes => "Waiting for votes, but majority still not reached.",
        }
    }
}

impl Cluster {
    /// A vote has come.
    pub(super) fn on_auth_ack(&mut self, sender: NodeKey, header: &Header) {
        let mut requests = self.election.requests.iter_mut();
        if let Some(request) = requests.rfind(|request| request.epoch <= header.current_epoch)
            && self.members.nodes[sender].is_voter()
            && !request.votes.contains(&sender)
        {
            request.votes.push(sender);
            self.env.todo.election = true;
        }
    }

    /// Continues the election as far as possible.
    pub(super) fn election_step(&mut self) {
        let is_manual = self.manual.can_start();
        if self.is_lossless() {
            if is_manual {
                self.lossless
                    .seek_promotion(&mut self.env, "manual failover");
            }
            return;
        }
        let Some(primary) = self.me().primary.filter(|_| self.me().is_replica()) else {
            return;
        };
        let is_due = is_manual
            || self.members.nodes[primary].has_failed() && !self.env.settings.replica_no_failover;
        if !is_due || self.env.is_exiting || self.members.nodes[primary].slot_count == 0 {
            return self.drop_election();
        }
        // As in Redis, a node that is loading does not stand for election.
        if self.env.observed.is_loading {
            return self.hinder(Hindrance::Loading);
        }
        if !is_manual && self.env.observed.has_diverged {
            return self.hinder(Hindrance::Diverged);
        }
        if !is_manual && !self.election.is_invited && self.data_is_too_old() {
            return self.hinder(Hindrance::DataAge);
        }
        let timeout_ms = self.env.settings.election_ms();
        let first = self.election.requests.first();
        let age_ms = first.map_or(0, |request| self.env.now_ms - request.sent_ms);
        if self.election.scheduled_ms.is_none() || age_ms > 2 * timeout_ms {
            return self.schedule(primary);
        }
        let Some(best) = self.election.best() else {
            return match self.election.scheduled_ms
                <= Some(self.env.now_ms - self.delay_ms(primary))
            {
                true => self.ask(),
                false => self.hinder(Hindrance::Delay),
            };
        };
        let (epoch, votes) = (best.epoch, best.votes.len());
        if age_ms > timeout_ms {
            return self.hinder(Hindrance::Expired);
        }
        if votes < self.health.quorum() {
            let may_retry = !is_manual && self.election.requests.len() < REQUESTS_MAX;
            return match may_retry && self.env.now_ms >= self.election.retry_ms {
                true => self.ask(),
                false => self.hinder(Hindrance::Votes),
            };
        }
        self.env.note(
            log::Level::Info,
            "Failover election won: I'm the new master.".to_owned(),
        );
        if self.me().config_epoch < epoch {
            self.members.me_mut().config_epoch = epoch;
            self.env.note(
                log::Level::Info,
                format!("configEpoch set to {epoch} after successful failover"),
            );
        }
        // A majority has just confirmed this node's slots, so it need not wait as after a partition.
        self.health.minority_ms = None;
        self.take_over();
    }

    /// Whether the data are older than the operator accepts. Those of a replica that has never followed its primary
    /// always are, however young it is: the primary may come back with all that it had acknowledged.
    fn data_is_too_old(&self) -> bool {
        let Some(max_ms) = self.env.settings.data_age_max_ms() else {
            return false;
        };
        let Some(seen_ms) = self.env.observed.primary_seen_ms else {
            return true;
        };
        let timeout_ms = self.env.settings.timeout_ms();
        let mut age_ms = self.env.now_ms - seen_ms;
        // Do not count the time that it took to detect the failure.
        if age_ms > timeout_ms {
            age_ms -= timeout_ms;
        }
        age_ms > max_ms
    }

    fn schedule(&mut self, primary: NodeKey) {
        // After an expired election, the random delay keeps two candidates from colliding again.
        self.election.is_announced &= self.election.requests.is_empty();
        self.election.requests.clear();
        self.election.scheduled_ms = Some(self.env.now_ms);
        self.election.jitter_ms = self.env.random.below(self.base_delay_ms() as u64) as i64;
        let (delay_ms, (ahead, tied)) = (self.delay_ms(primary), self.rank(primary));
        let (rank, offset) = (ahead + tied, self.env.observed.repl_offset);
        self.env.note(
            log::Level::Info,
            format!("Start of election delayed for {delay_ms} milliseconds (rank #{rank}, offset {offset})."),
        );
        self.env.todo.election = true;
        for key in self.members.nodes[primary].replicas.clone() {
            self.exchange_state(key);
        }
    }

    fn base_delay_ms(&self) -> i64 {
        (self.env.settings.timeout_ms() / TIMEOUT_PER_DELAY).clamp(1, DELAY_MS_MAX)
    }

    /// The delay of the election, by what is known now.
    fn delay_ms(&self, primary: NodeKey) -> i64 {
        if self.manual.is_running() {
            return 0;
        }
        let (ahead, tied) = self.rank(primary);
        let failed_ms = self.members.nodes[primary].fail_ms;
        let knows_offsets = (self.members.candidates(primary))
            .all(|other| other.data_received_ms >= failed_ms || other.flags.has(NodeFlags::PFAIL));
        let turn = 2 * tied + self.groups_ahead(primary);
        let base_ms = self.base_delay_ms();
        let wait_ms = self.election.jitter_ms + turn * base_ms;
        if ahead > 0 || !knows_offsets {
            DELAY_MS_MAX + ahead * RANK_MS + wait_ms
        } else if turn > 0 || !self.election.is_announced {
            base_ms + wait_ms
        } else {
            0
        }
    }

    /// How many other candidates have more data, and how many have the same data and a smaller node ID.
    fn rank(&self, primary: NodeKey) -> (i64, i64) {
        let (offset, id) = (self.env.observed.repl_offset, self.my_id());
        let (mut ahead, mut tied) = (0, 0);
        for other in self.members.candidates(primary) {
            ahead += i64::from(other.repl_offset > offset);
            tied += i64::from(other.repl_offset == offset && other.id < id);
        }
        (ahead, tied)
    }

    /// How many other groups are about to hold an election and go first, since simultaneous elections split the votes.
    /// Groups are ordered by shard ID, as in Valkey.
    fn groups_ahead(&self, primary: NodeKey) -> i64 {
        let shard_id = self.members.nodes[primary].shard_id;
        let ahead = self.members.nodes.iter().filter(|(key, node)| {
            node.is_voter()
                && node.shard_id < shard_id
                && (node.has_failed() || self.members.is_overdue(&self.env, *key))
                && self.members.candidates(*key).next().is_some()
        });
        ahead.count() as i64
    }

    fn ask(&mut self) {
        let epoch = self.members.next_epoch(&mut self.env);
        let backoff_ms = self.base_delay_ms().max(RETRY_MS_MIN) << self.election.requests.len();
        let jitter_ms = self.env.random.below(backoff_ms as u64) as i64;
        self.election.retry_ms = self.env.now_ms + backoff_ms + jitter_ms;
        self.election.requests.push(Request {
            epoch,
            sent_ms: self.env.now_ms,
            votes: Vec::new(),
        });
        self.env.note(
            log::Level::Info,
            format!("Starting a failover election for epoch {epoch}."),
        );
        let mut header = self.header();
        if self.manual.is_running() {
            header.message.0 |= MessageFlags::FORCE_ACK;
        }
        self.members.broadcast(
            &mut self.env,
            Kind::AuthRequest,
            packet::plain(Kind::AuthRequest, &header),
        );
        self.env.check_health_soon();
    }

    /// Makes this node the primary, with all slots of the old one, under its present epoch.
    pub(super) fn take_over(&mut self) {
        let Some(old) = self.me().primary.filter(|_| self.me().is_replica()) else {
            return;
        };
        self.members
            .set_as_primary(&mut self.env, self.members.myself);
        self.env.act(Action::StopReplicating);
        let slots: Vec<Slot> = self.members.nodes[old].slots.iter().collect();
        for slot in slots {
            self.members.unbind(&mut self.env, slot);
            self.members.bind(&mut self.env, slot, self.members.myself);
        }
        self.check_health();
        self.env.save_durably();
        // As in Redis, these packets have the flag PAUSED, so the manual failover ends after them.
        self.broadcast_pong();
        self.end_manual_failover();
        self.drop_election();
    }

    fn hinder(&mut self, hindrance: Hindrance) {
        let is_same = self.election.hindrance == Some(hindrance);
        if is_same && self.env.now_ms - self.election.logged_ms < LOG_AGAIN_MS {
            return;
        }
        self.election.hindrance = Some(hindrance);
        let quiet_ms = self.env.settings.timeout_ms() + LOG_QUIET_MS;
        let failed_ms = self.me().primary.map(|key| &self.members.nodes[key]);
        let failed_ms = failed_ms.filter(|node| node.has_failed());
        // Divergence needs an operator, so it is logged at once.
        let may_pass = hindrance != Hindrance::Diverged;
        if may_pass && failed_ms.is_some_and(|node| self.env.now_ms - node.fail_ms < quiet_ms) {
            return;
        }
        self.election.logged_ms = self.env.now_ms;
        self.env.note(
            log::Level::Info,
            format!("Currently unable to failover: {}", hindrance.text()),
        );
        if matches!(hindrance, Hindrance::Votes | Hindrance::Expired) {
            let quorum = self.health.quorum();
            let votes = self.election.best().map_or(0, |best| best.votes.len());
            self.env.note(
                log::Level::Info,
                format!("Needed quorum: {quorum}. Number of votes received so far: {votes}"),
            );
        }
    }

    /// Forgets the election, so that another begins without waiting for its time to run out.
    pub(super) fn drop_election(&mut self) {
        self.election = Election::default();
    }
}
