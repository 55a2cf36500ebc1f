//! The text of FT.EXPLAIN.

use std::borrow::Cow;

use super::{Bound, Kind, Lookup, Node, Proximity, Query, VectorClause};
use crate::index::text::FieldMask;
use crate::text::{Pattern, display};
use slotwise_foundation::base::geo::{self, Extent};
use slotwise_vector::Target;

impl Query {
    /// The parsed query as an indented tree.
    pub fn explain(&self) -> Vec<u8> {
        let mut printer = Printer {
            query: self,
            text: String::new(),
            depth: 0,
        };
        match self
            .knn()
            .and(self.vectors.last())
            .map(|clause| printer.vector(clause))
        {
            None => printer.node(&self.root),
            Some(knn) if matches!(self.root.kind, Kind::All) => {
                printer.line(&format!("VECTOR {knn}"))
            }
            Some(knn) => {
                printer.block("VECTOR", &|printer| printer.node(&self.root));
                printer.annotate(&knn);
            }
        }
        printer.text.into_bytes()
    }
}

impl Lookup {
    pub(crate) fn describe(&self) -> String {
        let text = display(&self.text);
        match self.pattern {
            Pattern::Exact => text,
            Pattern::Prefix => format!("PREFIX{{{text}*}}"),
            Pattern::Suffix => format!("SUFFIX{{*{text}}}"),
            Pattern::Infix => format!("INFIX{{*{text}*}}"),
            Pattern::Wildcard => format!("WILDCARD{{{text}}}"),
            Pattern::Fuzzy(_) => format!("FUZZY{{{text}}}"),
        }
    }
}

struct Printer<'a> {
    query: &'a Query,
    text: String,
    depth: usize,
}

impl<'a> Printer<'a> {
    fn line(&mut self, line: &str) {
        self.text
            .extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
    }

    /// Continues the last line.
    fn annotate(&mut self, note: &str) {
        self.text.pop();
        self.text.extend([" => ", note, "\n"]);
    }

