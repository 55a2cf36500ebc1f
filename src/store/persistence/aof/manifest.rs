//! The manifest: which files make up the data set, and how they were written.
//!
//! One small text file names all append-only files of all shards. It lists *generations*: files written under one number of
//! shards. Recovery loads generation after generation; within one, each shard's base and then its incremental files in order. A
//! rewrite leaves one generation. The file is always replaced as a whole, and its last line holds a checksum of the lines
//! before it, so a torn or edited manifest is noticed.
//!
//! ```text
//! slotwise-manifest 3
//! boot 3f0c...                                     the boot id of the machine when files were last written
//! fsync relaxed                                    or always: every acknowledged write was on disk
//! transaction 1234                                 a number above all that the files' annotations bear
//! taken 4711 1700000000000000000 ef46db3751d8e999 dump.rdb
//!                                                  lay beside: bytes, nanoseconds of its last change, checksum, name
//! generation 1 shards 2
//! file appendonly.aof.1.0.1.base.rdb shard 0 type b
//! file appendonly.aof.1.0.1.incr.aof shard 0 type i
//! file appendonly.aof.1.1.1.base.rdb shard 1 type b
//! file appendonly.aof.1.1.1.incr.aof shard 1 type i
//! end 9d5c0b2f6a1e4477
//! ```
//!
//! While the logs are incomplete without the [journal](super::journal), the third line is `fsync journal`. The version is then 5, which
//! releases that cannot read that journal refuse. It is 4 until a clean stop if there are several shards: their logs may contain loans (`effect/loan.rs`),
//! and an earlier release would truncate the logs before it finds one.
//!
//! Earlier versions can be read too. Version 2 differs only in the annotations of its logs ([`super::annotation`]). Version 1 also
//! noted no checksums, and only the files that had been loaded.
//!
//! The names never collide with Redis's, which contain no generation and no shard, so both kinds of files can be in one
//! directory. Servers whose `appendfilename` differs can share a directory as well: each has a manifest of its own
//! ([`name_of`]).

use std::fmt::Write;
use std::path::Path;

use slotwise_foundation::base::crc64::crc64;
use slotwise_foundation::base::words;

/// Name of the manifest if `appendfilename` has its default. Earlier versions used it for every set.
pub const NAME: &str = "slotwise.manifest";
/// The default of `appendfilename`.
const USUAL_PREFIX: &str = "appendonly.aof";
const HEADER: &str = "slotwise-manifest 3";
const HEADER_WITH_JOURNAL: &str = "slotwise-manifest 5";
const HEADER_IN_USE: &str = "slotwise-manifest 4";
const HEADER_OF_VERSION_2: &str = "slotwise-manifest 2";
const HEADER_OF_VERSION_1: &str = "slotwise-manifest 1";
/// In the place of an unknown checksum.
const NO_CHECKSUM: &str = "-";

/// Name of the manifest, within `appenddirname`, of the set whose files begin with `prefix` (`appendfilename`).
pub fn name_of(prefix: &str) -> String {
    match prefix == USUAL_PREFIX {
        true => NAME.to_owned(),
        false => format!("{prefix}.{NAME}"),
    }
}

/// Whether a file of this name is a manifest of ours.
pub fn is_manifest(name: &str) -> bool {
    name == NAME
        || name
            .strip_suffix(NAME)
            .is_some_and(|rest| rest.ends_with('.'))
}

/// Whether the text of a manifest is as it was written, even if a later release wrote it.
pub fn has_valid_checksum(text: &[u8]) -> bool {
    let body = memchr::memrchr(b'\n', text.trim_ascii_end()).map_or(0, |at| at + 1);
    text[body..] == *format!("end {:016x}\n", crc64(&text[..body])).as_bytes()
}

/// The parts of a name that [`Manifest::file_name`] has made.
#[derive(Clone, Copy)]
pub struct FileName<'a> {
    /// The part that comes from `appendfilename`.
    pub prefix: &'a str,
    /// The generation of the file.
    pub generation: u64,
    /// The shard that has written it.
    pub shard: usize,
    /// Its number among that shard's files.
    pub sequence: u64,
    /// Whether it is a base or a log.
    pub kind: FileKind,
}

