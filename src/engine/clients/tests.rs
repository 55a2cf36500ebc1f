//! The parts of [`Clients`] without an event loop: core 0 of two, whose messages to core 1 the tests read.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use crate::net::{Awaited, Blocking, Connection};
use slotwise_dispatch::client::{Client, ClientTracking};
use slotwise_dispatch::table::{self, Registered};
use slotwise_foundation::config::{self, Config};
use slotwise_io::ring::{Backend, Ring};
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::message::{CoreMessage, Durability, Push};
use slotwise_shard::mesh::{Links, Place};
use slotwise_shard::pubsub::{Outgoing, Topic, Tracker};
use slotwise_shard::transaction::Work;
use slotwise_shard::{ServerState, Shard};

use crate::clients::Clients;
use crate::context::Context;
use crate::persistence::log::Aof;

fn start() -> (Context, Clients) {
    let shard = Box::new(Shard::new(0, 2, Arc::new(Config::default()), 1));
    let server = ServerState::new(2, table::commands().all().len(), 16, 0, String::new());
    let (ring, users) = (
        Ring::new(Backend::Epoll).unwrap(),
        Users::new(b"", table::catalog()),
    );
    let cx = Context::new(
        shard,
        ring,
        Arc::new(Links::new(2)),
        server.into(),
        users.into(),
    );
    (cx, Clients::default())
}

/// A connection without a socket, which the ring never reads.
fn connect(cx: &Context, clients: &mut Clients, id: u64) -> Box<Connection> {
    let client = Client::new(id, String::new(), String::new(), false, -1, 0, &cx.users);
    let mut connection = Box::new(Connection::new(clients.connections.new_place(), -1, client));
    connection.receiving = true;
    connection
}

fn command(name: &str) -> &'static Registered {
    table::commands().find(name.as_bytes()).unwrap()
}

fn mail_of_other(cx: &Context) -> Vec<CoreMessage> {
    cx.links.core(1).take_mail().into()
}

fn stored(clients: &mut Clients, place: Place) -> &mut Connection {
    clients.connections.get_mut(place.index as usize).unwrap()
}

#[test]
fn a_publish_waits_only_for_cores_that_have_clients() {
    let (mut cx, mut clients) = start();
    let mut connection = connect(&cx, &mut clients, 1);
    let place = connection.place;
    cx.counters().turns.add(1);
    assert_eq!(clients.ask_for_subscriptions(&mut cx, &[].into()), None);
    cx.counters().turns.add(1);
    cx.links.core(1).connections.store(1, SeqCst);
    assert_eq!(clients.ask_for_subscriptions(&mut cx, &[].into()), Some(1));
    clients.defer_publisher(&cx, &mut connection, 1);
    clients.put_back(&mut cx, connection);
    assert!(
        stored(&mut clients, place)
            .state
            .waits_for(Awaited::Subscribers(1))
    );
    let [CoreMessage::DrainInput { from: 0, number }] = mail_of_other(&cx)[..] else {
        panic!("the other core is asked once");
    };
    clients.on_drained(&mut cx, number);
    assert!(!stored(&mut clients, place).state.is_waiting());
}

#[test]
fn a_subscription_is_confirmed_when_all_shards_know_it() {
    let (mut cx, mut clients) = start();
    let mut connection = connect(&cx, &mut clients, 1);
    let (place, subscribers) = (connection.place, &mut clients.subscribers);
    let out = subscribers.change(
        &cx,
        &mut connection,
        (Topic::Channel, true),
        [&b"news"[..]].into_iter(),
    );
    subscribers.confirm(&mut connection, out);
    clients.put_back(&mut cx, connection);
    let transaction = Arc::new(clients.announce(&mut cx));
    cx.links.schedule(vec![transaction.clone()]);
    let Work::Announce(announcement) = &transaction.work else {
        panic!("it is an announcement");
    };
    clients.outbox.set_split(Some(transaction.sequence()));
    cx.with_home(|cx, shard| clients.outbox.announce_on(cx, shard, 0, announcement));
    for shard in 0..2 {
        assert!(!stored(&mut clients, place).output.can_send());
        cx.links.core(shard).unschedule();
        clients.outbox.post(&mut cx, &[]);
        clients.deliver_mailed(&mut cx, &mut None);
    }
    assert!(stored(&mut clients, place).output.can_send() && clients.subscribers.is_settled());
}

fn invalidation_for_other_core() -> Outgoing {
    let tracker = Tracker {
        client: 9,
        at: (1, 0),
        redirect: None,
        bcast: false,
        noloop: false,
        prefixes: Default::default(),
        user: None,
    };
    Outgoing::Invalid(tracker, Some(b"key"[..].into()))
}

#[test]
fn a_writer_gets_its_reply_after_other_cores_have_acknowledged_the_invalidations() {
    let (mut cx, mut clients) = start();
    let mut connection = connect(&cx, &mut clients, 1);
    let place = connection.place;
    clients
        .outbox
        .enqueue(&cx, invalidation_for_other_core(), 1);
    clients.write_reply(&mut connection, |reply| reply.ok());
    clients.put_back(&mut cx, connection);
    clients.outbox.post(&mut cx, &[]);
    assert!(
        matches!(&mail_of_other(&cx)[..], [CoreMessage::Push(pushes, ..)] if pushes.len() == 2)
    );
    assert!(!stored(&mut clients, place).output.can_send());
    clients.outbox.acks.receive(vec![place]);
    clients.exchange_acks(&mut cx);
    assert!(stored(&mut clients, place).output.can_send());
}

