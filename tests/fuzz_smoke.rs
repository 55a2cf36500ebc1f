//! The fuzz targets within the tests: known good inputs, changed at random, without an engine.
//!
//! Each run of the tests tries the same inputs. To look for new faults, `SLOTWISE_FUZZ_SECONDS` says how long each target
//! runs, and `SLOTWISE_FUZZ_SEED` from which number its changes follow. An input that fails is printed, to become a unit
//! test beside the code it broke.

#[path = "fuzz/targets/mod.rs"]
mod targets;

use std::time::{Duration, Instant};

/// Where the changes of each target begin, unless a run is told otherwise.
const SEED: u64 = 7200;

/// Bytes of an input at most: long enough to reach every state, short enough for many tries.
const INPUT_MAX: usize = 4096;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// splitmix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound.max(1) as u64) as usize
    }
}

/// Shows the input at hand when its run ends in a panic.
struct Shown<'a>(&'a [u8], u64);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}, input b\"{}\"", self.1, self.0.escape_ascii());
        }
    }
}

/// Tries `seeds`, then `inputs` that are made from them: enough for about half a second.
fn smoke(target: fn(&[u8]), inputs: usize, seeds: &[&[u8]]) {
    let seed = setting("SLOTWISE_FUZZ_SEED").unwrap_or(SEED);
    let mut random = Random(seed);
    for input in seeds {
        let _shown = Shown(input, seed);
        target(input);
    }
    let limit = setting("SLOTWISE_FUZZ_SECONDS").map(Duration::from_secs);
    let start = Instant::now();
    let mut tried = 0;
    while limit.map_or(tried < inputs, |limit| start.elapsed() < limit) {
        tried += 1;
        let mut input = seeds[random.below(seeds.len())].to_vec();
        for _ in 0..=random.below(8) {
            change(&mut input, seeds, &mut random);
        }
        input.truncate(INPUT_MAX);
        let _shown = Shown(&input, seed);
        target(&input);
    }
}

fn change(input: &mut Vec<u8>, seeds: &[&[u8]], random: &mut Random) {
    let at = random.below(input.len() + 1);
    match random.below(7) {
        0 => input.insert(at, random.next() as u8),
        1 if at < input.len() => drop(input.remove(at)),
        2 if at < input.len() => input[at] ^= 1 << random.below(8),
        3 if at < input.len() => {
            input[at] = *b"\r\n*$0-\"'\\ [".get(random.below(12)).unwrap_or(&0xff)
        }
        4 => input.truncate(at),
        5 => {
            // A piece of a seed goes in.
            let other = seeds[random.below(seeds.len())];
            let from = random.below(other.len());
            let piece = &other[from..from + random.below(other.len() - from)];
            input.splice(at..at, piece.iter().copied());
        }
        _ => {
            // A run of chance.
            for _ in 0..random.below(40) {
                input.push(random.next() as u8);
            }
        }
    }
}

#[test]
fn requests_cut_at_random() {
    smoke(
        targets::protocol::parser,
        5000,
        &[
            b"\x08*2\r\n$3\r\nGET\r\n$1\r\na\r\nPING\r\n*0\r\n*1\r\n$0\r\n\r\n",
            b"\x03*3\r\n$3\r\nSET\r\n$12\r\nabcdefghijkl\r\n$2\r\n\r\n\r\n  set  a   b\r\n",
            b"\x00set k \"a \\x41\\n\" 'it\\'s'\r\n",
            b"\x05*-1\r\n*2147483647\r\n$5\r\n",
            b"\x01*11\r\n$16385\r\n",
        ],
    );
}

#[test]
fn replies_of_every_kind() {
    smoke(
        targets::protocol::replies,
        10_000,
        &[
            b"\x34\x01\x12a\x00",
            b"\x25\x12a\x01\x12b\x47",
            b"\x3a\x08\x26\x19x\x0b",
            b"\x57\x00\x00\x00\x00\x00\x00\xf0\x7f",
        ],
    );
}

#[test]
fn replies_to_a_sentinel() {
    smoke(
        targets::cluster::sentinel_replies,
        5000,
        &[
            b"+PONG\r\n-LOADING later\r\n:12\r\n$3\r\nabc\r\n$-1\r\n*2\r\n:1\r\n*0\r\n",
            b"*3\r\n$7\r\nmessage\r\n$18\r\n__sentinel__:hello\r\n$1\r\nx\r\n",
            b"10.0.0.2,26379,bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb,3,p,10.0.0.1,6380,3",
            b"port 26379\nsentinel monitor p 10.0.0.1 6379 2\nsentinel known-replica p 10.0.0.3 6379\n",
        ],
    );
}

