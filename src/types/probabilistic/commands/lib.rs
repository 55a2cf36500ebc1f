//! The commands of the probabilistic types.
//!
//! This crate uses the dispatch crate and what lies below it, including the values in `../value/`. Start reading at `bloom/write.rs`.
//!
//! - `bloom/`: Bloom filters (`BF.*`)
//! - `cuckoo/`: cuckoo filters (`CF.*`)
//! - `cms/`: count-min sketches (`CMS.*`)
//! - `topk/`: Top-K lists (`TOPK.*`)
//! - `tdigest/`: t-digests (`TDIGEST.*`)
//! - `sketch.rs`: what the commands of these types share

mod bloom;
mod cms;
mod cuckoo;
mod sketch;
mod tdigest;
mod topk;

pub use bloom::COMMANDS as BLOOM_COMMANDS;
pub use cms::COMMANDS as COUNT_MIN_COMMANDS;
pub use cuckoo::COMMANDS as CUCKOO_COMMANDS;
pub use tdigest::COMMANDS as T_DIGEST_COMMANDS;
pub use topk::COMMANDS as TOP_K_COMMANDS;
