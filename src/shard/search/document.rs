//! A hash or a JSON value as a document. Reading one changes no access clock and deletes nothing.

use std::borrow::Cow;
use std::sync::Arc;

use super::DB;
use super::local::SlotTotals;
use crate::access::is_due;
use slotwise_foundation::base::number::{format_f64, format_i64, parse_f64};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::hash::Hash;
use slotwise_foundation::structures::listpack::{Item, TextBuffer};
use slotwise_foundation::structures::times::NEVER;
use slotwise_json::{self as json, Budget, Content, Json, Matches, Number};
use slotwise_search::catalog::Definition;
use slotwise_search::schema::{FieldKind, KeyType, Language};
use slotwise_search::selector::Selector;
use slotwise_search::value::Value;
use slotwise_search::{self as search, ARRAY_AS_SHAPE, FieldValue, Source};
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::{Downcast, KeyEntry, Keyspace};

/// From this dialect on, a path returns the JSON array of all its matches instead of the first.
const ALL_MATCHES_DIALECT: u8 = 3;

/// The keys of a shard as the documents of one index, at one time.
#[derive(Clone, Copy)]
pub struct Documents<'a> {
    pub(super) keyspace: &'a Keyspace,
    pub(super) definition: &'a Definition,
    pub(super) now: i64,
    pub(super) slot_totals: Option<&'a SlotTotals>,
}

impl<'a> Documents<'a> {
    /// The number of indexed documents in hidden slots, and the total length of their text.
    pub fn hidden_totals(&self) -> (u64, u64) {
        self.keyspace
            .hidden_slots(DB)
            .filter_map(|slot| self.slot_totals?.get(&slot))
            .fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1))
    }

    /// Whether a key of this shard is outside the hidden slots.
    pub fn shows(&self, key: &[u8]) -> bool {
        !(self.hides_keys() && self.is_hidden(key))
    }

    /// The document at a key of this shard.
    pub fn get(&self, key: &[u8]) -> Option<Document<'a>> {
        let entry = self.keyspace.find(DB, &Key::new(key))?.loaded();
        Document::of(
            entry
                .map_err(|error| self.keyspace.read_error.set(Some(error)))
                .ok()?,
            self.definition,
            self.now,
        )
    }
}

impl Source for Documents<'_> {
    fn with_document(&self, key: &[u8], visit: &mut dyn FnMut(&dyn search::Document)) {
        if let Some(document) = self.get(key) {
            visit(&document);
        }
    }

    fn hides_keys(&self) -> bool {
        self.keyspace.has_hidden_keys(DB)
    }

    fn is_hidden(&self, key: &[u8]) -> bool {
        self.keyspace
            .is_hidden(self.keyspace.table_index(Key::new(key).slot))
    }
}

#[derive(Clone, Copy)]
enum Body<'a> {
    Hash(&'a Hash),
    Json(Json<'a>),
}

/// See the module documentation.
#[derive(Clone, Copy)]
pub struct Document<'a> {
    body: Body<'a>,
    entry: &'a KeyEntry,
    definition: &'a Definition,
    now: i64,
}

impl<'a> Document<'a> {
    /// `None` if the key has expired, or has another type than the index.
    pub(super) fn of(entry: &'a KeyEntry, definition: &'a Definition, now: i64) -> Option<Self> {
        let value = entry.boxed().filter(|_| !is_due(entry, now))?;
        let body = match definition.schema.key_type {
            KeyType::Hash => {
                Body::Hash(Hash::of(value).filter(|hash| hash.living_len_up_to(now, 1) > 0)?)
            }
            KeyType::Json => Body::Json(json::Document::of(value)?.root()),
        };
        Some(Document {
            body,
            entry,
            definition,
            now,
        })
    }

