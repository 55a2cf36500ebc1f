//! `loadmodule` lines. No module is loaded, but the arguments of a built-in one stand for directives.

use super::directive;
use super::value::Kind;
use crate::base::module::Module;

/// Arguments whose directives do not follow from their names.
const RENAMED: [(&str, &str); 3] = [
    ("CHUNK_TYPE", "ENCODING"),
    ("MAXEXPANSIONS", "MAXPREFIXEXPANSIONS"),
    ("WORKER_THREADS", "WORKERS"),
];
/// Arguments without a value.
const FLAGS: &str =
    "CONCURRENT_WRITE_MODE FORK_GC_CLEAN_NUMERIC_EMPTY_NODES NOGC NO_MEM_POOLS SAFEMODE";
/// Arguments without a directive. They tune threads, garbage collection and connections that only Redis's modules have.
const WITHOUT_EFFECT: &str = "CONCURRENT_WRITE_MODE FORK_GC_CLEAN_NUMERIC_EMPTY_NODES _FORK_GC_CLEAN_NUMERIC_EMPTY_NODES GC_POLICY \
                              INDEX_THREADS MT_MODE OSS_GLOBAL_PASSWORD PARTITIONS PRIVILEGED_THREADS_NUM SAFEMODE";

/// Whether Redis Stack always loads this library, which Redis 8 has dropped. Its data, if there is any, stops a load.
pub fn is_retired_library(path: &[u8]) -> bool {
    let file = path.rsplit(|byte| *byte == b'/').next().unwrap_or(path);
    matches!(
        file,
        b"rediscompat.so" | b"redisgears.so" | b"redisgraph.so"
    )
}

/// Finds the directive that equals `name`, apart from case, separators and the module's prefix.
fn directive_of(module: Module, name: &str) -> Option<usize> {
    let letters = |name: &str| name.replace(['-', '_'], "").to_ascii_lowercase();
    let name = letters(
        RENAMED
            .iter()
            .find(|it| it.0 == name)
            .map_or(name, |it| it.1),
    );
    let prefixes: &[&str] = match module {
        Module::TimeSeries => &["ts"],
        Module::Bloom => &["bf", "cf"],
        Module::Search => &["search"],
        Module::Json | Module::VectorSet => &[],
    };
    directive::all().iter().position(|one| {
        one.name.split_once('-').is_some_and(|(prefix, rest)| {
            prefixes.contains(&prefix) && (letters(rest) == name || letters(one.name) == name)
        })
    })
}

/// Translates a module's arguments to indexes of directives with their values.
///
/// # Errors
/// An argument is unknown or lacks its value.
pub fn module_directives(
    module: Module,
    arguments: &[Vec<u8>],
) -> Result<Vec<(usize, Vec<u8>)>, String> {
    let (mut directives, mut arguments) = (Vec::new(), arguments.iter());
    // Options with dashes are those of valkey-search, for its threads and its coordinator.
    while let Some(name) = arguments.next().filter(|it| !it.starts_with(b"--")) {
        let name = String::from_utf8_lossy(name).to_ascii_uppercase();
        let is_in = |list: &str| list.split(' ').any(|it| it == name);
        let index = directive_of(module, &name);
        if index.is_none() && !is_in(WITHOUT_EFFECT) {
            return Err(format!(
                "Unknown argument '{name}' of the module {}. Remove it, or use a directive instead",
                module.name()
            ));
        }
        let value: &[u8] = match is_in(FLAGS) {
            true => b"yes",
            false => arguments
                .next()
                .ok_or_else(|| format!("The module argument '{name}' needs a value"))?,
        };
        let Some(index) = index else { continue };
        let value = match (
            &directive::all()[index].kind,
            &value.to_ascii_lowercase()[..],
        ) {
            (Kind::YesNo, b"true" | b"1") => b"yes".to_vec(),
            (Kind::YesNo, b"false" | b"0") => b"no".to_vec(),
            (Kind::Number(_, max), b"-1" | b"unlimited") if name.ends_with("RESULTS") => {
                max.to_string().into_bytes()
            }
            _ => value.to_vec(),
        };
        directives.push((index, value));
    }
    Ok(directives)
}
