//! Scripting as one core has it: its interpreters, and what they have compiled and loaded.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use slotwise_foundation::base::hash::hash;
use slotwise_foundation::resp::ErrorReply;

use super::analysis::{self, ArgumentSet, Properties, Scope};
use super::flags::{Flags, Shebang};
use super::interpreter::{Interpreter, Kind, MEMORY_MAX};
use super::libraries::{Libraries, Library, Metadata};
use super::reach::{Length, Reach};
use super::stateful::discard;
use super::store::{Origin, Script, Scripts, Sha};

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
    /// The memory that a run is expected to add. Runs are measured only while `maxmemory` applies.
    pub stored_bytes: Option<u64>,
    /// It provably accesses only the hash slots of the request's declared keys, and does not publish.
    pub is_confined: bool,
    /// It builds its keys from the declared ones and these arguments. So it is confined if they all have hash tags of declared keys.
    pub confined_by_tags: Option<ArgumentSet>,
    /// Its running time is not bounded by the size of its data: it has recursion, or a loop other than over a table.
    pub may_loop: bool,
    /// It may call PUBLISH or SPUBLISH by name.
    pub may_publish: bool,
    /// It may use Lua state that changes between calls. So it cannot be rolled back, and runs with all shards in a shared interpreter.
    pub is_stateful: bool,
}

impl Known {
    fn of(flags: Flags, reach: &Reach) -> Known {
        let properties = reach.properties.get().unwrap_or(&Properties::UNKNOWN);
        Known {
            flags,
            is_wide: reach.is_wide(),
            length: reach.length(),
            stored_bytes: reach.stored_bytes(),
            is_confined: properties.scope == Scope::Declared,
            confined_by_tags: (properties.scope == Scope::Tagged)
                .then_some(properties.tagged_arguments),
            may_loop: properties.may_loop,
            may_publish: properties.may_publish,
            is_stateful: properties.is_stateful,
        }
    }
}

impl Script {
    /// What is known of it before it runs, whatever the request.
    pub fn known(&self) -> Known {
        Known::of(self.flags, &self.reach)
    }
}