    /// The name of its key.
    pub fn key(&self) -> &'a [u8] {
        self.entry.key()
    }

    /// Whether it passes the FILTER of its index.
    pub(super) fn is_accepted(&self) -> bool {
        self.definition
            .filter
            .as_ref()
            .is_none_or(|(filter, fields)| {
                let value = |field: &Selector| match &*field.path {
                    b"__key" => Value::text(self.key()),
                    _ => self.load(field, 1).unwrap_or_default(),
                };
                filter.accepts(&fields.iter().map(value).collect::<Vec<_>>())
            })
    }

    /// The next time at which the key or a field that matters to the index expires.
    pub(super) fn deadline(&self) -> i64 {
        let of_key = self.entry.expire_at().unwrap_or(NEVER);
        match self.body {
            Body::Hash(hash) if hash.has_times() => {
                let times = self
                    .definition
                    .selectors()
                    .filter_map(|it| hash.time(&it.path).flatten());
                times
                    .chain([hash.earliest()])
                    .filter(|time| *time > self.now)
                    .fold(of_key, i64::min)
            }
            _ => of_key,
        }
    }

    /// The JSON values that a selector matches. It has none in a hash. Fails if the path is too costly.
    pub fn matches(&self, selector: &Selector) -> Result<Matches<'a>, ErrorReply> {
        let (Body::Json(root), Some(path)) = (self.body, &selector.json_path) else {
            return Ok(Matches::new());
        };
        let mut budget = Budget::of(root);
        let matches = path.select(root, &mut budget)?;
        budget.charge_reading(matches.iter())?;
        Ok(matches)
    }

    /// A value as RETURN gives it.
    pub fn text(
        &self,
        selector: &Selector,
        dialect: u8,
    ) -> Result<Option<Cow<'a, [u8]>>, ErrorReply> {
        Ok(match self.body {
            Body::Hash(hash) => hash.get(&selector.path, self.now).map(item_text),
            Body::Json(_) => {
                let matches = self.matches(selector)?;
                matches_text(
                    &matches,
                    if is_sort_value(selector, &matches) {
                        1
                    } else {
                        dialect
                    },
                )
            }
        })
    }

    /// A value for an expression.
    pub fn load(&self, selector: &Selector, dialect: u8) -> Result<Value, ErrorReply> {
        let of_text = |text: Option<Cow<'_, [u8]>>| {
            let Some(text) = text else {
                return Value::Null;
            };
            let number = selector.is_numeric.then(|| parse_f64(&text)).flatten();
            number.map_or_else(|| Value::text(&text), Value::Number)
        };
        let of_json = |value: Json<'_>| match value.content() {
            Content::Number(number) => Value::Number(number.to_f64()),
            _ => of_text(matches_text(&[value], 1)),
        };
        if let Body::Hash(_) = self.body {
            return Ok(of_text(self.text(selector, dialect)?));
        }
        let matches = self.matches(selector)?;
        let Some(&first) = matches.first() else {
            return Ok(Value::Null);
        };
        if dialect < ALL_MATCHES_DIALECT || is_sort_value(selector, &matches) {
            return Ok(of_json(first));
        }
        let operand = match first.is_array() {
            true => first
                .children()
                .next()
                .map_or(Value::Null, |(_, element)| of_json(element)),
            false => of_json(first),
        };
        Ok(Value::Matches(Arc::new((operand, array_text(&matches)))))
    }

    /// Visits the names and values of a hash except its score, language and payload, or the whole JSON text under the name `$`.
    pub fn load_all(&self, dialect: u8, each: &mut dyn FnMut(&[u8], &[u8])) {
        let hash = match self.body {
            Body::Hash(hash) => hash,
            Body::Json(root) if dialect < ALL_MATCHES_DIALECT => return each(b"$", &root.text()),
            Body::Json(root) => return each(b"$", &array_text(&[root])),
        };
        let Definition {
            score,
            language,
            payload,
            ..
        } = self.definition;
        let (mut name_digits, mut value_digits) = (TextBuffer::new(), TextBuffer::new());
        for (name, value) in hash.living(self.now) {
            let name = name.text(&mut name_digits);
            if ![score, language, payload]
                .into_iter()
                .flatten()
                .any(|it| *it.path == *name)
            {
                each(name, value.text(&mut value_digits));
            }
        }
    }
}

