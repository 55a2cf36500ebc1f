//! WITHCURSOR and FT.CURSOR.
//!
//! A cursor holds the final rows of an aggregation. It lacks the fields that no step used: those are loaded for each page.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::matching::open;
use super::meter::Meter;
use super::pipeline::{Fetch, Input, Rows, Then};
use super::rows::Page;
use super::{INDEX, command, docs};
use crate::base::background_drop::BackgroundDrop;
use crate::base::budget::Budget;
use crate::base::number::parse_u64;
use crate::command::client::{Context, Step};
use crate::command::query::{CursorAccount, Origin, Outcome, Phase, Slice, Task};
use crate::command::routing::require_whole_slots;
use crate::command::spec::{Argument, Arity, Command, Docs, Flags, Run};
use crate::resp::request::{Args, Caller, Key};
use crate::resp::{ErrorReply, Reply};
use crate::search::Source;
use crate::search::aggregate::{Plan, Results};
use crate::search::arguments::Arguments;
use crate::search::catalog::{Definition, Usage};
use crate::search::cursors::Cursor;
use crate::search::value::Value;
use crate::shard::Shard;

/// A page leaves its cursor without yielding.
const PAGE_ROWS_MAX: usize = 10_000;
const ID: Argument = Argument::integer("cursor-id");
/// A cluster client must send the request to the node that has the cursor.
const TIPS: &[&str] = &["request_policy:special"];

pub(super) const CURSOR: Command = Command {
    name: "FT.CURSOR",
    arity: Arity::AtLeast(2),
    docs: docs(
        "1.1.0",
        "Depends on the subcommand",
        "Reads and deletes the cursors of aggregations.",
        &[],
    ),
    subcommands: &[
        command(
            "DEL",
            Arity::Exactly(4),
            Flags::READONLY,
            Run::Query(del),
            Docs {
                tips: TIPS,
                ..docs("1.1.0", "O(1)", "Deletes a cursor.", &[INDEX, ID])
            },
        ),
        command(
            "GC",
            Arity::Exactly(4),
            Flags::READONLY,
            Run::Query(gc),
            docs(
                "1.1.0",
                "O(N) in the number of cursors",
                "Deletes the expired cursors of an index.",
                &[INDEX, ID],
            ),
        ),
        command(
            "HELP",
            Arity::Exactly(2),
            Flags::NONE,
            Run::Client(help),
            docs("1.1.0", "O(1)", "Lists the subcommands.", &[]),
        ),
        command(
            "READ",
            Arity::AtLeast(4),
            Flags::READONLY,
            Run::Query(read),
            Docs {
                tips: TIPS,
                ..docs(
                    "1.1.0",
                    "O(N) in the number of rows returned",
                    "Returns the next rows of a cursor.",
                    &[
                        INDEX,
                        ID,
                        Argument::integer("count").token("COUNT").optional(),
                    ],
                )
            },
        ),
    ],
    ..Command::PLAIN
};

/// The options of WITHCURSOR.
#[derive(Clone)]
pub(super) struct Paging {
    count: usize,
    max_idle_ms: u64,
    begun_ms: i64,
    /// The limits for loading a page.
    budget: Budget,
    pub timeout: Duration,
    /// The columns that are loaded for each page.
    late: Arc<[(usize, Fetch)]>,
    account: Arc<CursorAccount>,
}

struct State {
    /// Comes first, so that the rows are freed before their account ends.
    rows: Results,
    paging: Paging,
}

impl State {
    /// The state of a cursor that a query has taken. The query then shares its account.
    fn attach<'a>(cursor: &'a mut Cursor, origin: &mut Origin<'_>) -> &'a mut State {
        let state = cursor.state.downcast_mut::<BackgroundDrop<State>>();
        let state = state.expect("only this file opens cursors");
        origin.cursor = Some(state.paging.account.clone());
        state
    }
}

impl Paging {
    pub fn parse(words: &mut Arguments<'_>, shard: &Shard) -> Result<Paging, ErrorReply> {
        let (mut count, mut max_idle_ms) = (
            shard.config.search_cursor_read_size,
            shard.config.search_cursor_max_idle_ms,
        );
        loop {
            if words.accept("COUNT") {
                count = words.positive()?;
            } else if words.accept("MAXIDLE") {
                // redis-py sends a float.
                max_idle_ms = max_idle_ms.min(words.float(1.0..=f64::MAX)? as u64);
            } else {
                return Ok(Paging {
                    count,
                    max_idle_ms,
                    begun_ms: shard.steady_ms,
                    budget: shard.budget(),
                    timeout: Duration::MAX,
                    late: Arc::default(),
                    account: Arc::default(),
                });
            }
        }
    }