#[test]
fn configurations() {
    smoke(
        targets::config::config_text,
        300,
        &[
            include_bytes!("../config/slotwise.conf"),
            b"maxmemory 100mb\nmaxmemory-policy allkeys-lru\nsave 900 1 300 10\nbind 127.0.0.1 -::1\n",
            b"rename-command get \"\"\nclient-output-buffer-limit replica 1kb 512 60\nport 0\n# x\n",
            b"requirepass \"a \\x00\\\"b\"\nunixsocket '/tmp/x y'\nlogfile \"\"\n",
            b"port 7000\rno-such-directive yes",
        ],
    );
}

#[test]
fn command_lines() {
    smoke(
        targets::config::command_line,
        2000,
        &[
            b"--port\x006380\x00--save\x00",
            b"-\x00--bind\x00127.0.0.1\x00::1\x00--maxmemory\x0010mb",
            b"--rename-command\x00get\x00x",
        ],
    );
}

#[test]
fn table_operations() {
    smoke(
        targets::structures::table_operations,
        500,
        &[
            b"\x00ab\x06ab\x03ab\x05ab",
            b"\x07\x00\xfe\x06..\x06..\x07\x01\xfe\x06..\x07\x00\xff\x06..",
            b"\x07\x02\xf0\x06\x00\x00\x07\x02\xf1",
        ],
    );
}

#[test]
fn listpacks() {
    smoke(
        targets::structures::listpack_bytes,
        20_000,
        &[
            b"\x07\x00\x00\x00\x00\x00\xff",
            b"\x0c\x00\x00\x00\x02\x00\x05\x01\x81a\x02\xff",
            b"\x12\x00\x00\x00\x02\x00\xf1\x00\x10\x03\x84abcd\x05\xff",
        ],
    );
}

#[test]
fn messages_of_cluster_queries() {
    let seeds = targets::cluster_query::seeds();
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    smoke(targets::cluster_query::message, 1000, &seeds);
}

#[test]
fn time_series_values() {
    let seeds = targets::series::seeds();
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    smoke(targets::series::payload, 4000, &seeds);
}

#[test]
fn probabilistic_values_and_headers() {
    use slotwise_foundation::base::budget::Budget;
    use slotwise_foundation::structures::entry::Payload;
    use slotwise_probabilistic::{Bloom, CountMin, Cuckoo, TDigest, TopK};
    use slotwise_store::keyspace::Downcast;
    use slotwise_store::persistence::rdb::dump;

    let mut bloom = Bloom::new(4, 0.1, 2, true).unwrap();
    let mut cuckoo = Cuckoo::new(4, 2, 5, 2).unwrap();
    let mut count_min = CountMin::new(3, 2).unwrap();
    let mut top_k = TopK::new(3, 2, 2, 0.9).unwrap();
    let mut digest = TDigest::new(10).unwrap();
    for number in 0..9 {
        bloom.add(&[number], Budget::UNLIMITED).unwrap();
        cuckoo.insert(&[number], Budget::UNLIMITED).unwrap();
        count_min.increment(&[number], 3);
        top_k.add(&[number], 2);
        digest.add(&[number.into()], false).unwrap();
    }
    let mut seeds = vec![bloom.header(), cuckoo.header()];
    let values = [
        bloom.into_value(),
        cuckoo.into_value(),
        count_min.into_value(),
        top_k.into_value(),
        digest.into_value(),
    ];
    for value in &values {
        let payload = dump(&Payload::Boxed(value), true);
        seeds.push(payload[..payload.len() - 10].to_vec());
    }
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    smoke(targets::structures::sketch, 4000, &seeds);
}

#[test]
fn array_values_and_patterns() {
    smoke(targets::structures::array, 2000, &[
        b"\x04\x01\x02\x00\x03\x01a\x01\x01\x07\0\0\0\0\0\0\0\x50\x00\x02\0\0\0\0\0\0\xf8\x3f\x81\xff\xff\xff\xff\xff\xff\xff\xfe\x00\x08abcdefgh",
        br"^(?i:a|[^]b-d[:digit:]]){1,3}\b\x{41}*?\Q.\E$",
    ]);
}

