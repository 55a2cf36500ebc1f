//! A node that restarts or stalls.

use super::*;

#[test]
fn a_meet_that_a_restart_interrupts_is_repeated() {
    let answer = |cluster: &mut Cluster, now_ms| {
        let (link, _) = cluster.links().next().unwrap();
        let pong = packet::gossip(Kind::Pong, &header(B, 2, half()), &[], &[]);
        cluster.packet(now_ms, link, &pong);
        cluster.end_turn(now_ms)
    };
    let mut cluster = Cluster::fresh(Settings::default(), 7, NOW);
    cluster
        .meet(NOW, b"10.0.0.2", b"6379", 6379, 16379)
        .unwrap();
    connect(&mut cluster, NOW);
    let mut cluster = restored(&answer(&mut cluster, NOW).save.unwrap().text);
    connect(&mut cluster, NOW);
    assert!((NOW..NOW + 30_000).step_by(500).any(|now_ms| {
        answer(&mut cluster, now_ms);
        cluster.tick(now_ms);
        sent(&cluster.end_turn(now_ms))
            .iter()
            .any(|it| it.1 == Kind::Meet)
    }));
}

#[test]
fn a_stalled_node_reports_no_failure_until_the_others_could_recover() {
    let mut cluster = restored(&format!(
        "{A} 10.0.0.1:6379@16379 myself,master - 0 0 1 connected 0-8190\n\
         {B} 10.0.0.2:6379@16379 master - 0 0 2 connected 8192-16383\n\
         {C} 10.0.0.3:6379@16379 master - 0 0 3 connected 8191\n\
         vars currentEpoch 3 lastVoteEpoch 0\n"
    ));
    connect(&mut cluster, NOW);
    cluster.observe_stall(NOW + 20_000);
    cluster.tick(NOW + 20_000);
    cluster.end_turn(NOW + 20_000);
    assert!(cluster.is_down());
    let key = cluster.find(C.as_bytes()).unwrap();
    let report = ping(
        &header(B, 2, half()),
        &[entry(C, NodeFlags::PRIMARY | NodeFlags::PFAIL)],
    );
    receive(&mut cluster, NOW + 20_100, 2, &report);
    assert!(!cluster.nodes()[key].has_failed());
    receive(&mut cluster, NOW + 24_000, 2, &report);
    assert!(cluster.nodes()[key].has_failed());
}
