//! The RDB encodings of the probabilistic types, as Redis's module writes them.
//!
//! - `layout.rs`: incremental writing and reading, which all types share
//! - `bloom.rs`, `cuckoo.rs`, `count_min.rs`, `top_k.rs`, `t_digest.rs`: the fields of one type each

mod bloom;
mod count_min;
mod cuckoo;
mod layout;
mod t_digest;
mod top_k;
