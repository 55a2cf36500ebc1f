//! The reply of FT.SEARCH: the fields of each hit, which its shard encodes, and the frame around them.

use std::sync::Arc;

use smallvec::SmallVec;

use super::find_options::FindOptions;
use super::ranking::{CheckLimits, Content};
use slotwise_dispatch::query::{Phase, Slice};
use slotwise_foundation::base::number::{format_f64, parse_f64};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_json::{self as json, Json, Number};
use slotwise_search::aggregate::KEY;
use slotwise_search::schema::Schema;
use slotwise_search::value::Value;
use slotwise_search::{
    Document as _, Explanation, Hit, Hits, Index, Query, SortValue, error_texts,
};
use slotwise_shard::search::{Document, Documents, Selector};

/// What a shard has loaded for a hit.
#[derive(Default)]
pub(super) struct Row {
    /// Names and values in the client's protocol.
    fields: Vec<u8>,
    count: usize,
    payload: Option<Vec<u8>>,
}

wire_struct!(Row { fields, count, payload } if |it| it.count <= it.fields.len());

/// Where a returned field comes from.
enum Column {
    Key,
    /// A position in `Hit::distances`.
    Distance(usize),
    /// A value of the document, with its position in the schema if it has one.
    Stored(Selector, Option<usize>),
}

/// How hits are presented.
pub(super) struct Layout {
    options: FindOptions,
    schema: Arc<Schema>,
    query: Arc<Query>,
    /// The fields by their names in the reply. Without RETURN, the rest of the document follows them.
    columns: Vec<(Vec<u8>, Column)>,
    dialect: u8,
    is_resp3: bool,
}

impl Content for Layout {
    type Row = Row;

    fn load(
        &self,
        hit: &Hit,
        _: &Index,
        documents: Documents<'_>,
        check: &mut CheckLimits<'_>,
    ) -> Result<Row, ErrorReply> {
        self.encode(hit, documents, check)
    }

    fn bytes(row: &Row) -> usize {
        row.fields.len() + row.payload.as_ref().map_or(0, Vec::len)
    }

    fn is_costly(&self) -> bool {
        self.reads_documents()
    }
}

impl Layout {
    pub fn new(
        options: FindOptions,
        schema: Arc<Schema>,
        query: Arc<Query>,
        (dialect, is_resp3): (u8, bool),
    ) -> Result<Layout, ErrorReply> {
        let highlighted = options.highlight.iter().flat_map(|it| &it.fields);
        let mut marked = highlighted.chain(options.summary.iter().flat_map(|it| &it.fields));
        if let Some(name) = marked.find(|name| schema.field(name).is_none()) {
            return Err(error_texts::no_such_property(name));
        }
        let (distances, sorted) = (
            query.distance_names(),
            options.sort_by.as_ref().map(|(name, _)| name),
        );
        let column =
            |path: &[u8], name: &[u8]| match distances.iter().position(|known| known == path) {
                Some(position) => (name.to_vec(), Column::Distance(position)),
                None if path == KEY && schema.field(path).is_none() => (name.to_vec(), Column::Key),
                None => (
                    name.to_vec(),
                    Column::Stored(Selector::new(&schema, path), schema.field(path)),
                ),
            };
        let mut columns: Vec<_> = match &options.returned {
            Some(returned) => returned
                .iter()
                .map(|(path, name)| column(path, name))
                .collect(),
            None => {
                let names = distances
                    .iter()
                    .chain(sorted.filter(|name| !distances.contains(name)));
                names
                    .map(|name| column(name, name))
                    .chain(options.expands.then(|| column(b"$", b"$")))
                    .collect()
            }
        };
        // As in Redis, distances and the sort field come first.
        columns.sort_by_key(|(name, column)| {
            (!matches!(column, Column::Distance(_)), Some(name) != sorted)
        });
        Ok(Layout {
            options,
            schema,
            query,
            columns,
            dialect,
            is_resp3,
        })
    }

    fn reads_documents(&self) -> bool {
        !self.options.no_content || self.options.with_payloads
    }

