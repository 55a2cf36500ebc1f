//! A recursive-descent parser for the operators of the query language.
//!
//! ```text
//! dialect 2 and later                         dialect 1
//! query        = union ["=>[KNN" ... "]"]     query        = intersection
//! union        = intersection {"|" ...}       intersection = union {union}
//! intersection = clause {clause}              union        = clause {"|" clause}
//! clause       = ("-" | "~") clause | ("(" ... ")" | "@" predicate | words) ["=>{" attributes "}"]
//! ```
//!
//! In dialect 1, consecutive words are one clause, and a negation extends to the next `-`, `~` or quotation mark.
//! A clause of only stop words parses as `None`, and is left out.

use super::input::Input;
use super::{
    CLAUSES_MAX, DEPTH_MAX, Kind, Lookup, Node, Proximity, QUERY_BYTES_MAX, QueryOptions,
    VectorClause, check_limit, text_fields,
};
use crate::error::excerpt;
use crate::index::text::FieldMask;
use crate::text::StopWords;
use crate::{Error, Language, Schema};

pub type Parsed = Result<Option<Node>, Error>;

pub struct Parser<'a> {
    pub schema: &'a Schema,
    pub options: &'a QueryOptions,
    pub stop_words: &'a StopWords,
    pub input: Input<'a>,
    pub lookups: Vec<Lookup>,
    pub vectors: Vec<VectorClause>,
    /// The TEXT fields of the enclosing `@field:`.
    pub scope: Option<FieldMask>,
    /// The TEXT fields of INFIELDS.
    pub allowed_fields: FieldMask,
    parameters: hashbrown::HashMap<&'a [u8], &'a [u8]>,
    parameter_bytes: usize,
    depth: usize,
    clauses: usize,
}

impl<'a> Parser<'a> {
    pub fn new(
        schema: &'a Schema,
        text: &'a [u8],
        options: &'a QueryOptions,
        stop_words: &'a StopWords,
    ) -> Self {
        let in_fields = options.in_fields.as_ref().filter(|names| !names.is_empty());
        Parser {
            schema,
            options,
            stop_words,
            input: Input::new(text),
            lookups: Vec::new(),
            vectors: Vec::new(),
            scope: None,
            allowed_fields: in_fields.map_or(FieldMask::MAX, |names| {
                text_fields(schema, |_, field| names.contains(&field.name))
            }),
            parameters: options
                .params
                .iter()
                .map(|(name, value)| (&name[..], &value[..]))
                .collect(),
            parameter_bytes: 0,
            depth: 0,
            clauses: 0,
        }
    }

    pub fn is_dialect_1(&self) -> bool {
        self.options.dialect < 2
    }

    pub fn language(&self) -> Language {
        self.options.language.unwrap_or(self.schema.language)
    }

