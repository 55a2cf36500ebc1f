//! The messages of queries across a cluster: definitions, requests and the outputs of shards.

use slotwise_search_commands::distributed::fuzzing::exchange;

const DEFINITIONS: &[&str] = &[
    "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    "FT.ALIASADD alias i",
    "FT.DICTADD words rod",
];
const WRITES: &[&str] = &[
    "HSET a t red g x n 1 v AAAA",
    "HSET b t reed g x,y n 2 v BBBB",
    "TS.ADD s 1 2 LABELS k v",
];
const QUERIES: &[&str] = &[
    "FT.SEARCH alias re* WITHSCORES EXPLAINSCORE",
    "FT.PROFILE i SEARCH QUERY red|@g:{x*} SORTBY n WITHSORTKEYS",
    "FT.AGGREGATE i * LOAD * APPLY @n*2 AS m SORTBY 1 @m",
    "FT.AGGREGATE i * GROUPBY 1 @g REDUCE STDDEV 1 @n REDUCE QUANTILE 2 @n 0.5 REDUCE TOLIST 1 @t",
    "FT.HYBRID i SEARCH red VSIM @v $q PARAMS 2 q AAAA",
    "FT.INFO i",
    "FT.TAGVALS i g",
    "FT.SPELLCHECK i rad TERMS INCLUDE words",
    "TS.MGET WITHLABELS FILTER k=v",
    "TS.MRANGE - + FILTER k=v",
    "TS.MREVRANGE - + FILTER k=v GROUPBY k REDUCE sum",
];

/// The first two bytes select a query and one of its messages, and the rest replaces that message.
pub fn message(data: &[u8]) {
    slotwise::declare_commands();
    let [query, number, replacement @ ..] = data else {
        return;
    };
    let (query, mut numbers) = (QUERIES[usize::from(*query) % QUERIES.len()], 0..);
    let mut transmit = |original| match numbers.next() == Some(number % 8) {
        true => replacement.to_vec(),
        false => original,
    };
    exchange(DEFINITIONS, WRITES, query, &mut transmit).ok();
}

/// Every message of every query.
pub fn seeds() -> Vec<Vec<u8>> {
    slotwise::declare_commands();
    let mut seeds = Vec::new();
    for (at, query) in (0..).zip(QUERIES) {
        let first = seeds.len();
        let mut record = |message: Vec<u8>| {
            seeds.push([&[at, (seeds.len() - first) as u8], &message[..]].concat());
            message
        };
        exchange(DEFINITIONS, WRITES, query, &mut record).expect(query);
    }
    seeds
}
