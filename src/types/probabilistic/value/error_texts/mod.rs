//! The error texts of the probabilistic types.
//!
//! - `bloom.rs`, `cuckoo.rs`, `cms.rs`, `topk.rs`, `tdigest.rs`: the texts of one type each

mod bloom;
mod cms;
mod cuckoo;
mod tdigest;
mod topk;

pub use bloom::*;
pub use cms::*;
pub use cuckoo::*;
pub use tdigest::*;
pub use topk::*;