    /// Declares that the query opens this cursor.
    pub fn attach_to(&mut self, origin: &mut Origin<'_>) {
        origin.cursor = Some(self.account.clone());
        self.begun_ms -= origin.clock.elapsed().as_millis() as i64;
    }

    /// Takes over the inputs that [`Plan::defer_loading`] has named.
    pub fn load_late(&mut self, columns: &[usize], inputs: &mut [Input]) {
        let take = |column: &usize| match std::mem::replace(&mut inputs[*column], Input::Null) {
            Input::Document(fetch) => (*column, fetch),
            Input::Key => (*column, Fetch::Key),
            _ => unreachable!("only fields of the document are deferred"),
        };
        self.late = columns.iter().map(take).collect();
    }

    /// Opens a cursor, and returns its ID.
    pub fn open(
        self,
        definition: &Definition,
        rows: Rows,
        slice: &Slice,
    ) -> Result<u64, ErrorReply> {
        let (max_idle_ms, now_ms) = (
            self.max_idle_ms,
            self.begun_ms + slice.elapsed().as_millis() as i64,
        );
        self.account
            .opened_bytes
            .fetch_add(rows.bytes().max(1), Relaxed);
        let state = State {
            rows: rows.into_inner(),
            paging: self,
        };
        let state = BackgroundDrop::new(state, |it| it.rows.bytes());
        definition
            .cursors
            .insert(Box::new(state), max_idle_ms, now_ms)
    }

    pub fn reply_first_page(
        self,
        definition: Arc<Definition>,
        mut rows: Rows,
        warnings: Vec<&'static str>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let mut page = CursorPage {
            warnings,
            ..self.take_page(&mut rows)
        };
        if page.rows.len() == self.page_rows() {
            page.next_id = self.open(&definition, rows, slice)?;
        }
        if page.late.is_empty() {
            page.write(slice, reply)
        } else {
            Ok(page.load_and_write(definition))
        }
    }

    /// As in Redis, a cursor ends with the first page that has fewer rows, which may be empty.
    pub fn page_rows(&self) -> usize {
        self.count.clamp(1, PAGE_ROWS_MAX)
    }

    fn take_page(&self, rows: &mut Results) -> CursorPage {
        CursorPage {
            rows: std::iter::from_fn(|| rows.take_row())
                .take(self.page_rows())
                .collect(),
            plan: rows.plan().clone(),
            total: rows.total,
            late: self.late.clone(),
            warnings: Vec::new(),
            next_id: 0,
            usage: None,
            meter: Meter::new(self.budget, self.timeout),
        }
    }
}

fn read(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let id = parse_u64(args.get(3)).ok_or(ErrorReply::CURSOR_ID)?;
    let mut words = Arguments::new(args, 4);
    let count = words
        .accept("COUNT")
        .then(|| words.count())
        .transpose()
        .map_err(|error| match args.opt(5) {
            Some(count) => ErrorReply::search_argument(format_args!(
                "Bad value for COUNT: `{}`",
                ErrorReply::excerpt(count)
            )),
            None => error,
        })?;
    words.end()?;
    let (definition, now_ms) = (open(origin, args, args.get(2))?, origin.shard.steady_ms);
    let mut cursor = definition
        .cursors
        .take(id, now_ms)
        .ok_or_else(|| ErrorReply::cursor_not_found(id))?;
    definition.usage.cursor_reads.fetch_add(1, Relaxed);
    let State { paging, rows } = State::attach(&mut cursor, origin);
    paging.count = count.filter(|count| *count > 0).unwrap_or(paging.count);
    let mut page = paging.take_page(rows);
    page.usage = Some(definition.usage.clone());
    if page.rows.is_empty() {
        page.total = 0;
    }
    if page.rows.len() == paging.page_rows() {
        page.next_id = id;
        definition.cursors.put_back(id, cursor, now_ms);
    }
    Ok(if page.late.is_empty() {
        Phase::resume(|slice, reply| page.write(slice, reply))
    } else {
        page.load_and_write(definition)
    })
}

