//! Each type against a simple model, on seeded random operations.

use std::collections::{HashMap, HashSet};

use super::bloom::AddError;
use super::cuckoo::InsertError;
use super::*;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::murmur;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::{Seed, seeds};

fn each_seed(few: u64, test: impl Fn(&mut Random)) {
    for seed in seeds(few) {
        let _shown = Seed(seed);
        test(&mut Random::new(seed));
    }
}

fn item(number: u64) -> Vec<u8> {
    format!("item:{number}").into_bytes()
}

fn uniform(random: &mut Random) -> f64 {
    random.below(1 << 53) as f64 / (1_u64 << 53) as f64
}

fn content<S: State>(value: &Sketch<S>) -> Vec<Vec<u8>> {
    value
        .arrays()
        .iter()
        .map(|it| it.bytes().to_vec())
        .collect()
}

#[test]
fn items_land_where_redis_puts_them() {
    let mut bloom = Bloom::new(10, 0.01, 2, true).unwrap();
    assert_eq!(bloom.add(b"hello", Budget::UNLIMITED), Ok(true));
    assert_eq!(bloom.state().filters[0].hashes, 8);
    let bitmap = 0x2000_2002_0002_0020_0020_0000_0200_0200_u128.to_be_bytes();
    assert_eq!(content(&bloom), [bitmap]);

    let mut cuckoo = Cuckoo::new(8, 2, 20, 1).unwrap();
    cuckoo.insert(b"hello", Budget::UNLIMITED).unwrap();
    let slot = murmur::hash64(b"hello", 0) as usize % 4 * 2;
    assert_eq!(content(&cuckoo)[0][slot], 159);

    let mut count_min = CountMin::new(5, 2).unwrap();
    count_min.increment(b"hello", 7);
    let counters: Vec<u8> = content(&count_min)[0].iter().copied().step_by(4).collect();
    assert_eq!(counters, [7, 0, 0, 0, 0, 0, 0, 7, 0, 0]);
}

#[test]
fn a_growing_bloom_filter_has_no_false_negatives_and_keeps_its_error_rate() {
    each_seed(4, |random| {
        let expansion = 1 + random.below(4) as u32;
        let mut filter = Bloom::new(200 + random.below(300), 0.02, expansion, true).unwrap();
        let (mut model, mut added) = (HashSet::new(), 0);
        for _ in 0..3000 {
            let number = random.below(5000);
            let seemed_present = filter.contains(&item(number));
            assert_eq!(
                filter.add(&item(number), Budget::UNLIMITED),
                Ok(!seemed_present)
            );
            assert!(model.insert(number) || seemed_present);
            added += u64::from(!seemed_present);
        }
        assert!(model.iter().all(|number| filter.contains(&item(*number))));
        assert_eq!(filter.state().items, added);
        assert!(filter.arrays().len() > 1);
        let false_positives = (5000..15_000).filter(|it| filter.contains(&item(*it)));
        assert!(false_positives.count() < 300);
    });
}

#[test]
fn a_bloom_filter_that_cannot_grow_stays_unchanged() {
    let mut fixed = Bloom::new(1, 0.001, 2, false).unwrap();
    assert_eq!(fixed.add(b"a", Budget::UNLIMITED), Ok(true));
    assert_eq!(fixed.add(b"b", Budget::UNLIMITED), Err(AddError::Full));
    assert_eq!(fixed.add(b"a", Budget::UNLIMITED), Ok(false));

    // With expansion 1, every item adds a sub-filter until the error rate underflows.
    let mut filter = Bloom::new(1, 1e-300, 1, true).unwrap();
    let failed = (0..200)
        .find(|it| filter.add(&item(*it), Budget::UNLIMITED).is_err())
        .unwrap();
    let header = filter.header();
    assert_eq!(
        filter.add(&item(failed), Budget::UNLIMITED),
        Err(AddError::CannotGrow)
    );
    assert_eq!(filter.header(), header);
    assert!(Bloom::from_header(&header).is_some());
}

/// Inserts and deletes at random, then deletes everything. Returns the most sub-filters that the filter had.
fn check_cuckoo(filter: &mut Cuckoo, random: &mut Random, operations: u64) -> usize {
    let (mut model, mut filters_max) = (Vec::new(), 0);
    for step in 0.. {
        if step < operations && (model.is_empty() || random.below(4) > 0) {
            let number = random.below(operations * 4);
            let before = (filter.state().expansion == 0).then(|| content(filter));
            match filter.insert(&item(number), Budget::UNLIMITED) {
                Ok(()) => model.push(number),
                Err(error) => {
                    assert_eq!((error, before), (InsertError::Full, Some(content(filter))))
                }
            }
        } else if model.is_empty() {
            break;
        } else {
            let number = model.swap_remove(random.below(model.len() as u64) as usize);
            assert!(filter.count(&item(number)) > 0);
            assert!(filter.delete(&item(number)));
        }
        if step == operations / 2 {
            filter.compact();
        }
        assert_eq!(filter.state().items, model.len() as u64);
        filters_max = filters_max.max(filter.arrays().len());
    }
    assert!(content(filter).concat().iter().all(|slot| *slot == 0));
    filters_max
}

