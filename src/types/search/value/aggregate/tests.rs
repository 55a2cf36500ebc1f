//! Pipelines over documents in memory, divided among shards at random.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::exact_sum::ExactSum;
use super::order::encoded;
use super::*;
use crate::arguments::Arguments;
use crate::error_texts;
use crate::value::Value;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Caller, OwnedArgs};

static USED: AtomicUsize = AtomicUsize::new(0);
static UNLIMITED: MemoryLimit = MemoryLimit {
    used: &USED,
    bytes_max: usize::MAX,
};

fn field(document: usize, source: &Source) -> Value {
    let (Source::Attribute(name) | Source::Loaded(name)) = source else {
        return Value::Null;
    };
    match &**name {
        b"n" => Value::Number(document as f64),
        b"x" => Value::Number((document as f64).sin() * 10_f64.powi(document as i32 % 20)),
        b"g" if !document.is_multiple_of(7) => Value::text([&b"a"[..], b"b", b"a,c"][document % 3]),
        _ => Value::Null,
    }
}

fn run(
    pipeline: &str,
    documents: usize,
    shards: u64,
    memory: MemoryLimit,
) -> Result<(usize, Vec<Vec<Value>>), ErrorReply> {
    let words: OwnedArgs = pipeline.split_whitespace().map(str::as_bytes).collect();
    let (mut args, mut builder) = (
        Arguments::new(&words.args(Caller::default()), 0),
        Builder::new(usize::MAX, 1),
    );
    while builder.parse_clause(&mut args)? {}
    args.end()?;
    let plan = Arc::new(builder.finish(Environment::new(&|_| true, memory))?);
    let sources: Vec<_> = plan.sources().collect();
    let mut stages: Vec<_> = (0..shards).map(|_| Stage::new(plan.clone())).collect();
    let mut random = Random::new(shards);
    let mut order: Vec<_> = (0..documents).collect();
    order.sort_by_cached_key(|_| random.below(1000));
    for document in order {
        let stage = &mut stages[random.below(shards) as usize];
        stage.add_document(document.to_string().as_bytes(), &|input| {
            field(document, sources[input])
        })?;
    }
    let mut merge = Merge::new(plan, stages.iter_mut().map(Stage::take_partial).collect());
    loop {
        if let Some(mut results) = merge.step()? {
            return Ok((
                results.total,
                std::iter::from_fn(|| results.take_row()).collect(),
            ));
        }
    }
}

fn last_column(pipeline: &str, documents: usize) -> Vec<f64> {
    let (_, rows) = run(pipeline, documents, 3, UNLIMITED).unwrap();
    rows.iter()
        .map(|row| row.last().unwrap().to_number().unwrap())
        .collect()
}

#[test]
fn random_pipelines_give_identical_results_for_any_number_of_shards() {
    let steps = [
        "APPLY @n%5 AS n",
        "APPLY split(@g) AS g",
        "APPLY @x*2 AS y",
        "FILTER @x>0",
        "LIMIT 2 40",
        "SORTBY 2 @g DESC",
        "SORTBY 3 @n @x DESC MAX 30",
        "GROUPBY 1 @g REDUCE SUM 1 @x AS x REDUCE COUNT 0 AS n REDUCE STDDEV 1 @x REDUCE MIN 1 @x",
        "GROUPBY 2 @g @n REDUCE AVG 1 @x AS x REDUCE COLLECT 6 FIELDS * DISTINCT LIMIT 1 3",
        "GROUPBY 1 @n REDUCE TOLIST 1 @g AS g REDUCE QUANTILE 2 @x 0.3 AS x REDUCE RANDOM_SAMPLE 2 @x 2",
        "GROUPBY 1 @g REDUCE FIRST_VALUE 1 @x AS x REDUCE COUNT_DISTINCT 1 @n AS n",
    ];
    let mut random = Random::new(7);
    for _ in 0..200 {
        let pipeline = [(); 4]
            .map(|()| steps[random.below(steps.len() as u64) as usize])
            .join(" ");
        let [one, many] =
            [1, 2 + random.below(15)].map(|shards| run(&pipeline, 100, shards, UNLIMITED).unwrap());
        assert_eq!(one, many, "{pipeline}");
    }
}