impl<'a> FileName<'a> {
    /// Parses the name of a file. `None` if it is not the name of one of our append-only files.
    pub fn of(path: &'a Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let (stem, kind) = match name.strip_suffix(".base.rdb") {
            Some(stem) => (stem, FileKind::Base),
            None => (name.strip_suffix(".incr.aof")?, FileKind::Incremental),
        };
        let mut parts = stem.rsplitn(4, '.');
        Some(FileName {
            sequence: parts.next()?.parse().ok()?,
            shard: parts.next()?.parse().ok()?,
            generation: parts.next()?.parse().ok()?,
            prefix: parts.next()?,
            kind,
        })
    }
}

/// Whether acknowledged writes survive a power loss, as far as the files can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Durability {
    /// Written to the kernel before the reply; on disk up to a second or more later.
    #[default]
    Relaxed,
    /// On disk before the reply.
    Always,
}

/// What a file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// All keys at one point, as a snapshot.
    Base,
    /// The commands since then.
    Incremental,
}

/// A file of a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    /// Its name within the directory, or its whole path if it is in another one because `dir` was changed.
    pub name: String,
    /// The shard that it belongs to.
    pub shard: usize,
    /// What it is.
    pub kind: FileKind,
}

/// Files written under one number of shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    /// Its number; later ones are higher.
    pub number: u64,
    /// How many shards there were.
    pub shards: usize,
    /// Its files; those of one shard in the order in which they are loaded.
    pub files: Vec<FileEntry>,
}

impl Generation {
    /// A shard's files, in order.
    pub fn of_shard(&self, shard: usize) -> impl Iterator<Item = &FileEntry> {
        self.files.iter().filter(move |file| file.shard == shard)
    }
}

/// A file of another kind (Redis's, or a snapshot) from which the data set was once made, or that was beside it already. As
/// long as its content is unchanged, the server does not ask whether to load it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// Its path relative to the server's directory.
    pub name: String,
    /// Its length.
    pub bytes: u64,
    /// When its content was last changed, in Unix nanoseconds.
    pub modified_ns: u64,
    /// A checksum of its content (`taken.rs`); `None` from version 1.
    pub checksum: Option<u64>,
}

/// The manifest.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Manifest {
    /// It was read from a file of version 1: `taken` may lack files that lay beside the set.
    pub is_version_1: bool,
    /// Boot id of the machine.
    pub boot: String,
    /// What an acknowledgement promised.
    pub durability: Durability,
    /// The ends of the latest logs are in the journal.
    pub has_journal: bool,
    /// Numbers below this one may have been used for transactions and epochs.
    pub next_number: u64,
    /// Files that were beside the set when it was begun.
    pub taken: Vec<Taken>,
    /// The files, oldest generation first.
    pub generations: Vec<Generation>,
}

/// Why a manifest cannot be read.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed {
    /// Number of the line, from one.
    pub line: usize,
    /// What is wrong with it.
    pub reason: String,
}

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}: {}", self.line, self.reason)
    }
}

/// Writes a name with blanks or control characters as one word.
fn quoted(name: &str) -> String {
    // Characters that are not plain are written as digits, so all of it is text.
    let mut word = Vec::new();
    words::quote(&mut word, name.as_bytes());
    String::from_utf8_lossy(&word).into_owned()
}

/// Parses a line about such a file.
fn taken_of(line: &str, is_version_1: bool) -> Option<Taken> {
    let mut rest = line.trim_end_matches('\n').strip_prefix("taken ")?;
    let mut word = || {
        let (word, after) = rest.split_once(' ')?;
        rest = after;
        Some(word)
    };
    let (bytes, modified_ns) = (word()?.parse().ok()?, word()?.parse().ok()?);
    let checksum = match is_version_1 {
        true => None,
        false => Some(word()?).filter(|text| *text != NO_CHECKSUM),
    };
    let checksum = checksum.map(|text| u64::from_str_radix(text, 16));
    let unquoted = words::split(rest.as_bytes())
        .filter(|_| rest.starts_with('"'))
        .and_then(|mut words| String::from_utf8(words.pop()?).ok());
    Some(Taken {
        name: unquoted.unwrap_or_else(|| rest.to_owned()),
        bytes,
        modified_ns,
        checksum: checksum.transpose().ok()?,
    })
}

