//! The Redis modules whose types and commands this server implements natively. No module is ever loaded.

/// A module that Redis 8 bundles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Module {
    /// `JSON.*`.
    Json,
    /// `BF.*`, `CF.*`, `CMS.*`, `TOPK.*` and `TDIGEST.*`.
    Bloom,
}

impl Module {
    /// The name in MODULE LIST, by which clients detect it.
    pub const fn name(self) -> &'static str {
        match self {
            Module::Json => "ReJSON",
            Module::Bloom => "bf",
        }
    }
}
