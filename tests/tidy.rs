//! The conventions that a test can check: file headers, where `unsafe` may be used, what pure modules must not use, stray output, and
//! the length of files. Cargo enforces the layers.
//!
//! The rules read the source as text. Comments and the unit tests at the foot of a file are passed over where a rule
//! is about the server itself.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders whose code opens no file or socket and reads no clock or entropy: what it needs comes in from outside.
const PURE: &[&str] = &[
    "cluster/",
    "foundation/codec/",
    "foundation/config/",
    "foundation/resp/",
    "foundation/structures/",
    "sentinel/",
    "shard/",
    "store/effect/",
    "store/keyspace/",
    "types/array/value/",
    "types/json/value/",
    "types/probabilistic/value/",
    "types/search/value/",
    "types/timeseries/value/",
    "types/vector/value/",
];

/// The parts of those folders to which that rule does not apply.
const IMPURE_PARTS: &[&str] = &[
    "shard/maintenance/",
    "shard/mesh/",
    "shard/observe/",
    "shard/replication/",
];

/// What a pure module does not name.
const IMPURE: &[&str] = &[
    "std::fs",
    "TcpListener",
    "TcpStream",
    "ToSocketAddrs",
    "UdpSocket",
    "UnixStream",
    "SystemTime",
    "Instant",
    "clock::unix_ms",
    "clock::unix_us",
    "clock::ticks",
    "sys::entropy",
];

/// Files in which `unsafe` may stand, each with its reason. All the rest is safe code.
const UNSAFE: &[(&str, &str)] = &[
    (
        "recovery/backup/memory.rs",
        "the global allocator of slotwise-dump",
    ),
    ("foundation/base/accounting.rs", "the global allocator"),
    (
        "foundation/base/address_space.rs",
        "the allocator's options and hooks",
    ),
    ("foundation/base/allocator.rs", "the allocator's controls"),
    (
        "foundation/base/clock.rs",
        "the processor's time stamp counter",
    ),
    (
        "foundation/base/collate.rs",
        "the C library's orders of texts",
    ),
    (
        "foundation/structures/entry/shared.rs",
        "the layout of entries whose value other threads read",
    ),
    (
        "foundation/structures/entry/text.rs",
        "a long string as the pointer that an entry stores",
    ),
    ("foundation/base/fault.rs", "a handler of signals"),
    ("foundation/base/relocate.rs", "moving allocations"),
    (
        "foundation/base/simd.rs",
        "vector instructions, detected at run time",
    ),
    ("foundation/base/sys.rs", "system calls without a safe form"),
    (
        "foundation/base/system.rs",
        "system calls without a safe form",
    ),
    (
        "foundation/base/test_mode.rs",
        "a constructor that runs before the unit tests",
    ),
    (
        "foundation/base/title.rs",
        "the memory of the process's arguments",
    ),
    ("bin/slotwise.rs", "a constructor that runs before `main`"),
    ("shard/mesh/inbox.rs", "a lock-free linked stack"),
    ("shard/mesh/parking.rs", "the cell in which a shard is lent"),
    (
        "foundation/resp/encode.rs",
        "replies written into spare capacity",
    ),
    ("io/ring/arena.rs", "memory that is received to"),
    ("io/ring/buffers.rs", "buffers that the kernel fills"),
    ("io/ring/completion.rs", "bytes in the memory of a ring"),
    ("io/ring/epoll.rs", "system calls without a safe form"),
    (
        "io/ring/outgoing.rs",
        "the description of a send for the kernel",
    ),
    ("io/ring/readiness.rs", "system calls without a safe form"),
    ("io/ring/syncs.rs", "system calls without a safe form"),
    (
        "io/ring/uring.rs",
        "operations whose memory the kernel reads",
    ),
    ("io/ring/wake.rs", "system calls without a safe form"),
    (
        "script/environments.rs",
        "two functions of Lua's library, written anew in its terms",
    ),
    ("script/frame.rs", "library functions on Lua's stack"),
    (
        "script/guards.rs",
        "Lua's functions with the sandbox's checks",
    ),
    (
        "script/lent.rs",
        "the host of a running script, for its run",
    ),
    ("script/stack.rs", "Lua's stack, where every call passes"),
    ("script/stateful.rs", "an interpreter that changes threads"),
    ("io/tls/ffi.rs", "OpenSSL functions without a safe wrapper"),
    ("types/array/value/element.rs", "a tagged pointer"),
    (
        "foundation/structures/blob.rs",
        "packed bytes in one allocation",
    ),
    (
        "foundation/structures/entry.rs",
        "key and value in one allocation",
    ),
    (
        "foundation/structures/entry/cold.rs",
        "the stub in that allocation",
    ),
    (
        "foundation/structures/hyperloglog/dense.rs",
        "vector instructions, detected at run time",
    ),
    (
        "foundation/structures/member.rs",
        "score and member in one allocation, two handles",
    ),
    ("foundation/structures/table.rs", "buckets as raw memory"),
    (
        "foundation/structures/table/bucket.rs",
        "tags compared together; chains of nodes",
    ),
    (
        "foundation/structures/table/growth.rs",
        "the buckets' memory",
    ),
    (
        "foundation/structures/unaligned.rs",
        "a box without alignment",
    ),
    (
        "types/vector/value/kernels.rs",
        "SIMD, detected at run time",
    ),
    (
        "foundation/structures/table/relocate.rs",
        "moving the buckets' memory",
    ),
    (
        "foundation/structures/thin.rs",
        "a slice whose length lies before its bytes",
    ),
];