    fn block(&mut self, title: &str, body: &dyn Fn(&mut Self)) {
        let space = if matches!(title, "NOT" | "OPTIONAL") {
            ""
        } else {
            " "
        };
        self.line(&format!("{title}{space}{{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn name(&self, field: usize) -> Cow<'a, str> {
        String::from_utf8_lossy(&self.query.schema.fields[field].name)
    }

    fn node(&mut self, node: &Node) {
        let children =
            |printer: &mut Self| node.children.iter().for_each(|child| printer.node(child));
        let scope = self.scope(node.scope);
        if let Some(literal) = &node.literal
            && !matches!(node.kind, Kind::Nothing)
        {
            return self.line(&format!("{scope}LITERAL{{{}}}", literal.describe()));
        }
        match &node.kind {
            Kind::And(Proximity::PHRASE) => self.block(&format!("{scope}EXACT"), &children),
            Kind::And(_) => self.block(&format!("{scope}INTERSECT"), &children),
            Kind::Or => self.block(&format!("{scope}UNION"), &children),
            Kind::Not => self.block("NOT", &children),
            Kind::Optional => self.block("OPTIONAL", &children),
            Kind::Word { word, .. } if node.is_quoted => {
                self.block(&format!("{scope}EXACT"), &|printer| printer.word(word, &[]))
            }
            Kind::Word { word, lookups, .. } => {
                self.word(word, &self.query.lookups[lookups.clone()])
            }
            Kind::Tags { field, lookups } => {
                self.block(&format!("TAG:@{}", self.name(*field)), &|printer| {
                    printer.query.lookups[lookups.clone()]
                        .iter()
                        .for_each(|tag| printer.line(&tag.describe()));
                })
            }
            Kind::Nothing => self.line("<empty>"),
            Kind::All => self.line("<WILDCARD>"),
            Kind::Numeric { field, min, max } => self.range(*field, *min, *max),
            Kind::Geo { field, area } => self.circle(*field, area),
            Kind::Shape {
                field, relation, ..
            } => self.line(&format!("GEOSHAPE{{@{} {relation:?}}}", self.name(*field))),
            Kind::Missing(field) => self.line(&format!("ISMISSING{{{}}}", self.name(*field))),
            Kind::Keys(keys) => self.line(&format!(
                "IDS {{{}}}",
                String::from_utf8_lossy(&keys.join(&b','))
            )),
            Kind::Vector(clause) => self.line(&format!(
                "VECTOR {}",
                self.vector(&self.query.vectors[*clause])
            )),
        }
        self.attributes(node);
    }

    fn attributes(&mut self, node: &Node) {
        let mut text =
            String::from_iter((node.weight != 1.0).then(|| format!(" $weight: {};", node.weight)));
        if let Kind::And(proximity) = node.kind
            && ![Proximity::PHRASE, Proximity::default()].contains(&proximity)
        {
            text.extend(proximity.slop.map(|slop| format!(" $slop: {slop};")));
            text += &format!(" $inorder: {};", proximity.in_order == Some(true));
        }
        if !text.is_empty() {
            self.annotate(&format!("{{{text} }}"));
        }
    }

    /// The `@field:` for these TEXT fields.
    fn scope(&self, mask: FieldMask) -> String {
        let fields = self
            .query
            .schema
            .fields
            .iter()
            .filter(|field| field.is_text())
            .enumerate();
        let names = fields
            .filter(|(number, _)| mask >> number & 1 == 1)
            .map(|(_, field)| String::from_utf8_lossy(&field.name));
        match mask {
            FieldMask::MAX => String::new(),
            0 => "@NULL:".to_owned(),
            _ => format!("@{}:", names.collect::<Vec<_>>().join("|")),
        }
    }

    fn word(&mut self, word: &Lookup, lookups: &[Lookup]) {
        let scope = self.scope(word.fields);
        let first = format!("{scope}{}", word.describe());
        if lookups.len() < 2 {
            return self.line(&first);
        }
        self.block(&format!("{scope}UNION"), &|printer| {
            printer.line(&first);
            for term in &lookups[1..] {
                let fields = if scope.is_empty() {
                    word.fields
                } else {
                    term.fields
                };
                printer.line(&format!(
                    "{}{}(expanded)",
                    printer.scope(fields),
                    term.describe()
                ));
            }
        });
    }

    fn range(&mut self, field: usize, min: Bound, max: Bound) {
        let [above, below] = [min, max].map(|bound| if bound.exclusive { "<" } else { "<=" });
        self.line(&format!(
            "NUMERIC {{{:.6} {above} @{} {below} {:.6}}}",
            min.value,
            self.name(field),
            max.value
        ));
    }

    fn circle(&mut self, field: usize, area: &geo::Shape<'_>) {
        let unit = geo::UNITS
            .iter()
            .find(|(_, metres)| *metres == area.unit_metres);
        if let (Extent::Circle { radius }, Some((unit, _))) = (area.extent, unit) {
            let geo::Point {
                longitude,
                latitude,
            } = area.center;
            self.line(&format!(
                "GEO {}:{{{longitude:.6},{latitude:.6} --> {radius:.6} {unit}}}",
                self.name(field)
            ));
        }
    }

    fn vector(&self, clause: &VectorClause) -> String {
        let mut text = match clause.search.target {
            Target::Nearest(k) => format!("{{K={k} nearest vectors to"),
            Target::Within(radius) => {
                format!("{{Vectors that are within {radius} distance radius from")
            }
        };
        let parameter = String::from_utf8_lossy(&clause.parameter);
        text += &format!(
            " `${parameter}` in vector index associated with field @{}",
            self.name(clause.field)
        );
        text.extend(clause.search.ef.map(|ef| format!(", EF_RUNTIME = {ef}")));
        text.extend(
            clause
                .search
                .epsilon
                .map(|epsilon| format!(", EPSILON = {epsilon}")),
        );
        text.extend(
            clause
                .alias
                .iter()
                .map(|alias| format!(", yields distance as `{}`", String::from_utf8_lossy(alias))),
        );
        text + "}"
    }
}
