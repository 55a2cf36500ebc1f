//! Host names, and the probes of their addresses.

use super::*;

const HOST: &str = "b.example";
/// A time at which a node that has not answered since the start is searched for.
const LATER: i64 = NOW + 1000;

/// This node, and `b` with a host name and the given address and flags.
fn with_named_peer(address: &str, flags: &str) -> Cluster {
    restored(&format!(
        "{A} 10.0.0.1:6379@16379,,tls-port=0,shard-id={A} myself,master - 0 0 1 connected 0-8191\n\
         {B} {address},{HOST},tls-port=0,shard-id={B} {flags} - 0 0 2 connected 8192-16383\n\
         vars currentEpoch 2 lastVoteEpoch 0\n"
    ))
}

fn peer(cluster: &Cluster) -> &Node {
    &cluster.nodes()[cluster.find(B.as_bytes()).unwrap()]
}

/// Passes the result of a lookup, and returns the links that are opened for it, with their ports.
fn probes(cluster: &mut Cluster, now_ms: i64, ips: &[IpText]) -> Vec<(LinkId, u16)> {
    cluster.probe_host(now_ms, HOST, ips);
    let actions = cluster.end_turn(now_ms).actions.into_iter();
    let opened = actions.filter_map(|action| match action {
        Action::OpenLink { link, port, .. } => Some((link, port)),
        _ => None,
    });
    opened.collect()
}

fn answer(cluster: &mut Cluster, link: LinkId, header: &Header) {
    cluster.link_connected(LATER, link, ip(1));
    let gossip = [entry(C, NodeFlags::PRIMARY)];
    let pong = packet::gossip(Kind::Pong, header, &gossip, &[]);
    cluster.packet(LATER, link, &pong);
    cluster.end_turn(LATER);
}

#[test]
fn a_probe_reveals_nothing_and_only_the_known_node_moves_the_address() {
    let mut cluster = with_named_peer("10.0.0.2:6379@16379", "master");
    assert!(cluster.silent_hosts(NOW).is_empty());
    assert!(cluster.silent_hosts(LATER).contains(HOST));
    let [(stranger, _), (real, _)] = probes(&mut cluster, LATER, &[ip(2), ip(7), ip(8)])[..] else {
        panic!("each address but the known one is probed");
    };
    cluster.link_connected(LATER, stranger, ip(1));
    let [Action::Send { packet, .. }] = &cluster.end_turn(LATER).actions[..] else {
        panic!("a probe is one packet");
    };
    let Ok(Packet::Full {
        header: sent,
        body: Body::Gossip {
            kind,
            gossip,
            extensions,
        },
    }) = packet::decode(packet)
    else {
        panic!("a probe is a ping");
    };
    assert_eq!((kind, sent.sender), (Kind::Ping, NodeId::NONE));
    assert!(sent.slots.is_empty() && gossip.is_empty() && extensions.iter().count() == 0);

    answer(
        &mut cluster,
        stranger,
        &header(D, 99, SlotSet::range(0, 16383)),
    );
    assert_eq!(peer(&cluster).address.ip, ip(2));
    assert_eq!((cluster.nodes().len(), cluster.current_epoch()), (2, 2));
    answer(&mut cluster, real, &header(B, 2, half()));
    assert_eq!(peer(&cluster).address.ip, ip(8));
    assert_eq!(cluster.links().count(), 0);
}

#[test]
fn an_announced_address_takes_precedence_over_that_of_the_name() {
    let mut cluster = with_named_peer("10.0.0.2:6379@16379", "master");
    let (link, _) = probes(&mut cluster, LATER, &[ip(8)])[0];
    let announcing = Header {
        ip: ip(5),
        ..header(B, 2, half())
    };
    answer(&mut cluster, link, &announcing);
    assert_eq!(peer(&cluster).address.ip, ip(5));
}

#[test]
fn probes_are_limited_in_number_and_in_time() {
    let mut cluster = with_named_peer("10.0.0.2:6379@16379", "master");
    let ips: Vec<IpText> = (10..30).map(ip).collect();
    assert_eq!(probes(&mut cluster, LATER, &ips).len(), 8);
    assert_eq!(probes(&mut cluster, LATER + 1000, &ips).len(), 0);
    cluster.tick(LATER + 6000);
    cluster.end_turn(LATER + 6000);
    assert_eq!(probes(&mut cluster, LATER + 6000, &ips).len(), 8);
}

#[test]
fn a_node_that_has_lost_its_address_is_probed_at_its_bus_port_after_a_restart() {
    let mut cluster = with_named_peer("10.0.0.2:7000@7100", "master");
    connect(&mut cluster, NOW + 100);
    let link = peer(&cluster).outbound.unwrap();
    answer(&mut cluster, link, &header(D, 0, SlotSet::default()));
    let mut cluster = restored(&cluster.conf().to_text(false));
    assert!(peer(&cluster).flags.has(NodeFlags::NO_ADDRESS));
    let (link, port) = probes(&mut cluster, LATER, &[ip(2)])[0];
    assert_eq!(port, 7100);
    answer(&mut cluster, link, &header(B, 2, half()));
    assert!(!peer(&cluster).flags.has(NodeFlags::NO_ADDRESS));

    let mut without_ports = with_named_peer(":0@0", "master,noaddr");
    assert_eq!(probes(&mut without_ports, LATER, &[ip(2)])[0].1, 16379);
}

#[test]
fn the_first_ping_of_a_restarted_node_does_not_erase_its_host_name() {
    let mut cluster = with_named_peer("10.0.0.2:6379@16379", "master");
    let mut slotwise = header(B, 2, half());
    slotwise.message = MessageFlags(MessageFlags::LOSSLESS);
    receive(&mut cluster, NOW, 2, &ping(&slotwise, &[]));
    assert_eq!(peer(&cluster).hostname, HOST);
    let unnamed = packet::gossip(Kind::Ping, &slotwise, &[], &[Extension::ShardId(id(B))]);
    receive(&mut cluster, NOW, 2, &unnamed);
    assert_eq!(peer(&cluster).hostname, "");
}
