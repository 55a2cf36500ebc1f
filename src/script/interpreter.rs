//! One core's Lua: it compiles scripts, keeps them, and runs them against a `Host`.
//!
//! One thread at a time uses an interpreter. Its memory is bounded: a script that needs more gets an error, and the
//! interpreter can still be used. Errors are Lua's own long jumps inside the C library; the crate `mlua` keeps them
//! from crossing our functions.

use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;
use std::sync::Arc;

use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};

use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::{ErrorReply, Reply};

use super::analysis::{CallCheck, Properties};
use super::api::{self, Answer, Exchange, Question, Shared, ask};
use super::budget::ScriptBudget;
use super::heap::Heap;
use super::host::Host;
use super::lent::Lent;
use super::libraries::Libraries;
use super::raised::{self, raise};
use super::register::Loading;
use super::stack::{Outcome, Runner, Sandbox};
use super::{analysis, bits, convert, frame, json, msgpack, random, structs};

/// Instructions between two checks of the time.
const PULSE_INSTRUCTIONS: u32 = 10_000;

/// Checks of the time while the code of a library runs, at most: about half a second.
const LOAD_PULSES_MAX: u32 = 5_000;

/// Bytes by which the heap may exceed twice its live size without a full collection after the script.
const GARBAGE_ALLOWANCE: usize = 256 << 10;

/// The largest budget of a script.
pub(super) const MEMORY_MAX: usize = 512 << 20;

/// What an interpreter is for: scripts of EVAL and functions of libraries never see each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// EVAL and its kin.
    Eval,
    /// FCALL.
    Functions,
}

/// A script or function to run, with its arguments.
pub struct Call<'a> {
    /// The name under which it was defined, also used in errors.
    pub name: &'a str,
    /// The keys.
    pub keys: &'a [&'a [u8]],
    /// The other arguments.
    pub args: &'a [&'a [u8]],
}

/// The functions that a library has registered, and a table of their callbacks by name.
type Registered = (Vec<super::Function>, Table);

/// One core's Lua.
pub struct Interpreter {
    lua: Lua,
    kind: Kind,
    runner: Runner,
    environment: Table,
    define: Function,
    forget: Function,
    load: Function,
    doom: Function,
    next: Function,
    /// The globals, unprotected.
    globals: Table,
    /// The libraries that it has loaded.
    libraries: Arc<Libraries>,
    /// Those of them whose names sort before this one are known to have been removed since.
    first_unremoved: String,
    /// The settings of `cjson`.
    pub(super) json_settings: Arc<json::SharedSettings>,
    memory_max: usize,
    /// The smallest size of the heap since the last full collection, in bytes.
    live_bytes: usize,
    /// Declared after all that belongs to Lua, which knows its address, so that it is dropped later.
    shared: Shared,
    host: Rc<Lent>,
}

impl Interpreter {
    /// A new interpreter that may use `memory_max` bytes (zero: no bound). Fails when that is too little.
    pub fn new(kind: Kind, memory_max: usize) -> Result<Self, String> {
        Self::of_version(kind, memory_max, CompatVersion::default())
    }

    /// The same, whose scripts read this version of Redis.
    pub fn of_version(
        kind: Kind,
        memory_max: usize,
        version: CompatVersion,
    ) -> Result<Self, String> {
        Self::build(kind, memory_max, version).map_err(|error| raised::shown(&error))
    }