    pub fn peek(&mut self) -> &'a [u8] {
        self.input.peek_clause(!self.is_dialect_1())
    }

    pub fn query(&mut self) -> Result<Node, Error> {
        let root = if self.peek().is_empty() {
            None
        } else {
            self.expression()?
        };
        if !self.is_dialect_1() && self.input.accept_all(&["=>", "["]) {
            self.knn()?;
        }
        if !self.peek().is_empty() {
            return Err(self.input.syntax_error());
        }
        let mut root = root.unwrap_or(Node::leaf(Kind::Nothing));
        self.expand(&mut root)?;
        let mut parts = vec![root];
        for filter in &self.options.filters {
            self.count_clause()?;
            parts.push(self.filter(filter)?);
        }
        parts.extend(
            self.options
                .in_keys
                .clone()
                .map(|keys| Node::leaf(Kind::Keys(keys))),
        );
        Ok(Node::group(Kind::And(Proximity::default()), parts)
            .expect("the root is one of the parts"))
    }

    fn expression(&mut self) -> Parsed {
        if self.is_dialect_1() {
            self.intersection(b")|=")
        } else {
            self.union()
        }
    }

    fn union(&mut self) -> Parsed {
        let mut children = Vec::new();
        loop {
            children.extend(if self.is_dialect_1() {
                self.clause()
            } else {
                self.intersection(b")|=")
            }?);
            self.peek();
            if !self.input.accept("|") {
                return Ok(Node::group(Kind::Or, children));
            }
        }
    }

    fn intersection(&mut self, ends: &[u8]) -> Parsed {
        let mut children = Vec::new();
        loop {
            let child = if self.is_dialect_1() {
                self.union()
            } else {
                self.clause()
            }?;
            // Parentheses alone do not change what SLOP and INORDER measure. Redis's dialect 1 merges only a leading group.
            let merges = !self.is_dialect_1() || children.is_empty();
            match child {
                Some(group) if merges && group.is_plain_intersection() => {
                    children.extend(group.children)
                }
                child => children.extend(child),
            }
            if self.peek().first().is_none_or(|next| ends.contains(next)) {
                return Ok(Node::group(Kind::And(Proximity::default()), children));
            }
        }
    }

    pub fn count_clause(&mut self) -> Result<(), Error> {
        self.clauses += 1;
        check_limit(self.clauses, CLAUSES_MAX, "clauses")
    }

    pub fn clause(&mut self) -> Parsed {
        self.count_clause()?;
        self.depth += 1;
        check_limit(self.depth, DEPTH_MAX, "levels of nesting")?;
        let mut node = match self.peek() {
            [b'-', b'0'..=b'9', ..] => self.negative_number(),
            [b'-', ..] => self.unary(Kind::Not),
            [b'~', ..] => self.unary(Kind::Optional),
            [b'(', ..] => self.parenthesized(),
            [b'@', ..] => self.predicate(),
            [b'*'] | [b'*', b' ' | b'\t' | b'\r' | b'\n' | b')' | b'=' | b'|', ..] => {
                self.wildcard()
            }
            _ if !self.is_dialect_1() && self.input.accept_all(&["ismissing", "("]) => {
                self.missing()
            }
            _ => self.words(),
        }?;
        while self.input.accept_all(&["=>", "{"]) {
            self.attributes(node.as_mut().unwrap_or(&mut Node::leaf(Kind::Nothing)))?;
        }
        self.depth -= 1;
        Ok(node)
    }

    fn unary(&mut self, kind: Kind) -> Parsed {
        self.input.take(1);
        let operand = match kind {
            Kind::Not if self.is_dialect_1() && self.scope.is_none() => {
                self.intersection(b")|=-~\"")
            }
            _ => self.clause(),
        };
        Ok(operand?.map(|child| Node::new(kind, vec![child])))
    }

    fn parenthesized(&mut self) -> Parsed {
        self.input.take(1);
        let node = self.expression()?;
        self.input.expect(")")?;
        Ok(node)
    }

    fn wildcard(&mut self) -> Parsed {
        if self.scope.is_some() || self.is_dialect_1() && self.depth > 1 {
            return Err(self.input.syntax_error());
        }
        self.input.take(1);
        Ok(Some(Node::leaf(Kind::All)))
    }

    pub fn has_parameter(&self, name: &[u8]) -> bool {
        !self.is_dialect_1() && self.parameters.contains_key(name)
    }

    /// Parses `$name`, and returns the name and the value.
    pub fn named_parameter(&mut self) -> Result<(&'a [u8], &'a [u8]), Error> {
        if self.is_dialect_1() {
            return Err(self.input.syntax_error());
        }
        self.input.expect("$")?;
        let name = self.input.word()?;
        let missing = || {
            Error::new(
                "SEARCH_PARAM_NOT_FOUND",
                format!("Parameter not found `{}`", excerpt(name)),
            )
        };
        Ok((name, self.parameters.get(name).ok_or_else(missing)?))
    }

    /// Parses `$name`, and counts the value toward the size of the query.
    pub fn parameter(&mut self) -> Result<&'a [u8], Error> {
        let (_, value) = self.named_parameter()?;
        self.parameter_bytes += value.len();
        check_limit(self.parameter_bytes, QUERY_BYTES_MAX, "bytes of parameters")?;
        Ok(value)
    }

    /// Parses a number, keyword or name, which may be a parameter.
    pub fn argument(&mut self) -> Result<&'a [u8], Error> {
        match self.input.peek() {
            [b'$', ..] => self.parameter(),
            [b'"' | b'\'', ..] => self.input.quoted(),
            _ => match self.input.until(b" \t\r\n,;()[]{}|=@") {
                [] => Err(self.input.syntax_error()),
                text => Ok(text),
            },
        }
    }
}
