//! The seeds of tests with chance in them.
//!
//! `SLOTWISE_SIM_SEED=n` runs one seed of each such test, `SLOTWISE_SIM_SEEDS=from-to` a range instead of the few of an
//! ordinary run. A failure prints its seed.

/// Seeds of an ordinary run, for a test that runs `few` of them.
pub fn seeds(few: u64) -> std::ops::Range<u64> {
    let number = |name: &str| std::env::var(name).ok();
    if let Some(seed) = number("SLOTWISE_SIM_SEED") {
        let seed = seed.parse().expect("SLOTWISE_SIM_SEED is a number");
        return seed..seed + 1;
    }
    let Some(range) = number("SLOTWISE_SIM_SEEDS") else {
        return 1..few + 1;
    };
    let (from, to) = range
        .split_once('-')
        .expect("SLOTWISE_SIM_SEEDS is from-to");
    let number = |text: &str| text.parse().expect("SLOTWISE_SIM_SEEDS has two numbers");
    number(from)..number(to)
}

/// Prints the seed if a check fails.
pub struct Seed(pub u64);

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("again with SLOTWISE_SIM_SEED={}", self.0);
        }
    }
}
