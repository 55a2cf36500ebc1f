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
    Array(array::Array) in UnalignedBox,
    Bloom(sketch::Bloom) in UnalignedBox,
    CountMin(sketch::CountMin) in UnalignedBox,
    Cuckoo(sketch::Cuckoo) in UnalignedBox,
    Hash(hash::Hash),
    Json(json::Document),
    List(list::List),
    Series(series::Series) in UnalignedBox,
    Set(set::Set),
    Stream(stream::Stream) in UnalignedBox,
    Suggestions(suggestions::Suggestions) in UnalignedBox,
    TDigest(sketch::TDigest) in UnalignedBox,
    TopK(sketch::TopK) in UnalignedBox,
    VectorSet(vector::set::VectorSet) in UnalignedBox,
    Zset(zset::Zset),
}
