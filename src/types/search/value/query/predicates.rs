//! Parses the clauses that start with `@field`, and the equivalent FILTER and GEOFILTER arguments.

use super::input::Input;
use super::parser::{Parsed, Parser};
use super::{Bound, Filter, Kind, Node, Proximity, text_fields};
use crate::Error;
use crate::error::excerpt;
use crate::index::text::FieldMask;
use crate::schema::{Coordinates, FieldKind};
use crate::shape::{Relation, Shape};
use crate::text::{unescape, word_end};
use slotwise_foundation::base::geo::{self, Extent, Point};
use slotwise_foundation::base::number::parse_f64;

const LOWEST: Bound = Bound {
    value: f64::NEG_INFINITY,
    exclusive: false,
};
const HIGHEST: Bound = Bound {
    value: f64::INFINITY,
    exclusive: false,
};

impl Parser<'_> {
    /// Parses a field's name. An unknown field is an error, except outside a negation in dialect 1, where it matches nothing.
    fn field(&mut self) -> Result<Option<usize>, Error> {
        self.input.peek();
        let start = self.input;
        self.input.accept("@");
        match self.schema.field(&unescape(self.input.word()?)) {
            None if !self.is_dialect_1() || self.is_negated => Err(start.error("Unknown field")),
            field => Ok(field),
        }
    }

    pub fn known_field(&mut self) -> Result<usize, Error> {
        if !self.input.peek().starts_with(b"@") {
            return Err(self.input.syntax_error());
        }
        self.field()?
            .ok_or_else(|| self.input.error("Unknown field"))
    }

    pub fn predicate(&mut self) -> Parsed {
        if !self.is_dialect_1() && self.scope.is_some() {
            return Err(self.input.syntax_error());
        }
        self.input.peek();
        let (start, field) = (self.input, self.field()?);
        let node = if self.input.accept_all(&[":", "{"]) {
            self.braces(field)?
        } else if self.input.accept_all(&[":", "["]) {
            self.brackets(field)?
        } else if let [b':' | b'|', ..] = self.input.peek() {
            return self.text_predicate(start, field);
        } else {
            self.comparison(field)?
        };
        let is_wrong_type = matches!(node.kind, Kind::Nothing);
        self.check_negation(field, !is_wrong_type)?;
        Ok(self.if_indexed(field, node))
    }

    /// A condition that the index cannot test matches nothing, so its negation would admit the documents that it should exclude.
    fn check_negation(&self, field: Option<usize>, has_right_type: bool) -> Result<(), Error> {
        let Some(field) = field.filter(|_| self.is_negated) else {
            return Ok(());
        };
        let field = &self.schema.fields[field];
        let problem = match (has_right_type, field.options.no_index) {
            (true, false) => return Ok(()),
            (true, true) => "it has the option NOINDEX".to_owned(),
            (false, _) => format!("it is a {} field", field.kind.name()),
        };
        let name = excerpt(&field.name);
        Err(Error::syntax(format!(
            "Cannot negate this condition on `{name}`, because {problem}"
        )))
    }

    fn if_indexed(&self, field: Option<usize>, node: Node) -> Node {
        if field.is_some_and(|field| !self.schema.fields[field].options.no_index) {
            node
        } else {
            Node::leaf(Kind::Nothing)
        }
    }

    fn text_predicate(&mut self, start: Input<'_>, first: Option<usize>) -> Parsed {
        let mut named = vec![first];
        while self.input.accept("|") {
            self.count_clause()?;
            named.push(self.field()?);
        }
        self.input.expect(":")?;
        let fields = text_fields(self.schema, |position, _| named.contains(&Some(position)));
        let outer = self.scope;
        self.scope = Some(fields & outer.unwrap_or(FieldMask::MAX));
        let text_clauses = self.text_clauses;
        let mut alternatives = vec![self.scoped_clause()?];
        while self.is_dialect_1() && self.accept_scoped_alternative() {
            alternatives.push(self.clause()?);
        }
        let mut node = self.unite(alternatives);
        self.scope = outer;
        // In dialect 1, `@owner: @year:[1 2]` would otherwise be a query without the condition on the owner.
        if self.text_clauses == text_clauses {
            return Err(start.syntax_error());
        }
        // As in Redis, a syntax error in the clause takes precedence.
        if !self.is_dialect_1()
            && named
                .iter()
                .flatten()
                .any(|&field| !self.schema.fields[field].is_text())
        {
            return Err(start.error("Expected a TEXT field"));
        }
        for field in named.into_iter().flatten() {
            self.check_negation(Some(field), self.schema.fields[field].is_text())?;
        }
        node.restrict(fields);
        Ok(node)
    }

    /// From dialect 2, Redis also applies the field of `@field:a` to the patterns, numbers and parameters that directly follow.
    fn scoped_clause(&mut self) -> Parsed {
        let mut clauses = vec![self.clause()?];
        while !self.is_dialect_1()
            && !self.options.is_for_version_0_3
            && !self.input.follows(b'}')
            && self.at_scoped_term()
        {
            clauses.push(self.clause()?);
        }
        Ok(Node::group(Kind::And(Proximity::default()), clauses))
    }

    fn at_scoped_term(&mut self) -> bool {
        match self.peek() {
            [b'%' | b'$', ..] | [b'w', b'\'', ..] | [b'-', b'0'..=b'9', ..] => true,
            rest @ [b'*', ..] => word_end(rest, 1) > 1,
            rest => {
                let (word, after) = rest.split_at(word_end(rest, 0));
                !word.is_empty() && (after.starts_with(b"*") || word.iter().all(u8::is_ascii_digit))
            }
        }
    }

    /// In dialect 1, the field of `@field:a|b` also applies to `b`, unless that names its own.
    fn accept_scoped_alternative(&mut self) -> bool {
        let Some(rest) = self.peek().strip_prefix(b"|") else {
            return false;
        };
        rest.iter().find(|byte| !b" (-~".contains(byte)) != Some(&b'@') && self.input.accept("|")
    }

    fn braces(&mut self, field: Option<usize>) -> Result<Node, Error> {
        match field.map(|field| (field, &self.schema.fields[field].kind)) {
            Some((field, &FieldKind::Tag { case_sensitive, .. })) => {
                self.tags(field, case_sensitive)
            }
            _ => self.wrong_type("Expected a TAG field", "}"),
        }
    }

    fn brackets(&mut self, field: Option<usize>) -> Result<Node, Error> {
        let kind = match field.map(|field| (field, &self.schema.fields[field].kind)) {
            Some((field, FieldKind::Numeric)) => self.range(field)?,
            Some((field, FieldKind::Geo)) => self.radius(field)?,
            Some((field, &FieldKind::GeoShape(coordinates))) => self.shape(field, coordinates)?,
            Some((field, FieldKind::Vector(_))) => self.vector_range(field)?,
            _ => {
                return self
                    .wrong_type(&format!("Expected a {} field", self.bracketed_type()), "]");
            }
        };
        self.input.expect("]")?;
        Ok(Node::leaf(kind))
    }

    /// The type of field for which the rest of a clause in brackets is meant.
    fn bracketed_type(&self) -> &'static str {
        let mut input = self.input;
        let mut words = input
            .until(b"]")
            .split(u8::is_ascii_whitespace)
            .filter(|it| !it.is_empty());
        match words.next().unwrap_or_default() {
            first if first.eq_ignore_ascii_case(b"VECTOR_RANGE") => "VECTOR",
            first if Relation::parse(first).is_some() => "GEOSHAPE",
            _ if words.count() == 3 => "GEO",
            _ => "NUMERIC",
        }
    }

    fn wrong_type(&mut self, message: &str, end: &str) -> Result<Node, Error> {
        if !self.is_dialect_1() {
            return Err(self.input.error(message));
        }
        self.input.until(end.as_bytes());
        self.input.expect(end)?;
        Ok(Node::leaf(Kind::Nothing))
    }

    fn range(&mut self, field: usize) -> Result<Kind, Error> {
        let min = self.bound()?;
        self.input.accept(",");
        let is_single =
            !self.is_dialect_1() && !min.exclusive && self.input.peek().starts_with(b"]");
        Ok(Kind::Numeric {
            field,
            min,
            max: if is_single { min } else { self.bound()? },
        })
    }

    fn bound(&mut self) -> Result<Bound, Error> {
        let exclusive = self.input.accept("(");
        let negated = matches!(self.input.peek(), [b'-' | b'+', b'$' | b' ', ..])
            && self.input.take(1) == b"-";
        let start = self.input;
        let mut text = self.argument()?;
        // Two dots separate the bounds of `[1..inf]`.
        if start.rest().starts_with(text)
            && let Some(length) = memchr::memmem::find(text, b"..")
        {
            self.input = start;
            text = &self.input.take(length + 2)[..length];
        }
        let bound = parse_bound(text).ok_or_else(|| match start.rest() {
            [b'$', ..] => Error::syntax(format!(
                "Invalid numeric value ({}) for a parameter",
                excerpt(text)
            )),
            _ => start.syntax_error(),
        })?;
        Ok(Bound {
            value: if negated { -bound.value } else { bound.value },
            exclusive: exclusive || bound.exclusive,
        })
    }

    fn comparison(&mut self, field: Option<usize>) -> Result<Node, Error> {
        let operator = ["==", "!=", "<=", ">=", "<", ">"]
            .into_iter()
            .find(|operator| self.input.accept(operator));
        let (Some(operator), Some(field), false) = (operator, field, self.is_dialect_1()) else {
            return Err(self.input.syntax_error());
        };
        if self.schema.fields[field].kind != FieldKind::Numeric {
            return Err(self.input.error("Expected a NUMERIC field"));
        }
        let bound = Bound {
            value: self.bound()?.value,
            exclusive: operator.len() == 1,
        };
        let min = if operator.starts_with('<') {
            LOWEST
        } else {
            bound
        };
        let max = if operator.starts_with('>') {
            HIGHEST
        } else {
            bound
        };
        let node = Node::leaf(Kind::Numeric { field, min, max });
        Ok(if operator == "!=" {
            Node::new(Kind::Not, vec![node])
        } else {
            node
        })
    }

    fn radius(&mut self, field: usize) -> Result<Kind, Error> {
        let mut arguments = [&[][..]; 4];
        for (at, argument) in arguments.iter_mut().enumerate() {
            let is_literal = !self.input.peek().starts_with(b"$");
            *argument = self.argument()?;
            if is_literal && at < 3 && parse_f64(argument).is_none() {
                return Err(self.input.syntax_error());
            }
            self.input.accept(",");
        }
        Ok(Kind::Geo {
            field,
            area: parse_circle(arguments)?,
        })
    }

    fn shape(&mut self, field: usize, coordinates: Coordinates) -> Result<Kind, Error> {
        let relation =
            Relation::parse(self.argument()?).ok_or_else(|| self.input.syntax_error())?;
        let shape = Shape::parse(self.parameter()?, coordinates).map_err(Error::syntax)?;
        Ok(Kind::Shape {
            field,
            relation,
            shape: Box::new(shape),
        })
    }

    /// Parses the rest of `ismissing(@field)`.
    pub fn missing(&mut self) -> Parsed {
        let position = self.known_field()?;
        self.input.expect(")")?;
        let field = &self.schema.fields[position];
        if !field.options.index_missing {
            let name = excerpt(&field.name);
            return Err(Error::syntax(format!(
                "'ismissing' requires defining the field with 'INDEXMISSING': `{name}`"
            )));
        }
        Ok(Node::leaf(Kind::Missing(position)))
    }

    /// A number of FILTER or GEOFILTER. In dialect 1, an empty one means 0.
    fn filter_number<'t>(&self, text: &'t [u8]) -> Result<&'t [u8], Error> {
        match text {
            b"" if self.is_dialect_1() => Ok(b"0"),
            b"" => Err(Error::argument(
                "Numeric/Geo filter value/s cannot be empty",
            )),
            _ => Ok(text),
        }
    }

    pub fn filter(&self, filter: &Filter) -> Result<Node, Error> {
        let (name, expected) = match filter {
            Filter::Numeric { field, .. } => (field, FieldKind::Numeric),
            Filter::Geo { field, .. } => (field, FieldKind::Geo),
        };
        let field = self
            .schema
            .field(name)
            .filter(|&field| self.schema.fields[field].kind == expected);
        let bound = |text, side| {
            parse_bound(self.filter_number(text)?)
                .ok_or_else(|| Error::argument(format!("Bad {side} range: {}", excerpt(text))))
        };
        let kind = match (field, filter) {
            (Some(field), Filter::Numeric { min, max, .. }) => Kind::Numeric {
                field,
                min: bound(min, "lower")?,
                max: bound(max, "upper")?,
            },
            (
                Some(field),
                Filter::Geo {
                    arguments: [x, y, radius, unit],
                    ..
                },
            ) => Kind::Geo {
                field,
                area: parse_geo_filter([
                    self.filter_number(x)?,
                    self.filter_number(y)?,
                    self.filter_number(radius)?,
                    unit,
                ])?,
            },
            (None, _) if self.is_dialect_1() => Kind::Nothing,
            (None, _) => {
                let (kind, text) = (expected.name().to_ascii_lowercase(), excerpt(name));
                return Err(Error::syntax(match self.schema.field(name) {
                    Some(_) => format!("Field is not a {kind} field, field: {text}"),
                    None => format!("Unknown Field '{text}'"),
                }));
            }
        };
        Ok(self.if_indexed(field, Node::leaf(kind)))
    }
}

