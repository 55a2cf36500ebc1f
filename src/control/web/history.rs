//! The last hour, a value for each second, in memory that is bounded.

use std::collections::VecDeque;

use serde_json::Value;

use super::reading::Second;

/// Seconds that are kept.
const KEPT: usize = 3600;

/// The seconds, the oldest first.
#[derive(Debug, Default)]
pub(super) struct History {
    seconds: VecDeque<Second>,
}

impl History {
    pub fn add(&mut self, second: Second) {
        if self.seconds.len() == KEPT {
            self.seconds.pop_front();
        }
        self.seconds.push_back(second);
    }

    pub fn json(&self) -> Value {
        self.seconds.iter().map(Second::json).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_and_no_more() {
        let mut history = History::default();
        for at_s in 0..KEPT as i64 + 10 {
            history.add(Second {
                at_s,
                ..Second::default()
            });
        }
        let json = history.json();
        let seconds = json.as_array().unwrap();
        assert_eq!(seconds.len(), KEPT);
        assert_eq!(seconds[0][0], 10);
    }
}
