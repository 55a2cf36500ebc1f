//! Both tiers return the bytes that they were given, and free their space.

use super::*;
use slotwise_foundation::base::random::Random;

fn header(value: &[u8]) -> Header {
    Header {
        format: 0,
        size_class: 0,
        length: value.len() as u32,
    }
}

fn noise(random: &mut Random, length: usize) -> Vec<u8> {
    (0..length).map(|_| random.next_u64() as u8).collect()
}

#[test]
#[cfg_attr(miri, ignore = "uses a file")]
fn records_of_any_size_are_read_back_while_segments_are_reused() {
    let disk = Disk::create(&std::env::temp_dir(), 8 << 20, 1, 0).unwrap();
    let (mut appender, mut random) = (Appender::new(disk.clone(), Arc::default()), Random::new(1));
    let (mut live, mut refusals) = (Vec::new(), 0);
    while refusals < 8 {
        let length = match random.below(200) {
            0 => RECORD_MAX,
            1..8 => random.below(300_000) as usize,
            8..16 => 0,
            _ => random.below(5000) as usize,
        };
        let value = noise(&mut random, length);
        if let Some(record) = appender.append(header(&value), &value, false) {
            assert!(record.read().unwrap() == value);
            live.push((record, value));
            continue;
        }
        let results = read_all(live.iter().map(|it| &it.0));
        assert!(
            results
                .into_iter()
                .map(Result::unwrap)
                .eq(live.iter().map(|it| it.1.clone()))
        );
        live.drain(..live.len() / 2);
        refusals += 1;
    }
    drop((live, appender));
    assert_eq!((disk.used_bytes(), disk.backlog()), (0, 0));
}

#[test]
#[cfg_attr(miri, ignore = "calls zstd")]
fn a_new_kind_of_data_gets_a_new_dictionary_and_old_values_keep_theirs() {
    let (tiers, mut random) = (Tiers::default(), Random::new(1));
    let (mut compressor, mut stored) = (Compressor::new(&tiers, Arc::default()), Vec::new());
    for generation in 1..=2 {
        let common = noise(&mut random, 2000);
        let compressed = (0..20_000).find_map(|_| {
            let value = [common.clone(), noise(&mut random, 50)].concat();
            Some((compressor.compress(header(&value), &value, 500)?, value))
        });
        stored.push(compressed.unwrap());
        assert_eq!(tiers.dictionaries(), generation);
    }
    drop((compressor, tiers));
    assert!(
        stored
            .iter()
            .all(|(record, value)| record.read().unwrap() == *value)
    );
}