/// A function that is loaded on this core.
#[derive(Clone)]
struct Callable {
    /// This core's copy, so that cores do not contend for the reference count.
    name: Arc<str>,
    flags: Flags,
    reach: Arc<Reach>,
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
    /// Its functions as of `library_generation`, by name as registered and in lower case.
    callable: RefCell<HashMap<Box<[u8]>, Callable, ahash::RandomState>>,
    /// The libraries of those functions.
    libraries: Cell<Option<Arc<Libraries>>>,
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
            callable: RefCell::default(),
            libraries: Cell::new(None),
            library_generation: Cell::new(0),
        }
    }

    /// Drops the scripts that were flushed or evicted. A flush drops the interpreter too.
    pub fn follow_flush(&self) {
        let generation = self.scripts.generation();
        if generation != self.generation.get() {
            self.generation.set(generation);

            self.recent.borrow_mut().fill(None);
            discard(self.eval.take(), self.compiled.take());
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
        let known = self.evictions.replace(self.scripts.evictions());
        let mut compiled = self.compiled.borrow_mut();
        let candidates = self.scripts.evicted_after(known);
        for sha in candidates.unwrap_or_else(|| compiled.keys().copied().collect()) {
            // The same script may have been added again since.
            if compiled.get(&sha).is_some_and(|script| script.is_evicted()) {
                compiled.remove(&sha);
                interpreter.forget(sha.as_str());
            }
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

    /// What is known of a cached script. Unlike `find`, it leaves the reference count alone, which all cores share.
    pub fn find_known(&self, sha: &Sha) -> Result<Option<Known>, ErrorReply> {
        self.follow_flush();
        if let Some(script) = self.compiled.borrow().get(sha) {
            self.scripts.touch(script);
            return Ok(Some(script.known()));
        }
        Ok(self.find(sha)?.map(|script| script.known()))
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
        if let Some(check) = self.scripts.call_check() {
            let analyze = || {
                let properties = analysis::of_script(&function.dump(true), check);
                properties.with_source(analysis::mentions_publish(&script.body))
            };
            script.reach.properties.get_or_init(analyze);
        }
        self.compiled.borrow_mut().insert(sha, script.clone());
        if script.is_evicted() {
            self.evictions.set(0); // evicted since it was found: the next check has to drop it
        }
        Ok(())
    }

    /// Finds a function by its name in any case, and loads it here. Calls `read` with its registered name and what is known of it.
    pub fn function<R>(
        &self,
        name: &[u8],
        read: impl FnOnce(&Arc<str>, Known) -> R,
    ) -> Result<Option<R>, ErrorReply> {
        self.follow_libraries()?;
        let callable = self.callable.borrow();
        let found = callable
            .get(name)
            .or_else(|| callable.get(&name.to_ascii_lowercase()[..]));
        Ok(found.map(|found| read(&found.name, Known::of(found.flags, &found.reach))))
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
                let callable = self.callable.borrow();
                callable
                    .get(name.as_bytes())
                    .map(|found| note(&found.reach))
            }
        }
    }

    /// Loads the libraries that have been added since this core last looked, and forgets those that were removed.
    #[inline]
    fn follow_libraries(&self) -> Result<(), ErrorReply> {
        let generation = self.scripts.library_generation();
        if generation == self.library_generation.get() {
            return Ok(());
        }
        self.load_libraries(generation)
    }

    #[cold]
    fn load_libraries(&self, generation: u64) -> Result<(), ErrorReply> {
        let wanted = self.scripts.libraries();
        if wanted.is_empty() {
            let tables = (self.callable.take(), self.libraries.take());
            discard(self.functions.take(), tables);
        }
        let mut interpreter = self.take(Kind::Functions)?;
        let known = self
            .libraries
            .replace(Some(wanted.clone()))
            .unwrap_or_default();
        let difference = wanted.difference_from(&known);
        for library in &difference.added {
            self.analyze(&mut interpreter, library);
        }
        interpreter.set_libraries(&wanted);
        self.put_back(Kind::Functions, interpreter);
        self.scripts.stateful.drop_if(|shared| {
            let current = self.scripts.libraries(); // `wanted` may be older than what it has loaded
            !shared.has_any_of(&current)
        });
        let mut callable = self.callable.borrow_mut();
        for function in difference
            .removed
            .iter()
            .flat_map(|library| &library.functions)
        {
            let name = function.name.as_bytes();
            callable.remove(&name.to_ascii_lowercase()[..]);
            callable.remove(name);
        }
        for function in difference
            .added
            .iter()
            .flat_map(|library| &library.functions)
        {
            let entry = Callable {
                name: function.name.as_str().into(),
                flags: function.flags,
                reach: function.reach.clone(),
            };
            let name = function.name.as_bytes();
            callable.insert(name.to_ascii_lowercase().into(), entry.clone());
            callable.insert(name.into(), entry);
        }
        self.library_generation.set(generation);
        Ok(())
    }

    /// Analyzes a library unless another core has. `read_library` cannot: at startup it runs before the call check is set.
    fn analyze(&self, interpreter: &mut Interpreter, library: &Library) {
        let functions = &library.functions;
        if functions
            .iter()
            .all(|it| it.reach.properties.get().is_some())
        {
            return;
        }
        let names: Vec<&str> = functions.iter().map(|it| it.name.as_str()).collect();
        let results = interpreter.analyze(library.body(), &names, self.scripts.call_check());
        let mentions_publish = analysis::mentions_publish(library.body());
        for (function, properties) in functions.iter().zip(results) {
            function
                .reach
                .properties
                .get_or_init(|| properties.with_source(mentions_publish));
        }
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
        self.create(kind)
    }

    fn create(&self, kind: Kind) -> Result<Box<Interpreter>, ErrorReply> {
        let mut interpreter = Interpreter::of_version(kind, MEMORY_MAX, self.scripts.version())
            .map_err(|text| ErrorReply::text(format!("ERR {text}")))?;
        interpreter.json_settings = match kind {
            Kind::Eval => self.scripts.script_json.clone(),
            Kind::Functions => self.scripts.function_json.clone(),
        };
        Ok(Box::new(interpreter))
    }

    /// Takes the interpreter for stateful functions. The caller holds all shards until it has put it back.
    pub fn take_stateful(&self) -> Result<Box<Interpreter>, ErrorReply> {
        let mut interpreter = match self.scripts.stateful.take() {
            Some(interpreter) => interpreter,
            None => self.create(Kind::Functions)?,
        };
        interpreter.set_libraries(&self.scripts.libraries());
        Ok(interpreter)
    }

    /// Puts that interpreter back.
    pub fn put_back_stateful(&self, interpreter: Box<Interpreter>) {
        self.scripts.stateful.put_back(interpreter);
    }

    /// Puts an interpreter back. If scripts were flushed in between, it is dropped.
    pub fn put_back(&self, kind: Kind, interpreter: Box<Interpreter>) {
        let substitute = self.place(kind).replace(Some(interpreter));
        if kind == Kind::Eval && substitute.is_some() {
            // While a script was over its time limit, the core has looked up other scripts, and has compiled them in a second
            // interpreter. The first one lacks those, so no script counts as compiled any longer.
            self.recent.borrow_mut().fill(None);
            discard(substitute, self.compiled.take());
        }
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
    fn a_script_that_is_compiled_while_another_runs_is_compiled_again_afterwards() {
        let core = CoreScripts::new(Arc::new(Scripts::default()));
        let running = core.take(Kind::Eval).unwrap();
        let body = b"return 1";
        let sha = core.load(body).unwrap();
        core.remember(sha, core.find(&sha).unwrap().unwrap());
        core.put_back(Kind::Eval, running);
        assert!(core.find_recent(body).is_none());
        assert!(core.compiled.borrow().is_empty());
        assert!(core.find(&sha).unwrap().is_some());
    }

    #[test]
    fn a_function_is_found_in_any_case_until_its_library_is_removed() {
        let scripts = Arc::new(Scripts::default());
        let core = CoreScripts::new(scripts.clone());
        let code = "#!lua name=lib
            local n = 0
            redis.register_function('Count', function() n = n + 1 end)
            redis.register_function('read', function(k) return redis.call('get', k[1]) end)";
        let library = Arc::new(core.read_library(code.as_bytes()).unwrap());
        scripts.add_library(library, false).unwrap();
        scripts.set_call_check(|_| true); // after the library, as at startup
        let find = |name: &str| {
            let read = |name: &Arc<str>, known: Known| {
                (
                    name.to_string(),
                    [known.is_stateful, known.is_wide, known.is_confined],
                )
            };
            core.function(name.as_bytes(), read).unwrap()
        };
        for name in ["Count", "count", "COUNT"] {
            assert_eq!(find(name), Some(("Count".into(), [true, true, false])));
        }
        assert_eq!(find("read"), Some(("read".into(), [false, false, true])));
        assert_eq!(
            core.with_reach(Kind::Functions, "Count", Reach::is_wide),
            Some(true)
        );
        scripts
            .change_libraries(|all| all.remove("lib").then_some(()).ok_or(()))
            .unwrap();
        assert_eq!(find("read"), None);
    }

    #[test]
    fn a_core_drops_evicted_scripts_however_many_evictions_it_has_missed() {
        for missed in [1, 100, 2000] {
            let scripts = Arc::new(Scripts::default());
            let [busy, idle] = [(); 2].map(|()| CoreScripts::new(scripts.clone()));
            let oldest = Sha::of(b"return 'oldest'");
            idle.learn(oldest, b"return 'oldest'").unwrap();
            let loaded = idle.load(b"return 'loaded'").unwrap();
            let mut texts = (0..).map(|number| format!("return {number}").into_bytes());
            while scripts.evicted() < missed {
                let text = texts.next().unwrap();
                busy.learn(Sha::of(&text), &text).unwrap();
            }
            assert_eq!(scripts.evicted_after(0).is_some(), missed < 2000);
            idle.follow_flush();
            assert_eq!(idle.compiled.borrow().keys().collect::<Vec<_>>(), [&loaded]);
        }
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
