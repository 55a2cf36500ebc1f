//! The rules of the record, a primary's in-sync set, the choice of keepers, and the stored formats.

use std::sync::Arc;

use super::change::{Change, Command, Proposal, Rejection, SlotChange};
use super::file::{DurableState, Proof};
use super::keeper::RaftLog;
use super::message::{Envelope, Grant, Message};
use super::placement::{Candidate, Location, choose};
use super::policy::{ReplicaProgress, ReplicaState, ReplicationStatus};
use super::proposals::{Proposals, Ticket};
use super::record::{Generation, Handoff, Identity, Incarnation, Member, Record, encode};
use super::report::{NodeHealth, Report, Reports};
use super::tenure::{Inputs, Tenure};
use super::timing::Timing;
use crate::address::IpText;
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::{Seed, seeds};
use slotwise_foundation::resp::ErrorReply;

pub(super) const TIMING: Timing = Timing {
    lease_ms: 400,
    shortest_lease_ms: 400,
    node_timeout_ms: 2000,
};

pub(super) fn id(number: u8) -> NodeId {
    NodeId([b'a' + number; 40])
}

pub(super) fn node(number: u8) -> Identity {
    let incarnation = Incarnation {
        lineage: number.into(),
        flushes: 0,
    };
    Identity {
        member: Member {
            node: id(number),
            incarnation,
        },
        run: 1,
    }
}

/// Node 0 has slots 0 to 9 in epoch 1, with replica 2. Node 1 has the rest in epoch 2, with replica 3.
fn record() -> Record {
    let mut record = Record::new(
        7,
        Generation {
            number: 1,
            nonce: 9,
        },
        &[(id(0), 0), (id(1), 1), (id(2), 2)],
    );
    let primaries = vec![
        (node(0), SlotSet::range(0, 9)),
        (node(1), SlotSet::range(10, 16383)),
    ];
    record
        .apply(
            &node(0),
            &Change::TurnOn {
                last_epoch: 0,
                primaries,
            },
        )
        .unwrap();
    for primary in 0..2 {
        record
            .apply(
                &node(primary),
                &Change::AddReplica(node(primary + 2).member),
            )
            .unwrap();
    }
    record
}

fn handoff() -> Change {
    Change::OpenHandoff(Handoff {
        job: id(9),
        source: id(0),
        target: id(1),
        slots: SlotSet::range(0, 4),
    })
}

#[test]
fn only_an_in_sync_replica_is_promoted() {
    let (mut record, promote) = (record(), Change::Promote { epoch: 1 });
    let mut flushed = node(2);
    flushed.member.incarnation.flushes += 1;
    for outsider in [node(3), node(4), flushed] {
        assert_eq!(record.apply(&outsider, &promote), Err(Rejection::Outdated));
    }
    record.apply(&node(2), &promote).unwrap();
    assert_eq!(record.groups[0].replicas, [node(0).member]);
    assert_eq!(record.apply(&node(0), &promote), Err(Rejection::Outdated));
}

#[test]
fn a_long_queue_is_proposed_in_batches_and_each_change_gets_its_own_outcome() {
    let mut record = record();
    let mut proposals = Proposals::default();
    let mut model = record.clone();
    let mut expected = Vec::new();
    for number in 0..2500 {
        // Slots from 10 on belong to another node, so those changes are rejected.
        let slot_change = SlotChange::Migrating(id(1));
        let change = Change::SetSlot(number % 13, slot_change);
        let ticket = Ticket(number.into());
        expected.push((ticket, model.apply(&node(0), &change)));
        proposals.push(node(0), change, Some(ticket), 0);
    }
    assert!(expected.iter().any(|(_, outcome)| outcome.is_ok()));
    assert!(expected.iter().any(|(_, outcome)| outcome.is_err()));

    let mut random = Random::new(1);
    let mut batch_lengths = Vec::new();
    let mut outcomes = Vec::new();
    while let Some((proposal, _)) = proposals.next(&record, 0, TIMING, &mut random) {
        batch_lengths.push(proposal.changes.len());
        record.execute(&Command::Propose(proposal));
        outcomes.extend(proposals.settle(&record));
    }
    assert_eq!(batch_lengths, [1024, 1024, 452]);
    assert_eq!(outcomes, expected);
    assert_eq!(record.groups, model.groups);
}

#[test]
fn the_disks_of_the_last_16_forgotten_keepers_are_remembered() {
    let mut record = record();
    for disk in 100..120 {
        record.keepers[2].disk = disk;
        record.apply(&node(0), &Change::Forget(id(2))).unwrap();
    }
    assert_eq!(record.retired, Vec::from_iter((104..120).rev()));
}

