//! CPU lists as text.

use slotwise_foundation::base::sort::ColdSort;

/// A list such as `0-3,6` or `0-11:2`, as taskset and Redis write it.
pub(super) fn parse(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    let bad = || format!("'{text}' is not a CPU list such as 0-3,6");
    for word in text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
    {
        let (range, step) = match word.split_once(':') {
            Some((range, step)) => (range, step.parse::<usize>().map_err(|_| bad())?),
            None => (word, 1),
        };
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (
                first.parse::<usize>().map_err(|_| bad())?,
                last.parse::<usize>().map_err(|_| bad())?,
            ),
            None => {
                let one = range.parse::<usize>().map_err(|_| bad())?;
                (one, one)
            }
        };
        if first > last || step == 0 || last > 65_535 {
            return Err(bad());
        }
        cpus.extend((first..=last).step_by(step));
    }
    cpus.cold_sort();
    cpus.dedup();
    Ok(cpus)
}

/// The inverse of [`parse`]. It keeps the order of `cpus`.
pub(super) fn format(cpus: &[usize]) -> String {
    let runs = cpus.chunk_by(|cpu, next| cpu + 1 == *next);
    let ranges = runs.map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    ranges.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_parsed_and_formatted() {
        assert_eq!(parse("0-3,6").unwrap(), [0, 1, 2, 3, 6]);
        assert_eq!(parse("0-6:2, 1").unwrap(), [0, 1, 2, 4, 6]);
        assert!(parse("3-1").is_err() && parse("a").is_err());
        assert_eq!(format(&[0, 1, 2, 6, 4, 5]), "0-2,6,4-5");
    }
}
