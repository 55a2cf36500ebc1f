//! Parses attributes (`=>{$name: value}`), and the vector clauses, which take most of them.

use super::parser::Parser;
use super::{Kind, Node, VECTOR_CLAUSES_MAX, VectorClause, check_limit};
use crate::Error;
use crate::error::excerpt;
use crate::schema::{FieldKind, VectorAlgorithm};
use crate::text::unescape;
use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_vector::{EF_MAX, Target, VectorError, VectorQuery};

/// An attribute's name and value.
#[derive(Clone, Copy)]
struct Attribute<'a>(&'a [u8], &'a [u8]);

impl Attribute<'_> {
    fn invalid(self) -> Error {
        Error::syntax(format!(
            "Invalid value ({}) for `{}`",
            excerpt(self.1),
            excerpt(self.0)
        ))
    }

    fn integer(self, min: i64, max: i64) -> Result<i64, Error> {
        parse_i64(self.1)
            .filter(|value| (min..=max).contains(value))
            .ok_or_else(|| self.invalid())
    }

    fn number(self, min: f64, max: f64) -> Result<f64, Error> {
        parse_f64(self.1)
            .filter(|value| (min..=max).contains(value))
            .ok_or_else(|| self.invalid())
    }

    fn choice(self, choices: &[&str]) -> Result<usize, Error> {
        choices
            .iter()
            .position(|choice| choice.as_bytes().eq_ignore_ascii_case(self.1))
            .ok_or_else(|| self.invalid())
    }

    fn boolean(self) -> Result<bool, Error> {
        Ok(self.choice(&["false", "0", "true", "1"])? >= 2)
    }
}

fn vector_error(problem: &str) -> Error {
    Error::syntax(format!("Error parsing vector similarity query: {problem}"))
}