fn parse_bound(text: &[u8]) -> Option<Bound> {
    let exclusive = text.starts_with(b"(");
    Some(Bound {
        value: parse_f64(&text[usize::from(exclusive)..])?,
        exclusive,
    })
}

/// Parses the arguments of GEOFILTER. Its errors name the malformed one.
fn parse_geo_filter(arguments: [&[u8]; 4]) -> Result<geo::Shape<'static>, Error> {
    let mut numbers = ["lon", "lat", "radius"].into_iter().zip(arguments);
    if let Some((name, _)) = numbers.find(|(_, text)| parse_f64(text).is_none()) {
        return Err(Error::argument(format!(
            "Bad arguments for <{name}>: Could not convert argument to expected type"
        )));
    }
    match geo::unit_metres(arguments[3]) {
        Some(_) => parse_circle(arguments),
        None => Err(Error::argument(format!(
            "Unknown distance unit {}",
            excerpt(arguments[3])
        ))),
    }
}

fn parse_circle(
    [longitude, latitude, radius, unit]: [&[u8]; 4],
) -> Result<geo::Shape<'static>, Error> {
    let invalid = |what| Error::syntax(format!("Invalid GeoFilter {what}"));
    let center = parse_f64(longitude)
        .zip(parse_f64(latitude))
        .map(|(longitude, latitude)| Point {
            longitude,
            latitude,
        });
    let radius = parse_f64(radius)
        .filter(|radius| *radius > 0.0)
        .ok_or_else(|| invalid("radius"))?;
    Ok(geo::Shape {
        center: center
            .filter(|center| center.is_valid())
            .ok_or_else(|| invalid("lat/lon"))?,
        extent: Extent::Circle { radius },
        unit_metres: geo::unit_metres(unit).ok_or_else(|| invalid("unit"))?,
    })
}