#[test]
fn a_promotion_and_the_removal_of_that_replica_exclude_each_other() {
    let promotion = (node(2), Change::Promote { epoch: 1 });
    let removal = (node(0), Change::RemoveReplica(node(2).member));
    for (first, second) in [(&promotion, &removal), (&removal, &promotion)] {
        let mut record = record();
        record.apply(&first.0, &first.1).unwrap();
        assert_eq!(record.apply(&second.0, &second.1), Err(Rejection::Outdated));
    }
}

#[test]
fn a_cancellation_or_a_promotion_on_either_side_ends_a_handoff() {
    let ends = [
        (0, Change::CancelHandoff(id(9))),
        (2, Change::Promote { epoch: 1 }),
        (3, Change::Promote { epoch: 2 }),
    ];
    for (by, change) in ends {
        let mut record = record();
        record.apply(&node(0), &handoff()).unwrap();
        assert_eq!(
            record
                .clone()
                .apply(&node(1), &Change::CompleteHandoff(id(9))),
            Ok(())
        );
        record.apply(&node(by), &change).unwrap();
        assert!(
            record
                .apply(&node(1), &Change::CompleteHandoff(id(9)))
                .is_err()
        );
        assert_eq!(record.owner(0).unwrap().id, 1);
    }
}

#[test]
fn a_deposed_primary_gains_no_group_from_a_delayed_slot_change() {
    let mut record = record();
    record
        .apply(&node(2), &Change::Promote { epoch: 1 })
        .unwrap();
    record
        .apply(&node(2), &Change::RemoveReplica(node(0).member))
        .unwrap();
    for change in [
        SlotChange::Importing(id(1)),
        SlotChange::Owner {
            to: node(0),
            has_keys: false,
        },
    ] {
        assert_eq!(
            record.apply(&node(0), &Change::SetSlot(10, change)),
            Err(Rejection::Outdated)
        );
    }
    assert!(record.led_by(id(0)).is_none());
}

#[test]
fn a_delayed_proposal_is_not_applied_again() {
    let mut record = record();
    let propose = |id, previous, change| {
        Command::Propose(Proposal {
            by: node(0),
            id,
            previous,
            changes: vec![change],
        })
    };
    let addition = propose(1, None, Change::AddReplica(node(4).member));
    assert!(record.execute(&addition));
    assert!(record.execute(&propose(2, Some(1), Change::RemoveReplica(node(4).member))));
    assert!(!record.execute(&addition));
    assert!(record.group_of(&node(4).member).is_none());
}

#[test]
fn random_changes_keep_the_record_valid() {
    for seed in seeds(30) {
        let (_seed, mut random, mut record) = (Seed(seed), Random::new(seed), record());
        for _ in 0..300 {
            let mut draw = |bound: u64| random.below(bound);
            let (by, other, slot) = (node(draw(6) as u8), node(draw(6) as u8), draw(20) as u16);
            let (slots, epoch) = (
                SlotSet::range(slot, slot + draw(12) as u16),
                draw(record.last_epoch) + 1,
            );
            let change = match draw(14) {
                0 => Change::CreateGroup,
                1 => Change::RemoveGroup,
                2 => Change::Promote { epoch },
                3 => Change::TakeOver { group: epoch },
                4 => Change::AddReplica(other.member),
                5 => Change::RemoveReplica(other.member),
                6 => Change::AddSlots {
                    released: slots.clone(),
                    slots,
                },
                7 => Change::DeleteSlots(slots),
                8 => Change::SetSlot(slot, SlotChange::Importing(other.member.node)),
                9 => Change::SetSlot(slot, SlotChange::Migrating(other.member.node)),
                10 => Change::SetSlot(
                    slot,
                    SlotChange::Owner {
                        to: other,
                        has_keys: false,
                    },
                ),
                11 => Change::OpenHandoff(Handoff {
                    job: id(9),
                    source: by.member.node,
                    target: other.member.node,
                    slots,
                }),
                12 => Change::CompleteHandoff(id(9)),
                _ => Change::Forget(other.member.node),
            };
            let owners = |record: &Record| {
                (0..32)
                    .map(|slot| Some(record.owner(slot)?.primary))
                    .collect::<Vec<_>>()
            };
            let before = owners(&record);
            if record.apply(&by, &change).is_err() {
                assert_eq!(owners(&record), before, "{change:?}");
            }
            assert!(record.is_valid(), "{change:?}");
            assert_eq!(
                borsh::from_slice::<Record>(&encode(&record)).unwrap(),
                record
            );
        }
    }
}

