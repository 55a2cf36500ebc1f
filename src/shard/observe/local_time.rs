//! Local time, for logs and reports. The C library gives the offset, because `chrono::Local` panics for some values of `TZ`.

use chrono::{DateTime, FixedOffset, Utc};

use slotwise_foundation::base::system::zone_offset_s;

/// A time in the local zone, or in UTC if the zone's offset is a day or more.
pub fn local_time(time: DateTime<Utc>) -> DateTime<FixedOffset> {
    FixedOffset::east_opt(zone_offset_s(time.timestamp()))
        .map_or(time.fixed_offset(), |zone| time.with_timezone(&zone))
}
