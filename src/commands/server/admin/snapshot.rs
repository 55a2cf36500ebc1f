//! SAVE and BGSAVE, LASTSAVE, DEBUG RELOAD: `shard/saving.rs` does the work.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_dispatch::client::{Context, PlanFn, Reload, Step};
use slotwise_dispatch::spec::{
    Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Reveals, Run,
};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::{CoreScripts, Libraries, Scripts};
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::{Ask, CoreAnswer};
use slotwise_shard::{Shards, saving};
use slotwise_store::persistence::file::RealDisk;
use slotwise_store::persistence::load::{self, LoadError, Plan};
use slotwise_store::persistence::rdb::{Limits, Loaded};
use slotwise_store::persistence::{Status, guard, parts};

use super::Outcome;

pub(super) const SAVE: Command = Command {
    name: "SAVE",
    behavior: Behavior::Saves,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::NO_MULTI),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "1.0.0",
        complexity: "O(N) in the number of keys in all databases",
        summary: "Saves a snapshot in the foreground, blocking all clients.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(save),
    ..Command::PLAIN
};

pub(super) const BGSAVE: Command = Command {
    name: "BGSAVE",
    behavior: Behavior::Saves,
    arity: Arity::AtLeast(1),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_ASYNC_LOADING),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Starts saving a snapshot in the background.",
        arguments: &[Argument::word("schedule", "SCHEDULE")
            .optional()
            .since("3.2.2")],
        history: &[("3.2.2", "Added `SCHEDULE`.")],
        ..Docs::PLAIN
    },
    run: Run::Client(bgsave),
    ..Command::PLAIN
};

pub(super) const BGREWRITEAOF: Command = Command {
    name: "BGREWRITEAOF",
    behavior: Behavior::Saves,
    arity: Arity::Exactly(1),
    flags: Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::NO_ASYNC_LOADING),
    reveals: Reveals::ServerState,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Starts an AOF rewrite in the background.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::Client(bgrewriteaof),
    ..Command::PLAIN
};

fn bgrewriteaof(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let status = &context.core.server.persistence;
    let rewrites = &status.log.rewrites;
    let later = status.saves.is_saving();
    if rewrites.is_under_way() {
        return Err(ErrorReply::REWRITE_UNDER_WAY);
    }
    rewrites.want(later);
    // In EXEC it begins behind the transaction.
    if later || args.caller.deny_blocking {
        reply.simple("Background append only file rewriting scheduled");
        return Ok(Step::Done);
    }
    if let Some(wake) = status.saves.wake() {
        wake(0); // the first core begins it
    }
    reply.simple("Background append only file rewriting started");
    Ok(Step::Done)
}

