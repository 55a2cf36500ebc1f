//! Scripting as one core has it: its interpreters, and what they have compiled and loaded.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use crate::base::hash::hash;
use crate::resp::ErrorReply;

use super::analysis;
use super::flags::{Flags, Shebang};
use super::interpreter::{Interpreter, Kind};
use super::libraries::{Libraries, Library, Metadata};
use super::reach::{Length, Reach};
use super::store::{Origin, Script, Scripts, Sha};

/// Memory of one interpreter at most, in bytes.
const MEMORY_MAX: usize = 512 << 20;

/// Scripts that can be found by their text; a power of two.
const RECENT: usize = 64;

/// A script that EVAL has run lately. It is found by its text, since computing its SHA-1 takes longer than a small script runs.
#[derive(Clone)]
struct Recent {
    sha: Sha,
    script: Arc<Script>,
}

/// What is known of a script or function before it runs.
#[derive(Clone, Copy, Debug)]
pub struct Known {
    /// The flags that it declares.
    pub flags: Flags,
    /// It starts with all shards, because it has used others than those of its keys.
    pub is_wide: bool,
    /// How long its last run took.
    pub length: Length,
    /// It provably accesses only its declared keys.
    pub is_confined: bool,
    /// Its running time may depend on its data, because it has a loop or recursion.
    pub may_loop: bool,
    /// It may change state in Lua variables. So it cannot be rolled back, and runs on its client's core, with all shards.
    pub is_stateful: bool,
}

impl Script {
    /// What is known of it before it runs.
    pub fn known(&self) -> Known {
        Known {
            flags: self.flags,
            is_wide: self.reach.is_wide(),
            length: self.reach.length(),
            is_confined: self.reach.is_confined(),
            may_loop: self.reach.length() != Length::Short,
            is_stateful: false,
        }
    }
}

/// A core's scripting. Interpreters are made when first needed, and are taken out while they run something.
pub struct CoreScripts {
    /// What all cores share.
    pub scripts: Arc<Scripts>,
    eval: RefCell<Option<Box<Interpreter>>>,
    /// Scripts compiled by it, as of `generation`.
    compiled: RefCell<HashMap<Sha, Arc<Script>, ahash::RandomState>>,
    /// Some of them, at places given by the hash of their text.
    recent: RefCell<Vec<Option<Recent>>>,
    generation: Cell<u64>,
    /// The count of evictions when evicted scripts were last dropped here.
    evictions: Cell<u64>,
    functions: RefCell<Option<Box<Interpreter>>>,
    /// The libraries loaded by it, as of `library_generation`.
    loaded: RefCell<Arc<Libraries>>,
    library_generation: Cell<u64>,
}

impl CoreScripts {
    /// The scripting of one core, with what all cores share.
    pub fn new(scripts: Arc<Scripts>) -> Self {
        CoreScripts {
            scripts,
            eval: RefCell::new(None),
            compiled: RefCell::default(),
            recent: RefCell::new(vec![None; RECENT]),
            generation: Cell::new(0),
            evictions: Cell::new(0),
            functions: RefCell::new(None),
            loaded: RefCell::default(),
            library_generation: Cell::new(0),
        }
    }

    /// Drops the scripts that were flushed or evicted. A flush drops the interpreter too.
    pub fn follow_flush(&self) {
        let generation = self.scripts.generation();
        if generation != self.generation.get() {
            self.generation.set(generation);
            self.compiled.borrow_mut().clear();
            self.recent.borrow_mut().fill(None);
            *self.eval.borrow_mut() = None;
        }
        if self.scripts.evictions() != self.evictions.get() {
            self.drop_evicted();
        }
    }

    #[cold]
    fn drop_evicted(&self) {
        let mut eval = self.eval.borrow_mut();
        let Some(interpreter) = eval.as_mut() else {
            return; // nothing is compiled, or a script is running and `put_back` will get here
        };
        self.evictions.set(self.scripts.evictions());
        for (sha, _) in self
            .compiled
            .borrow_mut()
            .extract_if(|_, script| script.is_evicted())
        {
            interpreter.forget(sha.as_str());
        }
        // Must not name a script that is no longer compiled, though more may be evicted meanwhile.
        for recent in self.recent.borrow_mut().iter_mut() {
            recent.take_if(|recent| recent.script.is_evicted());
        }
    }

    /// A cached script, compiled here.
    pub fn find(&self, sha: &Sha) -> Result<Option<Arc<Script>>, ErrorReply> {
        self.follow_flush();
        if let Some(script) = self.compiled.borrow().get(sha) {
            self.scripts.touch(script);
            return Ok(Some(script.clone()));
        }
        let Some(script) = self.scripts.find(sha) else {
            return Ok(None);
        };
        self.scripts.touch(&script);
        self.compile(*sha, &script)?;
        Ok(Some(script))
    }

