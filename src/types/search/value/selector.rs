//! Where a value is in a hash or a JSON document.

use super::schema::{Field, FieldKind, KeyType, Schema};
use slotwise_json::Path;

/// A hash field or a parsed JSONPath.
#[derive(Clone, Debug)]
pub struct Selector {
    /// The hash field, or the text of the path.
    pub path: Box<[u8]>,
    /// `None` for hashes, and for a name that selects nothing in JSON.
    pub json_path: Option<Path>,
    /// It is a NUMERIC field of the schema.
    pub is_numeric: bool,
    /// It is a SORTABLE field of the schema.
    pub is_sortable: bool,
}

impl Selector {
    /// A field of the schema by its name, or else any hash field or path that starts with `$`.
    pub fn new(schema: &Schema, name: &[u8]) -> Selector {
        match schema.field(name) {
            Some(field) => Selector::of_field(schema, &schema.fields[field]),
            None if name.starts_with(b"$") => Selector::of_path(schema, name),
            None => Selector {
                path: name.into(),
                json_path: None,
                is_numeric: false,
                is_sortable: false,
            },
        }
    }

    pub(super) fn of_field(schema: &Schema, field: &Field) -> Selector {
        Selector {
            is_numeric: field.kind == FieldKind::Numeric,
            is_sortable: field.options.sortable,
            ..Selector::of_path(schema, &field.path)
        }
    }

    /// A hash field or a path in either syntax, whatever the names in the schema.
    pub fn of_path(schema: &Schema, path: &[u8]) -> Selector {
        let text = str::from_utf8(path)
            .ok()
            .filter(|_| schema.key_type == KeyType::Json);
        let json_path = text.and_then(|text| match text.strip_prefix('$') {
            // Unlike the JSON commands, search reads `$name` as `$.name`.
            Some(rest) if !rest.is_empty() && !rest.starts_with(['.', '[']) => {
                Path::parse(&format!("$.{rest}")).ok()
            }
            _ => Path::parse(text).ok(),
        });
        Selector {
            path: path.into(),
            json_path,
            is_numeric: false,
            is_sortable: false,
        }
    }
}