pub(super) const LASTSAVE: Command = Command {
    name: "LASTSAVE",
    arity: Arity::Exactly(1),
    flags: Flags::LOADING.and(Flags::STALE).and(Flags::FAST),
    reveals: Reveals::ServerState,
    acl: Acl::ADMIN.and(Acl::DANGEROUS),
    keys: &[],
    docs: Docs {
        group: Group::Server,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Reports the Unix time of the last saved snapshot.",
        arguments: &[],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Client(lastsave),
    ..Command::PLAIN
};

fn lastsave(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let snapshots = &context.core.server.persistence;
    reply.integer(snapshots.saved_at.load(Relaxed));
    Ok(Step::Done)
}

fn save(context: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let plan: PlanFn =
        |shards, _, reply| save_here(shards, false, false).map(|words| reply.simple(words));
    Ok(where_it_is_done(context, false, false, plan))
}

fn bgsave(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let schedule = match args.len() {
        1 => false,
        2 if args.is(1, "SCHEDULE") => true,
        _ => return Err(ErrorReply::SYNTAX),
    };
    if !args.caller.deny_blocking {
        let plan: PlanFn = |shards, args, reply| {
            save_here(shards, true, args.len() > 1).map(|words| reply.simple(words))
        };
        return Ok(where_it_is_done(context, true, schedule, plan));
    }
    // Within EXEC a cut would go through the middle of a transaction.
    let status = &context.core.server.persistence;
    if status.saves.is_saving() {
        return Err(ErrorReply::SAVING);
    }
    reply.simple(schedule_save(status));
    Ok(Step::Done)
}

/// A primary saves as soon as all shards are at hand; a replica when its stream rests between two commands, so that the
/// file can say how far it is.
fn where_it_is_done(context: &Context<'_>, background: bool, schedule: bool, plan: PlanFn) -> Step {
    if !context.core.server.replication.is_replica.load(Relaxed) {
        return Step::Whole(plan);
    }
    Step::Ask {
        ask: Ask::Control(ControlAsk::Save {
            background,
            schedule,
        }),
        then: |_, answers, reply| {
            for answer in answers {
                match answer {
                    CoreAnswer::Reply(words) => reply.simple(&String::from_utf8_lossy(&words)),
                    CoreAnswer::Failed(text) => return Err(ErrorReply::text(text)),
                    _ => {}
                }
            }
            Ok(())
        },
    }
}

fn schedule_save(status: &Status) -> &'static str {
    status.saves.scheduled.store(true, Relaxed);
    if let Some(wake) = status.saves.wake() {
        wake(0);
    }
    "Background saving scheduled"
}

/// SAVE or, if `background`, BGSAVE, over all shards; the words to reply.
///
/// # Errors
/// Another save is under way, or it has failed; the log says how.
pub fn save_here(
    shards: &mut Shards<'_>,
    background: bool,
    schedule: bool,
) -> Result<&'static str, ErrorReply> {
    let status = shards.any().snapshots.clone();
    if status.saves.is_saving() {
        return Err(ErrorReply::SAVING);
    }
    if !background {
        status.begun.fetch_add(1, Relaxed);
        return match saving::save_now(shards) {
            true => Ok("OK"),
            false => Err(ErrorReply::FAILED),
        };
    }
    if status.saves.under_way().is_some() {
        return match schedule {
            true => Ok(schedule_save(&status)),
            false => Err(ErrorReply::OTHER_SAVE),
        };
    }
    match saving::begin_snapshot(shards) {
        true => Ok("Background saving started"),
        false => Err(ErrorReply::FAILED),
    }
}

/// DEBUG RELOAD: what it was told.
pub(super) fn reload(args: &Args<'_>) -> Outcome {
    let known = |at: usize| {
        ["MERGE", "NOFLUSH", "NOSAVE"]
            .iter()
            .any(|word| args.is(at, word))
    };
    if !(2..args.len()).all(known) {
        return Err(ErrorReply::DEBUG_RELOAD);
    }
    let said = |word: &str| (2..args.len()).any(|at| args.is(at, word));
    Ok(Step::Reload(Reload::Snapshot {
        saves: !said("NOSAVE"),
        flushes: !said("NOFLUSH"),
        merges: said("MERGE"),
    }))
}

/// The first half of DEBUG RELOAD: saves what there is and empties the shards, if it is to.
pub fn prepare_reload(
    shards: &mut Shards<'_>,
    saves: bool,
    flushes: bool,
) -> Result<(), ErrorReply> {
    if saves && !saving::save_now(shards) {
        return Err(ErrorReply::FAILED);
    }
    shards
        .iter_mut()
        .for_each(|shard| shard.invalidate_all_keys());
    if flushes {
        for shard in shards.iter_mut() {
            for db in 0..shard.keyspace.databases() {
                shard.touch_watched_keys_of(db);
                shard.flush_db(db);
            }
        }
    }
    Ok(())
}

