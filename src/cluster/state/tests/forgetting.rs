//! CLUSTER FORGET of a node that takes slots.

use super::*;

/// The slot that `b` hands off to `d`.
const MOVED: u16 = 8192;

/// `a` (this node) and `b` have half of the slots each, and the primary `d` has none. All have answered.
fn with_empty_primary() -> Cluster {
    let mut cluster = restored(&format!(
        "{A} 10.0.0.1:6379@16379,,tls-port=0,shard-id={A} myself,master - 0 0 1 connected 0-8191\n\
         {B} 10.0.0.2:6379@16379,,tls-port=0,shard-id={B} master - 0 0 2 connected 8192-16383\n\
         {D} 10.0.0.4:6379@16379,,tls-port=0,shard-id={D} master - 0 0 0 connected\n\
         vars currentEpoch 2 lastVoteEpoch 0\n"
    ));
    connect(&mut cluster, NOW);
    for answer in [header(B, 2, half()), header(D, 0, SlotSet::default())] {
        let key = cluster.nodes().find(&answer.sender).unwrap();
        let link = cluster.nodes()[key].outbound.unwrap();
        cluster.packet(NOW, link, &packet::gossip(Kind::Pong, &answer, &[], &[]));
    }
    cluster
}

fn claim(cluster: &mut Cluster, now_ms: i64) {
    let target = header(D, 3, SlotSet::range(MOVED, MOVED));
    receive(cluster, now_ms, 4, &ping(&target, &[]));
}

/// A ping of `b` after the handoff, which passes on a FORGET of `d` that has this many seconds left.
fn pass_on_forget(cluster: &mut Cluster, now_ms: i64, ttl_s: u64) {
    let source = header(B, 2, SlotSet::range(MOVED + 1, 16383));
    let forgotten = [Extension::Forgotten { id: id(D), ttl_s }];
    receive(
        cluster,
        now_ms,
        2,
        &packet::gossip(Kind::Ping, &source, &[], &forgotten),
    );
}

fn is_owner(cluster: &Cluster) -> bool {
    cluster
        .owner(MOVED)
        .is_some_and(|key| cluster.nodes()[key].id == id(D))
}

#[test]
fn a_running_node_cannot_be_forgotten_just_after_it_has_taken_slots() {
    let mut cluster = with_empty_primary();
    claim(&mut cluster, NOW);
    let refusal = cluster.forget_node(NOW + 1000, D.as_bytes());
    assert_eq!(refusal, Err(ErrorReply::FORGET_NEW_OWNER));
    cluster.forget_node(NOW + 6000, D.as_bytes()).unwrap();
    claim(&mut cluster, NOW + 6000);
    cluster.tick(NOW + 6100);
    assert!(cluster.find(D.as_bytes()).is_none(), "its slots were known");
}

#[test]
fn gossip_removes_a_new_owner_only_if_the_forget_came_after_its_slots() {
    let mut cluster = with_empty_primary();
    claim(&mut cluster, NOW);
    pass_on_forget(&mut cluster, NOW + 30_000, 29);
    assert!(is_owner(&cluster));
    pass_on_forget(&mut cluster, NOW + 30_000, 59);
    assert!(cluster.find(D.as_bytes()).is_none());
}

#[test]
fn a_forgotten_node_returns_only_for_slots_that_their_owner_has_given_up() {
    let mut cluster = with_empty_primary();
    cluster.forget_node(NOW, D.as_bytes()).unwrap();
    claim(&mut cluster, NOW + 100);
    cluster.tick(NOW + 200);
    assert!(cluster.find(D.as_bytes()).is_none());
    pass_on_forget(&mut cluster, NOW + 300, 59);
    cluster.tick(NOW + 400);
    assert!(is_owner(&cluster));
    pass_on_forget(&mut cluster, NOW + 500, 59);
    assert!(is_owner(&cluster));
}
