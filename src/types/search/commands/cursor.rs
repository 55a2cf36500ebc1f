//! WITHCURSOR and FT.CURSOR.
//!
//! A cursor holds the final rows of an aggregation. It lacks the fields that no step used: those are loaded for each page
//! (`late_loading.rs`). An unsorted cursor gets its rows only when it is first read (`remainder.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::late_loading::{LateColumns, Loading};
use super::matching::open;
use super::meter::Meter;
use super::pipeline::{Aggregated, Rows, Then};
use super::remainder::Remainder;
use super::rows::Page;
use super::{INDEX, command, docs};
use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::query::{CursorAccount, Origin, Outcome, Phase, Slice};
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::base::background_drop::BackgroundDrop;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::number::parse_u64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::aggregate::{Plan, Results};
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::{Definition, Usage};
use slotwise_search::cursors::Cursor;
use slotwise_search::error_texts;
use slotwise_search::value::Value;
use slotwise_shard::Shard;

/// A page leaves its cursor without yielding.
const PAGE_ROWS_MAX: usize = 10_000;
/// The estimated size of a cursor without rows.
const REMAINDER_BYTES: usize = 4096;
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
    /// The columns that are loaded for each page, if there are any.
    pub late: Option<Arc<LateColumns>>,
    account: Arc<CursorAccount>,
}

/// The rows that a cursor has not returned yet.
enum Rest {
    Built(Box<Results>),
    Unbuilt(Arc<Remainder>),
}

impl Rest {
    fn bytes(&self) -> usize {
        match self {
            Rest::Built(rows) => rows.bytes(),
            Rest::Unbuilt(_) => REMAINDER_BYTES,
        }
    }
}

struct State {
    /// Comes first, so that the rows are freed before their account ends.
    rest: Rest,
    paging: Paging,
}

impl State {
    fn of(cursor: &mut Cursor) -> &mut State {
        let state = cursor.state.downcast_mut::<BackgroundDrop<State>>();
        state.expect("only this file opens cursors")
    }

