//! The tree of clauses and their counters that FT.PROFILE shows.

use super::plan::Plan;
use crate::query::{Kind, Node};
use crate::{DocId, Query};
use slotwise_foundation::base::wire::wire_struct;

/// A clause of a query.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Profile {
    /// The name of Redis's iterator for it, such as `TEXT` or `INTERSECT`.
    pub kind: String,
    /// The word, or the only tag.
    pub term: Option<Vec<u8>>,
    /// Its matches among the documents for which it was evaluated.
    pub count: u64,
    /// Its operands.
    pub children: Vec<Profile>,
}

wire_struct!(Profile { kind, term, count, children } if |it| !it.kind.contains(['\r', '\n']));

impl Profile {
    /// It has no clauses unless the query is profiled.
    pub(super) fn new(query: &Query) -> Profile {
        if !query.is_profiled {
            return Profile::default();
        }
        let root = Profile::of_node(query, &query.root);
        match query.knn() {
            Some(_) => Profile {
                kind: "VECTOR".to_owned(),
                children: vec![root],
                ..Profile::default()
            },
            None => root,
        }
    }

    fn of_node(query: &Query, node: &Node) -> Profile {
        let (kind, lookup) = match &node.kind {
            Kind::Word { word, .. } => ("TEXT", Some(&**word)),
            Kind::Tags { lookups, .. } => (
                "TAG",
                (lookups.len() == 1).then(|| &query.lookups[lookups.start]),
            ),
            Kind::Nothing => ("EMPTY", None),
            Kind::All => ("WILDCARD", None),
            Kind::Numeric { .. } => ("NUMERIC", None),
            Kind::Geo { .. } => ("GEO", None),
            Kind::Shape { .. } => ("GEOSHAPE", None),
            Kind::Missing(_) => ("MISSING", None),
            Kind::Keys(_) => ("ID-LIST", None),
            Kind::Vector(_) => ("VECTOR", None),
            Kind::And(_) => ("INTERSECT", None),
            Kind::Or => ("UNION", None),
            Kind::Not => ("NOT", None),
            Kind::Optional => ("OPTIONAL", None),
        };
        let children = node
            .children
            .iter()
            .map(|child| Profile::of_node(query, child))
            .collect();
        Profile {
            kind: kind.to_owned(),
            term: lookup.map(|lookup| lookup.describe().into_bytes()),
            count: 0,
            children,
        }
    }

    /// Counts the current window's matches below `offset`.
    pub(super) fn record(&mut self, plan: &Plan<'_>, offset: DocId) {
        if plan.evaluated {
            self.count += plan.matches.rank(offset);
            self.children
                .iter_mut()
                .zip(&plan.children)
                .for_each(|(own, plan)| own.record(plan, offset));
        }
    }

    /// Adds another shard's counters.
    pub fn merge(&mut self, other: &Profile) {
        if self.kind.is_empty() {
            return self.clone_from(other);
        }
        self.count = self.count.saturating_add(other.count);
        self.children
            .iter_mut()
            .zip(&other.children)
            .for_each(|(own, other)| own.merge(other));
    }
}
