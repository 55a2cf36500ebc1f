//! Tests of the recording of effects.

use super::*;
use slotwise_foundation::resp::request::{Caller, OwnedArgs, Span};

/// The recorded bytes without the lengths: words and blanks.
fn taken(effects: &mut Effects) -> String {
    let text = String::from_utf8(effects.recorded().to_vec()).unwrap();
    effects.clear();
    let words = text.split("\r\n").filter(|word| !word.is_empty());
    let words = words.map(|word| if word.starts_with('*') { ";" } else { word });
    let words: Vec<&str> = words.filter(|word| !word.starts_with('$')).collect();
    words.join(" ")
}

fn recording() -> Effects {
    let mut effects = Effects::default();
    effects.set_logged(true);
    effects
}

fn run(effects: &mut Effects, db: u32, work: impl FnOnce(&mut Effects)) {
    let request: OwnedArgs = [&b"CMD"[..], b"k"].into_iter().collect();
    effects.begin();
    work(effects);
    let caller = Caller {
        db,
        ..Caller::default()
    };
    effects.end(&request.args(caller));
}

#[test]
fn a_unit_that_will_never_be_whole_leaves_nothing_and_ends_the_stream() {
    let mut effects = recording();
    effects.begin();
    effects.count(1);
    effects.record(0, &[b"SET", b"before", b"1"]);
    effects.end(&OwnedArgs::default().args(Caller::default()));
    assert!(effects.begin_unit());
    effects.record(0, &[b"DECRBY", b"from", b"50"]);
    effects.forsake_unit();
    effects.record(0, &[b"INCRBY", b"to", b"50"]);
    effects.end_unit(None);
    assert!(!effects.begin_unit());
    assert_eq!(taken(&mut effects), "; SELECT 0 ; SET before 1");
}

#[test]
fn a_command_that_changes_nothing_leaves_no_effect_and_one_that_says_its_own_leaves_that() {
    let mut effects = recording();
    run(&mut effects, 0, |_| {});
    assert_eq!(taken(&mut effects), "");
    run(&mut effects, 0, |e| e.count(1));
    assert_eq!(taken(&mut effects), "; SELECT 0 ; CMD k");
    run(&mut effects, 0, |e| {
        e.count(1);
        e.record(0, &[b"DEL", b"k"]);
    });
    assert_eq!(taken(&mut effects), "; DEL k");
    effects.set_logged(false);
    run(&mut effects, 0, |e| e.count(1));
    assert_eq!(taken(&mut effects), "");
}

#[test]
fn a_muted_stream_records_what_happens_aside_and_counts_changes_all_the_same() {
    let mut effects = recording();
    assert!(effects.begin_unit());
    run(&mut effects, 0, |e| e.count(1));
    effects.set_audience(Audience::Nobody);
    run(&mut effects, 0, |e| e.count(1));
    run(&mut effects, 0, |e| {
        e.record_aside(0, &[b"DEL", b"old"]);
        e.count(1);
        e.record(0, &[b"SET", b"k"]);
    });
    effects.set_audience(Audience::All);
    effects.end_unit(None);
    assert_eq!(
        taken(&mut effects),
        "; SELECT 0 ; MULTI ; CMD k ; DEL old ; EXEC"
    );
    assert_eq!(effects.changes(), 3);
}

#[test]
fn several_effects_of_one_command_stand_between_multi_and_exec_after_their_select() {
    let mut effects = recording();
    run(&mut effects, 3, |e| {
        e.record_aside(3, &[b"DEL", b"old"]);
        e.count(1);
    });
    run(&mut effects, 3, |e| e.count(1));
    assert_eq!(
        taken(&mut effects),
        "; SELECT 3 ; MULTI ; DEL old ; CMD k ; EXEC ; CMD k"
    );
}

#[test]
fn a_unit_takes_in_all_its_commands_and_names_the_step_it_is_a_part_of() {
    let mut effects = recording();
    assert!(effects.begin_unit());
    run(&mut effects, 0, |e| e.count(1));
    run(&mut effects, 1, |e| e.count(1));
    assert!(effects.has_part());
    effects.end_unit(Some(Step::of(7, &[0, 2])));
    assert!(effects.begin_unit());
    run(&mut effects, 1, |e| e.count(1));
    effects.end_unit(Some(Step::of(8, &[0, 1])));
    assert!(effects.begin_unit());
    assert!(!effects.has_part());
    effects.end_unit(Some(Step::of(9, &[0, 1])));
    assert_eq!(
        taken(&mut effects),
        "; SELECT 0 #TX:7/2 ; MULTI ; CMD k ; SELECT 1 ; CMD k ; EXEC #TX:8/2 ; CMD k"
    );
}

