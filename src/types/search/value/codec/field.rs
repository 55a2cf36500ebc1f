//! One field of an index in `ft_index0`.
//!
//! ```text
//!   field  = name(z) path? type options sort_position ( TEXT: number weight(double) | TAG: flags separator | GEOSHAPE: system
//!            | VECTOR: [bytes] ( FLAT space [capacity block_size] | [TIERED] HNSW [threshold] space [capacity] m ef ef [epsilon] [rerank] ) )
//!   space  = element dimensions metric [multi]
//! ```
//!
//! Parts in brackets depend on the encoding version.
//!
//! An SVS-VAMANA field is written as the HNSW field that serves it, and one from Redis is read with HNSW's default tuning.

use super::{bits, read_text, read_texts, write_text, write_texts};
use crate::schema::{Coordinates, Field, FieldKind, FieldOptions, VectorAlgorithm, VectorField};
use slotwise_foundation::codec::module::{ModuleInput, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;
use slotwise_vector::{Algorithm, ElementType, HnswOptions, Metric};

const TEXT: u64 = 0x1;
const NUMERIC: u64 = 0x2;
const GEO: u64 = 0x4;
const TAG: u64 = 0x8;
const VECTOR: u64 = 0x10;
const GEOSHAPE: u64 = 0x20;

const SORTABLE: u64 = 0x1;
const NO_STEM: u64 = 0x2;
const NO_INDEX: u64 = 0x4;
const PHONETIC: u64 = 0x8;
const UNNORMALIZED: u64 = 0x20;
const SUFFIX_TRIE: u64 = 0x40;
const UNDEFINED_ORDER: u64 = 0x80;
const INDEX_EMPTY: u64 = 0x100;
const INDEX_MISSING: u64 = 0x200;

const TAG_DEFAULTS: u64 = 0x6;
const TAG_CASE_SENSITIVE: u64 = 0x1;

const FLAT: u64 = 0;
const HNSW: u64 = 1;
const TIERED: u64 = 2;
const VAMANA: u64 = 3;
/// Redis's default capacity, block size and threshold.
const BLOCK: u64 = 1024;
const PATH_SINCE: u16 = 18;
const BYTES_SINCE: u16 = 20;
const MULTI_SINCE: u16 = 21;
/// RERANK only concerns indexes on disk.
const RERANK_SINCE: u16 = 27;
/// This version has dropped the capacities and added EPSILON.
const EPSILON_SINCE: u16 = 25;
/// The integers after the space of an SVS-VAMANA field.
const VAMANA_TUNING: usize = 5;

/// The version that a field needs, unless any will do.
pub(super) fn required_version(field: &Field) -> Option<u16> {
    let FieldKind::Vector(vector) = &field.kind else {
        return None;
    };
    let has_epsilon = matches!(vector.index_algorithm(), Algorithm::Hnsw(it) if it.epsilon != HnswOptions::default().epsilon);
    (has_epsilon || vector.element.size() == 1).then_some(EPSILON_SINCE)
}

pub(super) fn write(out: &mut ModuleWriter<'_>, field: &Field, earlier: &[Field], version: u16) {
    let options = field.options;
    // Its position among the fields that pass a test, or minus one.
    let rank = |test: fn(&Field) -> bool| match test(field) {
        true => earlier.iter().filter(|it| test(it)).count() as u64,
        false => u64::MAX,
    };
    write_text(out, &field.name);
    write_texts(
        out,
        Some(&field.path)
            .filter(|path| **path != field.name)
            .as_slice(),
    );
    out.unsigned(match field.kind {
        FieldKind::Text { .. } => TEXT,
        FieldKind::Numeric => NUMERIC,
        FieldKind::Geo => GEO,
        FieldKind::Tag { .. } => TAG,
        FieldKind::Vector(_) => VECTOR,
        FieldKind::GeoShape(_) => GEOSHAPE,
    });
    out.unsigned(bits(&[
        (SORTABLE, options.sortable),
        (
            NO_STEM,
            matches!(field.kind, FieldKind::Text { no_stem: true, .. }),
        ),
        (NO_INDEX, options.no_index),
        (
            PHONETIC,
            matches!(field.kind, FieldKind::Text { phonetic: true, .. }),
        ),
        (UNNORMALIZED, options.unnormalized),
        (SUFFIX_TRIE, options.suffix_trie),
        (UNDEFINED_ORDER, options.undefined_order),
        (INDEX_EMPTY, options.index_empty),
        (INDEX_MISSING, options.index_missing),
    ]));
    out.unsigned(rank(|it| it.options.sortable));
    match &field.kind {
        FieldKind::Text { weight, .. } => {
            out.unsigned(rank(Field::is_text));
            out.double(*weight);
        }
        FieldKind::Tag {
            separator,
            case_sensitive,
        } => {
            out.unsigned(bits(&[
                (TAG_DEFAULTS, true),
                (TAG_CASE_SENSITIVE, *case_sensitive),
            ]));
            out.string(&[separator.unwrap_or(0)]);
        }
        FieldKind::Vector(vector) => write_vector(out, vector, version),
        FieldKind::GeoShape(system) => out.unsigned((*system == Coordinates::Spherical).into()),
        FieldKind::Numeric | FieldKind::Geo => {}
    }
}

fn write_vector(out: &mut ModuleWriter<'_>, vector: &VectorField, version: u16) {
    let mut integers = |all: &[u64]| all.iter().for_each(|it| out.unsigned(*it));
    let (graph, has_capacity) = (vector.index_algorithm(), version < EPSILON_SINCE);
    integers(&[(vector.dimensions * vector.element.size()) as u64]);
    integers(if graph == Algorithm::Flat {
        &[FLAT]
    } else {
        &[TIERED, HNSW, BLOCK]
    });
    integers(&[
        vector.element as u64,
        vector.dimensions as u64,
        vector.metric as u64,
        vector.multi.into(),
    ]);
    if has_capacity {
        integers(&[vector.initial_capacity.unwrap_or(BLOCK)]);
    }
    match graph {
        Algorithm::Flat if has_capacity => integers(&[vector.block_size.unwrap_or(BLOCK)]),
        Algorithm::Flat => {}
        Algorithm::Hnsw(it) => {
            integers(&[it.m as u64, it.ef_construction as u64, it.ef_runtime as u64]);
            if !has_capacity {
                out.double(it.epsilon);
            }
        }
    }
}

pub(super) fn read(input: &mut ModuleInput<'_, '_>, version: u16) -> Result<Field, Halt> {
    let name = read_text(input)?;
    let path = match version {
        PATH_SINCE.. => read_texts(input)?.pop(),
        _ => None,
    };
    let path = path.unwrap_or_else(|| name.clone());
    let [kind, options, _sort_position] = integers(input)?;
    let has = |bit: u64| options & bit != 0;
    let kind = match kind {
        TEXT => {
            input.unsigned()?;
            FieldKind::Text {
                weight: input.double()?,
                no_stem: has(NO_STEM),
                phonetic: has(PHONETIC),
            }
        }
        TAG => FieldKind::Tag {
            case_sensitive: input.unsigned()? & TAG_CASE_SENSITIVE != 0,
            separator: input.string()?.first().copied().filter(|byte| *byte != 0),
        },
        NUMERIC => FieldKind::Numeric,
        GEO => FieldKind::Geo,
        VECTOR => FieldKind::Vector(read_vector(input, version)?),
        GEOSHAPE => FieldKind::GeoShape(if input.unsigned()? == 0 {
            Coordinates::Flat
        } else {
            Coordinates::Spherical
        }),
        _ => return Err(input.invalid("unknown field type")),
    };
    let options = FieldOptions {
        sortable: has(SORTABLE),
        unnormalized: has(UNNORMALIZED),
        no_index: has(NO_INDEX),
        suffix_trie: has(SUFFIX_TRIE),
        index_empty: has(INDEX_EMPTY),
        index_missing: has(INDEX_MISSING),
        undefined_order: has(UNDEFINED_ORDER),
    };
    Ok(Field {
        name,
        path,
        kind,
        options,
    })
}

fn read_vector(input: &mut ModuleInput<'_, '_>, version: u16) -> Result<VectorField, Halt> {
    let bytes = input.unsigned_if(version >= BYTES_SINCE)?;
    let mut algorithm = input.unsigned()?;
    if algorithm == TIERED {
        [algorithm, _] = integers(input)?;
    }
    let [element, dimensions, metric] = integers(input)?;
    let multi = input.unsigned_if(version >= MULTI_SINCE)?.unwrap_or(0);
    let fits =
        |it: &&ElementType| bytes.is_none() || dimensions.checked_mul(it.size() as u64) == bytes;
    let (Some(&element), Some(&metric)) = (
        ElementType::ALL.get(element as usize).filter(fits),
        Metric::ALL.get(metric as usize),
    ) else {
        return Err(input.invalid("invalid vector type"));
    };
    let has_capacity = version < EPSILON_SINCE;
    let mut size = |is_there| Ok::<_, Halt>(input.unsigned_if(is_there)?.filter(|it| *it != BLOCK));
    let (initial_capacity, block_size) = (
        size(has_capacity)?,
        size(has_capacity && algorithm == FLAT)?,
    );
    let algorithm = match algorithm {
        FLAT => VectorAlgorithm::Flat,
        _ => read_graph(input, algorithm, version)?,
    };
    Ok(VectorField {
        algorithm,
        element,
        dimensions: dimensions as usize,
        metric,
        multi: multi != 0,
        initial_capacity,
        block_size,
    })
}

fn read_graph(
    input: &mut ModuleInput<'_, '_>,
    algorithm: u64,
    version: u16,
) -> Result<VectorAlgorithm, Halt> {
    let HnswOptions {
        mut m,
        mut ef_construction,
        mut ef_runtime,
        mut epsilon,
    } = HnswOptions::default();
    match algorithm {
        HNSW => [m, ef_construction, ef_runtime] = integers(input)?.map(|it| it as usize),
        VAMANA => _ = integers::<VAMANA_TUNING>(input)?,
        _ => return Err(input.invalid("unknown vector algorithm")),
    }
    if version >= EPSILON_SINCE {
        epsilon = input.double()?;
    }
    input.unsigned_if(algorithm == HNSW && version >= RERANK_SINCE)?;
    Ok(VectorAlgorithm::Hnsw {
        m,
        ef_construction,
        ef_runtime,
        epsilon,
    })
}

fn integers<const N: usize>(input: &mut ModuleInput<'_, '_>) -> Result<[u64; N], Halt> {
    let mut all = [0; N];
    for integer in &mut all {
        *integer = input.unsigned()?;
    }
    Ok(all)
}