/// Where the process speaks to whoever started it, before there is a log and after.
const MAY_PRINT: &[&str] = &[
    "startup/boot.rs",
    "cli/run.rs",
    "foundation/base/program.rs",
    "bin/slotwise.rs",
    "bin/slotwise-dump.rs",
];

/// Lines after which a file is looked at for a second idea.
const LINES_MAX: usize = 1000;

/// Files beyond that which hold one idea all the same, each with its reason.
const LONG: &[(&str, &str)] = &[];

struct Source {
    /// Below `src/`.
    path: String,
    text: String,
    /// Without comments and unit tests, line by line.
    code: Vec<(usize, String)>,
    /// Compiled for tests only.
    is_test: bool,
}

impl Source {
    fn is_pure(&self) -> bool {
        let is_below = |folder: &&str| self.path.starts_with(folder);
        PURE.iter().any(is_below) && !IMPURE_PARTS.iter().any(is_below)
    }
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn sources() -> Vec<Source> {
    let base = root().join("src");
    let mut found = Vec::new();
    collect(&base, &mut found);
    found.sort();
    let mut for_tests: Vec<PathBuf> = Vec::new();
    let mut read: Vec<Source> = found
        .into_iter()
        .map(|path| {
            let text = fs::read_to_string(&path).expect("a source file is text");
            for_tests.extend(test_modules(&path, &text));
            let path = path
                .strip_prefix(&base)
                .expect("found below src")
                .to_string_lossy()
                .into_owned();
            let code = code_of(&text);
            Source {
                path,
                text,
                code,
                is_test: false,
            }
        })
        .collect();
    for source in &mut read {
        source.is_test = for_tests.contains(&base.join(&source.path));
    }
    read
}

/// Files of the modules that `text` declares for tests only.
fn test_modules(path: &Path, text: &str) -> Vec<PathBuf> {
    let stem = path.file_stem().unwrap_or_default();
    let parent = path.parent().expect("a file has a directory");
    let directory = if stem == "mod" || stem == "lib" {
        parent.to_owned()
    } else {
        parent.join(stem)
    };
    let lines: Vec<&str> = text.lines().collect();
    let mut modules = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some((_, name)) = line
            .strip_suffix(';')
            .and_then(|line| line.rsplit_once("mod "))
        else {
            continue;
        };
        let attributes = lines[..at]
            .iter()
            .rev()
            .take_while(|line| line.starts_with("#["));
        let (mut tested, mut named) = (false, None);
        for attribute in attributes {
            tested |= ["#[cfg(test)]", "#[cfg(any(test, debug_assertions))]"].contains(attribute);
            named = named.or(attribute
                .strip_prefix("#[path = \"")
                .and_then(|rest| rest.strip_suffix("\"]")));
        }
        if tested {
            modules.push(match named {
                Some(file) => parent.join(file),
                None => directory.join(format!("{name}.rs")),
            });
        }
    }
    modules
}