#[test]
fn a_cuckoo_filter_finds_every_item_until_it_is_deleted() {
    each_seed(12, |random| {
        let (bucket_size, expansion) = (1 + random.below(4) as u8, random.below(4) as u16);
        let mut filter = Cuckoo::new(64, bucket_size, 20, expansion).unwrap();
        let filters_max = check_cuckoo(&mut filter, random, 1000);
        assert_eq!(filters_max > 1, expansion > 0);
        assert_eq!(filter.arrays().len(), 1);
    });
}

#[test]
fn a_large_cuckoo_filter_is_compacted_incrementally() {
    let mut filter = Cuckoo::new(32, 2, 20, 16_384).unwrap();
    assert_eq!(check_cuckoo(&mut filter, &mut Random::new(1), 200), 2);
    assert_eq!(
        filter.arrays().len(),
        2,
        "no deletion has scanned all slots"
    );
    (0..5).for_each(|it| filter.insert(&item(it), Budget::UNLIMITED).unwrap());
    let mut deletions = 0;
    while filter.arrays().len() > 1 {
        filter.insert(b"transient", Budget::UNLIMITED).unwrap();
        assert!(filter.delete(b"transient"));
        deletions += 1;
        assert!(deletions <= 2 * 32 * 16_384 / 64, "two passes are enough");
    }
    assert!((0..5).all(|it| filter.contains(&item(it))));
}

#[test]
fn repeating_one_item_grows_a_cuckoo_filter_only_up_to_a_limit() {
    let mut filter = Cuckoo::new(2, 1, 1, 1).unwrap();
    let error = (0..5000).find_map(|_| filter.insert(b"same", Budget::UNLIMITED).err());
    assert_eq!(error, Some(InsertError::CannotGrow));
    assert_eq!(filter.arrays().len(), 1024);
}

#[test]
fn count_min_estimates_are_upper_bounds_and_merges_are_linear() {
    each_seed(4, |random| {
        let new = || CountMin::new(700, 4).unwrap();
        let (mut parts, mut whole, mut model) = ([new(), new()], new(), HashMap::new());
        for _ in 0..2000 {
            let (number, amount, part) = (random.below(300), random.below(10), random.below(2));
            parts[part as usize].increment(&item(number), amount);
            let weighted = amount * [2, 3][part as usize];
            *model.entry(number).or_insert(0) += weighted;
            assert!(u64::from(whole.increment(&item(number), weighted)) >= model[&number]);
        }
        let is_exact = |(it, count): (&u64, &u64)| u64::from(whole.estimate(&item(*it))) == *count;
        assert!(model.iter().filter(|it| is_exact(*it)).count() > model.len() * 9 / 10);

        let mut merged = new();
        let sources = [(&parts[1], -1), (&parts[0], 2), (&parts[1], 4)];
        merged.assign(CountMin::weighted_sum(&sources).unwrap());
        assert_eq!(content(&merged), content(&whole));
        assert_eq!(merged.state().total, whole.state().total);
        for weight in [-1, 1 << 32, i64::MAX] {
            assert!(CountMin::weighted_sum(&[(&whole, weight)]).is_err());
        }
    });
}

#[test]
fn top_k_finds_the_heavy_items_and_never_overestimates() {
    each_seed(4, |random| {
        let (mut sketch, mut model) = (TopK::new(5, 64, 4, 0.9).unwrap(), HashMap::new());
        let mut members = HashSet::new();
        for _ in 0..5000 {
            let name = item(if random.below(3) == 0 {
                random.below(5)
            } else {
                random.below(2000)
            });
            let amount = 1 + random.below(3) as u32;
            *model.entry(name.clone()).or_insert(0) += amount;
            if let Some(expelled) = sketch.add(&name, amount) {
                assert!(members.remove(&*expelled));
            }
            assert!(sketch.estimate(&name) <= model[&name]);
            if sketch.contains(&name) {
                members.insert(name);
            }
        }
        assert_eq!(members, (0..5).map(item).collect());
        let list = sketch.list();
        assert!(list.is_sorted_by(|a, b| a.1 >= b.1));
        assert!(
            list.iter()
                .all(|(name, count)| *count >= model[*name] * 9 / 10)
        );
    });
}

#[test]
fn a_top_k_increment_decays_a_cell_like_as_many_single_additions() {
    // Taking over a count of 3 at decay 0.5 needs 8 + 4 + 2 attempts on average, of which the last one counts.
    for step in [1, 200] {
        let lost = (0..400).map(|round| {
            let mut sketch = TopK::new(1, 1, 1, 0.5).unwrap();
            sketch.add(b"owner", 3);
            (0..200 / step).for_each(|_| drop(sketch.add(&item(round), step)));
            200 - sketch.estimate(&item(round))
        });
        let mean = f64::from(lost.sum::<u32>()) / 400.0;
        assert!(
            (11.5..14.5).contains(&mean),
            "{mean} with increments of {step}"
        );
    }
}