#[test]
fn a_request_is_taken_as_it_came_only_where_it_stands_in_the_usual_form() {
    use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
    let limits = Limits {
        bulk_max: 1 << 20,
        authenticated: true,
    };
    let long = "x".repeat(1234);
    let usual = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1234\r\n{long}\r\n");
    let empty = "*2\r\n$0\r\n\r\n$12\r\n*1\r\n$1\r\nabc\n\r\n";
    for (text, is_usual) in [
        (usual.as_str(), true),
        (empty, true),
        ("SET k v\r\n", false),
        ("SET      k      v\r\n", false),
        ("*1\r\n$4\r\nPING\r\nSET      k      v\r\n", false),
    ] {
        let mut spans = Vec::new();
        let (mut at, mut from) = (0, 0);
        while at < text.len() {
            from = at;
            spans.clear();
            match Parser::default().next(text.as_bytes(), at, limits, &mut spans) {
                Parsed::Request(length) => at += length,
                _ => panic!("{text:?} is whole"),
            }
        }
        let args = Args::new(text.as_bytes(), &spans, Caller::default());
        let expected = is_usual.then_some(&text.as_bytes()[from..]);
        assert_eq!(verbatim(&args), expected, "{text:?}");
    }
    // Arguments that were copied one after the other: the bytes before the first one may be any.
    for (before, is_usual) in [
        ("*2\r\n$3\r\n", true),
        ("*9\r\n$3\r\n", false),
        ("*2\r\n$9\r\n", false),
    ] {
        let text = format!("{before}GET\r\n$1\r\nk\r\n");
        let span = |start, length| Span { start, length };
        let spans = [span(8, 3), span(17, 1)];
        let args = Args::new(text.as_bytes(), &spans, Caller::default());
        assert_eq!(verbatim(&args).is_some(), is_usual, "{text:?}");
    }
}

#[test]
fn a_transaction_mark_counts_the_parts() {
    let mut effects = recording();
    let shards: Vec<u16> = (0..1024).step_by(2).collect();
    assert!(effects.begin_unit());
    run(&mut effects, 0, |e| e.count(1));
    effects.end_unit(Some(Step::of(1, &shards)));
    assert_eq!(taken(&mut effects), "; SELECT 0 #TX:1/512 ; CMD k");
}

#[test]
fn what_stands_before_a_unit_can_be_taken_while_the_unit_is_open() {
    let mut effects = recording();
    run(&mut effects, 0, |e| e.count(1));
    assert!(effects.begin_unit());
    assert!(!effects.begin_unit(), "it is one unit already");
    run(&mut effects, 1, |e| e.count(1));
    assert_eq!(taken(&mut effects), "; SELECT 0 ; CMD k ; SELECT 1");
    run(&mut effects, 1, |e| e.count(1));
    effects.end_unit(Some(Step::of(3, &[0, 1])));
    assert!(effects.has_step());
    assert_eq!(
        taken(&mut effects),
        "#TX:3/2 ; MULTI ; CMD k ; CMD k ; EXEC"
    );
    assert!(!effects.has_step());
}

#[test]
fn what_expires_between_commands_stands_for_itself() {
    let mut effects = recording();
    effects.record_aside(0, &[b"DEL", b"a"]);
    effects.record_aside(0, &[b"DEL", b"b"]);
    assert!(effects.begin_unit());
    run(&mut effects, 0, |e| e.count(1));
    effects.end_unit(None);
    effects.record_aside(0, &[b"DEL", b"c"]);
    effects.forget_db();
    run(&mut effects, 0, |e| e.count(1));
    let text = taken(&mut effects);
    assert_eq!(
        text,
        "; SELECT 0 ; DEL a ; DEL b ; CMD k ; DEL c ; SELECT 0 ; CMD k"
    );
}