    fn build(kind: Kind, memory_max: usize, version: CompatVersion) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        // pcall and xpcall as they are: the server ends after a panic anyway.
        let options = LuaOptions::new().catch_rust_panics(true);
        let lua = Lua::new_with(libraries, options)?;
        let shared: Shared = Rc::new(RefCell::new(Exchange {
            version,
            budget: ScriptBudget::new(&lua, memory_max),
            ..Exchange::default()
        }));
        let host = shared.borrow().host.clone();
        let libraries = lua.create_table()?;
        libraries.set("redis", api::redis_table(&lua, &shared, kind)?)?;
        libraries.set("bit", frame::library(&lua, bits::push_library)?)?;
        libraries.set("cjson", frame::library(&lua, json::push_library)?)?;
        libraries.set("cmsgpack", frame::library(&lua, msgpack::push_library)?)?;
        libraries.set("struct", frame::library(&lua, structs::push_library)?)?;
        let prelude = lua
            .load(include_str!("prelude.lua"))
            .set_name("=prelude")
            .set_mode(ChunkMode::Text);
        let next: Function = lua.globals().get("next")?;
        let sandbox: Table = prelude.call((api::host_table(&lua, &shared, kind)?, libraries))?;
        let array_metatable: Table = sandbox.get("array_metatable")?;
        lua.set_named_registry_value(json::ARRAY_METATABLE, array_metatable)?;
        let environment: Table = sandbox.get("environment")?;
        lua.set_globals(environment.clone())?;
        let doom: Function = sandbox.get("doom")?;
        let (of, dooming) = (shared.clone(), doom.clone());
        let triggers = HookTriggers::new().every_nth_instruction(PULSE_INSTRUCTIONS);
        lua.set_global_hook(triggers, move |lua, _| on_pulse(lua, &of, &dooming))?;
        let values = Sandbox {
            on_error: sandbox.get("on_error")?,
            functions: sandbox.get("functions")?,
            globals: sandbox.get("globals")?,
            doom: doom.clone(),
        };
        let runner = Runner::new(&lua, &shared, &values)?;
        lua.set_memory_limit(memory_max)?;
        shared.borrow_mut().heap.set(lua.used_memory());
        Ok(Interpreter {
            kind,
            shared,
            environment,
            define: sandbox.get("define")?,
            forget: sandbox.get("forget")?,
            load: sandbox.get("load")?,
            runner,
            doom,
            next,
            globals: values.globals,
            libraries: Arc::default(),
            first_unremoved: String::new(),
            json_settings: Arc::default(),
            memory_max,
            live_bytes: lua.used_memory(),
            lua,
            host,
        })
    }

    /// Compiles a script and keeps it under a name. `Err` is the text of Lua's error.
    pub fn define(&mut self, name: &str, code: &[u8]) -> Result<(), Vec<u8>> {
        self.compile(name, code).map(drop)
    }

    /// The same, and returns the compiled function.
    pub(super) fn compile(&mut self, name: &str, code: &[u8]) -> Result<Function, Vec<u8>> {
        let function = self
            .lua
            .load(code)
            .set_name("@user_script")
            .set_mode(ChunkMode::Text)
            .set_environment(self.environment.clone())
            .into_function();
        let defined = function
            .and_then(|function| self.define.call::<()>((name, &function)).and(Ok(function)));
        self.collect_garbage();
        defined.map_err(|error| raised::shown(&error).into_bytes())
    }

    /// Runs a library's code (what follows its first line) and returns the functions that it registers. With `keep`
    /// they can be called from then on. `Err` is the text of the error.
    pub fn load(&mut self, code: &[u8], keep: bool) -> Result<Vec<super::Function>, Vec<u8>> {
        let loaded = self.load_code(code, keep).map(|(functions, _)| functions);
        self.collect_garbage();
        loaded
    }

    /// Loads and forgets libraries so that it has exactly these. Those that it has already keep their variables.
    pub(super) fn set_libraries(&mut self, wanted: &Arc<Libraries>) {
        if Arc::ptr_eq(&self.libraries, wanted) {
            return;
        }
        let loaded = std::mem::replace(&mut self.libraries, wanted.clone());
        self.first_unremoved.clear();
        let difference = wanted.difference_from(&loaded);
        for library in difference.removed {
            for function in &library.functions {
                self.forget(&function.name);
            }
        }
        for library in difference.added {
            // Its code has run once, on the core that got the FUNCTION LOAD, and does the same here.
            if let Err(text) = self.load(library.body(), true) {
                log::warn!(
                    "The function library {} could not be loaded on this core: {}",
                    library.name,
                    String::from_utf8_lossy(&text)
                );
            }
        }
    }

    /// Whether any of its libraries is among the `current` ones. A removed library never returns, so each is ruled out only once.
    pub(super) fn has_any_of(&mut self, current: &Libraries) -> bool {
        let shared = self
            .libraries
            .first_shared_with(current, &self.first_unremoved);
        if let Some(name) = shared {
            name.clone_into(&mut self.first_unremoved);
        }
        shared.is_some()
    }

    /// Analyzes the named functions of a library, on a copy of it that is then discarded.
    pub(super) fn analyze(
        &mut self,
        code: &[u8],
        names: &[&str],
        check: Option<CallCheck>,
    ) -> Vec<Properties> {
        let loaded = self.load_code(code, false).ok();
        let heap = loaded.and_then(|(_, callbacks)| Heap::consume(&self.lua, &callbacks, names));
        self.collect_garbage();
        heap.and_then(|heap| analysis::of_library(&heap, check))
            .unwrap_or_else(|| vec![Properties::STATEFUL; names.len()])
    }

    fn load_code(&mut self, code: &[u8], keep: bool) -> Result<Registered, Vec<u8>> {
        let chunk = self
            .lua
            .load(code)
            .set_name("@user_function")
            .set_mode(ChunkMode::Text)
            .set_environment(self.environment.clone())
            .into_function()
            .map_err(|error| {
                let text = raised::shown(&error).into_bytes();
                [b"Error compiling function: ", &text[..]].concat()
            })?;
        let failed = |text: &[u8]| [b"Error registering functions: ", text].concat();
        let loaded = self.load_chunk(chunk, keep);
        random::end_run(|| true); // every core loads the library, which must not advance the sequence
        self.shared.borrow_mut().loading = None;
        loaded
            .unwrap_or_else(|error| Err(raised::shown(&error).into_bytes()))
            .map_err(|text| failed(&text))
    }

    fn load_chunk(
        &mut self,
        chunk: Function,
        keep: bool,
    ) -> mlua::Result<Result<Registered, Vec<u8>>> {
        let table = self.lua.create_table()?;
        self.shared.borrow_mut().loading = Some(Loading {
            functions: Vec::new(),
            lowercase_names: HashSet::new(),
            table: table.clone(),
            pulses_left: LOAD_PULSES_MAX,
        });
        let outcome: Value = self.load.call(chunk)?;
        if let Value::Table(error) = outcome {
            let text = match error.raw_get("err")? {
                Value::String(text) => text.as_bytes().to_vec(),
                _ => b"ERR unknown error".to_vec(),
            };
            return Ok(Err(text));
        }
        let loading = self.shared.borrow_mut().loading.take();
        let mut functions = loading.map_or_else(Vec::new, |loading| loading.functions);
        functions.cold_sort_by(|left, right| left.name.cmp(&right.name));
        if keep {
            for function in &functions {
                let name = function.name.as_str();
                self.define
                    .call::<()>((name, table.raw_get::<Function>(name)?))?;
            }
        }
        Ok(Ok((functions, table)))
    }

    /// Removes a function.
    pub fn forget(&mut self, name: &str) {
        // This fails only for lack of memory. Then the function is never called either, since no library has it.
        let _ = self.forget.call::<()>(name);
    }

    /// Bytes of memory in use.
    pub fn memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// Runs a script or function and writes its reply. Returns the error replies in it that have not been counted yet.
    pub fn run(
        &mut self,
        host: &mut dyn Host,
        call: &Call<'_>,
        reply: &mut Reply<'_>,
    ) -> Vec<ErrorReply> {
        let start = reply.buffer().len();
        let lent = self.host.clone();
        let budget = host.budget().min(Budget::new(MEMORY_MAX));
        let reserved = 2 * self.live_bytes + GARBAGE_ALLOWANCE;
        self.shared.borrow_mut().budget.begin(budget, reserved);
        let settings = self.json_settings.begin_run();
        let outcome = lent.during(host, || self.run_with(call, reply));
        self.shared.borrow().budget.end();
        self.json_settings.end_run(settings, || host.is_over());
        random::end_run(|| host.is_over());
        self.after_run();
        self.collect_garbage();
        if reply.check().is_err() {
            reply.buffer().truncate(start);
            reply.buffer().shrink_to(2 * start);
            reply.error(&ErrorReply::OVER_BUDGET);
            return vec![ErrorReply::OVER_BUDGET];
        }
        let errors = outcome.unwrap_or_else(|error| {
            // Lua itself has failed outside the script: its memory is used up.
            reply.buffer().truncate(start);
            let text = failed_to_run(call.name, raised::shown(&error).as_bytes());
            reply.error(&ErrorReply::text(text.clone()));
            vec![text]
        });
        errors.into_iter().map(ErrorReply::text).collect()
    }

    /// Lua's collector runs only while scripts allocate, so an idle interpreter would keep the garbage of a large script. This
    /// collects when the heap has more than doubled, which costs time in proportion to what the scripts have allocated. Redis
    /// instead takes a step after every fifty scripts, which costs a small script a tenth of its time.
    fn collect_garbage(&mut self) {
        let mut used = self.lua.used_memory();
        if used > 2 * self.live_bytes + GARBAGE_ALLOWANCE
            || self.memory_max > 0 && used > self.memory_max / 2
        {
            used = self.collect_fully();
            self.live_bytes = used;
        }
        self.live_bytes = self.live_bytes.min(used);
        self.shared.borrow_mut().heap.set(used);
    }

    /// Returns the size of the heap afterwards. Its calls fail only for lack of memory, and then the next script gets the error.
    #[cold]
    fn collect_fully(&mut self) -> usize {
        if self.kind == Kind::Eval {
            let _ = self.globals.raw_set("KEYS", Value::Nil);
            let _ = self.globals.raw_set("ARGV", Value::Nil);
        }
        // A collection only halves the string table, the stack and the concatenation buffer.
        loop {
            let before = self.lua.used_memory();
            let _ = self.lua.gc_collect();
            let after = self.lua.used_memory();
            if after >= before - before / 8 {
                return after;
            }
        }
    }

    fn run_with(&mut self, call: &Call<'_>, reply: &mut Reply<'_>) -> mlua::Result<Vec<Vec<u8>>> {
        let as_globals = self.kind == Kind::Eval;
        let outcome = self
            .runner
            .run(&self.lua, &self.shared, call, as_globals, reply)?;
        match outcome {
            Outcome::Written => Ok(Vec::new()),
            Outcome::Returned(value) => {
                let resp3 = self.shared.borrow().resp3;
                convert::to_reply(&self.next, value, resp3, reply)
            }
            Outcome::Failed(value) => {
                let (text, counted) = error_text(&self.lua, call.name, &value)?;
                reply.error(&ErrorReply::text(text.clone()));
                Ok(if counted { Vec::new() } else { vec![text] })
            }
        }
    }

    /// Resets what the script has changed for itself, frees what it has left behind, and clears the reason for its end.
    fn after_run(&mut self) {
        let mut exchange = self.shared.borrow_mut();
        exchange.resp3 = false;
        // An error may have ended the script while Lua read the exchange.
        exchange.shrink();
        frame::shrink_buffer();
        if std::mem::take(&mut exchange.doomed) {
            drop(exchange);
            // It assigns a variable, for which no memory is needed.
            let _ = self.doom.call::<()>(Value::Nil);
        }
    }
}

