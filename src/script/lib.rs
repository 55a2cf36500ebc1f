//! Lua scripts and function libraries: the sandbox, what scripts may call, and how values become replies and back.
//!
//! This crate uses only the foundation. It knows no shard and no socket: a running script reaches the server through the trait `Host`,
//! which the engine and the replay of an AOF implement. The commands EVAL, SCRIPT and FUNCTION are in `commands/server/scripting/`.
//!
//! Start reading at `interpreter.rs`, which is the Lua interpreter of one core. Every run and every call passes through `stack.rs`.
//! `prelude.lua` is the sandbox as scripts see it. `store.rs` has what all cores share: the cached scripts, the function libraries and the
//! scripts that are running.
//!
//! - `analysis.rs`: static analysis: which keys a script or function can access, whether it loops, and whether it uses library state
//! - `api.rs`: the table `redis` of scripts, and the functions that the prelude needs
//! - `bits.rs`: the library `bit`: operations on 32-bit integers, as LuaJIT's BitOp defines them
//! - `budget.rs`: the memory budget of the running script
//! - `build.rs`: the build script, which patches and compiles Lua
//! - `bytecode.rs`: reads compiled Lua functions
//! - `convert.rs`: what a script returns as a reply
//! - `core_scripts.rs`: scripting as one core has it: its interpreters, and what they have compiled and loaded
//! - `environments.rs`: getfenv and setfenv of scripts: Lua's own, changed so that they hide and protect the server's functions and the
//!   globals
//! - `flags.rs`: the first line of a script (`#!lua flags=no-writes`) and the flags of scripts and functions
//! - `frame.rs`: library functions that work directly on Lua's stack
//! - `guards.rs`: `pairs`, `next`, `getmetatable`, `table.insert` and `pcall`, with the checks of the sandbox
//! - `heap.rs`: the functions, variables and tables of a loaded library, as a graph for the analysis
//! - `host.rs`: what a running script needs of the server
//! - `json.rs`: the library `cjson`: Lua values as JSON and back, as Mark Pulford's library defines it, its settings
//!   included
//! - `json_read.rs`: JSON text as Lua values, with the words of cjson's errors
//! - `lent.rs`: the host of the running script, lent to the functions that it calls
//! - `libraries.rs`: function libraries: one immutable snapshot that all cores share and persistence saves
//! - `msgpack.rs`: the library `cmsgpack`: Lua values as MessagePack, as Salvatore Sanfilippo's library defines it
//! - `raised.rs`: errors that functions of the server raise within Lua, on their way through mlua
//! - `random.rs`: `math.random` and `math.randomseed`
//! - `reach.rs`: remembers whether a script or function uses only the shards of the keys that it declares
//! - `register.rs`: redis.register_function: how the code of a library registers its functions
//! - `stateful.rs`: the one interpreter in which all cores run stateful functions
//! - `structs.rs`: the library `struct`

mod analysis;
mod api;
mod bits;
mod budget;
mod bytecode;
mod convert;
mod core_scripts;
mod environments;
mod flags;
mod frame;
mod guards;
mod heap;
mod host;
mod interpreter;
mod json;
mod json_read;
mod lent;
mod libraries;
mod msgpack;
mod raised;
mod random;
mod reach;
mod register;
mod stack;
mod stateful;
mod store;
mod structs;

pub use analysis::CallSite;
pub use core_scripts::{CoreScripts, Known};
pub use flags::{Flags, Shebang};
pub use host::{Host, Pulse};
pub use interpreter::{Call, Interpreter, Kind};
use libraries::Function;
pub use libraries::{Libraries, Library, Metadata};
pub use reach::{Length, STORED_BYTES_MIN};
pub use store::{Running, Scripts, Sha};

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
