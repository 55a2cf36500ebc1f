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
//! Every clause becomes a node. Only `stop_words.rs` may leave one out.

use super::input::Input;
use super::{
    CLAUSES_MAX, DEPTH_MAX, Kind, Lookup, Node, Proximity, QUERY_BYTES_MAX, QueryOptions,
    VectorClause, check_limit, text_fields,
};
use crate::error::excerpt;
use crate::index::text::FieldMask;
use crate::text::StopWords;
use crate::{Error, Language, Schema};

pub type Parsed = Result<Node, Error>;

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
    /// Whether an odd number of negations encloses the clause. Any match that such a clause misses would become a result.
    pub is_negated: bool,
    /// The number of words, phrases and patterns so far.
    pub text_clauses: usize,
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
            is_negated: false,
            text_clauses: 0,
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
        let mut root = if self.peek().is_empty() {
            Node::leaf(Kind::Nothing)
        } else {
            self.expression()?
        };
        if !self.is_dialect_1() && self.input.accept_all(&["=>", "["]) {
            self.knn()?;
        }
        if !self.peek().is_empty() {
            return Err(self.input.syntax_error());
        }
        if root.is_filler {
            root = Node::leaf(Kind::Nothing);
        }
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
        Ok(Node::group(Kind::And(Proximity::default()), parts))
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
            children.push(if self.is_dialect_1() {
                self.clause()
            } else {
                self.intersection(b")|=")
            }?);
            self.peek();
            if !self.input.accept("|") {
                return Ok(self.unite(children));
            }
        }
    }

    fn intersection(&mut self, ends: &[u8]) -> Parsed {
        let mut children = Vec::new();
        let mut is_leading = true;
        loop {
            let child = if self.is_dialect_1() {
                self.union()
            } else {
                self.clause()
            }?;
            // Parentheses alone do not change what SLOP and INORDER measure. Redis's dialect 1 merges only a leading group.
            let merges = !self.is_dialect_1() || is_leading;
            is_leading &= child.is_filler;
            if merges && child.is_plain_intersection() {
                children.extend(child.children);
            } else {
                children.push(child);
            }
            if self.peek().first().is_none_or(|next| ends.contains(next)) {
                return Ok(self.intersect(children));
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
            self.attributes(&mut node)?;
        }
        self.depth -= 1;
        Ok(node)
    }

    fn unary(&mut self, kind: Kind) -> Parsed {
        self.input.take(1);
        let negates = matches!(kind, Kind::Not);
        self.is_negated ^= negates;
        let operand = match kind {
            Kind::Not if self.is_dialect_1() && self.scope.is_none() => {
                self.intersection(b")|=-~\"")
            }
            _ => self.clause(),
        };
        self.is_negated ^= negates;
        Ok(Node::new(kind, vec![operand?]))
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
        Ok(Node::leaf(Kind::All))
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