    /// Reads and encodes the fields of a hit.
    fn encode(
        &self,
        hit: &Hit,
        documents: Documents<'_>,
        check: &mut CheckLimits<'_>,
    ) -> Result<Row, ErrorReply> {
        let (mut row, options) = (Row::default(), &self.options);
        let is_needed = self.reads_documents();
        let Some(document) = is_needed.then(|| documents.get(&hit.key)).flatten() else {
            return Ok(row);
        };
        row.payload = options.with_payloads.then(|| document.payload()).flatten();
        if options.no_content {
            return Ok(row);
        }
        row.fields.reserve(256);
        let reply = &mut Reply::new(&mut row.fields, self.is_resp3);
        let mut written = SmallVec::<&[u8], 8>::new();
        for (name, column) in &self.columns {
            check(reply.buffer().len())?;
            if self.write_column(name, column, hit, &document, reply)? {
                written.push(name);
            }
        }
        row.count = written.len();
        let mut outcome = Ok(());
        if options.returned.is_none() && !options.expands {
            let has_markup = options.highlight.is_some() || options.summary.is_some();
            document.load_all(self.dialect, &mut |name, value| {
                if outcome.is_err() || written.iter().any(|known| **known == *name) {
                    return;
                }
                let mut field = None;
                if has_markup {
                    outcome = check(reply.buffer().len());
                    field = self
                        .schema
                        .fields
                        .iter()
                        .position(|it| it.is_text() && it.path == name);
                }
                self.write_text(name, value, field, reply);
                row.count += 1;
            });
        }
        outcome.map(|()| row)
    }

