//! The columns that property names refer to while a pipeline is parsed.
//!
//! Before the first GROUPBY, an unknown name becomes an input column. Those are checked at the end, because the options that
//! define scores and distances may follow the steps that use them.

use super::order::SortKey;
use super::plan::{Column, Formula, Source};
use crate::arguments::Arguments;
use crate::error_texts;
use crate::expression::Expression;
use slotwise_foundation::resp::ErrorReply;

const COLUMNS_MAX: usize = 2048;
const NAME_BYTES_MAX: usize = 1024;
const SORT_KEYS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Scope {
    pub columns: Vec<Column>,
    pub is_grouped: bool,
}

impl Scope {
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        self.columns.iter().position(|column| *column.name == *name)
    }

    pub fn add(&mut self, name: &[u8], source: Source) -> Result<usize, ErrorReply> {
        if self.columns.len() == COLUMNS_MAX {
            return Err(error_texts::aggregate_limit("properties", COLUMNS_MAX));
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(error_texts::aggregate_limit(
                "bytes in a property name",
                NAME_BYTES_MAX,
            ));
        }
        if self.find(name).is_some() {
            return Err(error_texts::property_repeated(name));
        }
        self.columns.push(Column {
            name: name.into(),
            source,
            is_used: false,
        });
        Ok(self.columns.len() - 1)
    }

    /// The column for a step. A new one gets this source.
    pub fn use_or_add(&mut self, name: &[u8], source: Source) -> Result<usize, ErrorReply> {
        let column = self.find(name).map_or_else(|| self.add(name, source), Ok)?;
        self.columns[column].is_used = true;
        Ok(column)
    }

    pub fn read(&mut self, name: &[u8]) -> Result<usize, ErrorReply> {
        if self.is_grouped {
            return self
                .find(name)
                .ok_or_else(|| error_texts::property_unknown(name));
        }
        self.use_or_add(name, Source::Attribute(name.into()))
    }

    /// The first LOAD or APPLY of a name wins.
    pub fn load(&mut self, name: &[u8], source: Source) -> Result<usize, ErrorReply> {
        let Some(column) = self.find(name) else {
            return self.add(name, source);
        };
        if let known @ Source::Attribute(_) = &mut self.columns[column].source {
            *known = source;
        }
        Ok(column)
    }

    pub fn formula(&mut self, text: &[u8]) -> Result<Formula, ErrorReply> {
        let expression = Expression::parse(text)?;
        let columns = expression
            .fields()
            .iter()
            .map(|name| self.read(name))
            .collect::<Result<_, _>>()?;
        Ok(Formula {
            expression,
            columns,
        })
    }

    /// Reads `property [ASC | DESC]` up to the end of `list`.
    pub fn sort_keys(&mut self, list: &mut Arguments<'_>) -> Result<Vec<SortKey>, ErrorReply> {
        let mut keys = Vec::new();
        while !list.is_empty() {
            if keys.len() == SORT_KEYS_MAX {
                return Err(error_texts::search_limit(format_args!(
                    "SORTBY exceeds maximum of {SORT_KEYS_MAX} fields"
                )));
            }
            let column = self.read(list.property()?)?;
            keys.push(SortKey {
                column,
                descending: !list.accept("ASC") && list.accept("DESC"),
            });
        }
        Ok(keys)
    }
}