/// Redis returns the single string or number of a SORTABLE field without an array in every dialect.
fn is_sort_value(selector: &Selector, matches: &[Json<'_>]) -> bool {
    selector.is_sortable && matches!(matches, [only] if only.is_string() || only.is_number())
}

fn item_text(item: Item<'_>) -> Cow<'_, [u8]> {
    match item {
        Item::Bytes(bytes) => Cow::Borrowed(bytes),
        Item::Int(number) => Cow::Owned(format_i64(number).to_vec()),
    }
}

fn matches_text<'a>(matches: &[Json<'a>], dialect: u8) -> Option<Cow<'a, [u8]>> {
    let first = *matches.first()?;
    Some(match first.content() {
        _ if dialect >= ALL_MATCHES_DIALECT => Cow::Owned(array_text(matches)),
        Content::Null => return None,
        Content::Bool(value) => Cow::Borrowed(if value { b"1" } else { b"0" }),
        Content::String(text) => text.decode(),
        Content::Number(Number::Float(number)) => Cow::Owned(format_f64(number).to_vec()),
        Content::Number(_) | Content::Array | Content::Object => first.text(),
    })
}

/// The JSON array of one or more values.
fn array_text(values: &[Json<'_>]) -> Vec<u8> {
    let mut text = Vec::new();
    for value in values {
        text.push(if text.is_empty() { b'[' } else { b',' });
        value.write(&mut text);
    }
    text.push(b']');
    text
}

impl search::Document for Document<'_> {
    fn read(&self, field: usize, visit: &mut dyn FnMut(FieldValue<'_>)) {
        let selector = &self.definition.fields[field];
        if let Body::Hash(hash) = self.body {
            if let Some(item) = hash.get(&selector.path, self.now) {
                visit(FieldValue::Raw(item.text(&mut TextBuffer::new())));
            }
            return;
        }
        let Ok(matches) = self.matches(selector) else {
            return visit(FieldValue::Unsupported(
                "The JSONPath is too costly for this document",
            ));
        };
        for value in matches {
            match &self.definition.schema.fields[field].kind {
                _ if !value.is_array() => visit_scalar(value, visit),
                FieldKind::Vector(vector) => visit_vector(value, vector.dimensions, visit),
                kind => value
                    .children()
                    .for_each(|(_, element)| visit_element(element, kind, visit)),
            }
        }
    }

    fn score(&self) -> Option<f64> {
        parse_f64(&self.text(self.definition.score.as_ref()?, 1).ok()??)
    }

    fn language(&self) -> Option<Language> {
        Language::parse(&self.text(self.definition.language.as_ref()?, 1).ok()??)
    }

    fn payload(&self) -> Option<Vec<u8>> {
        self.text(self.definition.payload.as_ref()?, 1)
            .ok()?
            .map(Cow::into_owned)
    }
}

fn visit_element(element: Json<'_>, kind: &FieldKind, visit: &mut dyn FnMut(FieldValue<'_>)) {
    use FieldValue::{Null, Number, String, Unsupported};
    visit_scalar(element, &mut |value| {
        visit(match (kind, value) {
            (_, Null) | (FieldKind::Numeric, Number(_)) | (FieldKind::GeoShape(_), String(_)) => {
                value
            }
            (FieldKind::Numeric, _) => {
                Unsupported("NUMERIC fields can only contain numeric or nulls")
            }
            (FieldKind::GeoShape(_), _) => Unsupported(ARRAY_AS_SHAPE),
            _ => value,
        })
    });
}

fn visit_scalar(value: Json<'_>, visit: &mut dyn FnMut(FieldValue<'_>)) {
    match value.content() {
        Content::Null => visit(FieldValue::Null),
        Content::Bool(value) => visit(FieldValue::Bool(value)),
        Content::Number(number) => visit(FieldValue::Number(number.to_f64())),
        Content::String(text) => visit(FieldValue::String(&text.decode())),
        Content::Array => visit(FieldValue::Unsupported(
            "Invalid JSON type: Nested arrays cannot be indexed",
        )),
        Content::Object => visit(FieldValue::Unsupported(
            "Invalid JSON type: Object type can represent only GEOMETRY field",
        )),
    }
}

fn visit_vector(array: Json<'_>, dimensions: usize, visit: &mut dyn FnMut(FieldValue<'_>)) {
    let mut numbers = Vec::with_capacity(dimensions);
    for (_, element) in array.children() {
        match element.content() {
            Content::Number(number) => numbers.push(number.to_f64()),
            _ => {
                return visit(FieldValue::Unsupported(
                    "VECTOR fields can only contain numbers",
                ));
            }
        }
    }
    visit(FieldValue::Vector(&numbers));
}
