//! One index in `ft_index0`, up to its aliases.
//!
//! ```text
//!   index = name(z) flags count field* type(z) prefixes filter? language_field? score_field? payload_field?
//!           score(double) language [index_all] [stop_words] [synonyms] timeout
//! ```

use super::{bits, field, read_text, read_texts, write_text, write_texts};
use crate::schema::{Field, FieldKind, IndexOptions, KeyType, Language, Schema};
use slotwise_foundation::codec::module::{ModuleInput, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

const POSITIONS: u64 = 0x1;
const FIELD_FLAGS: u64 = 0x2;
const STOP_WORDS: u64 = 0x8;
const FREQUENCIES: u64 = 0x10;
const BYTE_OFFSETS: u64 = 0x40;
const WIDE: u64 = 0x80;
const SYNONYMS: u64 = 0x100;
const TEMPORARY: u64 = 0x200;
const SKIP_INITIAL_SCAN: u64 = 0x1000;

/// An index with more TEXT fields is wide.
const NARROW_FIELDS_MAX: usize = 32;
/// The timeout of an index that is not temporary: minus one second.
const NO_TIMEOUT: u64 = -1000_i64 as u64;
const INDEX_ALL_SINCE: u16 = 24;

pub(super) fn oldest_version(schema: &Schema) -> u16 {
    let version = INDEX_ALL_SINCE - u16::from(!schema.options.index_all);
    schema
        .fields
        .iter()
        .filter_map(field::required_version)
        .fold(version, u16::max)
}

fn flags(schema: &Schema) -> u64 {
    let (options, texts) = (
        schema.options,
        schema.fields.iter().filter(|it| it.is_text()).count(),
    );
    let any = |test: fn(&Field) -> bool| schema.fields.iter().any(test);
    bits(&[
        (POSITIONS, !options.no_offsets),
        (FIELD_FLAGS, !options.no_fields),
        (STOP_WORDS, schema.stop_words.is_some()),
        (FREQUENCIES, !options.no_frequencies),
        (BYTE_OFFSETS, !options.no_highlight),
        (WIDE, options.max_text_fields || texts > NARROW_FIELDS_MAX),
        (SYNONYMS, !schema.synonyms.is_empty()),
        (TEMPORARY, options.temporary_ms.is_some()),
        (SKIP_INITIAL_SCAN, options.skip_initial_scan),
        // Only Redis reads these summaries of the fields.
        (
            0x400,
            any(|it| matches!(it.kind, FieldKind::Text { phonetic: true, .. })),
        ),
        (0x4000, any(|it| it.name != it.path)),
        (0x8000, any(|it| matches!(it.kind, FieldKind::Vector(_)))),
        (0x10000, any(|it| it.options.suffix_trie)),
        (0x20000, any(|it| it.options.undefined_order)),
        (0x40000, any(|it| matches!(it.kind, FieldKind::GeoShape(_)))),
        (0x80000, any(|it| !it.options.index_empty)),
    ])
}

pub(super) fn write(out: &mut ModuleWriter<'_>, schema: &Schema, version: u16) {
    write_text(out, &schema.name);
    out.unsigned(flags(schema));
    out.unsigned(schema.fields.len() as u64);
    for (position, field) in schema.fields.iter().enumerate() {
        field::write(out, field, &schema.fields[..position], version);
    }
    write_text(
        out,
        if schema.key_type == KeyType::Json {
            b"JSON"
        } else {
            b"HASH"
        },
    );
    write_texts(out, &schema.prefixes);
    for text in [
        &schema.filter,
        &schema.language_field,
        &schema.score_field,
        &schema.payload_field,
    ] {
        write_texts(out, text.as_slice());
    }
    out.double(schema.score);
    out.unsigned(schema.language.number());
    if version >= INDEX_ALL_SINCE {
        out.unsigned(schema.options.index_all.into());
    }
    if let Some(words) = &schema.stop_words {
        out.unsigned(words.len() as u64);
        words.iter().for_each(|word| out.string(word));
    }
    if !schema.synonyms.is_empty() {
        out.unsigned(schema.synonyms.len() as u64);
        for (term, groups) in schema.synonyms.iter() {
            write_text(out, term);
            write_texts(out, groups);
        }
    }
    out.unsigned(schema.options.temporary_ms.unwrap_or(NO_TIMEOUT));
}

pub(super) fn read(input: &mut ModuleInput<'_, '_>, version: u16) -> Result<Schema, Halt> {
    let mut schema = Schema::new(&read_text(input)?);
    let flags = input.unsigned()?;
    let has = |bit: u64| flags & bit != 0;
    for _ in 0..input.unsigned()? {
        schema.fields.push(field::read(input, version)?);
    }
    schema.key_type = match &read_text(input)?[..] {
        b"HASH" => KeyType::Hash,
        b"JSON" => KeyType::Json,
        _ => return Err(input.invalid("unknown key type")),
    };
    schema.prefixes = read_texts(input)?;
    for text in [
        &mut schema.filter,
        &mut schema.language_field,
        &mut schema.score_field,
        &mut schema.payload_field,
    ] {
        *text = read_texts(input)?.pop();
    }
    schema.score = input.double()?;
    schema.language = Language::from_number(input.unsigned()?)
        .ok_or_else(|| input.invalid("unknown language"))?;
    let index_all = version >= INDEX_ALL_SINCE && input.unsigned()? != 0;
    if has(STOP_WORDS) {
        let words = (0..input.unsigned()?).map(|_| Ok(input.string()?.into_owned()));
        schema.stop_words = Some(words.collect::<Result<_, Halt>>()?);
    }
    if has(SYNONYMS) {
        for _ in 0..input.unsigned()? {
            schema
                .synonyms
                .insert(read_text(input)?, read_texts(input)?);
        }
    }
    schema.options = IndexOptions {
        no_offsets: !has(POSITIONS),
        no_highlight: !has(BYTE_OFFSETS),
        no_fields: !has(FIELD_FLAGS),
        no_frequencies: !has(FREQUENCIES),
        max_text_fields: has(WIDE),
        skip_initial_scan: has(SKIP_INITIAL_SCAN),
        index_all,
        temporary_ms: has(TEMPORARY).then_some(input.unsigned()?),
    };
    Ok(schema)
}