/// The second half: takes in what the files hold, in the place of keys that are there or not (`merges`), with their function
/// libraries in the place of all others or beside them (`keeps`).
pub fn reload_snapshot(
    shards: &mut Shards<'_>,
    keeps: bool,
    merges: bool,
) -> Result<(), ErrorReply> {
    let any = shards.any();
    let (config, now, status) = (any.config.clone(), any.now, any.snapshots.clone());
    let plan = Plan {
        limits: Limits::of(&config),
        check_sum: config.rdbchecksum,
        databases: any.keyspace.databases(),
        now,
        drop_expired: true,
        leave_raw: false,
        skip_module_data: config.rdb_skip_unsupported_module_data,
    };
    let path = config.dir.join(&config.dbfilename);
    let files = match parts::find(&RealDisk, &path) {
        Ok(files) if files.is_empty() => vec![path],
        Ok(files) => files,
        Err(error) => {
            log::warn!("{error}");
            return Err(ErrorReply::DEBUG_RELOAD_FAILED);
        }
    };
    // No core frees or demotes anything while this thread holds the shards.
    for shard in shards.iter_mut() {
        while !shard.free_some(1 << 16) {}
    }
    slotwise_foundation::base::allocator::purge(); // this thread cannot reuse the pages of the cores' arenas
    // Nor does a core defragment. Values that first filled the memory and then gave way to later keys would leave holes.
    let file_bytes: u64 = files
        .iter()
        .filter_map(|it| Some(it.metadata().ok()?.len()))
        .sum();
    let spills = shards.any().has_tiers() && (1..file_bytes).contains(&config.maxmemory);
    let (mut keys, mut turn) = (0, 0);
    let mut take = |loaded: Box<Loaded>| {
        if status.stopping.load(Relaxed) {
            return Err(LoadError::Stopped);
        }
        load::delay(config.key_load_delay_us, &mut keys);
        turn = (turn + 1) % shards.held();
        shards.all()[turn].demote_while_loading();
        let shard = shards.of(&Key::new(&loaded.key));
        let (db, spilled) = (loaded.db as usize, spills.then(|| loaded.key.clone()));
        shard.load(*loaded, merges)?;
        if let Some(key) = spilled {
            shard.demote_key(db, &Key::new(&key), true);
        }
        Ok(())
    };
    let (mut functions, mut catalog) = Default::default();
    let loaded = files.iter().try_for_each(|path| {
        let report = load::load(&RealDisk, path, &plan, &status, &mut take)?;
        report.log();
        (functions, catalog) = (report.functions, report.catalog); // each file of a set has them all
        Ok(())
    });
    shards
        .iter_mut()
        .for_each(|shard| shard.load_catalog(&catalog));
    let loaded = loaded.and_then(|()| {
        let scripts = &shards.any().scripts;
        load_functions(scripts, &functions, keeps, merges)
    });
    match loaded {
        Ok(()) => {
            guard::accept(&files);
            log::warn!("DB reloaded by DEBUG RELOAD");
            Ok(())
        }
        Err(error) => {
            log::warn!("{error}");
            Err(match error {
                LoadError::Stopped => ErrorReply::FAILED,
                _ => ErrorReply::DEBUG_RELOAD_FAILED,
            })
        }
    }
}

/// Takes in the function libraries of a file: in the place of those in memory, or beside them (`keep`), where a name that
/// is there already is replaced (`merge`) or refused.
fn load_functions(
    scripts: &Arc<Scripts>,
    sources: &[Vec<u8>],
    keep: bool,
    merge: bool,
) -> Result<(), LoadError> {
    let refused = |text: &[u8]| LoadError::Function(String::from_utf8_lossy(text).into_owned());
    let interpreter = CoreScripts::new(scripts.clone());
    let mut libraries = Vec::new();
    for source in sources {
        let library = interpreter.read_library(source);
        libraries.push(Arc::new(
            library.map_err(|error| refused(error.as_bytes()))?,
        ));
    }
    scripts.change_libraries(|all| {
        if !keep {
            *all = Libraries::default();
        }
        libraries.into_iter().try_for_each(|library| {
            all.add(library, merge)
                .map_err(|text| refused(text.as_bytes()))
        })
    })
}