impl Manifest {
    /// The prefix of the names of the latest files; `None` if no files are listed.
    pub fn prefix(&self) -> Option<&str> {
        let file = self.generations.last()?.files.last()?;
        let name = file.name.rsplit('/').next()?; // a file in another directory has its whole path
        name.rsplitn(6, '.').nth(5) // generation, shard, sequence and two words for the kind follow
    }

    /// The name of the manifest itself.
    pub fn name(&self) -> String {
        self.prefix().map_or_else(|| NAME.to_owned(), name_of)
    }

    /// The text of the file.
    pub fn to_text(&self) -> String {
        let is_sharded = self.generations.iter().any(|it| it.shards > 1);
        let header = if self.has_journal {
            HEADER_WITH_JOURNAL
        } else if is_sharded && !self.boot.is_empty() {
            HEADER_IN_USE
        } else {
            HEADER
        };
        let mut text = format!("{header}\n");
        let durability = match self.durability {
            _ if self.has_journal => "journal",
            Durability::Relaxed => "relaxed",
            Durability::Always => "always",
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "boot {}\nfsync {durability}", self.boot);
        let _ = writeln!(text, "transaction {}", self.next_number);
        for taken in &self.taken {
            let (bytes, modified, name) = (taken.bytes, taken.modified_ns, &taken.name);
            let name = match name.starts_with('"') || name.contains(['\n', '\r']) {
                true => quoted(name),
                false => name.clone(),
            };
            let checksum = taken
                .checksum
                .map_or_else(|| NO_CHECKSUM.to_owned(), |sum| format!("{sum:016x}"));
            let _ = writeln!(text, "taken {bytes} {modified} {checksum} {name}");
        }
        for generation in &self.generations {
            let _ = writeln!(
                text,
                "generation {} shards {}",
                generation.number, generation.shards
            );
            for file in &generation.files {
                let kind = match file.kind {
                    FileKind::Base => 'b',
                    FileKind::Incremental => 'i',
                };
                let plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'');
                let name = match file.name.bytes().all(plain) {
                    true => file.name.clone(),
                    false => quoted(&file.name),
                };
                let _ = writeln!(text, "file {name} shard {} type {kind}", file.shard);
            }
        }
        let _ = writeln!(text, "end {:016x}", crc64(text.as_bytes()));
        text
    }

    /// Reads the text of the file.
    pub fn parse(text: &str) -> Result<Manifest, Malformed> {
        let wrong = |line: usize, reason: &str| Malformed {
            line: line + 1,
            reason: reason.to_owned(),
        };
        let lines: Vec<&str> = text.split_inclusive('\n').collect();
        let Some((last, body)) = lines.split_last() else {
            return Err(wrong(0, "the file is empty"));
        };
        if !has_valid_checksum(text.as_bytes()) {
            let reason = if last.starts_with("end ") {
                "checksum mismatch"
            } else {
                "the file is truncated: its last line must be `end` and a checksum"
            };
            return Err(wrong(body.len(), reason));
        }
        let is_version_1 = match body.first().map(|line| line.trim_end()) {
            Some(HEADER_WITH_JOURNAL | HEADER_IN_USE | HEADER | HEADER_OF_VERSION_2) => false,
            Some(HEADER_OF_VERSION_1) => true,
            _ => return Err(wrong(0, "not a manifest, or an unsupported version")),
        };
        let mut manifest = Manifest {
            is_version_1,
            ..Manifest::default()
        };
        for (at, line) in body.iter().enumerate().skip(1) {
            let quoted_name = line
                .strip_prefix("file ")
                .filter(|rest| rest.starts_with('"'))
                .map(|_| {
                    words::split(line.as_bytes()).ok_or_else(|| wrong(at, "unbalanced quotes"))
                })
                .transpose()?;
            let owned: Vec<String> = match quoted_name {
                Some(words) => words
                    .into_iter()
                    .map(String::from_utf8)
                    .collect::<Result<_, _>>()
                    .map_err(|_| wrong(at, "a name is not valid UTF-8"))?,
                None => line.split_ascii_whitespace().map(str::to_owned).collect(),
            };
            let words: Vec<&str> = owned.iter().map(String::as_str).collect();
            match words[..] {
                ["boot", id] => manifest.boot = id.to_owned(),
                ["boot"] => {}
                ["fsync", "always"] => manifest.durability = Durability::Always,
                ["fsync", "journal"] => {
                    (manifest.durability, manifest.has_journal) = (Durability::Always, true)
                }
                ["fsync", "relaxed"] => manifest.durability = Durability::Relaxed,
                ["transaction", number] => {
                    manifest.next_number = number
                        .parse()
                        .map_err(|_| wrong(at, "the transaction ID is not a number"))?;
                }
                ["taken", ..] => {
                    let taken = taken_of(line, is_version_1);
                    let reason = "a size, a time or a checksum is not a number";
                    manifest.taken.push(taken.ok_or_else(|| wrong(at, reason))?);
                }
                ["generation", number, "shards", shards] => {
                    let number = number
                        .parse()
                        .map_err(|_| wrong(at, "the generation is not a number"))?;
                    let shards = shards
                        .parse()
                        .ok()
                        .filter(|shards| (1..=16384).contains(shards))
                        .ok_or_else(|| wrong(at, "the number of shards is out of range"))?;
                    if manifest
                        .generations
                        .last()
                        .is_some_and(|before| before.number >= number)
                    {
                        return Err(wrong(at, "generation numbers must increase"));
                    }
                    manifest.generations.push(Generation {
                        number,
                        shards,
                        files: Vec::new(),
                    });
                }
                ["file", name, "shard", shard, "type", kind] => {
                    let Some(generation) = manifest.generations.last_mut() else {
                        return Err(wrong(at, "a file comes before the first generation"));
                    };
                    let kind = match kind {
                        "b" => FileKind::Base,
                        "i" => FileKind::Incremental,
                        _ => return Err(wrong(at, "the file type must be b or i")),
                    };
                    if name.contains('/') && !name.starts_with('/') {
                        return Err(wrong(at, "a file must be a plain name or an absolute path"));
                    }
                    let shard = shard
                        .parse()
                        .ok()
                        .filter(|shard| *shard < generation.shards)
                        .ok_or_else(|| wrong(at, "the shard is out of range"))?;
                    if kind == FileKind::Base && generation.of_shard(shard).next().is_some() {
                        return Err(wrong(at, "a shard's base must be its first file"));
                    }
                    generation.files.push(FileEntry {
                        name: name.to_owned(),
                        shard,
                        kind,
                    });
                }
                _ => return Err(wrong(at, "unrecognized line")),
            }
        }
        Ok(manifest)
    }

    /// The name of a new file.
    pub fn file_name(
        prefix: &str,
        generation: u64,
        shard: usize,
        sequence: u64,
        kind: FileKind,
    ) -> String {
        let ending = match kind {
            FileKind::Base => "base.rdb",
            FileKind::Incremental => "incr.aof",
        };
        format!("{prefix}.{generation}.{shard}.{sequence}.{ending}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Manifest {
        let file = |name: &str, shard, kind| FileEntry {
            name: name.to_owned(),
            shard,
            kind,
        };
        Manifest {
            is_version_1: false,
            boot: "3f0c".to_owned(),
            durability: Durability::Always,
            has_journal: true,
            next_number: 17,
            taken: vec![Taken {
                name: "my dump.rdb".to_owned(),
                bytes: 12,
                modified_ns: 1_700_000_000_000_000_001,
                checksum: Some(0xef46),
            }],
            generations: vec![
                Generation {
                    number: 1,
                    shards: 1,
                    files: vec![file("a.1.0.1.incr.aof", 0, FileKind::Incremental)],
                },
                Generation {
                    number: 3,
                    shards: 2,
                    files: vec![
                        file("a.3.0.1.base.rdb", 0, FileKind::Base),
                        file("a.3.1.1.base.rdb", 1, FileKind::Base),
                        file("a.3.0.1.incr.aof", 0, FileKind::Incremental),
                    ],
                },
            ],
        }
    }

    #[test]
    fn a_manifest_reads_back_as_written() {
        let manifest = sample();
        let text = manifest.to_text();
        assert_eq!(Manifest::parse(&text), Ok(manifest));
        let mut odd = sample();
        odd.taken[0].name = " a\r\n\"b\" ".to_owned();
        odd.taken.push(odd.taken[0].clone());
        odd.taken[1].name = "\"c\"".to_owned();
        odd.taken[1].checksum = None;
        let names = [" file seq \n\n.aof ", "it's", "\"", "\\x\t\u{e9}"];
        for (file, name) in odd.generations[1].files.iter_mut().zip(names) {
            file.name = name.to_owned();
        }
        assert_eq!(Manifest::parse(&odd.to_text()), Ok(odd));
        assert_eq!(
            Manifest::file_name("a", 3, 1, 2, FileKind::Incremental),
            "a.3.1.2.incr.aof"
        );
    }

    #[test]
    fn a_manifest_of_version_1_is_read_and_written_as_the_current_version() {
        let mut text =
            "slotwise-manifest 1\nboot b\nfsync always\ntransaction 7\ntaken 12 9 my dump.rdb\n\
            taken 1 2 \"a\\n\"\ngeneration 1 shards 1\nfile a.1.0.1.incr.aof shard 0 type i\n"
                .to_owned();
        let _ = writeln!(text, "end {:016x}", crc64(text.as_bytes()));
        let read = Manifest::parse(&text).unwrap();
        let taken = |name: &str, bytes, modified_ns| Taken {
            name: name.to_owned(),
            bytes,
            modified_ns,
            checksum: None,
        };
        assert!(read.is_version_1 && read.prefix() == Some("a"));
        assert_eq!(
            read.taken,
            [taken("my dump.rdb", 12, 9), taken("a\n", 1, 2)]
        );
        let again = Manifest::parse(&read.to_text()).unwrap();
        let expected = Manifest {
            is_version_1: false,
            ..read
        };
        assert_eq!(again, expected);
    }

    #[test]
    fn a_manifest_that_was_torn_or_edited_is_refused_with_the_line() {
        let text = sample().to_text();
        for length in 0..text.len() {
            assert!(Manifest::parse(&text[..length]).is_err(), "{length}");
        }
        let edited = text.replace("shards 2", "shards 3");
        let problem = Manifest::parse(&edited).unwrap_err();
        assert!(problem.reason.contains("checksum"), "{problem}");
    }

    #[test]
    fn lines_that_make_no_sense_are_refused_even_under_a_right_checksum() {
        for (line, reason) in [
            ("generation 1 shards 0", "number of shards"),
            ("generation 1 shards 99999", "number of shards"),
            ("file a shard 0 type b", "before the first generation"),
            (
                "generation 1 shards 1\nfile a/b shard 0 type b",
                "absolute path",
            ),
            (
                "generation 1 shards 1\nfile a shard 1 type b",
                "out of range",
            ),
            (
                "generation 1 shards 1\nfile a shard 0 type x",
                "must be b or i",
            ),
            (
                "generation 1 shards 1\nfile a shard 0 type i\nfile b shard 0 type b",
                "first file",
            ),
            ("generation 2 shards 1\ngeneration 2 shards 1", "increase"),
            ("taken 1 2 z a", "not a number"),
            ("taken 1 2 dump.rdb", "not a number"),
            ("nonsense", "unrecognized line"),
        ] {
            let mut text = format!("{HEADER}\n{line}\n");
            let _ = writeln!(text, "end {:016x}", crc64(text.as_bytes()));
            let problem = Manifest::parse(&text).unwrap_err();
            assert!(problem.reason.contains(reason), "{line}: {problem}");
        }
    }
}
