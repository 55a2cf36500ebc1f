//! Geo indexes: sorted sets whose scores are places. `base/geo.rs` knows the globe.
//!
//! - `index.rs`: putting members into a geo index and asking about them one by one: GEOADD, GEODIST, GEOHASH, GEOPOS
//! - `radius.rs`: the older way to ask what is around a point: GEORADIUS and its kin, which `search.rs` answers
//! - `search.rs`: searching a geo index: GEOSEARCH, GEOSEARCHSTORE, and the search behind GEORADIUS and its kin

use slotwise_foundation::base::geo::Point;
use slotwise_foundation::base::long_double::LongDouble;
use slotwise_foundation::base::number::{format_u64, parse_f64};
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use slotwise_dispatch::spec::{Argument, Command};

mod index;
mod radius;
mod search;

#[cfg(test)]
mod tests;

pub(crate) const COMMANDS: &[Command] = &[
    index::GEOADD,
    index::GEODIST,
    index::GEOHASH,
    index::GEOPOS,
    radius::GEORADIUS,
    radius::GEORADIUSBYMEMBER,
    radius::GEORADIUSBYMEMBER_RO,
    radius::GEORADIUS_RO,
    search::GEOSEARCH,
    search::GEOSEARCHSTORE,
];

const UNIT: Argument = Argument::one_of(
    "unit",
    &[
        Argument::word("m", "M"),
        Argument::word("km", "KM"),
        Argument::word("ft", "FT"),
        Argument::word("mi", "MI"),
    ],
);

const ORDER: Argument = Argument::one_of(
    "order",
    &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")],
)
.optional();

const COUNT: Argument = Argument::integer("count").token("COUNT");

const ANY: Argument = Argument::word("any", "ANY").optional();

/// Metres of a unit.
fn unit_metres(word: &[u8]) -> Result<f64, ErrorReply> {
    slotwise_foundation::base::geo::unit_metres(word).ok_or(ErrorReply::GEO_UNIT)
}

/// Longitude and latitude, from argument `at` on.
fn point(args: &Args<'_>, at: usize) -> Result<Point, ErrorReply> {
    let degrees = |at| parse_f64(args.get(at)).ok_or(ErrorReply::NOT_FLOAT);
    let point = Point {
        longitude: degrees(at)?,
        latitude: degrees(at + 1)?,
    };
    if point.is_valid() {
        Ok(point)
    } else {
        Err(ErrorReply::geo_point(point.longitude, point.latitude))
    }
}

/// A distance with four digits behind the point, as text in both versions of the protocol.
fn reply_distance(reply: &mut Reply<'_>, distance: f64) {
    let units = (distance * 10_000.0).round_ties_even() as u64;
    let mut text = smallvec::SmallVec::<u8, 32>::from(&format_u64(units / 10_000)[..]);
    let fraction = format_u64(10_000 + units % 10_000);
    text.push(b'.');
    text.extend_from_slice_copy(&fraction[1..]);
    reply.bulk(&text);
}

/// Longitude and latitude. Redis 7 prints up to 17 digits after the point.
fn reply_point(reply: &mut Reply<'_>, point: Point, version: CompatVersion) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        if version.is_at_least(CompatVersion::Redis8_2) {
            reply.double(degrees);
            continue;
        }
        let text = LongDouble::from_f64(degrees)
            .expect("a coordinate is a number")
            .to_text();
        reply.double_text(&text);
    }
}