#[test]
fn aggregation_pipelines_and_expressions() {
    smoke(
        targets::search::aggregation,
        4000,
        &[
            b"LOAD * APPLY case(exists(@a)&&!(@b<=-1e3),@a^2%7,'x\\'') AS c FILTER @c!=NULL SORTBY 3 @c DESC @a MAX 3 LIMIT 1 2",
            b"APPLY parsetime(timefmt(month(@a),'%Y-%j%z%c'),'%Y-%j%z') APPLY geodistance(@b,1,2) APPLY substr(upper(@b),-2,9)",
            b"APPLY split(format('%s,%s',@a,@b)) AS a GROUPBY 2 @a @b REDUCE STDDEV 1 @c AS c GROUPBY 0 REDUCE QUANTILE 2 @c .5",
            b"LOAD 3 a AS b GROUPBY 1 @b REDUCE COLLECT 9 FIELDS * DISTINCT SORTBY 1 @a LIMIT 0 2 REDUCE RANDOM_SAMPLE 2 @a 1",
        ],
    );
}

#[test]
fn suggestion_dictionaries() {
    use slotwise_foundation::structures::entry::Payload;
    use slotwise_search::suggestions::{Suggestion, Suggestions};
    use slotwise_store::keyspace::Downcast;

    let mut dictionary = Suggestions::default();
    for text in ["tea", "Team", "t\u{e9}"] {
        dictionary.insert(Suggestion::new(text.as_bytes(), 2.0, b"p"));
    }
    let payload =
        slotwise_store::persistence::rdb::dump(&Payload::Boxed(&dictionary.into_value()), true);
    smoke(
        targets::structures::sketch,
        2000,
        &[&payload[..payload.len() - 10]],
    );
}

#[test]
fn snapshot_values() {
    smoke(
        targets::persistence::rdb_payload,
        600,
        &[
            b"\x00\xc3\x06\x15\x01aa\xe0\x0a\x00",
            b"\x12\x02\x01\x08abcdefgh\x02\x09\x09\x00\x00\x00\x01\x00\x01\x01\xff",
            b"\x0a\x1c\x1c\x00\x00\x00\x0e\x00\x00\x00\x03\x00\x00\xf3\x02\xf6\x02\x0bHello World\xff",
            b"\x0b\x10\x04\x00\x00\x00\x02\x00\x00\x00\xff\xff\xff\xff\x00\x00\x01\x00",
            b"\x11\x14\x14\x00\x00\x00\x04\x00\x81a\x02\x01\x01\x81b\x02\x832.5\x04\xff",
            b"\x05\x02\x01a\x00\x00\x00\x00\x00\x00\xf8?\x01b\x00\x00\x00\x00\x00\x00\x00\xc0",
            b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff",
            b"\x0d\x16\x16\x00\x00\x00\x13\x00\x00\x00\x04\x00\x00\x01f\x03\x01v\x03\x01n\x03\xf8\xff",
            b"\x09\x19\x02\x03foo\x03\x00bar\x05hello\x05\x01worldZ\xff",
            b"\x13\x01\x10\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x1d\x1d\x00\x00\x00\x0a\x00\x01\x01\x00\x01\x01\x01\x81f\x02\x00\x01\x02\x01\x00\x01\x00\x01\x81v\x02\x04\x01\xff\x01\x01\x01\x01\x01\x00\x00\x01\x00",
        ],
    );
}

#[test]
fn snapshot_files() {
    smoke(
        targets::persistence::rdb_file,
        300,
        &[
            b"\x05REDIS0010\xfe\x00\x00\x01a\x01b\xff\x93q\x7f\x17\xb9\xd0w\xa8",
            b"\x02REDIS0003\xfe\x01\xfd\x64\x00\x00\x00\x02\x02\x01a\xc0\x05\xff",
            b"\x09REDIS0011\xfa\x03abc\x01x\xfb\x01\x00\xf8\x05\x04\x01h\x01\x01f\x01v\xff\x00\x00\x00\x00\x00\x00\x00\x00",
            b"\x01REDIS0010\xf7\x81~\xdf\xe2\x9d\xd7\xb1\xd0\x17\x02\x01\x02\x01\x05\x02i\0\x02\x13\x02\x01\x05\x02v\0\x02\0\x02\x10\x02\0\x02\0\x02\x04\x02\0\x02\0\x02\x01\
              \x02\0\x02\0\x02\x01\x02\x01\x05\x05JSON\0\x02\x01\x05\x01\0\x02\x01\x05\x05@v>1\0\x02\0\x02\0\x02\0\x04\0\0\0\0\0\0\xf0?\x02\0\x02\0\x02\0\0\xff\0\0\0\0\0\0\0\0",
            b"\x01REDIS0010\xf7\x81\x00\x00\x00\x00\x00\x00\x04\x01\x02\x01\x05\x01a\x00\x00\x01a\x01b\xff\x00\x00\x00\x00\x00\x00\x00\x00",
        ],
    );
}