/// The reply to a script that ended by an error.
fn error_text(lua: &Lua, name: &str, value: &Value) -> mlua::Result<(Vec<u8>, bool)> {
    let Value::Table(table) = value else {
        let text = match value {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Error(error) => raised::shown(error).into_bytes(),
            _ => b"execution failure".to_vec(),
        };
        return Ok((failed_to_run(name, &text), false));
    };
    let field = |name: &str| -> mlua::Result<Option<Vec<u8>>> {
        let text = api::text_of(lua, &table.raw_get(name)?)?;
        Ok(text.map(|text| convert::until_zero(&text)))
    };
    let mut text = field("err")?.unwrap_or_else(|| b"ERR unknown error".to_vec());
    if let (Some(source), Some(line)) = (field("source")?, field("line")?) {
        for part in [
            b" script: ",
            name.as_bytes(),
            b", on ",
            &source,
            b":",
            &line,
            b".",
        ] {
            text.extend_from_slice(part);
        }
    }
    Ok((text, convert::is_counted(table)?))
}

fn failed_to_run(name: &str, text: &[u8]) -> Vec<u8> {
    let text = &text[..text.len().min(100)];
    [b"ERR Error running script ", name.as_bytes(), b", ", text].concat()
}

/// Called every `PULSE_INSTRUCTIONS` instructions: lets the server work while a script runs long, and ends the script
/// if the server says so.
fn on_pulse(lua: &Lua, shared: &Shared, doom: &Function) -> mlua::Result<VmState> {
    let reason = {
        let mut exchange = shared.borrow_mut();
        exchange.heap.set(lua.used_memory());
        if let Some(loading) = &mut exchange.loading {
            loading.pulses_left = loading.pulses_left.saturating_sub(1);
            if loading.pulses_left > 0 {
                return Ok(VmState::Continue);
            }
            &b"FUNCTION LOAD timeout"[..]
        } else if !exchange.host.is_here() {
            return Ok(VmState::Continue);
        } else {
            b"Script killed by user with SCRIPT KILL..."
        }
    };
    if shared.borrow().host.is_here() && ask(shared, Question::Pulse)? != Answer::Refused {
        return Ok(VmState::Continue);
    }
    shared.borrow_mut().doomed = true;
    let error = raised::error_table(lua, &raised::with_code(reason), false)?;
    doom.call::<()>(error)?;
    Err(raise(reason))
}

#[cfg(test)]
mod corrections;
#[cfg(test)]
mod tests;
