//! The fuzz target for time series.

use slotwise_foundation::config::Config;
use slotwise_foundation::structures::entry::Payload;
use slotwise_store::keyspace::Downcast;
use slotwise_store::persistence::rdb::{self, Content};
use slotwise_timeseries::{
    Aggregation, Aggregator, Buckets, DuplicatePolicy, Matcher, Options, RangeQuery, Rows, Sample,
    Scan, Series,
};

fn dump(series: Series) -> Vec<u8> {
    let mut payload = rdb::dump(&Payload::Boxed(&series.into_value()), false);
    payload.truncate(payload.len() - 10);
    payload
}

fn restore(data: &[u8]) -> Option<Series> {
    match rdb::restore(
        &rdb::seal(data.to_vec()),
        &rdb::Limits::of(&Config::default()),
        true,
    ) {
        Ok(Content::Value(value)) => Series::of(&value).map(Series::duplicate),
        _ => None,
    }
}

fn add(series: &mut Series, time: i64) {
    let sample = Sample {
        time,
        value: (time % 7) as f64 / 3.0,
    };
    if let Ok(added) = series.add(sample, DuplicatePolicy::Sum) {
        series.compact(sample, added);
    }
}

/// A DUMP payload without its footer. What is accepted can be queried and changed, and then saved and loaded again.
pub fn payload(data: &[u8]) {
    let matcher = Matcher::parse(data);
    let Some(mut series) = restore(data) else {
        return;
    };
    _ = matcher.map(|it| it.matches(&series.labels));
    let last = series.samples().last().unwrap_or_default().time;
    for time in [
        last.saturating_add(1),
        last.saturating_add(50),
        last,
        last / 2,
    ] {
        add(&mut series, time);
    }
    series.remove(last / 3, last / 2);
    series.revise(last / 3, last / 2);
    let aggregation = Aggregation {
        aggregators: Aggregator::ALL.map(|it| it.0).into(),
        buckets: Buckets {
            duration: 9,
            alignment: last,
        },
        time_offset: 9,
        reports_empty: true,
    };
    let query = RangeQuery {
        to: i64::MAX,
        is_reverse: data.len() % 2 == 1,
        count: Some(20),
        aggregation: Some(aggregation),
        ..RangeQuery::default()
    };
    let mut scan = Scan::new(
        &series,
        series.rules().first().and_then(|it| it.latest()),
        &query,
    );
    while !scan.is_done() {
        scan.step(&query, &mut Rows::default())
            .expect("COUNT bounds the buckets");
    }
    let bits = |series: &Series| {
        Vec::from_iter(
            series
                .samples()
                .range(0, i64::MAX)
                .map(|it| (it.time, it.value.to_bits())),
        )
    };
    assert_eq!(
        Some(bits(&series)),
        restore(&dump(series)).as_ref().map(bits)
    );
}

/// Valid payloads, with a rule of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let options = Options {
        retention: 90,
        chunk_bytes: 48,
        duplicate_policy: None,
        ignore: (0, 0.0),
    };
    let seed = |(aggregator, _)| {
        let mut series = Series::new(b"a", options, aggregator as u8 % 2 == 1);
        series.labels = [(&b"label"[..], &b"value"[..])].into_iter().collect();
        series.add_rule(
            b"b",
            aggregator,
            Buckets {
                duration: 10,
                alignment: 3,
            },
        );
        (0..9).for_each(|number| add(&mut series, number * number));
        dump(series)
    };
    Aggregator::ALL.map(seed).into()
}