#[test]
fn rebalance_messages() {
    let summary = [&[1][..], &[0; 48]].concat();
    let loads = [&[3, 1][..], &[0; 27]].concat();
    smoke(targets::cluster::rebalance, 5000, &[&summary, &loads]);
}

#[test]
fn lossless_messages_and_files() {
    let file = include_bytes!("data/lossless/nodes.conf.raft");
    let words: [&[u8]; 6] = [
        b"slotwise-group-1",
        b"default",
        b"secret",
        b"jobs",
        b"a:1 b:1 c:1",
        &[b'a'; 40],
    ];
    let greeting = slotwise_foundation::resp::encode_command(&words);
    let credentials = slotwise_foundation::resp::encode_command(&[b"peer", &[1; 32], &[2; 272]]);
    let seeds = [
        &file[..file.len() - 8],
        &greeting,
        &credentials,
        b"-the password is wrong\r\n",
        include_bytes!("data/lossless/record.bin"),
        include_bytes!("data/lossless/proposal.bin"),
    ];
    smoke(targets::cluster::lossless, 5000, &seeds);
}

#[test]
fn migration_messages() {
    let id = "0123456789".repeat(4);
    let seeds = [
        format!("SYNC,{id},0,99,200,200"),
        format!("ESTABLISH,SOURCE,{id},NAME,{id},SLOTSRANGE,0,99,16383,16383"),
        format!("CONF,ASM-TASK,{id}:{id}:{id}:import:completed:0-99 200-200"),
        format!("FINISH,STATE,success,NAME,{id}"),
        "ACK,wait-stream-eof,1234".to_owned(),
    ];
    smoke(
        targets::cluster::migration_message,
        5000,
        &seeds.each_ref().map(String::as_bytes),
    );
}

#[test]
fn times() {
    smoke(
        targets::persistence::time,
        3000,
        &[
            b"2021-07-25T14:30:00,25+02:00",
            b"Sun Jul 25 02:30:00 PM CEST 2021",
            b"20210725T123000Z",
            b"@1627216200.5",
        ],
    );
}

#[test]
fn compressed_backups() {
    smoke(targets::persistence::compressed, 1000, &[
            b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03\x4b\x4c\x4a\xa4\x2a\x04\x00\x60\x0c\x01\x50\x50\x00\x00\x00",
            b"\x28\xb5\x2f\xfd\x04\x58\x45\x00\x00\x10\x61\x62\x01\x00\x1b\xea\xb0\x28\x2f\x17\xbe",
    ]);
}

#[test]
fn compressed_snapshots() {
    use std::io::Write;

    let snapshot = b"VALKEY081\xfe\0\0\x01k\x18aaaaaaaaaaaaaaaaaaaaaaaa\xff\0\0\0\0\0\0\0\0";
    // The frames have no checksums, so that changed bytes reach the reader of the snapshot.
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(b"VCS\x01\x01\0\x01".to_vec());
    lz4.write_all(snapshot).unwrap();
    let mut zstd = zstd::Encoder::new(b"VCS\x01\x02\0\x01".to_vec(), 1).unwrap();
    zstd.write_all(snapshot).unwrap();
    let seeds: [&[u8]; 3] = [&lz4.finish().unwrap(), &zstd.finish().unwrap(), snapshot];
    smoke(targets::persistence::compressed_snapshot, 5000, &seeds);
}

#[test]
fn vector_filters() {
    smoke(
        targets::search::vector_filter,
        20_000,
        &[
            b"not (.a ** 2 % -1e-3 >= .b) || 'x' in .c\0{\"c\":\"x\\n\",\"a\":1.5,\"b\":null}",
            b".a in [1, \"b\\\"\"] and 2 in .l\0{\"o\":{\"a\":\"}\"}, \"l\":[[true],2], \"a\":1}",
        ],
    );
}

