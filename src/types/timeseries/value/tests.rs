//! Series, queries and rules against a sorted map.

use std::collections::BTreeMap;

use super::scan::TooManyBuckets;
use super::*;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::base::key_link::linked_slots;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::key_slot;

type Model = BTreeMap<i64, f64>;

fn series(is_compressed: bool) -> Series {
    let options = Options {
        retention: 0,
        chunk_bytes: 64,
        duplicate_policy: None,
        ignore: (0, 0.0),
    };
    Series::new(b"series", options, is_compressed)
}

fn below(random: &mut Random, bound: i64) -> i64 {
    random.below(bound as u64) as i64
}

fn run(series: &Series, query: &RangeQuery) -> Result<Vec<(i64, f64)>, TooManyBuckets> {
    let (mut scan, mut rows) = (Scan::new(series, None, query), Rows::default());
    while !scan.is_done() {
        scan.step(query, &mut rows)?;
    }
    Ok(rows.times.into_iter().zip(rows.values).collect())
}

fn aggregated(aggregator: Aggregator, buckets: Buckets, reports_empty: bool) -> RangeQuery {
    let aggregation = Aggregation {
        aggregators: vec![aggregator],
        buckets,
        time_offset: 0,
        reports_empty,
    };
    RangeQuery {
        to: i64::MAX,
        aggregation: Some(aggregation),
        ..RangeQuery::default()
    }
}

fn assert_close(found: &[(i64, f64)], expected: &[(i64, f64)], query: &RangeQuery) {
    let is_close = |(a, b): (&(i64, f64), &(i64, f64))| {
        a.0 == b.0 && ((a.1 - b.1).abs() < 1e-6 || a.1.is_nan() && b.1.is_nan())
    };
    assert!(
        found.len() == expected.len() && found.iter().zip(expected).all(is_close),
        "{query:?}\n{found:?}\n{expected:?}"
    );
}

#[test]
fn any_samples_survive_edits_bit_for_bit_and_a_walk_keeps_the_old_ones() {
    let stored = |it: &Series| {
        it.samples()
            .range(0, i64::MAX)
            .map(|it| (it.time, it.value.to_bits()))
            .collect::<Vec<_>>()
    };
    for seed in 0..20 {
        let (mut random, mut series, mut model) =
            (Random::new(seed), series(seed % 4 > 0), BTreeMap::new());
        let mut preserved = Vec::new();
        for round in 0..300 {
            let last = model.keys().next_back().copied().unwrap_or(0_i64);
            let distance = (random.next_u64() >> (1 + seed + random.below(63 - seed))) as i64;
            let time = [
                last,
                (last - distance).max(0),
                last.saturating_add(distance),
            ][random.below(5).min(2) as usize];
            if random.below(25) == 0 {
                let (to, before) = (time.saturating_add(distance / 2), model.len());
                model.retain(|it, _| !(time..=to).contains(it));
                assert_eq!(series.remove(time, to), before - model.len());
            } else {
                let bits = random.next_u64() >> random.below(64) << random.below(64);
                series
                    .add(
                        Sample {
                            time,
                            value: f64::from_bits(bits),
                        },
                        DuplicatePolicy::Last,
                    )
                    .unwrap();
                model.insert(time, bits);
            }
            assert_eq!(stored(&series), Vec::from_iter(model.clone()));
            assert_eq!(series.samples().count(), model.len());
            if round == 150 {
                series.start_walk();
                preserved = stored(&series);
            }
        }
        assert_eq!(stored(&series.finish_walk().unwrap()), preserved);
    }
}

/// The time-weighted average, integrated one millisecond at a time.
fn model_twa(model: &Model, from: i64, to: i64) -> f64 {
    let at = |time: i64| {
        let ((t0, v0), (t1, v1)) = model
            .range(..=time)
            .next_back()
            .zip(model.range(time..).next())?;
        Some(v0 + (v1 - v0) * (time - t0) as f64 / (t1 - t0).max(1) as f64)
    };
    match &(from..=to).filter_map(at).collect::<Vec<_>>()[..] {
        [only] => *only,
        all => all.windows(2).map(|it| (it[0] + it[1]) / 2.0).sum::<f64>() / (all.len() - 1) as f64,
    }
}