    /// A script that has run here lately, by its text.
    pub fn find_recent(&self, body: &[u8]) -> Option<(Sha, Known)> {
        self.follow_flush();
        let recent = self.recent.borrow();
        let found = recent[place_of(body)].as_ref()?;
        (found.script.body == body).then(|| {
            self.scripts.touch(&found.script);
            (found.sha, found.script.known())
        })
    }

    /// Remembers a script that is compiled here.
    pub fn remember(&self, sha: Sha, script: Arc<Script>) {
        let place = place_of(&script.body);
        self.recent.borrow_mut()[place] = Some(Recent { sha, script });
    }

    /// Compiles a new script of EVAL for this core, and adds it to those of all cores.
    pub fn learn(&self, sha: Sha, text: &[u8]) -> Result<Known, ErrorReply> {
        self.add(sha, text, Origin::Eval)
    }

    /// SCRIPT LOAD: caches a script until SCRIPT FLUSH, even if EVAL has added it before.
    pub fn load(&self, text: &[u8]) -> Result<Sha, ErrorReply> {
        let sha = Sha::of(text);
        match self.scripts.find(&sha) {
            // A script that is evicted just now must not come back marked.
            Some(known) => drop(self.scripts.add(
                sha,
                Arc::new(Script::new(known.body.clone(), known.flags, known.skip)),
                Origin::Load,
            )),
            None => drop(self.add(sha, text, Origin::Load)?),
        }
        Ok(sha)
    }

    fn add(&self, sha: Sha, text: &[u8], origin: Origin) -> Result<Known, ErrorReply> {
        let Shebang { flags, length } = Shebang::of_script(text)
            .map_err(|text| ErrorReply::text([b"ERR ", &text[..]].concat()))?;
        let script = Arc::new(Script::new(text.to_vec(), flags, length));
        self.compile(sha, &script)?;
        let script = self.scripts.add(sha, script, origin);
        let known = script.known();
        self.compiled.borrow_mut().insert(sha, script);
        Ok(known)
    }

    /// Compiles a script for this core.
    pub fn compile(&self, sha: Sha, script: &Arc<Script>) -> Result<(), ErrorReply> {
        self.follow_flush();
        let mut interpreter = self.take(Kind::Eval)?;
        let outcome = interpreter.compile(sha.as_str(), &script.body[script.skip..]);
        // Not `put_back`: a flush by another core must not drop the script before its caller has run it.
        *self.eval.borrow_mut() = Some(interpreter);
        let function = outcome.map_err(|text| ErrorReply::script_does_not_compile(&text))?;
        if let Some(check) = self.scripts.call_check()
            && !script.reach.is_confined()
            && analysis::is_confined(&function.dump(true), check)
        {
            script.reach.set_confined();
        }
        self.compiled.borrow_mut().insert(sha, script.clone());
        if script.is_evicted() {
            self.evictions.set(0); // evicted since it was found: the next check has to drop it
        }
        Ok(())
    }

    /// A function, loaded here: its name as its library has it, and its flags.
    pub fn function(&self, name: &[u8]) -> Result<Option<(String, Known)>, ErrorReply> {
        self.follow_libraries()?;
        let name = std::str::from_utf8(name).unwrap_or("");
        let loaded = self.loaded.borrow();
        let found = loaded.function(name);
        Ok(found.map(|(_, function)| {
            let known = Known {
                flags: function.flags,
                is_wide: function.reach.is_wide(),
                length: function.reach.length(),
                is_confined: false,
                may_loop: true,
                is_stateful: function.reach.is_stateful(),
            };
            (function.name.clone(), known)
        }))
    }

    /// Calls `note` with what is remembered of a script's runs, or of a function's.
    pub fn with_reach<R>(
        &self,
        kind: Kind,
        name: &str,
        note: impl FnOnce(&Reach) -> R,
    ) -> Option<R> {
        match kind {
            Kind::Eval => {
                let sha = Sha::parse(name.as_bytes())?;
                let compiled = self.compiled.borrow();
                compiled.get(&sha).map(|script| note(&script.reach))
            }
            Kind::Functions => {
                let loaded = self.loaded.borrow();
                loaded
                    .function(name)
                    .map(|(_, function)| note(&function.reach))
            }
        }
    }