#[test]
fn vector_set_payloads() {
    use slotwise_foundation::structures::entry::Payload;
    use slotwise_store::keyspace::Downcast;
    use slotwise_store::persistence::rdb::dump;
    use slotwise_vector::set::{Projection, Quantization, Shape, VectorSet};

    let seeds = [Quantization::F32, Quantization::Int8, Quantization::Bits].map(|quantization| {
        let projection = Some(Projection::new(3, 2));
        let mut set = VectorSet::new(Shape {
            dimension: 2,
            quantization,
            m: 4,
            projection,
        });
        for number in 0..10 {
            set.insert(&[number], &[1.0, number.into()], 10);
        }
        set.set_attributes(&[1], b"{}");
        dump(&Payload::Boxed(&set.into_value()), true)
    });
    smoke(
        targets::search::vector_set,
        4000,
        &seeds.each_ref().map(|it| &it[..it.len() - 10]),
    );
}

#[test]
fn json_paths() {
    smoke(
        targets::json::json_path,
        3000,
        &[
            b"$.a[3].b[0,-1]",
            b"..a",
            b"$.a[?!(@ * 2 in [2,{'a':1}]) && length(@) > 0]",
            b"$.b.keys().append($.a.sum() / -2, $~)",
            b"$..*[1:-1:2]",
            b"$['a', \"b\\\"\"].*",
            b"$..[?(@.a == -3 || (@ >= 2.5 && $.b.c))]",
            b"$.a[?@.b[?(@ =~ '^a[b-c]+') ] != null]",
        ],
    );
}

#[test]
fn search_queries() {
    smoke(
        targets::search::search_query,
        3000,
        &[
            b"@t:(red|sho*) -%shoo% ~\"red shoes\" w'r?d*'",
            b"(red $p)=>{$slop: 1; $inorder: true; $weight: 2}\0shoes",
            b"@t:$p -@t:(the|r*) (\"the red\" | @t:a shoe)\0the",
            b"@g:{a\\ b | *ab* | 'c'} | ismissing(@g)",
            b"@n:[(-inf $p] @n!=2 @l:[1 2 3e3 km]\x001e3",
            b"@s:[WITHIN $p]\0POLYGON((0 0,9 0,0 9),(1 1,2 1,1 2))",
            b"@v:[VECTOR_RANGE 1 $p]=>{$yield_distance_as: d}=>[KNN 2 @v $p AS e]\0ab",
        ],
    );
}

#[test]
fn json_texts() {
    smoke(
        targets::json::json_text,
        3000,
        &[
            br#"{"a": [1, -0.5, 1e30], "b":{"a":null,"a":true},"c":""}"#,
            br#"["\"\\\n\u00e9\ud83d\ude00",18446744073709551615,0.000001,[[],{}]]"#,
            b"123456789.125",
        ],
    );
}

#[test]
fn json_values_in_snapshots() {
    smoke(
        targets::persistence::rdb_payload,
        5000,
        &[
            b"\x07\x81E\xe2R8\xdf\x91,\x02\x05\x03[1]\x02\x01\x05\x01a\x05\x01b\x00",
            b"\x07\x81E\xe2R8\xdf\x91,\x03\x05\x0d{\"a\":[1,2.5]}\x00",
            b"\x07\x81E\xe2R8\xdf\x91,\x04\x05\x14\xa3aa\x83\x01\x02\xa1abbx1an\xf6asba1\x00",
            b"\x07\x81E\xe2R8\xdf\x91,\x04\x05\x10\x83\xd8\x54\x44\x66\x2e\x00\x3c\xd8\x48\x42\x01\xff\xf9\x3e\x00\x00",
        ],
    );
}

#[test]
fn glob_patterns() {
    smoke(
        targets::protocol::glob,
        20_000,
        &[
            b"a*b?c\xffaxxbyc",
            b"[^a-c]*[x\\]]\xffdx",
            b"\\*[z-a]\xff*m",
            b"*a*a*a*b\xffaaaaaaaaaaaaaaaa",
        ],
    );
}

