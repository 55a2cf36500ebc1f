//! The Redis modules whose types and commands this server implements natively. No module is ever loaded.

/// A module that Redis 8 bundles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Module {
    /// `TS.*`.
    TimeSeries,
    /// `JSON.*`.
    Json,
    /// VADD, VSIM and the other vector set commands.
    VectorSet,
    /// `BF.*`, `CF.*`, `CMS.*`, `TOPK.*` and `TDIGEST.*`.
    Bloom,
    /// `FT.*`.
    Search,
}

impl Module {
    /// All of them.
    pub const ALL: [Module; 5] = [
        Module::TimeSeries,
        Module::Bloom,
        Module::Search,
        Module::Json,
        Module::VectorSet,
    ];

    /// The name in MODULE LIST, by which clients detect it.
    pub const fn name(self) -> &'static str {
        match self {
            Module::TimeSeries => "timeseries",
            Module::Json => "ReJSON",
            Module::VectorSet => "vectorset",
            Module::Bloom => "bf",
            Module::Search => "search",
        }
    }

    /// The release that is reported with a `compat-version` before 8.8: 80211 is 8.2.11.
    pub const fn version(self) -> u32 {
        match self {
            Module::TimeSeries => 80200,
            Module::Json => 80211,
            Module::VectorSet => 1, // in every Redis release
            Module::Bloom => 80212,
            Module::Search => 80201,
        }
    }

    /// The module in a shared library, judged by its file name. valkey-json has the type and the commands of Redis's module.
    /// valkey-bloom has another type, so it does not count.
    pub fn of_library(path: &[u8]) -> Option<Module> {
        let file = path
            .rsplit(|byte| *byte == b'/')
            .next()?
            .to_ascii_lowercase();
        let name = file.strip_prefix(b"lib").unwrap_or(&file);
        match name.split(|byte| b".-".contains(byte)).next()? {
            b"redistimeseries" => Some(Module::TimeSeries),
            b"rejson" | b"redisjson" | b"json" => Some(Module::Json),
            b"redisbloom" | b"rebloom" => Some(Module::Bloom),
            b"redisearch" | b"search" => Some(Module::Search),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_recognized_by_their_file_name() {
        for (path, module) in [
            ("/usr/local/lib/redis/modules/rejson.so", Some(Module::Json)),
            ("target/release/librejson.dylib", Some(Module::Json)),
            ("/usr/lib/valkey/libjson.so", Some(Module::Json)),
            ("./RedisBloom.Linux-x86_64.so", Some(Module::Bloom)),
            ("/opt/rejson.so/redisearch.so", Some(Module::Search)),
            ("libvalkey_bloom.so", None),
            ("jsonpath.so", None),
            ("", None),
        ] {
            assert_eq!(Module::of_library(path.as_bytes()), module, "{path}");
        }
    }
}