fn collect(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("src can be read") {
        let path = entry.expect("src can be read").path();
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Lines with their numbers, up to the unit tests, comments cut off. A `//` in a string ends the line early, which
/// spares nothing that the rules look for.
fn code_of(text: &str) -> Vec<(usize, String)> {
    let mut code = Vec::new();
    let mut lines = text.lines().enumerate().peekable();
    while let Some((number, line)) = lines.next() {
        let begins_tests = line.starts_with("#[cfg(") && line.contains("test");
        if begins_tests && lines.peek().is_some_and(|(_, next)| next.ends_with('{')) {
            // A block at the left edge ends with a brace there.
            for (_, inside) in lines.by_ref() {
                if inside == "}" {
                    break;
                }
            }
            continue;
        }
        let kept = line.split("//").next().unwrap_or_default();
        code.push((number + 1, kept.to_owned()));
    }
    code
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Whether `word` stands in `line` as a whole word.
fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line.as_bytes()[..at].last();
        let after = line.as_bytes().get(at + word.len());
        !before.is_some_and(|byte| is_word_byte(*byte))
            && !after.is_some_and(|byte| is_word_byte(*byte))
    })
}

fn none(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn every_file_is_on_the_map_of_its_folder() {
    let sources = sources();
    let mut problems = Vec::new();
    for source in sources.iter().filter(|source| !source.is_test) {
        let (folder, name) = match source.path.strip_suffix("/mod.rs") {
            Some(folder) => match folder.rsplit_once('/') {
                Some((above, name)) => (above, format!("{name}/")),
                None => continue, // a folder of the root crate
            },
            None => match source.path.rsplit_once('/') {
                Some((folder, name)) => (folder, name.to_owned()),
                None => continue,
            },
        };
        let maps = ["mod", "lib"].map(|stem| format!("{folder}/{stem}.rs"));
        let is_map = |it: &&Source| maps.contains(&it.path) && it.path != source.path;
        let Some(map) = sources.iter().find(is_map) else {
            continue; // beside a file that bears its name
        };
        let mut header = map.text.lines().take_while(|line| line.starts_with("//!"));
        if !header.any(|line| line.contains(&format!("`{name}`"))) {
            problems.push(format!("{}: `{name}` is missing from the header", map.path));
        }
    }
    none(problems);
}

#[test]
fn every_file_opens_with_what_it_is() {
    let mut problems = Vec::new();
    for source in sources() {
        if !source.text.starts_with("//! ") {
            problems.push(format!("{}: opens without `//!`", source.path));
        }
    }
    none(problems);
}

#[test]
fn unsafe_stands_in_named_files_and_every_block_says_why_it_is_sound() {
    let mut problems = Vec::new();
    for source in sources() {
        let listed = UNSAFE.iter().any(|(path, _)| *path == source.path);
        let allows = source.text.contains("allow(unsafe_code)");
        if !source.is_test && allows != listed {
            problems.push(format!(
                "{}: `unsafe` and the list of tests/tidy.rs disagree",
                source.path
            ));
        }
        let lines: Vec<&str> = source.text.lines().collect();
        for (number, line) in &source.code {
            // A page's policy has a word of its own that begins like this one.
            if !has_word(&line.replace("unsafe-inline", ""), "unsafe") {
                continue;
            }
            if !listed && !source.is_test {
                problems.push(format!("{}:{number}: unsafe code", source.path));
                continue;
            }
            if line.contains("unsafe fn") || line.contains("unsafe_code") {
                continue; // its callers are asked
            }
            // The comment stands above the statement that the block is part of, a few lines up at most.
            let above = number.saturating_sub(12);
            if !lines[above..*number]
                .iter()
                .any(|line| line.contains("SAFETY:"))
            {
                problems.push(format!("{}:{number}: unsafe without SAFETY:", source.path));
            }
        }
    }
    none(problems);
}

#[test]
fn the_list_of_unsafe_files_is_short_of_nothing_and_of_no_surplus() {
    let files = sources();
    let mut problems = Vec::new();
    for (path, reason) in UNSAFE.iter().chain(LONG) {
        if !files.iter().any(|source| source.path == *path) {
            problems.push(format!("{path} ({reason}): no such file"));
        }
    }
    none(problems);
}

#[test]
fn no_thread_inherits_the_cpu_of_a_pinned_core() {
    let exempt = ["foundation/base/affinity.rs", "startup/threads.rs"];
    let mut problems = Vec::new();
    for source in sources() {
        if source.is_test || exempt.contains(&source.path.as_str()) {
            continue;
        }
        for (number, line) in &source.code {
            if has_word(line, "thread::Builder") || has_word(line, "thread::spawn") {
                problems.push(format!(
                    "{}:{number}: start threads with `base::affinity::Helper`",
                    source.path
                ));
            }
        }
    }
    none(problems);
}

#[test]
fn pure_modules_read_no_clock_no_entropy_no_file_and_no_socket() {
    let mut problems = Vec::new();
    for source in sources() {
        if !source.is_pure() || source.is_test {
            continue;
        }
        for (number, line) in &source.code {
            for impure in IMPURE {
                if has_word(line, impure) {
                    problems.push(format!(
                        "{}:{number}: {impure} in a pure module",
                        source.path
                    ));
                }
            }
        }
    }
    none(problems);
}

#[test]
fn nothing_is_printed_left_open_or_unwrapped() {
    let mut problems = Vec::new();
    for source in sources() {
        if source.is_test {
            continue;
        }
        for (number, line) in &source.code {
            let mut complain =
                |what: &str| problems.push(format!("{}:{number}: {what}", source.path));
            if has_word(line, "dbg!") || line.contains("dbg!(") {
                complain("dbg!");
            }
            let panics = line.contains("println!(") || line.contains("print!(");
            if panics && source.path != "script/build.rs" {
                complain("a macro that panics if its stream is broken: use `base::program`");
            }
            let prints = ["outln!(", "errln!(", "program::print"];
            if prints.iter().any(|print| line.contains(print))
                && !MAY_PRINT.contains(&source.path.as_str())
            {
                complain("output that is no log line");
            }
            if line.contains("todo!(") || line.contains("unimplemented!(") {
                complain("something unfinished");
            }
            if line.contains(".unwrap()") {
                complain("unwrap: `expect` says why it cannot fail");
            }
        }
        if source.text.contains("#[ignore") {
            problems.push(format!("{}: an ignored test", source.path));
        }
    }
    none(problems);
}

#[test]
fn no_file_has_grown_past_a_thousand_lines_without_a_reason() {
    let mut problems = Vec::new();
    for source in sources() {
        let lines = source.text.lines().count();
        if lines > LINES_MAX && !LONG.iter().any(|(path, _)| *path == source.path) {
            problems.push(format!(
                "{}: {lines} lines; is there a second idea inside?",
                source.path
            ));
        }
    }
    none(problems);
}

/// Words that tell of a single run or of a day. The documents state what holds today; history is in the log of commits.
const DIARY: &[&str] = &[
    "the same day",
    "last build",
    "two days",
    "three days",
    "in two runs",
    "on today's state",
];

#[test]
fn documents_state_the_present_and_keep_no_diary() {
    let mut pages = vec![root().join("README.md")];
    let mut folders = vec![root().join("docs")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder of documents") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|it| it == "md")
                && !path.ends_with("changelog.md")
            {
                pages.push(path);
            }
        }
    }
    let mut wrong = Vec::new();
    for page in pages {
        let text = fs::read_to_string(&page).expect("a document is text");
        for (number, line) in text.lines().enumerate() {
            let word = DIARY.iter().find(|word| line.contains(**word));
            if let Some(word) = word.copied().or_else(|| has_date(line).then_some("a date")) {
                wrong.push(format!("{}:{}: {word}", page.display(), number + 1));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Whether a line holds a date like 2031-05-17.
fn has_date(line: &str) -> bool {
    let shape = |bytes: &[u8]| {
        bytes.iter().enumerate().all(|(at, byte)| match at {
            4 | 7 => *byte == b'-',
            _ => byte.is_ascii_digit(),
        })
    };
    line.as_bytes()
        .windows(10)
        .any(|part| part.starts_with(b"20") && shape(part))
}
