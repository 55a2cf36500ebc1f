//! What MONITOR and the slow log record of real commands.

use crate::testing::desk::Desk;
use slotwise_dispatch::table::commands;
use slotwise_dispatch::trace::*;
use slotwise_foundation::resp::request::OwnedArgs;
use slotwise_shard::mesh::fragment::Cause;
use slotwise_shard::observe::slowlog::REDACTED;

fn shown(line: &str) -> String {
    let desk = Desk::new();
    let owned: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
    let args = owned.args(desk.client.caller());
    let command = commands().resolve(&args).unwrap();
    let source = monitor_source(&desk.client);
    let line = monitor_line(command, &args, &source, 1_339_518_083_007_412);
    String::from_utf8(line).unwrap()
}

#[test]
fn a_monitor_line_quotes_what_is_not_printable_and_hides_secrets() {
    assert_eq!(
        shown("SET k a\n\"\\\u{1}"),
        "+1339518083.007412 [0 127.0.0.1:5000] \"SET\" \"k\" \"a\\n\\\"\\\\\\x01\"\r\n"
    );
    assert!(shown("AUTH u p").ends_with("\"AUTH\" \"(redacted)\" \"(redacted)\"\r\n"));
    assert!(
        shown("HELLO 3 SETNAME x AUTH u p")
            .ends_with("\"x\" \"AUTH\" \"(redacted)\" \"(redacted)\"\r\n")
    );
    assert!(
        shown("MIGRATE h 1 k 0 9 COPY AUTH2 u p KEYS")
            .ends_with("\"AUTH2\" \"(redacted)\" \"(redacted)\" \"KEYS\"\r\n")
    );
    assert!(
        shown("CONFIG SET hz 10 RequirePass p")
            .ends_with("\"hz\" \"10\" \"RequirePass\" \"(redacted)\"\r\n")
    );
}

#[test]
fn slow_commands_enter_the_log_and_the_events_each_by_its_threshold() {
    let mut desk = Desk::new();
    desk.set("latency-monitor-threshold", "50");
    let owned: OwnedArgs = [&b"AUTH"[..], b"secret"].into_iter().collect();
    let args = owned.args(desk.client.caller());
    let command = commands().resolve(&args).unwrap();
    assert!(!is_slow(&desk.config, 9_999) && is_slow(&desk.config, 10_000));
    for us in [20_000, 60_000] {
        log(
            &desk.server,
            &desk.config,
            (command, logged_words(command, &args, &desk.config)),
            (&desk.client.peer, &desk.client.name),
            (Cause::Slow, us),
            desk.now,
        );
    }
    let newest = &desk.server.observatory.slow_log.newest(9)[0];
    assert_eq!((newest.amount, &newest.args[1][..]), (60_000, REDACTED));
    assert_eq!(desk.server.observatory.slow_log.len(), 2);
    assert_eq!(
        desk.server
            .observatory
            .latency
            .series(b"fast-command")
            .unwrap()
            .worst_ms,
        60
    );
}
