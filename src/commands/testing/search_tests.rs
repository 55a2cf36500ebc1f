//! Damaged requests and files are refused without a panic, and definitions survive a snapshot.

use std::sync::Arc;

use slotwise_dispatch::harness::Harness;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;
use slotwise_search::catalog::Catalog;
use slotwise_search::codec::write_catalog;
use slotwise_store::persistence::rdb::{Event, Limits, Newer, Reader, Writer};

const REQUESTS: [&str; 7] = [
    "FT.CREATE a PREFIX 1 d FILTER @n>0 LANGUAGE german SCORE 0.5 SCORE_FIELD n PAYLOAD_FIELD g STOPWORDS 1 und TEMPORARY 9 SCHEMA t TEXT \
     WEIGHT 2 PHONETIC dm:en g AS tag TAG SEPARATOR ; SORTABLE UNF n NUMERIC p GEO v VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC L2",
    "FT.CREATE b ON JSON NOOFFSETS INDEXALL ENABLE SCHEMA $.s GEOSHAPE FLAT $..v VECTOR HNSW 10 TYPE INT8 DIM 2 DISTANCE_METRIC IP M 2 EPSILON 0.5",
    "FT.ALTER a SKIPINITIALSCAN SCHEMA ADD u TEXT NOSTEM INDEXEMPTY INDEXMISSING",
    "FT.SYNUPDATE a colors red green",
    "FT.ALIASADD alias a",
    "FT.SEARCH a red WITHSCORES EXPLAINSCORE WITHPAYLOADS WITHSORTKEYS FILTER n 0 9 GEOFILTER p 1 2 9 km INFIELDS 1 t RETURN 4 t AS x tag \
     SUMMARIZE FRAGS 1 LEN 2 HIGHLIGHT FIELDS 1 t TAGS < > SLOP 1 SORTBY tag DESC LIMIT 0 5",
    "FT.PROFILE alias SEARCH LIMITED QUERY red|$w PARAMS 2 w shoes SORTBY v DIALECT 2 TIMEOUT 0",
];

fn with_documents(shards: usize) -> Harness {
    let mut harness = Harness::new(shards);
    add_documents(&mut harness);
    harness
}

fn add_documents(harness: &mut Harness) {
    for number in 1..4 {
        harness.line(&format!(
            "HSET d{number} t red,shoes g a;b n {number} p 1,2 v aabb"
        ));
        harness.line(&format!("JSON.SET j{number} $ {{\"v\":[1,{number}]}}"));
    }
}

fn read(file: &[u8]) -> Catalog {
    let (mut reader, mut catalog) = (
        Reader::new(Limits::of(&Config::default()), false),
        Catalog::default(),
    );
    for piece in file.chunks(7) {
        reader.feed(piece);
        loop {
            match reader.next_event() {
                Ok(Event::More) => break,
                Ok(Event::Catalog(part)) => catalog.extend(*part),
                _ => return catalog,
            }
        }
    }
    catalog
}

#[test]
fn a_catalog_is_read_back_exactly_and_a_corrupt_one_does_no_harm() {
    let mut harness = with_documents(1);
    REQUESTS
        .iter()
        .for_each(|line| assert!(!harness.line(line).starts_with('-'), "{line}"));
    let (shard, mut writer) = (&mut harness.shards[0], Writer::new(false));
    let mut catalog = shard.catalog().clone();
    catalog.dictionaries.insert(
        b"slang"[..].into(),
        Arc::new([b"gr8"[..].into(), b"a\0"[..].into()].into()),
    );
    writer.magic(Newer::default());
    write_catalog(&mut writer, &catalog);
    assert_eq!(format!("{:?}", read(&writer.out)), format!("{catalog:?}"));
    let mut random = Random::new(1);
    for at in 0..writer.out.len() {
        let mut file = writer.out.clone();
        file[at] = [0, 1, 0x3f, 0xff][random.below(4) as usize];
        shard.keyspace.catalog = Arc::default();
        shard.load_catalog(&read(&file));
        (0..4).for_each(|_| shard.run_upkeep(&|| false));
    }
}

#[test]
fn requests_with_a_missing_or_wrong_argument_are_answered() {
    const WRONG: [&str; 7] = ["", "-1", "0", "1", "inf", "9223372036854775807", "AS"];
    let (mut harness, mut random) = (with_documents(2), Random::new(1));
    for line in REQUESTS {
        let words: Vec<&str> = line.split(' ').collect();
        for at in 2..words.len() {
            let mut changed = words.clone();
            changed[at] = WRONG[random.below(WRONG.len() as u64) as usize];
            for request in [&words[..at], &changed] {
                if harness.run(request) == "+OK\r\n" && words[0] == "FT.CREATE" {
                    harness
                        .shards
                        .iter_mut()
                        .for_each(|shard| shard.check_indexes());
                    harness.run(&["FT.DROPINDEX", words[1]]);
                    add_documents(&mut harness); // a temporary index takes them with it
                }
            }
        }
        harness.run(&words);
    }
}

#[test]
fn definitions_are_propagated_in_their_idempotent_forms() {
    let mut harness = Harness::new(1);
    for line in [
        "FT.CREATE i SCHEMA t TEXT",
        "FT.ALTER i SCHEMA ADD g TAG",
        "FT.ALIASADD a i",
        "HSET k t v",
        "FT.DROPINDEX a DD",
    ] {
        harness.line(line);
    }
    assert_eq!(
        harness.effects(),
        [
            "FT._CREATEIFNX i SCHEMA t TEXT",
            "FT._ALTERIFNX i SCHEMA ADD g TAG",
            "FT._ALIASADDIFNX a i",
            "HSET k t v",
            "DEL k",
            "FT._DROPINDEXIFX i _FORCEKEEPDOCS",
        ]
    );
}