    /// False if the hit has no such value.
    fn write_column(
        &self,
        name: &[u8],
        column: &Column,
        hit: &Hit,
        document: &Document<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<bool, ErrorReply> {
        match column {
            Column::Key => self.write_text(name, &hit.key, None, reply),
            Column::Distance(position) => {
                let distance = hit
                    .distances
                    .get(*position)
                    .copied()
                    .flatten()
                    .map_or(Value::Null, Value::Number);
                let Some(text) = distance.to_text() else {
                    return Ok(false);
                };
                self.write_text(name, &text, None, reply);
            }
            Column::Stored(selector, _) if self.options.expands => {
                let matches = document.matches(selector)?;
                if matches.is_empty() {
                    return Ok(false);
                }
                reply.bulk(name);
                reply.array(matches.len());
                matches
                    .into_iter()
                    .for_each(|value| write_json(value, reply));
            }
            Column::Stored(selector, field) => {
                let Some(text) = document.text(selector, self.dialect)? else {
                    return Ok(false);
                };
                // RETURN gives a NUMERIC field as a number, unless that could lose digits.
                let is_number = selector.is_numeric
                    && self.options.returned.is_some()
                    && text.len() <= f64::DIGITS as usize;
                match is_number.then(|| parse_f64(&text)).flatten() {
                    Some(number) => {
                        self.write_text(name, format_f64(number).as_bytes(), None, reply)
                    }
                    None => self.write_text(name, &text, *field, reply),
                }
            }
        }
        Ok(true)
    }

    fn write_text(&self, name: &[u8], value: &[u8], field: Option<usize>, reply: &mut Reply<'_>) {
        reply.bulk(name);
        let Some(field) = field.filter(|field| self.schema.fields[*field].is_text()) else {
            return reply.bulk(value);
        };
        let attribute = &self.schema.fields[field].name;
        let tags = self
            .options
            .highlight
            .as_ref()
            .and_then(|it| it.of(attribute));
        match (
            tags.map(|[open, close]| (&open[..], &close[..])),
            self.options
                .summary
                .as_ref()
                .and_then(|it| it.of(attribute)),
        ) {
            (None, None) => reply.bulk(value),
            (tags, summary) => reply.bulk(&self.query.highlight(field, value, tags, summary)),
        }
    }

    /// The number of things that the reply says about each hit.
    fn width(&self) -> usize {
        let options = &self.options;
        let parts = [
            true,
            options.with_scores,
            options.with_payloads,
            options.with_sort_keys,
            !options.no_content,
        ];
        parts.into_iter().filter(|is_there| *is_there).count()
    }

    /// Writes the reply for a page of hits, or begins to.
    pub fn write(
        self: Arc<Self>,
        hits: Hits<Row>,
        warnings: Vec<&'static str>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Phase {
        let bytes = hits
            .hits
            .iter()
            .map(|(hit, row)| hit.key.len() + row.fields.len() + 64);
        reply.buffer().reserve(128 + bytes.sum::<usize>());
        if self.is_resp3 {
            reply.map(5);
            reply.simple("attributes");
            reply.array(0);
            reply.simple("total_results");
            reply.integer(hits.total as i64);
            reply.simple("format");
            reply.simple(if self.options.expands {
                "EXPAND"
            } else {
                "STRING"
            });
            reply.simple("results");
            reply.array(hits.hits.len());
        } else {
            reply.array(1 + hits.hits.len() * self.width());
            reply.integer(hits.total as i64);
        }
        self.write_rest(hits.hits.into_iter(), warnings, slice, reply)
    }

    fn write_rest(
        self: Arc<Self>,
        mut hits: std::vec::IntoIter<(Hit, Row)>,
        warnings: Vec<&'static str>,
        slice: &Slice,
        reply: &mut Reply<'_>,
    ) -> Phase {
        /// Fewer hits are not worth yielding for.
        const FEW: usize = 16;
        while let Some((hit, row)) = hits.next() {
            self.write_hit(&hit, &row, reply);
            if hits.len() > FEW && slice.is_over() {
                return Phase::resume(|slice, reply| {
                    Ok(self.write_rest(hits, warnings, slice, reply))
                });
            }
        }
        if self.is_resp3 {
            reply.simple("warning");
            reply.array(warnings.len());
            warnings.iter().for_each(|warning| reply.simple(warning));
        }
        Phase::DONE
    }

    fn write_hit(&self, hit: &Hit, row: &Row, reply: &mut Reply<'_>) {
        let options = &self.options;
        // Begins a part of the hit if it is wanted. Only RESP3 names the parts.
        let begins = |reply: &mut Reply<'_>, name: &str, is_wanted: bool| {
            if is_wanted && self.is_resp3 {
                reply.simple(name);
            }
            is_wanted
        };
        if self.is_resp3 {
            reply.map(self.width() + 1);
            reply.simple("id");
        }
        reply.bulk(&hit.key);
        if begins(reply, "score", options.with_scores) {
            write_score(hit, reply);
        }
        if begins(reply, "payload", options.with_payloads) {
            match &row.payload {
                Some(payload) => reply.bulk(payload),
                None => reply.null(),
            }
        }
        if begins(reply, "sortkey", options.with_sort_keys) {
            match &hit.sort_value {
                SortValue::Missing => reply.null(),
                SortValue::Number(number) => {
                    reply.bulk(&[b"#", format_f64(*number).as_bytes()].concat())
                }
                SortValue::Text(text) => reply.bulk(&[b"$", &text[..]].concat()),
            }
        }
        if begins(reply, "extra_attributes", !options.no_content) {
            reply.map(row.count);
            reply.buffer().extend_from_slice(&row.fields);
        }
        if begins(reply, "values", self.is_resp3) {
            reply.array(0);
        }
    }
}

fn write_score(hit: &Hit, reply: &mut Reply<'_>) {
    let Some(explanation) = &hit.explanation else {
        return reply.double(hit.score);
    };
    reply.array(2);
    reply.double(hit.score);
    write_explanation(explanation, reply);
}

fn write_explanation(explanation: &Explanation, reply: &mut Reply<'_>) {
    if explanation.children.is_empty() {
        return reply.bulk(explanation.text.as_bytes());
    }
    reply.array(2);
    reply.bulk(explanation.text.as_bytes());
    reply.array(explanation.children.len());
    explanation
        .children
        .iter()
        .for_each(|child| write_explanation(child, reply));
}

fn write_json(value: Json<'_>, reply: &mut Reply<'_>) {
    match value.content() {
        json::Content::Null => reply.null(),
        json::Content::Bool(value) => reply.boolean(value),
        json::Content::Number(Number::Int(number)) => reply.integer(number),
        json::Content::Number(number) => reply.double(number.to_f64()),
        json::Content::String(text) => reply.bulk(&text.decode()),
        json::Content::Array => reply.array(value.len()),
        json::Content::Object => reply.map(value.len()),
    }
    for (name, child) in value.children() {
        if value.is_object() {
            reply.bulk(&name.decode());
        }
        write_json(child, reply);
    }
}
