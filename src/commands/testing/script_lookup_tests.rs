//! Which requests for scripts are confined to the shards of their keys.

use crate::server::scripting::is_confined_call;
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::Source;
use slotwise_dispatch::table::commands;
use slotwise_foundation::resp::request::{Caller, OwnedArgs};
use slotwise_script::{CoreScripts, Scripts};
use std::sync::Arc;

#[test]
fn a_script_whose_key_prefix_is_an_argument_is_confined_if_that_has_a_declared_tag() {
    let scripts = Arc::new(Scripts::default());
    scripts.set_call_check(is_confined_call);
    let core = CoreScripts::new(scripts);
    let script = "redis.call('hset', ARGV[2] .. redis.call('incr', KEYS[1]), 'data', ARGV[1])";
    let eval = commands().find(b"eval").unwrap();
    for (rest, is_confined) in [
        ("1 {a}:id data {a}:", true),
        ("2 {a}:id {b} data jobs:{b}", true),
        ("1 {a}:id {a} {b}:", false),
        ("1 {a}:id data a", false),
        ("1 {a}:id data {a", false),
        ("1 {a}:id {a}", false),
        ("0 data {a}", false),
    ] {
        let words = ["EVAL", script].into_iter().chain(rest.split(' '));
        let owned: OwnedArgs = words.map(str::as_bytes).collect();
        let found = core.script_of(eval, &owned.args(Caller::default()));
        assert_eq!(found.unwrap().known.is_confined, is_confined, "{rest}");
    }
}

#[test]
fn a_script_that_appends_to_its_keys_is_confined_if_they_all_have_hash_tags() {
    let scripts = Arc::new(Scripts::default());
    scripts.set_call_check(is_confined_call);
    let core = CoreScripts::new(scripts);
    let script = "local k = KEYS[1] .. ':' .. ARGV[1] redis.call('incr', k)";
    let eval = commands().find(b"eval").unwrap();
    for (rest, is_confined) in [
        ("1 {a} x", true),
        ("2 x{a}y {b}{ x", true),
        ("1 a {x}", false),
        ("1 {a }", false),
        ("1 }a{ x", false),
        ("1 {}{a} x", false),
        ("2 {a} b x", false),
    ] {
        let words = ["EVAL", script].into_iter().chain(rest.split(' '));
        let owned: OwnedArgs = words.map(str::as_bytes).collect();
        let args = owned.args(Caller::default());
        let found = core.script_of(eval, &args).unwrap();
        for known in [found.known, core.known(Source::Body, &args).unwrap()] {
            assert_eq!(
                (known.is_confined, known.may_loop),
                (is_confined, false),
                "{rest}"
            );
        }
    }
}