fn model_query(model: &Model, query: &RangeQuery) -> Vec<(i64, f64)> {
    let Aggregation {
        aggregators,
        buckets,
        reports_empty,
        ..
    } = query.aggregation.clone().unwrap();
    let (Some(first), Some(last)) = (model.keys().next(), model.keys().next_back()) else {
        return Vec::new();
    };
    let mut groups = BTreeMap::<i64, Vec<f64>>::new();
    for time in query.from.max(*first)..=query.to.min(*last) {
        groups
            .entry(buckets.start(time))
            .or_default()
            .extend(model.get(&time));
    }
    groups.retain(|_, values| {
        reports_empty || !values.is_empty() && aggregators[0] != Aggregator::CountNan
    });
    let row = |(start, values): (i64, Vec<f64>)| {
        let (count, sum) = (values.len() as f64, values.iter().sum::<f64>());
        let extreme = |pick: fn(f64, f64) -> f64| values.iter().copied().fold(f64::NAN, pick);
        let deviations: f64 = values.iter().map(|it| (it - sum / count).powi(2)).sum();
        let value = match aggregators[0] {
            Aggregator::Sum => sum,
            Aggregator::Count | Aggregator::CountAll => count,
            Aggregator::CountNan => 0.0,
            Aggregator::Last => {
                *model
                    .range(..=buckets.last(start).min(query.to))
                    .next_back()
                    .unwrap()
                    .1
            }
            Aggregator::Twa => model_twa(
                model,
                start.max(query.from),
                buckets.end(start).min(query.to),
            ),
            _ if values.is_empty() => f64::NAN,
            Aggregator::Min => extreme(f64::min),
            Aggregator::Max => extreme(f64::max),
            Aggregator::Range => extreme(f64::max) - extreme(f64::min),
            Aggregator::Avg => sum / count,
            Aggregator::First => values[0],
            Aggregator::VarP => deviations / count,
            Aggregator::StdP => (deviations / count).sqrt(),
            Aggregator::VarS => deviations / (count - 1.0).max(1.0),
            Aggregator::StdS => (deviations / (count - 1.0).max(1.0)).sqrt(),
        };
        (start.max(0), value)
    };
    let mut rows: Vec<_> = groups.into_iter().map(row).collect();
    if query.is_reverse {
        rows.reverse();
    }
    rows.truncate(query.count.unwrap_or(usize::MAX));
    rows
}

#[test]
fn queries_and_rules_agree_with_the_model_under_late_samples_and_removals() {
    for (seed, (aggregator, _)) in (0..45).zip(Aggregator::ALL.into_iter().cycle()) {
        let random = &mut Random::new(seed);
        let buckets = Buckets {
            duration: 1 + below(random, 20),
            alignment: below(random, 30),
        };
        let (mut series, mut model, mut compacted) =
            (series(seed % 2 == 0), Model::new(), Model::new());
        series.add_rule(b"destination", aggregator, buckets);
        for round in 1..80 {
            let time = if random.below(3) == 0 {
                below(random, 3 * round)
            } else {
                3 * round
            };
            let changes = if random.below(8) == 0 {
                let to = time + below(random, 50);
                model.retain(|it, _| !(time..=to).contains(it));
                series.remove(time, to);
                series.revise(time, to)
            } else {
                let sample = Sample {
                    time,
                    value: below(random, 100) as f64,
                };
                *model.entry(time).or_default() += sample.value;
                let added = series.add(sample, DuplicatePolicy::Sum).unwrap();
                series.compact(sample, added)
            };
            for (_, change) in changes {
                match change {
                    Compacted::Put(sample) => drop(compacted.insert(sample.time, sample.value)),
                    Compacted::Remove(from, to) => {
                        compacted.retain(|it, _| !(from..=to).contains(it))
                    }
                }
            }
            let (whole, mut found) = (
                aggregated(aggregator, buckets, false),
                Vec::from_iter(compacted.clone()),
            );
            found.extend(series.rules()[0].latest().map(|it| (it.time, it.value)));
            assert_close(&found, &model_query(&model, &whole), &whole);
            let query = RangeQuery {
                from: below(random, 2 * round),
                to: below(random, 5 * round),
                is_reverse: random.below(2) == 0,
                count: Some(1 + random.below(30) as usize),
                ..aggregated(aggregator, buckets, random.below(2) == 0)
            };
            assert_close(
                &run(&series, &query).unwrap(),
                &model_query(&model, &query),
                &query,
            );
        }
    }
}

