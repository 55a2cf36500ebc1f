//! Reads a field of a document, and converts its values according to the field's type.

use smallvec::SmallVec;

use super::interner::Name;
use super::numeric::encode;
use crate::error::excerpt;
use crate::schema::{Field, FieldKind, VectorAlgorithm, VectorField};
use crate::shape::Shape;
use crate::{ARRAY_AS_SHAPE, Document, FieldValue, fold};
use slotwise_foundation::base::geo::Point;
use slotwise_foundation::base::number::parse_f64;
use slotwise_vector::{Algorithm, ElementType, HnswOptions, Space};

/// The values of one field. The default is a missing field.
#[derive(Default)]
pub struct Values {
    pub present: bool,
    pub sort_text: Option<Box<[u8]>>,
    pub tags: SmallVec<Name, 2>,
    /// Encoded numbers or geohashes.
    pub codes: SmallVec<u64, 2>,
    pub shape: Option<Box<Shape>>,
    pub vectors: Vec<u8>,
}

impl Values {
    pub fn read(document: &dyn Document, position: usize, field: &Field) -> Result<Values, String> {
        let (mut values, mut result) = (Values::default(), Ok(()));
        document.read(position, &mut |value| {
            values.present = true;
            if result.is_ok() && !matches!(value, FieldValue::Null) {
                result = values.add(field, value);
            }
        });
        result.map(|()| values)
    }

    fn add(&mut self, field: &Field, value: FieldValue<'_>) -> Result<(), String> {
        use FieldValue::{Bool, Number, Raw, String};
        match (&field.kind, value) {
            (FieldKind::Text { .. }, Raw(_) | String(_)) => {}
            (
                &FieldKind::Tag {
                    separator,
                    case_sensitive,
                },
                Raw(_) | String(_) | Bool(_),
            ) => {
                for tag in as_text(value)
                    .unwrap_or_default()
                    .split(|&byte| Some(byte) == separator)
                {
                    let tag = if separator.is_some() {
                        tag.trim_ascii()
                    } else {
                        tag
                    };
                    if !field.options.no_index && (!tag.is_empty() || field.options.index_empty) {
                        self.tags.push(if case_sensitive {
                            Name::from(tag)
                        } else {
                            fold(tag).into()
                        });
                    }
                }
            }
            (FieldKind::Numeric, Number(number)) if !number.is_nan() => {
                self.codes.push(encode(number))
            }
            (FieldKind::Numeric, Raw(text)) => {
                let number = parse_f64(text).ok_or_else(|| {
                    format!(
                        "SEARCH_NUMERIC_VALUE_INVALID Invalid numeric value: '{}'",
                        excerpt(text)
                    )
                })?;
                self.codes.push(encode(number));
            }
            (FieldKind::Geo, Raw(text) | String(text)) => {
                let point = parse_point(text).ok_or("SEARCH_PARSE_ARGS Invalid geo string")?;
                if !point.is_valid() {
                    return Err(format!(
                        "SEARCH_GEO_COORDINATES_INVALID Invalid geo coordinates: {:.6}, {:.6}",
                        point.longitude, point.latitude
                    ));
                }
                self.codes.push(encode(point.score()));
            }
            (FieldKind::GeoShape(_), _) if self.shape.is_some() => {
                return Err(type_error(FieldValue::Unsupported(ARRAY_AS_SHAPE)));
            }
            (FieldKind::GeoShape(system), Raw(text) | String(text)) => {
                self.shape = Some(Box::new(Shape::parse(text, *system)?))
            }
            (FieldKind::Vector(vector), _) => return vector.append(value, &mut self.vectors),
            _ => return Err(type_error(value)),
        }
        if field.options.sortable && self.sort_text.is_none() && field.kind != FieldKind::Numeric {
            let verbatim = field.options.unnormalized
                || matches!(
                    field.kind,
                    FieldKind::Tag {
                        case_sensitive: true,
                        ..
                    }
                );
            self.sort_text = as_text(value).map(|text| {
                if verbatim {
                    text.into()
                } else {
                    sort_key(text).into()
                }
            });
        }
        Ok(())
    }
}

