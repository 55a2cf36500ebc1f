//! The catalog of search as the auxiliary data of Redis's module, which precedes the keys of a snapshot.
//!
//! ```text
//!   ft_index0  = count index*                                  `index.rs`, `field.rs`
//!   scdtype00  = count ( name(z) count ( term(z) score(double) )* )*
//! ```
//!
//! `z` is a string with a final NUL. Nothing is written for an empty catalog, so servers without search can read the file.

mod field;
mod index;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::{Catalog, Definition};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::base::wire::{decode, encode};
use slotwise_foundation::codec::code::module_tag;
use slotwise_foundation::codec::module::{
    AuxPhase, ModuleId, ModuleInput, ModuleType, ModuleWriter, read_aux, write_aux,
};
use slotwise_foundation::codec::problem::Halt;
use slotwise_foundation::codec::write::{Dialect, Writer};

const INDEXES: ModuleType = ModuleType::new(Module::Search, "ft_index0", 17..=27);
const DICTIONARIES: ModuleType = ModuleType::new(Module::Search, "scdtype00", 1..=1);

/// The auxiliary field with the versions of the entries, which other servers ignore. Its name ends with the format number.
const STAMPS: &[u8] = b"slotwise-search-stamps-1";

/// The part of the catalog in an auxiliary field, if it has one.
pub fn read_stamps(name: &[u8], value: &[u8]) -> Option<Catalog> {
    let stamps = (name == STAMPS).then(|| decode(value))??;
    Some(Catalog {
        stamps,
        ..Catalog::default()
    })
}

/// Whether auxiliary data with this ID is a part of the catalog.
pub fn is_catalog(id: ModuleId) -> bool {
    INDEXES.reads(id) || DICTIONARIES.reads(id)
}

/// Writes the catalog in the oldest version that holds it. Valkey would refuse the whole file, so it gets none.
pub fn write_catalog(writer: &mut Writer, catalog: &Catalog) {
    if writer.dialect == Dialect::Valkey {
        return;
    }
    if !catalog.stamps.is_empty() {
        writer.aux(STAMPS, &encode(&catalog.stamps));
    }
    if !catalog.dictionaries.is_empty() {
        // Redis reads dictionaries only from a record with this phase, wherever it is in the file.
        write_aux(writer, DICTIONARIES, 1, AuxPhase::AfterKeys, |out| {
            out.unsigned(catalog.dictionaries.len() as u64);
            for (name, terms) in &catalog.dictionaries {
                write_text(out, name);
                out.unsigned(terms.len() as u64);
                for term in terms.iter() {
                    write_text(out, term);
                    out.double(1.0);
                }
            }
        });
    }
    if let Some(version) = catalog
        .indexes
        .values()
        .map(|it| index::oldest_version(&it.schema))
        .max()
    {
        write_aux(writer, INDEXES, version, AuxPhase::BeforeKeys, |out| {
            out.unsigned(catalog.indexes.len() as u64);
            for (name, definition) in &catalog.indexes {
                index::write(out, &definition.schema, version);
                write_texts(out, &catalog.aliases_of(name));
            }
        });
    }
}

/// Reads a part of the catalog from all its fields, including the end tag. Returns the entries that are usable, and what is wrong
/// with the others.
pub fn read_catalog(id: ModuleId, fields: &[u8]) -> (Catalog, Vec<String>) {
    let (mut catalog, mut problems) = (Catalog::default(), Vec::new());
    let outcome = read_aux(fields, |input| {
        for _ in 0..input.unsigned()? {
            match INDEXES.reads(id) {
                true => problems.extend(read_index(input, id.version(), &mut catalog)?.err()),
                false => read_dictionary(input, &mut catalog)?,
            }
        }
        Ok(())
    });
    problems.extend(outcome.err());
    (catalog, problems)
}

/// Reads one index and its aliases as Redis sends them before a slot migration: without a count and an end tag.
pub fn read_single_index(version: u16, fields: &[u8]) -> Result<Catalog, String> {
    if !INDEXES.reads_version(version) {
        return Err(format!("encoding version {version} is not supported"));
    }
    let (mut catalog, fields) = (
        Catalog::default(),
        [fields, &[module_tag::END as u8]].concat(),
    );
    read_aux(&fields, |input| read_index(input, version, &mut catalog))??;
    Ok(catalog)
}

/// The inner error is for a definition that was decoded but is refused. The next one can still be read.
fn read_index(
    input: &mut ModuleInput<'_, '_>,
    version: u16,
    catalog: &mut Catalog,
) -> Result<Result<(), String>, Halt> {
    let (schema, aliases) = (index::read(input, version)?, read_texts(input)?);
    let name = schema.name.clone();
    match Definition::new(schema) {
        Ok(definition) => catalog.insert(Arc::new(definition)),
        Err(error) => {
            let error = String::from_utf8_lossy(error.as_bytes());
            return Ok(Err(format!("index '{}': {error}", name.escape_ascii())));
        }
    }
    for alias in aliases {
        catalog.aliases.insert(alias.into(), name[..].into());
    }
    Ok(Ok(()))
}

fn read_dictionary(input: &mut ModuleInput<'_, '_>, catalog: &mut Catalog) -> Result<(), Halt> {
    let (name, mut terms) = (read_text(input)?, BTreeSet::new());
    for _ in 0..input.unsigned()? {
        terms.insert(read_text(input)?.into());
        input.double()?;
    }
    if !terms.is_empty() {
        catalog.dictionaries.insert(name.into(), Arc::new(terms));
    }
    Ok(())
}

fn write_text(out: &mut ModuleWriter<'_>, text: &[u8]) {
    out.string(&[text, b"\0"].concat());
}

fn read_text(input: &mut ModuleInput<'_, '_>) -> Result<Vec<u8>, Halt> {
    let mut text = input.string()?.into_owned();
    text.pop_if(|last| *last == 0);
    Ok(text)
}

/// A count and that many texts. An optional text is a list of at most one.
fn write_texts(out: &mut ModuleWriter<'_>, texts: &[impl AsRef<[u8]>]) {
    out.unsigned(texts.len() as u64);
    texts.iter().for_each(|text| write_text(out, text.as_ref()));
}

fn read_texts(input: &mut ModuleInput<'_, '_>) -> Result<Vec<Vec<u8>>, Halt> {
    (0..input.unsigned()?).map(|_| read_text(input)).collect()
}

/// The bits whose conditions hold.
fn bits(conditions: &[(u64, bool)]) -> u64 {
    conditions
        .iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(bit, _)| bit)
        .sum()
}
