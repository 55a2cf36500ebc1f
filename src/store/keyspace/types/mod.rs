//! The list of value types. docs/internals/contributing.md describes how to add one.
//!
//! - `generate.rs`: the macro that derives everything from the list
//! - `array.rs`, `hash.rs`, `list.rs`, `set.rs`, `stream.rs`, `zset.rs`: the implementations of `ValueType` for Redis's core types
//! - `series.rs`: the same for time series
//! - `sketch.rs`: the same for the probabilistic types
//! - `suggestions.rs`: the same for suggestion dictionaries
//! - `vector_set.rs`: the same for vector sets
//! - `json.rs`: the same for JSON documents

mod array;
mod generate;
mod hash;
mod json;
mod list;
mod series;
mod set;
mod sketch;
mod stream;
mod suggestions;
mod vector_set;
mod zset;

// One line per type: its variant of `Value`, and its path below `structures`. A type of more than nine bytes is `in UnalignedBox`.
generate::value_types! { $
    Array(slotwise_array::Array) in UnalignedBox,
    Bloom(slotwise_probabilistic::Bloom) in UnalignedBox,
    CountMin(slotwise_probabilistic::CountMin) in UnalignedBox,
    Cuckoo(slotwise_probabilistic::Cuckoo) in UnalignedBox,
    Hash(slotwise_foundation::structures::hash::Hash),
    Json(slotwise_json::Document),
    List(slotwise_foundation::structures::list::List),
    Series(slotwise_timeseries::Series) in UnalignedBox,
    Set(slotwise_foundation::structures::set::Set),
    Stream(slotwise_foundation::structures::stream::Stream) in UnalignedBox,
    Suggestions(slotwise_search::suggestions::Suggestions) in UnalignedBox,
    TDigest(slotwise_probabilistic::TDigest) in UnalignedBox,
    TopK(slotwise_probabilistic::TopK) in UnalignedBox,
    VectorSet(slotwise_vector::set::VectorSet) in UnalignedBox,
    Zset(slotwise_foundation::structures::zset::Zset),
}