/// Node 0 as a primary whose replica 2 is online.
struct Primary {
    record: Record,
    tenure: Tenure,
    is_caught_up: bool,
    replicas_min: usize,
    reports: Reports,
    is_sole_primary: bool,
    /// Its replication offset. The replica has acknowledged 5.
    offset: u64,
    first_unsent: Option<u64>,
}

impl Primary {
    fn new() -> Self {
        Primary {
            record: record(),
            tenure: Tenure::new(1, false, 0),
            is_caught_up: true,
            replicas_min: 0,
            reports: Reports::default(),
            is_sole_primary: true,
            offset: 5,
            first_unsent: None,
        }
    }

    fn tick(&mut self, now_ms: i64) -> Vec<Change> {
        let link = ReplicaProgress {
            id: node(2).member.replica_id(),
            state: ReplicaState::Online,
            acked: 5,
            first_unsent: self.first_unsent,
            is_caught_up: self.is_caught_up,
        };
        let changes = self.tenure.tick(&Inputs {
            eligible: None,
            group: &self.record.groups[0],
            replication: &ReplicationStatus {
                offset: self.offset,
                replicas: vec![link],
                linked_epoch: None,
            },
            reports: &self.reports,
            timing: TIMING,
            now_ms,
            boot_ms: now_ms,
            replicas_min: self.replicas_min,
            is_sole_primary: self.is_sole_primary,
            is_proposing: false,
            unleased_limit_ms: TIMING.stall_ms(),
        });
        changes.into_iter().map(|(change, _)| change).collect()
    }

    fn grant(&mut self, sent_ms: i64) {
        let grant = Grant {
            epoch: 1,
            sent_ms,
            lease_ms: 400,
            incarnation: node(2).member.incarnation,
            is_linked: true,
        };
        self.tenure.on_grant(id(2), grant, sent_ms + 10);
    }

    /// The number of replicas that it waits for, and the end of its lease.
    fn rule(&self) -> (usize, i64) {
        let rule = self.tenure.rule(&self.record.groups[0]);
        (rule.waits_for.len(), rule.lease_until_ms)
    }
}

#[test]
fn a_new_primary_has_no_lease_until_the_old_one_has_stopped_and_its_replicas_have_its_data() {
    let mut primary = Primary::new();
    for (is_sole_primary, is_caught_up, lease_ms) in
        [(false, true, 0), (true, false, 0), (true, true, 380)]
    {
        (primary.is_sole_primary, primary.is_caught_up) = (is_sole_primary, is_caught_up);
        primary.tick(0);
        primary.grant(0);
        assert_eq!(primary.rule(), (1, lease_ms));
    }
}

#[test]
fn a_replica_stays_in_sync_for_as_long_as_it_receives_a_large_write() {
    let mut primary = Primary::new();
    primary.tick(0);
    primary.offset = 1 << 30;
    let transfer_ends_ms = 3 * TIMING.stall_ms();
    let removed_ms = (100..10 * TIMING.stall_ms()).step_by(100).find(|&now_ms| {
        primary.first_unsent = Some(now_ms.min(transfer_ends_ms) as u64);
        primary.grant(now_ms - 10);
        !primary.tick(now_ms).is_empty()
    });
    assert_eq!(removed_ms, Some(transfer_ends_ms + TIMING.stall_ms()));
}

#[test]
fn a_primary_waits_for_a_replica_from_before_its_addition_until_after_its_removal() {
    let (mut primary, member) = (Primary::new(), node(2).member);
    primary.tick(0);
    primary.grant(0);
    assert_eq!(primary.tick(600), []);
    assert_eq!(primary.tick(610), [Change::RemoveReplica(member)]);
    assert_eq!(primary.rule(), (1, 380));
    primary
        .record
        .apply(&node(0), &Change::RemoveReplica(member))
        .unwrap();
    assert_eq!(primary.rule(), (0, i64::MAX));

    primary.is_caught_up = false;
    primary.grant(700);
    assert_eq!([primary.tick(725), primary.tick(750)], [[], []]);
    assert_eq!(primary.rule(), (1, 1080));
    primary.is_caught_up = true;
    assert_eq!(primary.tick(775), [Change::AddReplica(member)]);
}

