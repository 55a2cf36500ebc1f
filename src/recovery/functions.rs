//! Function libraries from files: code from a base, changes from a log. They are applied when all keys are loaded.

use std::sync::Arc;

use slotwise_commands::change_functions;
use slotwise_foundation::resp::request::{Caller, OwnedArgs};
use slotwise_script::{CoreScripts, Libraries, Library, Scripts};

/// A change to the function libraries.
#[derive(Clone, Debug)]
pub enum FunctionChange {
    /// The code of a library from a snapshot.
    Source(Vec<u8>),
    /// FUNCTION LOAD, DELETE, FLUSH or RESTORE.
    Command(OwnedArgs),
}

/// Compiles the libraries of a snapshot.
pub fn read(sources: &[Vec<u8>], scripts: &Arc<Scripts>) -> Result<Libraries, String> {
    let mut all = Libraries::default();
    if !sources.is_empty() {
        let scripting = CoreScripts::new(scripts.clone());
        for source in sources {
            let library = read_one(source, &scripting)?;
            all.add(library, false).map_err(failed)?;
        }
    }
    Ok(all)
}

fn read_one(source: &[u8], scripting: &CoreScripts) -> Result<Arc<Library>, String> {
    let library = scripting.read_library(source);
    let library = library.map_err(|error| String::from_utf8_lossy(error.as_bytes()).into_owned());
    library.map(Arc::new).map_err(failed)
}

fn failed(text: String) -> String {
    format!("Failed loading a function library of the snapshot: {text}")
}

/// Applies the changes as [`apply`] does, after removing the present libraries.
pub fn replace(changes: &[FunctionChange], scripts: &Arc<Scripts>) -> Result<(), String> {
    scripts.change_libraries(|all| {
        *all = Libraries::default();
        Ok::<(), String>(())
    })?;
    apply(changes, scripts)
}

/// Applies the changes in order. If a library of a snapshot fails to load, the start ends, as in Redis: applications would miss
/// functions that they rely on. A failing command of a log had failed when it was written, or belongs to libraries that were
/// removed later; it is logged.
pub fn apply(changes: &[FunctionChange], scripts: &Arc<Scripts>) -> Result<(), String> {
    if changes.is_empty() {
        return Ok(());
    }
    let scripting = CoreScripts::new(scripts.clone());
    for change in changes {
        match change {
            FunctionChange::Source(source) => {
                let library = read_one(source, &scripting)?;
                scripts.add_library(library, false).map_err(failed)?;
            }
            FunctionChange::Command(command) => {
                let args = command.args(Caller::default());
                if let Err(error) = change_functions(&scripting, &args) {
                    log::warn!(
                        "== CRITICAL == The append-only file has a command that fails: '{}' after processing the \
                         command 'function|{}'",
                        String::from_utf8_lossy(error.as_bytes()),
                        String::from_utf8_lossy(args.opt(1).unwrap_or_default())
                    );
                }
            }
        }
    }
    Ok(())
}