#[test]
fn retention_hides_refuses_and_frees_old_samples() {
    let mut series = series(true);
    series.options.retention = 100;
    let mut add = |time| {
        series.add(
            Sample {
                time,
                value: time as f64,
            },
            DuplicatePolicy::Last,
        )
    };
    (0..=5000).for_each(|time| assert_eq!(add(time), Ok(Added::Appended)));
    assert_eq!(
        (add(4899), add(4900)),
        (Err(Refusal::TooOld), Ok(Added::Inserted))
    );
    assert_eq!(
        run(
            &series,
            &RangeQuery {
                to: i64::MAX,
                ..RangeQuery::default()
            }
        )
        .unwrap()
        .len(),
        101
    );
    assert!(series.samples().count() < 250);
}

#[test]
fn extreme_times_and_values_do_not_overflow() {
    let mut series = series(true);
    for time in [0, 1, i64::MAX - 1, i64::MAX] {
        series
            .add(
                Sample {
                    time,
                    value: f64::MAX,
                },
                DuplicatePolicy::Block,
            )
            .unwrap();
    }
    for duration in [1, 7, i64::MAX / 2, i64::MAX] {
        for (alignment, is_reverse) in [(0, false), (3, true), (3, false), (i64::MAX, true)] {
            let query = |aggregator, empty| RangeQuery {
                is_reverse,
                ..aggregated(
                    aggregator,
                    Buckets {
                        duration,
                        alignment,
                    },
                    empty,
                )
            };
            assert!(
                run(&series, &query(Aggregator::Avg, false))
                    .unwrap()
                    .iter()
                    .all(|it| it.1.is_finite())
            );
            assert_eq!(
                run(&series, &query(Aggregator::Twa, true)).is_err(),
                duration < 10
            );
        }
    }
}

#[test]
fn a_link_is_known_until_its_last_holder_is_dropped() {
    let known = || {
        let mut slots = Vec::new();
        linked_slots(hash(b"owner"), |slot| slots.push(slot));
        slots
    };
    let [first, second, _in_one_slot] =
        ["target", "target", "{owner}x"].map(|it| Link::new(b"owner", it.as_bytes()));
    drop(first);
    assert_eq!(known(), [key_slot(b"target")]);
    drop(second);
    assert!(known().is_empty());
}

#[test]
fn checkpoints_do_not_change_what_a_rule_computes() {
    for seed in 0..24 {
        let (mut random, mut live, mut now) = (Random::new(seed), series(seed % 2 == 0), 0);
        live.options.retention = [0, 40, 300][seed as usize % 3];
        for aggregator in [Aggregator::Avg, Aggregator::Twa, Aggregator::CountNan] {
            live.add_rule(
                aggregator.name().as_bytes(),
                aggregator,
                Buckets {
                    duration: 100,
                    alignment: 7,
                },
            );
        }
        for step in 0..1000 {
            let mut loaded = live.duplicate();
            let rules = live
                .rules()
                .iter()
                .map(|it| Rule::new(it.destination.clone(), it.aggregator, it.buckets, it.open));
            loaded.set_links(None, rules.collect());
            now += below(&mut random, 2);
            let delay_max = [1, 1, 1, 10, 120][below(&mut random, 5) as usize];
            let time = (now - below(&mut random, delay_max)).max(0);
            let value = match below(&mut random, 20) {
                0 => f64::NAN,
                number => number as f64 / 7.0,
            };
            let [found, expected] = [&mut live, &mut loaded].map(|series| {
                let sample = Sample { time, value };
                let changes = if step % 23 == 0 && series.remove(time, time + 30) > 0 {
                    Ok(series.revise(time, time + 30))
                } else {
                    series
                        .add(sample, DuplicatePolicy::Last)
                        .map(|added| series.compact(sample, added))
                };
                let open: Vec<_> = series.rules().iter().map(Rule::latest).collect();
                format!("{changes:?} {open:?}")
            });
            assert_eq!(found, expected, "seed {seed}, step {step}");
        }
    }
}
