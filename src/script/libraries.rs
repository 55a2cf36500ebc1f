//! Function libraries: one immutable snapshot that all cores share and persistence saves.
//!
//! A change makes a new snapshot, which shares all but a few nodes of its persistent maps with the old one. A core sees by its
//! number that there is a new one, and loads the libraries that differ. It finds those in the snapshot's history of changes.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use rpds::{ListSync, RedBlackTreeMapSync};

use super::flags::Flags;
use super::reach::Reach;
use slotwise_foundation::base::words::split;

/// The history starts anew when it exceeds the number of libraries by this much. A core then compares all libraries once, which
/// costs no more than the changes that have led there.
const HISTORY_EXCESS_MAX: usize = 64;

/// What names of libraries and functions are made of, as the error says it.
pub(super) const NAME_RULE: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

/// Whether this may be the name of a library or function.
pub(super) fn is_name(name: &[u8]) -> bool {
    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    !name.is_empty() && name.iter().all(fits)
}

/// The first line of a library (`#!lua name=mylib`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The library's name.
    pub name: String,
    /// How many bytes of the text the line takes; the line feed stays.
    pub skip: usize,
}

impl Metadata {
    /// Reads the first line. The `Err` is the text of the error.
    pub fn of_library(code: &[u8]) -> Result<Metadata, Vec<u8>> {
        if !code.starts_with(b"#!") {
            return Err(b"Missing library metadata".to_vec());
        }
        let invalid = || b"Invalid library metadata".to_vec();
        let skip = memchr::memchr(b'\n', code).ok_or_else(invalid)?;
        let words = split(&code[..skip]).unwrap_or_default();
        let (first, rest) = words.split_first().ok_or_else(invalid)?;
        let engine = first.get(2..).unwrap_or_default();
        let mut name: Option<Vec<u8>> = None;
        for word in rest {
            match word.split_at_checked(5) {
                Some((key, value)) if key.eq_ignore_ascii_case(b"name=") => {
                    if name.replace(value.to_vec()).is_some() {
                        return Err(
                            b"Invalid metadata value, name argument was given multiple times"
                                .to_vec(),
                        );
                    }
                }
                _ => return Err([b"Invalid metadata value given: ", &word[..]].concat()),
            }
        }
        let name = name.ok_or_else(|| b"Library name was not given".to_vec())?;
        if !is_name(&name) {
            return Err(NAME_RULE.as_bytes().to_vec());
        }
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err([b"Engine '", engine, b"' not found"].concat());
        }
        Ok(Metadata {
            name: String::from_utf8_lossy(&name).into_owned(),
            skip,
        })
    }
}

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Its name, unique among all libraries.
    pub name: String,
    /// The description that the library has given it.
    pub description: Option<Vec<u8>>,
    /// Its flags.
    pub flags: Flags,
    /// Whether it uses only the shards of its keys.
    pub reach: Arc<Reach>,
}

/// A library.
#[derive(Debug, PartialEq, Eq)]
pub struct Library {
    /// Its name.
    pub name: String,
    /// Its whole text, the first line included.
    pub code: Vec<u8>,
    /// Its functions in the order of their names.
    pub functions: Vec<Function>,
}

impl Library {
    /// The code after the first line.
    pub(super) fn body(&self) -> &[u8] {
        &self.code[Metadata::of_library(&self.code).map_or(0, |found| found.skip)..]
    }

    /// An estimate of the memory that it takes.
    fn bytes(&self) -> usize {
        let functions = self.functions.iter();
        let functions: usize = functions
            .map(|function| 2 * function.name.len() + 160)
            .sum();
        self.code.len() + self.name.len() + functions + size_of::<Library>()
    }
}

/// All libraries. Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub struct Libraries {
    by_name: RedBlackTreeMapSync<String, Arc<Library>>,
    /// The library of each function, by the function's name in lower case: FCALL ignores the case.
    owners: RedBlackTreeMapSync<String, Arc<Library>>,
    /// The names of the libraries that were last added or removed, newest first. Snapshots share the items of their common past.
    history: ListSync<String>,
    bytes: usize,
}

