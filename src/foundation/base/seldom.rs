//! Log lines that anybody can cause who reaches a port: each kind is written once a minute, so that a few bytes from
//! outside, sent again and again, do not fill the disk.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use super::clock::unix_ms;

/// How long a line rests once it was written (Redis does the same for its warning of cross protocol scripting).
const REST_MS: i64 = 60_000;

/// One kind of line.
#[derive(Debug, Default)]
pub struct Seldom {
    written_ms: AtomicI64,
    left_out: AtomicU64,
}

impl Seldom {
    /// A line that has not been written yet.
    pub const fn new() -> Self {
        Seldom {
            written_ms: AtomicI64::new(0),
            left_out: AtomicU64::new(0),
        }
    }

    /// Whether the line is to be written now; what is to stand behind it tells how many were left out since the last one.
    pub fn due(&self) -> Option<String> {
        self.due_at(unix_ms())
    }

    /// The same at a given moment, for rooms that read no clock.
    pub fn due_at(&self, now_ms: i64) -> Option<String> {
        let written_ms = self.written_ms.load(Relaxed);
        let rests = written_ms != 0 && (now_ms - written_ms).abs() < REST_MS;
        let change = |to| {
            self.written_ms
                .compare_exchange(written_ms, to, Relaxed, Relaxed)
        };
        if rests || change(now_ms).is_err() {
            self.left_out.fetch_add(1, Relaxed);
            return None;
        }
        Some(match self.left_out.swap(0, Relaxed) {
            0 => String::new(),
            more => format!(" ({more} similar messages suppressed)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_written_once_a_minute_and_tells_how_many_were_left_out() {
        let line = Seldom::new();
        assert_eq!(line.due_at(1_000_000).as_deref(), Some(""));
        for ms in 0..10 {
            assert_eq!(line.due_at(1_000_000 + ms), None);
        }
        let later = line.due_at(1_000_000 + REST_MS).unwrap();
        assert!(later.contains("10 similar messages"), "{later}");
        // A clock that was set back far does not silence it for as long.
        assert_eq!(line.due_at(5).as_deref(), Some(""));
    }
}