    /// Loads the libraries that have been added since this core last looked, and forgets those that were removed.
    fn follow_libraries(&self) -> Result<(), ErrorReply> {
        let generation = self.scripts.library_generation();
        if generation == self.library_generation.get() {
            return Ok(());
        }
        let wanted = self.scripts.libraries();
        let mut interpreter = self.take(Kind::Functions)?;
        let loaded = self.loaded.replace(wanted.clone());
        let is_in = |library: &Arc<Library>, all: &Libraries| {
            all.find(&library.name)
                .is_some_and(|other| Arc::ptr_eq(library, other))
        };
        for library in loaded.iter().filter(|library| !is_in(library, &wanted)) {
            for function in &library.functions {
                interpreter.forget(&function.name);
            }
        }
        for library in wanted.iter().filter(|library| !is_in(library, &loaded)) {
            // Its code has run once, on the core that got the FUNCTION LOAD, and does the same here.
            let skip = Metadata::of_library(&library.code).map_or(0, |found| found.skip);
            if let Err(text) = interpreter.load(&library.code[skip..], true) {
                log::warn!(
                    "The function library {} could not be loaded on this core: {}",
                    library.name,
                    String::from_utf8_lossy(&text)
                );
            }
        }
        self.put_back(Kind::Functions, interpreter);
        self.library_generation.set(generation);
        Ok(())
    }

    /// Runs a library's code to see what functions it has. `Err` is the text of the error.
    pub fn read_library(&self, code: &[u8]) -> Result<Library, ErrorReply> {
        let error = |text: &[u8]| ErrorReply::text([b"ERR ", text].concat());
        let Metadata { name, skip } = Metadata::of_library(code).map_err(|text| error(&text))?;
        let mut interpreter = self.take(Kind::Functions)?;
        let outcome = interpreter.load(&code[skip..], false);
        self.put_back(Kind::Functions, interpreter);
        let functions = outcome.map_err(|text| error(&text))?;
        if functions.is_empty() {
            return Err(error(b"No functions registered"));
        }
        Ok(Library {
            name,
            code: code.to_vec(),
            functions,
        })
    }

    fn place(&self, kind: Kind) -> &RefCell<Option<Box<Interpreter>>> {
        match kind {
            Kind::Eval => &self.eval,
            Kind::Functions => &self.functions,
        }
    }

    /// Takes an interpreter, made if there is none.
    pub fn take(&self, kind: Kind) -> Result<Box<Interpreter>, ErrorReply> {
        if let Some(interpreter) = self.place(kind).borrow_mut().take() {
            return Ok(interpreter);
        }
        Interpreter::of_version(kind, MEMORY_MAX, self.scripts.version())
            .map(Box::new)
            .map_err(|text| ErrorReply::text(format!("ERR {text}")))
    }

    /// Puts an interpreter back. If scripts were flushed in between, it is dropped.
    pub fn put_back(&self, kind: Kind, interpreter: Box<Interpreter>) {
        *self.place(kind).borrow_mut() = Some(interpreter);
        self.follow_flush();
    }

    /// Bytes of memory that an interpreter uses.
    pub fn memory(&self, kind: Kind) -> usize {
        self.place(kind)
            .borrow()
            .as_ref()
            .map_or(0, |one| one.memory())
    }
}

fn place_of(body: &[u8]) -> usize {
    hash(body) as usize % RECENT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_found_by_its_whole_text_until_scripts_are_flushed() {
        let scripts = Arc::new(Scripts::default());
        let core = CoreScripts::new(scripts.clone());
        let script = |body: &[u8]| Arc::new(Script::new(body.to_vec(), Flags::COMPATIBLE, 0));
        let names: Vec<Vec<u8>> = (0..500)
            .map(|n| format!("return {n}").into_bytes())
            .collect();
        for body in &names {
            let sha = Sha::of(body);
            assert!(core.find_recent(body).is_none());
            core.remember(sha, script(body));
            assert_eq!(core.find_recent(body).map(|(sha, _)| sha), Some(sha));
        }
        let kept = names.iter().filter(|body| core.find_recent(body).is_some());
        assert!((1..=RECENT).contains(&kept.count()));
        scripts.flush();
        assert!(names.iter().all(|body| core.find_recent(body).is_none()));
    }

    #[test]
    fn every_core_drops_the_least_recently_used_scripts_of_eval() {
        let scripts = Arc::new(Scripts::default());
        let [one, other] = [(); 2].map(|()| CoreScripts::new(scripts.clone()));
        let eval = |text: &str| {
            let sha = Sha::of(text.as_bytes());
            one.learn(sha, text.as_bytes()).unwrap();
            sha
        };
        let (idle, used, promoted) = (
            eval("return 'idle'"),
            eval("return 'used'"),
            eval("return 'promoted'"),
        );
        let loaded = one.load(b"return 'loaded'").unwrap();
        other.load(b"return 'promoted'").unwrap();
        assert!(other.find(&idle).unwrap().is_some());
        for number in 0..1000 {
            eval(&format!("return {number}"));
            assert!(other.find(&used).unwrap().is_some());
        }
        assert_eq!((scripts.count(), scripts.evicted()), (502, 502));
        for core in [one, other] {
            let found =
                [idle, used, promoted, loaded].map(|sha| core.find(&sha).unwrap().is_some());
            assert_eq!(found, [false, true, true, true]);
            assert!(core.compiled.borrow().len() <= 502);
        }
    }
}
