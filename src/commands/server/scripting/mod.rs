//! Scripts and functions: EVAL and its kin, SCRIPT, FCALL, FUNCTION.
//!
//! The engine runs scripts, since only it knows the shards; the requests are parsed here.
//!
//! - `eval.rs`: EVAL, EVALSHA, FCALL and their read-only forms: what they declare, and what their arguments mean
//! - `function.rs`: FUNCTION: libraries of functions
//! - `rights.rs`: whether it may start, and which commands it may call
//! - `script.rs`: SCRIPT: the cache of scripts, and the end of one that runs too long

mod eval;
mod function;
mod rights;
mod script;

use slotwise_dispatch::spec::Command;

pub use eval::{is_confined_call, read};
pub use function::change_functions;
pub use rights::{CROSSED, Rights, called_command, cluster_refusal};

pub(crate) const COMMANDS: &[Command] = &[
    eval::EVAL,
    eval::EVALSHA,
    eval::EVAL_RO,
    eval::EVALSHA_RO,
    eval::FCALL,
    eval::FCALL_RO,
    script::SCRIPT,
    function::FUNCTION,
];