    /// Lets the query that has taken the cursor share its account.
    fn attach_to(&self, origin: &mut Origin<'_>) {
        origin.cursor = Some(self.paging.account.clone());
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
                    late: None,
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

    /// Opens a cursor, and returns its ID.
    pub fn open(
        self,
        definition: &Definition,
        rows: Rows,
        slice: &Slice,
    ) -> Result<u64, ErrorReply> {
        self.open_with(definition, Rest::Built(Box::new(rows.into_inner())), slice)
    }

    fn open_with(
        self,
        definition: &Definition,
        rest: Rest,
        slice: &Slice,
    ) -> Result<u64, ErrorReply> {
        let max_idle_ms = self.max_idle_ms;
        let now_ms = self.now_ms(slice);
        let state = self.into_state(rest);
        definition.cursors.insert(state, max_idle_ms, now_ms)
    }

    fn now_ms(&self, slice: &Slice) -> i64 {
        self.begun_ms + slice.elapsed().as_millis() as i64
    }

    /// From here on, the query counts as one that has opened a cursor.
    fn into_state(self, rest: Rest) -> Box<BackgroundDrop<State>> {
        let bytes = rest.bytes().max(1);
        self.account.opened_bytes.fetch_add(bytes, Relaxed);
        let state = State { rest, paging: self };
        Box::new(BackgroundDrop::new(state, |state| state.rest.bytes()))
    }

    /// Takes the first page. If it is full, opens a cursor for the remainder.
    pub fn defer_rows(
        self,
        definition: &Definition,
        mut first_rows: Rows,
        remainder: Remainder,
        slice: &Slice,
    ) -> Result<CursorPage, ErrorReply> {
        let mut page = self.take_page(&mut first_rows);
        if page.rows.len() == self.page_rows() {
            let rest = Rest::Unbuilt(Arc::new(remainder));
            page.next_id = self.open_with(definition, rest, slice)?;
        }
        Ok(page)
    }

    pub fn reply_first_page(
        self,
        definition: Arc<Definition>,
        mut rows: Rows,
        warnings: Vec<&'static str>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let mut page = self.take_page(&mut rows);
        if page.rows.len() == self.page_rows() {
            page.next_id = self.open(&definition, rows, slice)?;
        }
        page.reply(definition, warnings, slice, reply)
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
    let id = parse_u64(args.get(3)).ok_or(error_texts::CURSOR_ID)?;
    let mut words = Arguments::new(args, 4);
    let count = words
        .accept("COUNT")
        .then(|| words.count())
        .transpose()
        .map_err(|error| match args.opt(5) {
            Some(count) => error_texts::search_argument(format_args!(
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
        .ok_or_else(|| error_texts::cursor_not_found(id))?;
    definition.usage.cursor_reads.fetch_add(1, Relaxed);
    let state = State::of(&mut cursor);
    let paging = &mut state.paging;
    paging.count = count.filter(|count| *count > 0).unwrap_or(paging.count);
    if let Rest::Unbuilt(remainder) = &state.rest {
        let remainder = remainder.clone();
        let paging = paging.clone();
        // A large query may have to begin again, and must then find the cursor as it was.
        definition.cursors.set_aside(id, cursor, now_ms);
        let then = read_built_rows(origin, definition.clone(), id, paging);
        return Ok(remainder.build(&definition, args.caller.resp3, then));
    }
    state.attach_to(origin);
    let mut page = next_page(&definition, id, cursor, now_ms);
    Ok(match page.late.take() {
        None => Phase::resume(|slice, reply| page.write(slice, reply)),
        Some(late) => page.load_and_write(definition, late),
    })
}

/// The continuation that gives a cursor its remaining rows, and replies with the first of them.
fn read_built_rows(
    origin: &mut Origin<'_>,
    definition: Arc<Definition>,
    id: u64,
    mut paging: Paging,
) -> Then<Aggregated> {
    // For the engine, this query opens a new cursor.
    paging.account = Arc::default();
    paging.begun_ms = origin.shard.steady_ms;
    paging.attach_to(origin);
    Box::new(move |Aggregated { rows, warnings, .. }, slice, reply| {
        let now_ms = paging.now_ms(slice);
        let cursor = definition.cursors.take(id, now_ms);
        let mut cursor = cursor.ok_or_else(|| error_texts::cursor_not_found(id))?;
        // Another connection may have read the cursor meanwhile, and has then given it its rows.
        if matches!(State::of(&mut cursor).rest, Rest::Unbuilt(_)) {
            cursor.state = paging.into_state(Rest::Built(Box::new(rows.into_inner())));
        }
        next_page(&definition, id, cursor, now_ms).reply(definition, warnings, slice, reply)
    })
}

/// Takes a page from a cursor that has its rows, and puts the cursor back unless that page is the last.
fn next_page(definition: &Definition, id: u64, mut cursor: Cursor, now_ms: i64) -> CursorPage {
    let State { paging, rest } = State::of(&mut cursor);
    let Rest::Built(rows) = rest else {
        unreachable!("the caller has built the rows");
    };
    let mut page = paging.take_page(rows);
    page.usage = Some(definition.usage.clone());
    if page.rows.is_empty() {
        page.total = 0;
    }
    if page.rows.len() == paging.page_rows() {
        page.next_id = id;
        definition.cursors.put_back(id, cursor, now_ms);
    }
    page
}

fn del(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let id = parse_u64(args.get(3)).ok_or(error_texts::CURSOR_ID)?;
    let definition = open(origin, args, args.get(2))?;
    let mut cursor = definition
        .cursors
        .take(id, origin.shard.steady_ms)
        .ok_or(error_texts::CURSOR_UNKNOWN)?;
    State::of(&mut cursor).attach_to(origin);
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
pub(super) struct CursorPage {
    rows: Vec<Vec<Value>>,
    plan: Arc<Plan>,
    total: usize,
    late: Option<Arc<LateColumns>>,
    warnings: Vec<&'static str>,
    /// Zero after the last page.
    next_id: u64,
    /// Where FT.CURSOR READ adds its time.
    usage: Option<Arc<Usage>>,
    meter: Meter,
}

impl CursorPage {
    /// Loads the fields that its rows lack, and writes it.
    pub fn reply(
        mut self,
        definition: Arc<Definition>,
        warnings: Vec<&'static str>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        self.warnings = warnings;
        match self.late.take() {
            None => self.write(slice, reply),
            Some(late) => Ok(self.load_and_write(definition, late)),
        }
    }

    /// Omits the rows whose documents are gone or no longer match.
    fn load_and_write(mut self, definition: Arc<Definition>, late: Arc<LateColumns>) -> Phase {
        let rows = self.rows.iter_mut();
        let provenances = rows.map(|row| row.pop().unwrap_or_default()).collect();
        let loading = Loading::new(
            definition,
            self.next_id,
            late,
            provenances,
            self.meter.clone(),
        );
        let make = move || loading.clone();
        Phase::scatter_locally(make, move |parts, slice, reply| {
            let mut is_loaded = vec![false; self.rows.len()];
            for cell in parts.into_iter().flatten() {
                is_loaded[cell.row] = true;
                self.rows[cell.row][cell.column] = cell.value;
            }
            let mut is_loaded = is_loaded.into_iter();
            self.rows.retain(|_| is_loaded.next() == Some(true));
            self.write(slice, reply)
        })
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