impl Parser<'_> {
    /// Parses attributes after their opening brace.
    pub fn attributes(&mut self, node: &mut Node) -> Result<(), Error> {
        while self.input.accept("$") {
            let name = self.input.word()?;
            self.input.expect(":")?;
            let attribute = Attribute(name, self.argument()?);
            self.set_attribute(node, attribute)?;
            if !self.input.accept(";") {
                break;
            }
        }
        self.input.expect("}")
    }

    fn set_attribute(&mut self, node: &mut Node, attribute: Attribute<'_>) -> Result<(), Error> {
        let proximity = match &mut node.kind {
            Kind::And(proximity) => proximity,
            _ => &mut Default::default(),
        };
        match &attribute.0.to_ascii_lowercase()[..] {
            b"weight" => node.weight = attribute.number(0.0, f64::MAX)?,
            b"phonetic" => node.phonetic = Some(attribute.boolean()?),
            b"slop" => proximity.slop = u32::try_from(attribute.integer(-1, i64::MAX)?).ok(),
            b"inorder" => proximity.in_order = Some(attribute.boolean()?),
            _ => match node.kind {
                Kind::Vector(clause) => self.set_vector_attribute(clause, attribute)?,
                _ => {
                    return Err(Error::syntax(format!(
                        "Invalid attribute {}",
                        excerpt(attribute.0)
                    )));
                }
            },
        }
        Ok(())
    }

    fn set_vector_attribute(
        &mut self,
        clause: usize,
        attribute: Attribute<'_>,
    ) -> Result<(), Error> {
        let VectorClause {
            field,
            search,
            alias,
            is_negated,
            ..
        } = &mut self.vectors[clause];
        let kind = &self.schema.fields[*field].kind;
        let is_graph =
            matches!(kind, FieldKind::Vector(vector) if vector.algorithm != VectorAlgorithm::Flat);
        match &attribute.0.to_ascii_lowercase()[..] {
            b"as" | b"yield_distance_as" => *alias = Some(unescape(attribute.1)),
            b"ef_runtime" | b"search_window_size" if is_graph => {
                search.ef = Some(attribute.integer(1, EF_MAX as i64)? as usize)
            }
            b"epsilon" => search.epsilon = Some(attribute.number(f64::MIN_POSITIVE, f64::MAX)?),
            b"hybrid_policy" => {
                search.exact =
                    attribute.choice(&["batches", "adhoc_bf", "adhoc"])? > 0 || *is_negated
            }
            // These tune algorithms that are not used here.
            b"batch_size" | b"search_buffer_capacity" => _ = attribute.integer(1, i64::MAX)?,
            b"shard_k_ratio" => _ = attribute.number(f64::MIN_POSITIVE, 1.0)?,
            b"use_search_history" => _ = attribute.choice(&["on", "off", "auto"])?,
            _ => {
                let name = excerpt(attribute.0);
                return Err(Error::syntax(format!(
                    "Error parsing vector similarity parameters: Invalid option {name}"
                )));
            }
        }
        Ok(())
    }

    /// Parses a KNN clause after its opening bracket.
    pub fn knn(&mut self) -> Result<(), Error> {
        self.input.expect("KNN")?;
        let k = Attribute(b"K", self.argument()?)
            .integer(0, i64::MAX)?
            .min(u32::MAX.into());
        let field = self.known_field()?;
        let clause = self.vector(field, Target::Nearest(k as usize))?;
        self.vectors[clause].alias =
            Some([b"__", &self.schema.fields[field].name[..], b"_score"].concat());
        while !self.input.accept("]") {
            let attribute = Attribute(self.input.word()?, self.argument()?);
            self.set_vector_attribute(clause, attribute)?;
        }
        if self.input.accept_all(&["=>", "{"]) {
            self.attributes(&mut Node::leaf(Kind::Vector(clause)))?;
        }
        Ok(())
    }

    pub fn vector_range(&mut self, field: usize) -> Result<Kind, Error> {
        self.input.expect("VECTOR_RANGE")?;
        let radius =
            Attribute(b"radius", self.argument()?).number(f64::NEG_INFINITY, f64::INFINITY)?;
        if radius < 0.0 {
            return Err(vector_error(&format!(
                "negative radius ({radius}) is not allowed"
            )));
        }
        Ok(Kind::Vector(self.vector(field, Target::Within(radius))?))
    }

    /// Parses the parameter that holds the vector, and adds a clause.
    fn vector(&mut self, field: usize, target: Target) -> Result<usize, Error> {
        let FieldKind::Vector(definition) = &self.schema.fields[field].kind else {
            return Err(self.input.error("Expected a VECTOR field"));
        };
        let (parameter, blob) = self.named_parameter()?;
        definition.space().validate(blob).map_err(|error| match error {
            VectorError::Size { expected, found } => {
                vector_error(&format!("query vector blob size ({found}) does not match index's expected size ({expected})."))
            }
            VectorError::NotFinite => vector_error("an element of the query vector is not finite"),
        })?;
        let mut search = VectorQuery::new(target);
        // A vector that a graph search missed would not be excluded.
        search.exact = self.is_negated;
        self.vectors.push(VectorClause {
            field,
            blob: blob.to_vec(),
            search,
            alias: None,
            is_negated: self.is_negated,
            parameter: parameter.to_vec(),
        });
        check_limit(self.vectors.len(), VECTOR_CLAUSES_MAX, "vector clauses")?;
        Ok(self.vectors.len() - 1)
    }

    pub fn distance_names(&self) -> Result<Vec<Vec<u8>>, Error> {
        let mut names = Vec::new();
        for name in self
            .vectors
            .iter()
            .filter_map(|clause| clause.alias.clone())
        {
            if self.schema.field(&name).is_some() {
                return Err(Error::syntax(format!(
                    "Property `{}` already exists in schema",
                    excerpt(&name)
                )));
            }
            if names.contains(&name) {
                return Err(Error::syntax(format!(
                    "Property `{}` specified more than once",
                    excerpt(&name)
                )));
            }
            names.push(name);
        }
        Ok(names)
    }
}