#[test]
fn t_digest_estimates_are_monotonic_and_close_to_the_sorted_observations() {
    each_seed(6, |random| {
        let (count, skew) = (3000 + random.below(3000), 1 + random.below(3) as i32);
        let mut model: Vec<f64> = (0..count).map(|_| uniform(random).powi(skew)).collect();
        let mut parts = [(); 2].map(|()| TDigest::new(200).unwrap());
        for values in model.chunks(37) {
            let part = &mut parts[random.below(2) as usize];
            part.add(values, random.below(20) == 0).unwrap();
        }
        let mut digest = TDigest::new(200).unwrap();
        parts.iter().for_each(|part| digest.merge(part).unwrap());
        model.sort_by(f64::total_cmp);

        assert_eq!(digest.state().weight(), count);
        assert!(digest.state().centroids().len() < 300);
        let distribution = digest.distribution().unwrap();
        assert_eq!(distribution.quantile(0.0), model[0]);
        assert_eq!(distribution.by_reverse_rank(0), model[model.len() - 1]);
        let quantiles: Vec<f64> = (0..=200)
            .map(|it| distribution.quantile(f64::from(it) / 200.0))
            .collect();
        assert!(quantiles.is_sorted());
        for (step, value) in quantiles.into_iter().enumerate() {
            let fraction = model.partition_point(|it| *it < value) as f64 / count as f64;
            assert!((fraction - step as f64 / 200.0).abs() < 0.02, "{step}");
            assert!((fraction - distribution.cdf(value)).abs() < 0.02, "{step}");
            let ranks = distribution.rank(value) + distribution.reverse_rank(value);
            assert!(ranks.abs_diff(count as i64) <= 1);
        }
        let mean = model.iter().sum::<f64>() / count as f64;
        assert!((distribution.trimmed_mean(0.0, 1.0) - mean).abs() < 1e-9);
    });
}

#[test]
fn a_t_digest_survives_extreme_values_and_weights() {
    let mut digest = TDigest::new(1).unwrap();
    for _ in 0..100 {
        digest.add(&[f64::MAX, f64::MIN, 0.0], false).unwrap();
    }
    loop {
        let (copy, weight) = (digest.duplicate(), digest.state().weight());
        if digest.merge(&copy).is_err() {
            assert_eq!(digest.state().weight(), weight);
            break;
        }
    }
    let centroids = digest.state().centroids();
    assert!(centroids.len() <= t_digest::centroids_max(1));
    assert!(centroids.iter().all(|it| it.mean.is_finite()));
}

#[test]
fn a_walk_preserves_the_arrays_and_keeps_only_what_it_has_not_passed() {
    each_seed(8, |random| {
        let mut filter = Cuckoo::new(200, 3, 20, 2).unwrap();
        let mut churn = |filter: &mut Cuckoo, inserts: bool| {
            for _ in 0..random.below(1500) {
                match (item(random.below(600)), inserts) {
                    (name, true) => drop(filter.insert(&name, Budget::UNLIMITED)),
                    (name, false) => drop(filter.delete(&name)),
                }
            }
        };
        churn(&mut filter, true);
        let (header, arrays) = (filter.header(), content(&filter));

        filter.start_walk();
        [false, false, true]
            .into_iter()
            .for_each(|inserts| churn(&mut filter, inserts));
        filter.roll_back();
        assert_eq!(
            (filter.header(), content(&filter)),
            (header, arrays.clone())
        );

        filter.start_walk();
        for (index, array) in arrays.iter().enumerate() {
            for (number, expected) in array.chunks(256).enumerate() {
                churn(&mut filter, number == 1);
                filter.advance_walk(|view, at| {
                    assert_eq!(view.arrays(), arrays.len());
                    let end = at.offset + expected.len();
                    assert_eq!(view.bytes(index, at.offset..end), expected);
                    (at.array, at.offset) = (index + end / array.len(), end % array.len());
                });
            }
        }
        churn(&mut filter, true);
        assert!(filter.arrays().iter().all(|it| it.journal_bytes() == 0));
    });
}

#[test]
fn large_values_and_journals_are_freed_incrementally() {
    let mut sketch = CountMin::new(1 << 20, 2).unwrap();
    sketch.start_walk();
    (0..2000).for_each(|number| _ = sketch.increment(&item(number), 1));
    assert!((200_000..500_000).contains(&sketch.preserved_bytes()));
    let journal = sketch.finish_walk().unwrap();
    for mut value in [journal, sketch] {
        assert!(value.free_cost() > 64);
        let steps = (1..1000).find(|_| value.free_incrementally(100));
        assert!(steps.is_some_and(|steps| steps > 15), "{steps:?}");
    }
}