fn del(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let id = parse_u64(args.get(3)).ok_or(ErrorReply::CURSOR_ID)?;
    let definition = open(origin, args, args.get(2))?;
    let mut cursor = definition
        .cursors
        .take(id, origin.shard.steady_ms)
        .ok_or(ErrorReply::CURSOR_UNKNOWN)?;
    State::attach(&mut cursor, origin);
    reply.ok();
    Ok(Phase::DONE)
}

fn gc(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let definition = open(origin, args, args.get(2))?;
    reply.count(definition.cursors.expire(origin.shard.steady_ms));
    Ok(Phase::DONE)
}

fn help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    reply.help(
        "FT.CURSOR",
        &[
            (
                "READ <index> <cursor-id> [COUNT <count>]",
                &["Return the next rows."],
            ),
            ("DEL <index> <cursor-id>", &["Delete the cursor."]),
            ("GC <index> 0", &["Delete the expired cursors."]),
        ],
    );
    Ok(Step::Done)
}

/// Rows that have left their cursor.
struct CursorPage {
    rows: Vec<Vec<Value>>,
    plan: Arc<Plan>,
    total: usize,
    late: Arc<[(usize, Fetch)]>,
    warnings: Vec<&'static str>,
    /// Zero after the last page.
    next_id: u64,
    /// Where FT.CURSOR READ adds its time.
    usage: Option<Arc<Usage>>,
    meter: Meter,
}

impl CursorPage {
    /// Omits the rows whose documents are gone.
    fn load_and_write(mut self, definition: Arc<Definition>) -> Phase {
        let keys = self
            .rows
            .iter_mut()
            .map(|row| row.pop().unwrap_or_default())
            .collect();
        let task = Loading {
            definition,
            late: self.late.clone(),
            keys,
            next: 0,
            loaded: Vec::new(),
            bytes: 0,
            meter: self.meter.clone(),
        };
        Phase::scatter_locally(
            move || task.clone(),
            move |parts, slice, reply| {
                let mut exists = vec![false; self.rows.len()];
                for (row, column, value) in parts.into_iter().flatten() {
                    (exists[row], self.rows[row][column]) = (true, value);
                }
                let mut exists = exists.into_iter();
                self.rows.retain(|_| exists.next() == Some(true));
                self.write(slice, reply)
            },
        )
    }

    fn write(self, slice: &Slice, reply: &mut Reply<'_>) -> Outcome {
        if let Some(usage) = &self.usage {
            usage
                .query_us
                .fetch_add(slice.elapsed().as_micros() as u64, Relaxed);
        }
        let mut rows = self.rows.into_iter().map(move |row| self.plan.present(row));
        let page = Page {
            total: self.total,
            count: rows.len(),
            next: Box::new(move || rows.next()),
        };
        let end: Then<()> = Box::new(move |(), _, reply| {
            reply.integer(self.next_id as i64);
            Ok(Phase::DONE)
        });
        reply.array(2);
        page.write(self.warnings, end, slice, reply)
    }
}

/// Loads the fields of a page's documents on one shard.
#[derive(Clone)]
struct Loading {
    definition: Arc<Definition>,
    late: Arc<[(usize, Fetch)]>,
    keys: Arc<[Value]>,
    next: usize,
    loaded: Vec<(usize, usize, Value)>,
    bytes: usize,
    meter: Meter,
}

impl Task for Loading {
    /// Row, column and value.
    type Output = Vec<(usize, usize, Value)>;

    fn run(
        &mut self,
        shard: &mut Shard,
        slice: &Slice,
    ) -> Result<Option<Self::Output>, ErrorReply> {
        require_whole_slots(shard, self.definition.slot, &Caller::default())
            .map_err(|_| ErrorReply::CURSOR_SLOTS_MOVED)?;
        let (_, documents) = shard.local_index(&self.definition)?;
        while let Some(Value::Text(key)) = self.keys.get(self.next) {
            let row = self.next;
            self.next += 1;
            if Key::new(key).shard(shard.keyspace.shards()) == shard.index
                && !documents.is_hidden(key)
                && let Some(document) = documents.get(key)
            {
                self.meter.begin_step(slice);
                for (column, fetch) in self.late.iter() {
                    self.meter.check_time(slice)?;
                    let value = fetch.read(&document)?;
                    self.bytes += value.bytes();
                    self.meter.hold(self.bytes)?;
                    self.loaded.push((row, *column, value));
                }
                if slice.is_over() {
                    return Ok(None);
                }
            }
        }
        Ok(Some(std::mem::take(&mut self.loaded)))
    }
}
