//! The configured limits of the compact encodings.

use crate::base::budget::Budget;
use crate::config::Config;
use crate::structures::hash::HashLimits;
use crate::structures::quicklist::Fill;
use crate::structures::set::SetLimits;
use crate::structures::zset::PackLimits;

/// The limits of the compact encodings, which decide how a value is stored.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Lists.
    pub list: Fill,
    /// Sets.
    pub set: SetLimits,
    /// Hashes.
    pub hash: HashLimits,
    /// Sorted sets.
    pub zset: PackLimits,
    /// The size to which the compressed strings of a DUMP payload may expand.
    pub expansion: Budget,
}

impl Limits {
    /// The same with a budget for a DUMP payload.
    #[must_use]
    pub fn within(self, expansion: Budget) -> Self {
        Limits { expansion, ..self }
    }

    /// Limits under which no collection gets a compact encoding.
    pub fn unpacked() -> Self {
        Limits {
            expansion: Budget::UNLIMITED,
            list: Fill::new(1),
            set: SetLimits {
                intset_entries: 0,
                listpack_entries: 0,
                listpack_value: 0,
            },
            hash: HashLimits {
                listpack_entries: 0,
                listpack_value: 0,
            },
            zset: PackLimits {
                entries_max: 0,
                value_bytes_max: 0,
            },
        }
    }

    /// The limits of a configuration.
    pub fn of(config: &Config) -> Self {
        Limits {
            expansion: Budget::UNLIMITED,
            list: Fill::new(config.list_max_listpack_size.into())
                .compressing(config.list_compress_depth),
            set: SetLimits {
                intset_entries: config.set_max_intset_entries,
                listpack_entries: config.set_max_listpack_entries,
                listpack_value: config.set_max_listpack_value,
            },
            hash: HashLimits {
                listpack_entries: config.hash_max_listpack_entries,
                listpack_value: config.hash_max_listpack_value,
            },
            zset: PackLimits {
                entries_max: config.zset_max_listpack_entries,
                value_bytes_max: config.zset_max_listpack_value,
            },
        }
    }
}