#[test]
fn only_invalidations_that_a_fragment_has_caused_go_between_its_replies() {
    let (cx, mut clients) = start();
    let (outbox, mut out) = (&mut clients.outbox, Vec::new());
    outbox.enqueue(&cx, invalidation_for_other_core(), 1);
    outbox.begin_fragment();
    outbox.enqueue(&cx, invalidation_for_other_core(), 9);
    outbox.move_invalidations((1, Place::of_token(0)), &mut out);
    assert_eq!(out, b">2\r\n$10\r\ninvalidate\r\n*1\r\n$3\r\nkey\r\n");
}

#[test]
fn the_messages_of_a_script_are_not_sent_while_it_runs() {
    let (cx, mut clients) = start();
    clients.outbox.buffer_script(Some(Vec::new()));
    clients
        .outbox
        .enqueue(&cx, invalidation_for_other_core(), 1);
    assert!(!clients.outbox.is_due() && !clients.outbox.acks.is_noted());
    assert_eq!(clients.outbox.buffer_script(None).unwrap().len(), 1);
}

#[test]
fn a_client_that_is_served_during_another_clients_script_gets_only_its_own_pushes() {
    let (mut cx, mut clients) = start();
    let mut scripting = connect(&cx, &mut clients, 1);
    let mut served = connect(&cx, &mut clients, 2);
    (scripting.client.resp3, served.client.resp3) = (true, true);
    let pushes = vec![
        Push::Output(served.place, b"for the served client".to_vec()),
        Push::Output(scripting.place, b"for the script's client".to_vec()),
    ];

    cx.scripting.set_running(true);
    let needs = Durability::default();
    clients.on_pushes(&mut cx, pushes, &needs, &mut Some(&mut served));
    cx.scripting.set_running(false);
    clients.write_postponed(&mut cx, &mut scripting);

    assert_eq!(served.output.buffer(), b"for the served client");
    assert_eq!(scripting.output.buffer(), b"for the script's client");
}

#[test]
fn a_tracking_client_learns_after_its_script_that_its_redirection_has_broken() {
    let (mut cx, mut clients) = start();
    let mut connection = connect(&cx, &mut clients, 1);
    connection.client.resp3 = true;
    connection.client.tracking = Some(Box::new(ClientTracking {
        redirect: 7,
        ..ClientTracking::default()
    }));
    let place = connection.place;
    let pushes = vec![Push::RedirectBroken { place }];

    cx.scripting.set_running(true);
    clients.on_pushes(&mut cx, pushes, &Durability::default(), &mut None);
    cx.scripting.set_running(false);
    clients.write_postponed(&mut cx, &mut connection);

    let notice = b">2\r\n$21\r\ntracking-redir-broken\r\n:7\r\n";
    assert_eq!(connection.output.buffer(), notice);
    assert!(connection.client.tracking.as_ref().unwrap().broken);
}

#[test]
fn blocked_clients_time_out_in_the_order_of_their_deadlines() {
    let (mut cx, mut clients) = start();
    let now = cx.clock.steady_ms();
    let [late, due] = [now + 1000, now].map(|until| {
        let mut connection = connect(&cx, &mut clients, until as u64);
        let blocking = Blocking {
            command: command("blpop"),
            waiter: None,
            until: Some(until),
            awaiting: None,
        };
        clients.blocked.block(&mut cx, &mut connection, blocking);
        let place = connection.place;
        clients.put_back(&mut cx, connection);
        place
    });
    clients.time_out(&mut cx);
    assert_eq!(stored(&mut clients, due).output.buffer(), b"*-1\r\n");
    assert!(stored(&mut clients, late).state.waits_for(Awaited::Blocked));
    assert_eq!(
        (
            clients.blocked.first_deadline(),
            cx.counters().blocked.get()
        ),
        (Some(now + 1000), 1)
    );
}

#[test]
fn the_largest_client_is_evicted_first() {
    let (mut cx, mut clients) = start();
    Arc::make_mut(&mut cx.config).maxmemory_clients = config::ClientMemory::Bytes(1 << 20);
    clients.client_memory_configured(&mut cx);
    let places = [300_000, 900_000].map(|bytes| {
        let mut connection = connect(&cx, &mut clients, bytes as u64);
        connection.keep_input(&vec![0; bytes]);
        let place = connection.place;
        clients.put_back(&mut cx, connection);
        place
    });
    clients.limit_clients(&mut cx);
    assert_eq!(
        places.map(|it| stored(&mut clients, it).state.is_closed()),
        [false, true]
    );
    assert!(cx.server.observatory.client_bytes.get() < 1 << 20);
}

#[test]
fn an_answer_for_another_core_waits_for_the_commit_that_it_depends_on() {
    let (mut cx, mut aof) = (start().0, Aof::default());
    let commit = slotwise_shard::mesh::Commit::default();
    cx.links.commits.begin(&commit);
    cx.round.depend_on_commit(commit.number());
    aof.mail_later(1, CoreMessage::Complete);
    aof.send_logged_mails(&mut cx);
    assert!(mail_of_other(&cx).is_empty());
    cx.links.commits.logged(&commit, 1);
    aof.send_logged_mails(&mut cx);
    assert_eq!(mail_of_other(&cx).len(), 1);
}