#[test]
fn min_replicas_to_write_keeps_a_silent_replica_in_the_set() {
    let mut primary = Primary {
        replicas_min: 1,
        ..Primary::new()
    };
    primary.tick(0);
    assert_eq!(primary.tick(600), []);
    assert_eq!(
        primary.tenure.outage,
        Some(ErrorReply::LOSSLESS_NO_REPLICAS)
    );
    primary.grant(700);
    primary.tick(725);
    assert_eq!(primary.tenure.outage, None);
}

#[test]
fn keepers_are_odd_in_number_and_spread_over_hosts() {
    // Each digit is the host of a node.
    for (hosts, expected) in [
        ("1", "1"),
        ("12", "1"),
        ("1123", "123"),
        ("11123", "123"),
        ("111111", "11111"),
        ("111222333", "12312"),
    ] {
        let candidates = hosts.chars().zip(0..).map(|(host, number)| Candidate {
            node: id(number),
            disk: number.into(),
            location: Location::new(None, IpText::new(&format!("10.0.0.{host}")).unwrap()),
            is_primary: false,
            is_keeper: false,
            has_failed: false,
        });
        let chosen = choose(candidates.collect());
        let chosen: String = chosen
            .iter()
            .map(|(_, disk)| char::from(hosts.as_bytes()[*disk as usize]))
            .collect();
        assert_eq!(chosen, expected);
    }
}

#[test]
fn keepers_leave_a_zone_or_subnet_that_has_most_of_them() {
    for has_zones in [true, false] {
        let candidates = (0..9).map(|number: u8| {
            let subnet = if has_zones { number } else { number / 3 };
            let host = IpText::new(&format!("10.0.{subnet}.{number}")).unwrap();
            Candidate {
                node: id(number),
                disk: number.into(),
                location: Location::new(has_zones.then_some(u64::from(number / 3)), host),
                is_keeper: number < 5,
                is_primary: false,
                has_failed: false,
            }
        });
        let chosen: Vec<u64> = choose(candidates.collect())
            .iter()
            .map(|(_, disk)| *disk)
            .collect();
        assert_eq!(chosen, [0, 3, 6, 1, 4]);
    }
}

#[test]
fn a_stopping_replica_is_removed_at_once_unless_it_is_required() {
    for (replicas_min, removals) in [(0, 1), (1, 0)] {
        let mut primary = Primary {
            replicas_min,
            ..Primary::new()
        };
        primary.tick(0);
        primary.grant(0);
        let report = Report {
            health: NodeHealth::Stopping,
            ..Report::default()
        };
        primary.reports.update(id(2), report);
        assert_eq!(
            primary.tick(25),
            vec![Change::RemoveReplica(node(2).member); removals]
        );
        assert_eq!((primary.rule(), primary.tenure.outage), ((1, 380), None));
    }
}

/// The files were written by the first version of the formats, and must stay readable.
#[test]
fn stored_files_and_messages_keep_their_meaning() {
    let changes = vec![
        handoff(),
        Change::SetSlot(7, SlotChange::Migrating(id(1))),
        Change::SetSlot(8, SlotChange::Importing(id(1))),
        Change::Forget(id(2)),
    ];
    let (mut record, proposal) = (
        record(),
        Proposal {
            by: node(0),
            id: 5,
            previous: None,
            changes,
        },
    );
    record.execute(&Command::Propose(proposal.clone()));
    let record = Arc::new(record);
    let state = DurableState {
        member: node(0).member,
        proof: Proof::Snapshot {
            bytes: 88,
            checksum: [3; 8],
        },
        disk: 0,
        record: Some(record.clone()),
        raft: Some(RaftLog::new(1, record.clone())),
    };
    let path = |name| {
        format!(
            "{}/../../tests/data/lossless/{name}",
            env!("CARGO_MANIFEST_DIR")
        )
    };
    let file = std::fs::read(path("nodes.conf.raft")).unwrap();
    assert_eq!(DurableState::parse(&file), Ok(state));
    for at in 0..file.len() {
        let mut corrupt = file.clone();
        corrupt[at] ^= 1;
        assert!(
            DurableState::parse(&corrupt).is_err() && DurableState::parse(&file[..at]).is_err()
        );
    }
    for (name, message) in [
        ("record.bin", Message::Record(record.clone())),
        (
            "proposal.bin",
            Message::Propose {
                proposal,
                relay: true,
            },
        ),
    ] {
        let envelope = Envelope {
            sender: id(0),
            record: (record.cluster, record.version),
            message,
        };
        assert_eq!(
            Envelope::from_payload(&std::fs::read(path(name)).unwrap()),
            Some(envelope)
        );
    }
}