#[test]
fn a_limit_belongs_to_the_sort_beside_it() {
    assert_eq!(last_column("SORTBY 1 @n", 50).len(), 10);
    assert_eq!(last_column("LIMIT 1 2 SORTBY 2 @n DESC", 50), [48.0, 47.0]);
    assert_eq!(
        last_column("SORTBY 1 @n APPLY -@n AS m LIMIT 20 1", 50),
        [-20.0]
    );
    assert_eq!(
        last_column("SORTBY 1 @n FILTER @n>30 LIMIT 0 1", 50),
        [31.0]
    );
    assert_eq!(last_column("LOAD 1 n LIMIT 9 2", 50), [9.0, 10.0]);
    assert!(last_column("LOAD 1 n LIMIT 60 2", 50).is_empty());
}

#[test]
fn statistics_are_exact_and_distinct_values_are_estimated() {
    assert_eq!(
        last_column("APPLY @n+1e15 AS n GROUPBY 0 REDUCE STDDEV 1 @n", 3),
        [1.0]
    );
    let estimate = |documents| last_column("GROUPBY 0 REDUCE COUNT_DISTINCTISH 1 @n", documents)[0];
    assert_eq!(estimate(1000), 1000.0);
    assert!((18_000.0..22_000.0).contains(&estimate(20_000)));
}

#[test]
fn a_long_list_of_reducers_is_refused_before_all_of_it_is_parsed() {
    let reducer = |name| {
        format!(
            "REDUCE COLLECT 4002 FIELDS 4000 {}AS r{name} ",
            "@n ".repeat(4000)
        )
    };
    let pipeline = format!("GROUPBY 0 {}REDUCE", [1, 2, 3].map(reducer).concat());
    let expected = error_texts::aggregate_limit("arguments in a pipeline", 8192);
    assert_eq!(run(&pipeline, 0, 1, UNLIMITED), Err(expected));
}

#[test]
fn sums_are_rounded_once() {
    let mut random = Random::new(3);
    for _ in 0..20_000 {
        let terms = [(); 6].map(|()| (i128::from(random.below(7)) - 3) << random.below(120));
        let mut sum = ExactSum::default();
        terms.iter().for_each(|term| sum.add(*term as f64));
        assert_eq!(
            sum.rounded(),
            terms.iter().sum::<i128>() as f64,
            "{terms:?}"
        );
    }
}

#[test]
fn encodings_are_ordered_like_their_values() {
    let numbers = [
        f64::NEG_INFINITY,
        -2.0,
        -1.0,
        0.0,
        0.5,
        f64::INFINITY,
        f64::NAN,
    ]
    .map(Value::Number);
    let texts =
        ["", "\0", "\0\0", "a", "a\0", "a\x01", "b"].map(|text| Value::text(text.as_bytes()));
    let encodings: Vec<_> = numbers
        .iter()
        .chain(&texts)
        .chain([&Value::Null])
        .map(encoded)
        .collect();
    assert!(encodings.is_sorted_by(|a, b| a < b && !b.starts_with(a)));
}

#[test]
fn only_kept_rows_count_toward_the_memory_limit_and_all_are_released() {
    static USED: AtomicUsize = AtomicUsize::new(0);
    let memory = MemoryLimit {
        used: &USED,
        bytes_max: 1 << 20,
    };
    for pipeline in ["LOAD 1 n", "GROUPBY 1 @n", "GROUPBY 0 REDUCE TOLIST 1 @n"] {
        assert!(run(pipeline, 20_000, 2, memory).is_err(), "{pipeline}");
    }
    assert!(run("SORTBY 2 @n DESC", 20_000, 2, memory).is_ok());
    assert_eq!(USED.load(Relaxed), 0);
}
