//! How a replica's data relate to its primary's: whether the link is up, since when it is down, and whether the replica
//! has any of the primary's data.
//!
//! When were the data last the primary's? *Now*, *never* and *unknown* are different answers. A replica that has never
//! followed its primary has none of its data, and one that has loaded files at its start has data of unknown age:
//! neither may take over from a primary that will come back with everything it had acknowledged.

/// Where the data of a replica come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Origin {
    /// From this server's own time as a primary, from another primary, or from nowhere: a copy has failed after the old data
    /// were dropped.
    #[default]
    Elsewhere,
    /// From files that were loaded at the start.
    Files,
    /// From the primary: its stream has been followed.
    Primary,
}

/// See the head of the file.
#[derive(Clone, Copy, Debug, Default)]
pub struct Standing {
    origin: Origin,
    is_up: bool,
    /// When the link went down, in milliseconds on the steady clock; `None` when it has never been up.
    down_since_ms: Option<i64>,
}

impl Standing {
    /// For a server that was a replica before its start.
    pub fn at_start() -> Self {
        Standing {
            origin: Origin::Files,
            ..Standing::default()
        }
    }

    /// The server follows another primary from now on. `has_its_data` says that the old one had the same data.
    pub fn turn_to(&mut self, now_ms: i64, has_its_data: bool) {
        self.lose(now_ms);
        if !has_its_data {
            *self = Standing::default();
        }
    }

    /// The link is up, and the primary's stream is followed.
    pub fn follow(&mut self) {
        *self = Standing {
            origin: Origin::Primary,
            is_up: true,
            down_since_ms: None,
        };
    }

    /// The link went down at `since_ms`. Returns false when it was not up. The earliest report of an outage counts: a stalled
    /// control core may notice it before it reads the report of the link's thread.
    pub fn lose(&mut self, since_ms: i64) -> bool {
        if self.is_up || self.down_since_ms.is_some_and(|known| since_ms < known) {
            self.down_since_ms = Some(since_ms);
        }
        std::mem::replace(&mut self.is_up, false)
    }

    /// The data have been dropped, for a copy that may not arrive.
    pub fn drop_data(&mut self) {
        self.origin = Origin::Elsewhere;
    }

    /// Whether the primary's stream is followed.
    pub fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether the data comes from the primary's stream.
    pub fn has_followed(&self) -> bool {
        self.origin == Origin::Primary
    }

    /// When the link went down; `None` while it is up, and when it has never been.
    pub fn down_since_ms(&self) -> Option<i64> {
        self.down_since_ms
    }

    /// When the data were last known to be the primary's, if `heard_ms` is when something last came over the link that is up.
    pub fn seen_ms(&self, heard_ms: Option<i64>) -> Option<i64> {
        match (self.origin, self.is_up) {
            (Origin::Primary, true) => heard_ms,
            (Origin::Primary, false) => self.down_since_ms,
            _ => None,
        }
    }

    /// Whether this server has data of its primary. `keys` is the number of keys that it loaded.
    pub fn has_data(&self, keys: u64) -> bool {
        match self.origin {
            Origin::Elsewhere => false,
            Origin::Files => keys > 0,
            Origin::Primary => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_earliest_report_of_an_outage_counts() {
        let mut standing = Standing::default();
        standing.follow();
        assert!(standing.lose(20) && !standing.lose(5) && !standing.lose(30));
        assert_eq!(standing.seen_ms(None), Some(5));
    }

    #[test]
    fn a_link_that_was_never_up_is_not_down_since_now() {
        let mut standing = Standing::default();
        assert_eq!(standing.down_since_ms(), None);
        assert_eq!(standing.seen_ms(Some(5)), None);
        assert!(!standing.lose(7) && !standing.has_data(1));
        assert_eq!(standing.down_since_ms(), None);
    }

    #[test]
    fn data_of_the_start_are_of_unknown_age() {
        let standing = Standing::at_start();
        assert_eq!(standing.seen_ms(None), None);
        assert!(standing.has_data(1) && !standing.has_data(0));
    }

    #[test]
    fn what_was_followed_is_as_old_as_the_link_is_down() {
        let mut standing = Standing::default();
        standing.follow();
        assert_eq!(standing.seen_ms(Some(90)), Some(90));
        assert!(standing.lose(100) && !standing.lose(200));
        assert_eq!(standing.seen_ms(None), Some(100));
        assert_eq!(standing.down_since_ms(), Some(100));
        // A copy that fails after the data were dropped leaves nothing to take over with.
        standing.drop_data();
        assert_eq!(standing.seen_ms(None), None);
        assert_eq!(standing.down_since_ms(), Some(100));
        assert!(!standing.has_data(1));
    }

    #[test]
    fn another_primary_of_the_same_data_changes_nothing_about_their_age() {
        let mut standing = Standing::default();
        standing.follow();
        standing.turn_to(100, true);
        assert_eq!(standing.seen_ms(None), Some(100));
        standing.turn_to(200, true);
        assert_eq!(standing.seen_ms(None), Some(100));
        standing.turn_to(300, false);
        assert_eq!(
            (standing.seen_ms(None), standing.down_since_ms()),
            (None, None)
        );
    }
}