#[test]
fn what_scripts_read_and_return() {
    smoke(
        targets::script::lua_values,
        3000,
        &[
            b"\x00[1, -2.5e3, \"a\\u00e9\\n\", {\"k\": [null, true, {}]}, 0x1F]",
            b"\x01\x93\x01\xa2ab\x81\xa1k\xcb\x3f\xf8\x00\x00\x00\x00\x00\x00",
            b"\x02>!4i2Hc0sbdbcdefghijklmnop",
            b"\x03*3\r\n$1\r\na\r\n%1\r\n+k\r\n,1.5\r\n|1\r\n+x\r\n:1\r\n~1\r\n#t\r\n",
            b"\x04local t = {} for i = 1, 9 do t[i] = tostring(i) .. '' end table.sort(t) return {map = t}",
        ],
    );
}

#[test]
fn logs_damaged_at_random() {
    smoke(
        targets::persistence::log,
        30,
        &[
            b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n#TS:17\r\n#TX:5 0,1\r\n*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n\r\n\r\n*1\r\n$4\r\nEXEC\r\n#EPOCH:6\r\n#EPOCH:7/3\r\n#TX:8/2\r\n",
            b"*4\r\n$4\r\nZADD\r\n$1\r\nz\r\n$3\r\n1.5\r\n$1\r\nm\r\n*3\r\n$9\r\nPEXPIREAT\r\n$1\r\nz\r\n$13\r\n1700000000000\r\n*2\r\n$3\r\nDEL\r\n$1\r\nz\r\n",
            b"*5\r\n$4\r\nXADD\r\n$1\r\nx\r\n$3\r\n1-1\r\n$1\r\nf\r\n$1\r\nv\r\n*1\r\n$8\r\nFLUSHALL\r\n*3\r\n$6\r\nRENAME\r\n$1\r\na\r\n$1\r\nb\r\n",
        ],
    );
}

#[test]
fn manifests_damaged_at_random() {
    smoke(
        targets::persistence::manifest,
        10_000,
        &[
            b"file appendonly.aof.1.base.rdb seq 1 type b\nfile \"a\\x41 b\" seq 2 type i\n# x\n",
            &[&b"slotwise-journal 1\n"[..], &[0; 80]].concat(),
            b"slotwise-manifest 1\nboot 3f0c\nfsync always\ntransaction 17\ntaken 4 5 my dump\ngeneration 1 shards 1\nfile a shard 0 type b\nend 0000000000000000\n",
        ],
    );
}

/// A header of the bus with this type, and room for what follows.
fn bus_packet(kind: u8, body: &[u8], flags: u8) -> Vec<u8> {
    let mut bytes = vec![0; 2256];
    bytes[..4].copy_from_slice(b"RCmb");
    bytes[9] = 1;
    bytes[13] = kind;
    bytes[40..80].fill(b'a');
    bytes[0x8cd] = flags;
    bytes.extend_from_slice(body);
    let length = (bytes.len() as u32).to_be_bytes();
    bytes[4..8].copy_from_slice(&length);
    bytes
}

#[test]
fn packets_of_the_bus() {
    let mut ping = bus_packet(0, &[b'b'; 104], 0);
    ping[15] = 1;
    let mut named = bus_packet(2, b"\0\0\0\x10\0\0\0\0host.a\0\0\0\0\0\x08\0\x09\0\0", 4);
    named[0x8a7] = 2;
    let light = b"RCmb\0\0\0\x1a\0\x01\0\0\x80\x04\0\0\0\0\0\x01\0\0\0\x01cm";
    let seeds = [
        ping,
        named,
        bus_packet(3, &[b'c'; 40], 0),
        bus_packet(4, b"\0\0\0\x01\0\0\0\x02chi", 0),
        bus_packet(5, b"", 2),
        bus_packet(9, b"12345678\0\0\0\x03\x07abc", 0),
        light.to_vec(),
    ];
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    smoke(targets::cluster::packet, 10_000, &seeds);
}

#[test]
fn records_of_a_tls_peer() {
    smoke(
        targets::tls::tls_records,
        300,
        &[
            b"\x00\x05\x00\x06PING\r\n\xfc\xff\x00\x0412345678",
            b"\x01\x00\x01\x03abc\xfd\x06abcdef\x00\x01x", // one byte per read
            b"\x02\x01\x00\x01a\x02\x00\x00\x01b",         // data after close_notify
            b"\x03\x09\x00\x01a\x03\x07\x17\x03\x03\x00\x02xy", // a forged record
            &[b"\x00\x50\xfc\xff".as_slice(), &[b'x'; 255], b"\x00\x01y"].concat(), // records that span reads
        ],
    );
}
