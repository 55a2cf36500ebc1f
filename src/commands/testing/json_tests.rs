//! The replies and effects of the JSON commands.

use slotwise_dispatch::harness::Harness;

fn harness() -> Harness {
    let mut h = Harness::new(1);
    h.dialogue(
        r#"
        JSON.SET k $ {"n":1,"s":"é","t":true,"a":[1,2.5,"x"],"o":{"n":"no","a":[]}} => +OK
        SET string x => +OK
        "#,
    );
    h.effects();
    h
}

#[test]
fn set_replaces_matches_or_adds_one_member() {
    harness().dialogue(
        r#"
        JSON.SET new $.a 1 => -ERR new objects must be created at the root
        JSON.SET new $ 1 XX => $-1
        JSON.SET new . {"a":[0],"b":{"a":1}} NX => +OK
        JSON.SET new $ 1 NX => $-1
        JSON.SET new $.a[1] 1 => -ERR array index out of range
        JSON.SET new $..a 2 => +OK
        JSON.SET new $.b.c 3 XX => $-1
        JSON.SET new b.c 3 => +OK
        JSON.SET new b.c 4 NX => $-1
        JSON.SET new $.x.y 1 => $-1
        JSON.SET new $.*.z 1 => -Err wrong static path
        JSON.GET new => $25 {"a":2,"b":{"a":2,"c":3}}
        JSON.SET new $ { => -EOF while parsing an object at line 1 column 1
        JSON.SET new $ 1 NX XX => -ERR syntax error
        JSON.SET string $ { => -Existing key has wrong Redis type
        EXPIRE new 100 => :1
        JSON.SET new $ [1.23456,2] FPHA fp16 => +OK
        JSON.GET new => $11 [1.234,2.0]
        TTL new => :100
        JSON.SET new $ [1e6] FPHA FP16 => -value out of range for F16 at line 1 column 5
        TYPE new => +ReJSON-RL
        "#,
    );
}

#[test]
fn get_formats_one_or_several_paths() {
    harness().dialogue(
        r#"
        JSON.GET k $..n => $8 [1,"no"]
        JSON.GET k ..n => $1 1
        JSON.GET k $.none => $2 []
        JSON.GET k none => -ERR Path does not exist
        JSON.GET k n t n => $16 {"n":1,"t":true}
        JSON.GET k n $.none => $21 {"n":[1],"$.none":[]}
        JSON.GET k INDENT > NEWLINE | SPACE _ $.o => $32 [|>{|>>"n":_"no",|>>"a":_[]|>}|]
        JSON.GET k $.n! => -Error occurred at position 3 of the path: expected '.', '[' or the end
        JSON.GET k FORMAT EXPAND => -ERR FORMAT argument is not supported on RESP2
        JSON.GET k INDENT => -ERR wrong number of arguments for 'json.get' command
        JSON.GET none $[ => $-1
        JSON.MGET k string none $.n => *3 $3 [1] $-1 $-1
        JSON.MGET k none => *1 $-1
        JSON.RESP k o => *5 +{ $1 n $2 no $1 a *1 +[
        JSON.RESP k $['t','a'] => *2 +true *4 +[ :1 $3 2.5 $1 x
        "#,
    );
}

#[test]
fn resp3_has_its_own_shapes() {
    let mut h = harness();
    h.caller.resp3 = true;
    h.dialogue(
        r#"
        JSON.TYPE k $.a[*] => *1 *3 $7 integer $6 number $6 string
        JSON.TYPE none => *1 _
        JSON.GET k FORMAT EXPAND o t => *2 *1 %2 $1 n $2 no $1 a *0 *1 #t
        JSON.GET k FORMAT EXPAND1 $.a[*] => *1 *3 :1 ,2.5 $3 "x"
        JSON.ARRPOP k FORMAT EXPAND $.a 1 => *1 ,2.5
        "#,
    );
    assert_eq!(h.effects(), ["JSON.ARRPOP k $.a 1"]);
    h.dialogue("JSON.NUMINCRBY k ..n 0.5 => *2 ,1.5 _");
}

#[test]
fn inspections_reply_for_each_match_or_the_first() {
    harness().dialogue(
        r#"
        JSON.TYPE k => $6 object
        JSON.TYPE k none => $-1
        JSON.STRLEN k $['s','n'] => *2 :2 $-1
        JSON.STRLEN k n => -WRONGTYPE wrong type of path value - expected string
        JSON.ARRLEN k $..a => *2 :3 :0
        JSON.ARRLEN k n => -ERR Path does not exist or not an array
        JSON.ARRLEN none => $-1
        JSON.ARRLEN none $ => -ERR could not perform this operation on a key that doesn't exist
        JSON.OBJLEN k => :5
        JSON.OBJLEN k none => $-1
        JSON.OBJKEYS k $['o','a'] => *2 *2 $1 n $1 a $-1
        JSON.ARRINDEX k $..a 2.5 => *2 :1 :-1
        JSON.ARRINDEX k a 1.0 => :-1
        JSON.ARRINDEX k a "x" 1 -1 => :-1
        JSON.ARRINDEX k a "x" 99 => :2
        JSON.DEBUG MEMORY k $.a => *1 :11
        JSON.DEBUG MEMORY none => :0
        JSON.DEBUG other => -ERR unknown subcommand - try `JSON.DEBUG HELP`
        "#,
    );
}

#[test]
fn scalars_are_updated_in_place() {
    harness().dialogue(
        r#"
        JSON.NUMINCRBY k $..n 2 => $8 [3,null]
        JSON.NUMPOWBY k n 2 => $1 9
        JSON.NUMMULTBY k a[*] 2.0 => $3 5.0
        JSON.NUMMULTBY k n 9223372036854775807 => -ERR numeric overflow
        JSON.NUMMULTBY k n 1e308 => -ERR result is not a number
        JSON.NUMINCRBY k s 1 => -ERR Path does not exist or does not contains a number
        JSON.NUMINCRBY k n true => -bad input number
        JSON.NUMINCRBY k $.s x => $6 [null]
        JSON.TOGGLE k t => $5 false
        JSON.TOGGLE k $['t','n'] => *2 :1 $-1
        JSON.STRAPPEND k $.s "\n" => *1 :3
        JSON.STRAPPEND k s x => -ERR expected value at line 1 column 1
        JSON.STRAPPEND k "x" => -ERR Path does not exist or not a string
        JSON.GET k $['n','s','a'] => $24 [9,"é\n",[2.0,5.0,"x"]]
        "#,
    );
}

#[test]
fn nested_arrays_are_changed_from_the_inside() {
    harness().dialogue(
        r#"
        JSON.SET k $ [[[1]],2] => +OK
        JSON.ARRINSERT k $..* 0 0 => *4 :2 $-1 :2 $-1
        JSON.ARRINSERT k $ 3 0 => -ERR index out of bounds
        JSON.ARRAPPEND k . 3 {} => :4
        JSON.GET k => $18 [[0,[0,1]],2,3,{}]
        JSON.ARRPOP k => $2 {}
        JSON.ARRPOP k $..* 99 => *7 $3 [0] $-1 $-1 $-1 $1 1 $-1 $-1
        JSON.ARRTRIM k $ 1 -1 => *1 :2
        JSON.ARRTRIM k . 2 5 => :0
        JSON.ARRPOP k $ => *1 $-1
        "#,
    );
}

#[test]
fn deleting_moves_the_last_member_and_removes_an_empty_root() {
    harness().dialogue(
        r#"
        JSON.DEL k $..n => :2
        JSON.OBJKEYS k => *4 $1 o $1 s $1 t $1 a
        JSON.FORGET k $.a[0,2,0] => :2
        JSON.MERGE k $ {"s":null,"o":{"b":{"c":null}}} => +OK
        JSON.GET k => $40 {"o":{"a":[],"b":{}},"a":[2.5],"t":true}
        JSON.CLEAR k $..* => :2
        JSON.GET k => $24 {"o":{},"a":[],"t":true}
        JSON.DEL k $..* => :3
        EXISTS k => :0
        JSON.DEL k => :0
        JSON.DEL string => -Existing key has wrong Redis type
        "#,
    );
}

#[test]
fn only_changes_are_propagated() {
    let mut h = harness();
    for line in [
        "JSON.SET k $.n 2 NX",
        "JSON.DEL k $.none",
        "JSON.TOGGLE k $.n",
        "JSON.ARRPOP k $.o.a",
        "JSON.CLEAR k $.s",
    ] {
        h.line(line);
    }
    assert_eq!(h.effects(), [""; 0]);
    h.line("JSON.NUMINCRBY k $.n 1");
    h.line("JSON.DEL k");
    assert_eq!(h.effects(), ["JSON.NUMINCRBY k $.n 1", "JSON.DEL k"]);
}

#[test]
fn mset_writes_all_triplets_or_none() {
    for shards in [1, 4] {
        Harness::new(shards).dialogue(
            r#"
            JSON.MSET a $ {"n":1} b . [] c $ 3 => +OK
            JSON.MSET a $.n 2 d $.n 1 => -ERR new objects must be created at the root
            JSON.MSET a $.n 2 b $ x => -expected value at line 1 column 1
            JSON.MSET a $.n 2 b => -ERR wrong number of arguments for 'json.mset' command
            JSON.MSET a $.m {} a $.m.x 1 c $ 4 => +OK
            JSON.MGET a b c d . => *4 $14 {"n":1,"m":{}} $2 [] $1 4 $-1
            "#,
        );
    }
}

#[test]
fn a_reply_that_would_be_huge_is_refused_whole() {
    let mut h = Harness::new(1);
    h.run(&[
        "JSON.SET",
        "k",
        "$",
        &format!("[[\"{}\"]]", "x".repeat(100_000)),
    ]);
    let repeated = format!("$[{}0]", "0,".repeat(2000));
    assert_eq!(
        h.run(&["JSON.GET", "k", &repeated]),
        "-ERR JSON reply is too large\r\n"
    );
    let too_complex = "-ERR JSONPath is too complex for this document\r\n";
    assert_eq!(h.run(&["JSON.RESP", "k", &repeated]), too_complex);
    assert_eq!(
        h.run(&["JSON.MGET", "none", "k", &repeated]),
        "-ERR JSON reply is too large\r\n"
    );
}