/// The error for a JSON value that does not fit its field.
fn type_error(value: FieldValue<'_>) -> String {
    let (kind, fields) = match value {
        FieldValue::Unsupported(reason) => return format!("SEARCH_JSON_TYPE_INVALID {reason}"),
        FieldValue::Number(_) => ("Numeric", "NUMERIC"),
        FieldValue::Bool(_) => ("Boolean", "TAG"),
        _ => ("String", "TEXT, TAG, GEO or GEOMETRY"),
    };
    format!(
        "SEARCH_JSON_TYPE_INVALID Invalid JSON type: {kind} type can represent only {fields} field"
    )
}

/// Folds the case, and sorts `ß` like its capital form `SS`.
fn sort_key(text: &[u8]) -> Vec<u8> {
    let mut key = fold(text);
    for at in 1..key.len() {
        if key[at - 1..=at] == *"ß".as_bytes() {
            key[at - 1..=at].fill(b's');
        }
    }
    key
}

pub fn as_text(value: FieldValue<'_>) -> Option<&[u8]> {
    match value {
        FieldValue::Raw(text) | FieldValue::String(text) => Some(text),
        FieldValue::Bool(value) => Some(if value { b"true" } else { b"false" }),
        _ => None,
    }
}

fn parse_point(text: &[u8]) -> Option<Point> {
    let mut numbers = text
        .split(|byte| b", ".contains(byte))
        .filter(|part| !part.is_empty())
        .map(parse_f64);
    let point = Point {
        longitude: numbers.next()??,
        latitude: numbers.next()??,
    };
    numbers.next().is_none().then_some(point)
}

impl VectorField {
    /// The type, dimension and metric.
    pub fn space(&self) -> Space {
        Space {
            element: self.element,
            dimension: self.dimensions,
            metric: self.metric,
        }
    }

    /// The algorithm that serves the field.
    pub fn index_algorithm(&self) -> Algorithm {
        match self.algorithm {
            VectorAlgorithm::Flat => Algorithm::Flat,
            VectorAlgorithm::Hnsw {
                m,
                ef_construction,
                ef_runtime,
                epsilon,
            } => Algorithm::Hnsw(HnswOptions {
                m,
                ef_construction,
                ef_runtime,
                epsilon,
            }),
            VectorAlgorithm::Vamana {
                graph_max_degree,
                construction_window_size,
                search_window_size,
                epsilon,
                ..
            } => {
                let m = (graph_max_degree / 2).max(2);
                Algorithm::Hnsw(HnswOptions {
                    m,
                    ef_construction: construction_window_size,
                    ef_runtime: search_window_size,
                    epsilon,
                })
            }
        }
    }

    /// Appends a value as a blob. On error, nothing is appended.
    pub(super) fn append(&self, value: FieldValue<'_>, blobs: &mut Vec<u8>) -> Result<(), String> {
        let (size, dimensions) = (self.space().blob_len(), self.dimensions);
        match value {
            FieldValue::Raw(blob) if blob.len() == size => blobs.extend_from_slice(blob),
            FieldValue::Raw(blob) => {
                return Err(format!(
                    "SEARCH_VECTOR_BLOB_SIZE_MISMATCH Could not add vector with blob size {} (expected size {size})",
                    blob.len()
                ));
            }
            FieldValue::Vector(numbers) if numbers.len() == dimensions => {
                let is_integral = matches!(self.element, ElementType::I8 | ElementType::U8);
                if is_integral && let Some(at) = numbers.iter().position(|it| it.fract() != 0.0) {
                    return Err(format!("Invalid vector element at index {at}"));
                }
                blobs.reserve(size);
                numbers
                    .iter()
                    .for_each(|&number| self.element.encode(number, blobs));
            }
            FieldValue::Vector(numbers) => {
                return Err(format!(
                    "SEARCH_VECTOR_LEN_BAD Invalid vector length. Expected {dimensions}, got {}",
                    numbers.len()
                ));
            }
            _ => return Err(type_error(value)),
        }
        Ok(())
    }
}