/// How one snapshot differs from an older one, in the order of names. A replaced library is in both lists.
#[derive(Default)]
pub(super) struct Difference<'a> {
    pub removed: Vec<&'a Library>,
    pub added: Vec<&'a Library>,
}

impl Libraries {
    /// In the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Library>> {
        self.by_name.values()
    }

    /// How many.
    pub fn len(&self) -> usize {
        self.by_name.size()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// How many functions they have.
    pub fn functions(&self) -> usize {
        self.owners.size()
    }

    /// Bytes of memory that they take, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The library of that name.
    pub fn find(&self, name: &str) -> Option<&Arc<Library>> {
        self.by_name.get(name)
    }

    /// The name of the first library from `start` on that `other` has too: the very library, and not merely one with its name.
    pub(super) fn first_shared_with(&self, other: &Libraries, start: &str) -> Option<&str> {
        let bounds = (Bound::Included(start), Bound::Unbounded);
        let mut candidates = self.by_name.range::<str, _>(bounds);
        let (name, _) = candidates.find(|(name, library)| {
            other
                .find(name)
                .is_some_and(|found| Arc::ptr_eq(found, library))
        })?;
        Some(name)
    }

    /// What has changed since `older`.
    pub(super) fn difference_from<'a>(&'a self, older: &'a Libraries) -> Difference<'a> {
        let all_names = || self.by_name.keys().chain(older.by_name.keys()).collect();
        let mut difference = Difference::default();
        for name in self.names_changed_since(older).unwrap_or_else(all_names) {
            let old = older.find(name);
            let new = self.find(name);
            if old.map(Arc::as_ptr) != new.map(Arc::as_ptr) {
                difference.removed.extend(old.map(Arc::as_ref));
                difference.added.extend(new.map(Arc::as_ref));
            }
        }
        difference
    }

    /// `None` if the history does not lead back to `older`.
    fn names_changed_since(&self, older: &Libraries) -> Option<BTreeSet<&String>> {
        let last_known = older.history.first()?;
        let mut history = self.history.iter();
        let newer = history.position(|change| std::ptr::eq(change, last_known))?;
        Some(self.history.iter().take(newer).collect())
    }

    fn record_change(&mut self, name: &str) {
        if self.history.len() >= self.len() + HISTORY_EXCESS_MAX {
            self.history = ListSync::default();
        }
        self.history.push_front_mut(name.to_owned());
    }

    /// The texts of all libraries, for snapshots, for FUNCTION DUMP and for the beginning of an append-only file.
    pub fn codes(&self) -> impl Iterator<Item = &[u8]> {
        self.by_name.values().map(|library| &library.code[..])
    }

    /// Checks the name of a new library. The error is for one that exists already, unless `replace` allows that.
    pub fn check_name(&self, name: &str, replace: bool) -> Result<(), String> {
        if !replace && self.find(name).is_some() {
            return Err(format!("Library '{name}' already exists"));
        }
        Ok(())
    }

    /// Adds a library, in place of one of the same name where `replace` allows it. An error changes nothing.
    pub fn add(&mut self, library: Arc<Library>, replace: bool) -> Result<(), String> {
        self.check_name(&library.name, replace)?;
        for function in &library.functions {
            let owner = self.owners.get(&function.name.to_ascii_lowercase());
            if owner.is_some_and(|owner| owner.name != library.name) {
                return Err(format!("Function {} already exists", function.name));
            }
        }
        self.remove(&library.name);
        for function in &library.functions {
            self.owners
                .insert_mut(function.name.to_ascii_lowercase(), library.clone());
        }
        self.bytes += library.bytes();
        self.record_change(&library.name);
        self.by_name.insert_mut(library.name.clone(), library);
        Ok(())
    }

    /// Removes a library; false when there is none of that name.
    pub fn remove(&mut self, name: &str) -> bool {
        let Some(library) = self.find(name).cloned() else {
            return false;
        };
        self.by_name.remove_mut(name);
        self.bytes -= library.bytes();
        self.record_change(name);
        for function in &library.functions {
            self.owners.remove_mut(&function.name.to_ascii_lowercase());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str]) -> Arc<Library> {
        let function = |name: &&str| Function {
            name: (*name).to_owned(),
            description: None,
            flags: Flags::default(),
            reach: Arc::default(),
        };
        Arc::new(Library {
            name: name.to_owned(),
            code: Vec::new(),
            functions: functions.iter().map(function).collect(),
        })
    }

    #[test]
    fn a_function_belongs_to_one_library() {
        let mut all = Libraries::default();
        all.add(library("b", &["f", "g"]), false).unwrap();
        assert_eq!(
            all.add(library("b", &["h"]), false),
            Err("Library 'b' already exists".into())
        );
        assert_eq!(
            all.add(library("a", &["g"]), false),
            Err("Function g already exists".into())
        );
        all.add(library("b", &["g"]), true).unwrap();
        all.add(library("a", &["f"]), false).unwrap();
        assert_eq!((all.len(), all.functions()), (2, 2));
        assert_eq!(all.owners["f"].name, "a");
        assert!(all.remove("a") && !all.remove("a") && !all.owners.contains_key("f"));
    }

    #[test]
    fn adding_a_library_copies_the_others_only_while_they_are_in_use() {
        let scripts = crate::Scripts::default();
        let address = Arc::as_ptr(&scripts.libraries());
        scripts.add_library(library("a", &["f"]), false).unwrap();
        let in_use = scripts.libraries();
        assert_eq!(Arc::as_ptr(&in_use), address);
        scripts.add_library(library("b", &["g"]), false).unwrap();
        assert!(scripts.add_library(library("b", &["f"]), true).is_err());
        assert_eq!((in_use.len(), scripts.libraries().len()), (1, 2));
    }

    #[test]
    fn a_difference_turns_any_older_snapshot_into_the_newer_one() {
        let mut random = slotwise_foundation::base::random::Random::new(1);
        let mut all = Libraries::default();
        let mut snapshots = vec![all.clone()];
        let mut uses_of_history = 0;
        let steps = 20 * HISTORY_EXCESS_MAX;
        for _ in 0..steps {
            let name = random.below(20).to_string();
            match random.below(300) {
                0 => all = Libraries::default(),
                1..100 => _ = all.remove(&name),
                _ => all.add(library(&name, &[&name]), true).unwrap(),
            }
            let older = snapshots.iter().nth_back(random.below(40) as usize);
            let older = older.unwrap_or(&snapshots[0]);
            let addresses = |libraries: &Libraries| -> BTreeSet<*const Library> {
                libraries.iter().map(Arc::as_ptr).collect()
            };
            let mut followed = addresses(older);
            let difference = all.difference_from(older);
            for removed in difference.removed {
                assert!(followed.remove(&std::ptr::from_ref(removed)));
                assert!(!addresses(&all).contains(&std::ptr::from_ref(removed)));
            }
            for added in difference.added {
                assert!(followed.insert(added));
            }
            assert_eq!(followed, addresses(&all));
            assert_eq!(
                all.bytes(),
                all.iter().map(|one| one.bytes()).sum::<usize>()
            );
            assert!(all.history.len() <= 20 + HISTORY_EXCESS_MAX);
            uses_of_history += usize::from(all.names_changed_since(older).is_some());
            snapshots.push(all.clone());
        }
        assert!((steps / 2..steps).contains(&uses_of_history));
    }

    #[test]
    fn the_first_line_of_a_library_is_read() {
        let read = |code: &str| match Metadata::of_library(code.as_bytes()) {
            Ok(metadata) => metadata.name,
            Err(text) => String::from_utf8(text).unwrap(),
        };
        assert_eq!(read("#!LUA name=test\nx"), "test");
        assert_eq!(read("x"), "Missing library metadata");
        assert_eq!(read("#!lua name=x"), "Invalid library metadata");
        assert_eq!(read("#!lua\n"), "Library name was not given");
        assert_eq!(
            read("#!lua name=a name=b\n"),
            "Invalid metadata value, name argument was given multiple times"
        );
        assert_eq!(read("#!lua foo=a\n"), "Invalid metadata value given: foo=a");
        assert_eq!(read("#!lua name=a-b\n"), NAME_RULE);
        assert_eq!(read("#!bad name=a\n"), "Engine 'bad' not found");
    }
}
