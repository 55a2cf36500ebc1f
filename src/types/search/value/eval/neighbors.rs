//! Runs a vector clause. Its results are collected first, and then take part in evaluation like a posting list.

use roaring::RoaringBitmap;

use super::plan::Context;
use crate::schema::FieldKind;
use crate::{DocId, compare_keys};
use slotwise_vector::{Neighbor, Target, VectorSearch};

/// The results of a vector clause.
pub struct Neighbors {
    clause: usize,
    /// In ID order.
    list: Vec<Neighbor>,
    /// The index's version when the search began.
    version: u64,
}

/// The search for the first clause that has no results yet.
#[derive(Default)]
pub struct NeighborSearch {
    running: Option<(Box<VectorSearch>, u64)>,
}

impl NeighborSearch {
    /// Returns the results when done, and is then ready for the next clause.
    pub fn step(
        &mut self,
        context: &Context<'_>,
        filter: Option<&RoaringBitmap>,
        budget: &mut usize,
    ) -> Option<Neighbors> {
        let (index, number) = (context.index, context.neighbors.len());
        let clause = &context.query.vectors[number];
        let vectors = index.vector_index(clause.field);
        let start = || {
            Some((
                Box::new(vectors?.search(&clause.blob, clause.search).ok()?),
                index.version,
            ))
        };
        let Some((vectors, (mut search, version))) =
            vectors.zip(self.running.take().or_else(start))
        else {
            return Some(Neighbors {
                clause: number,
                list: Vec::new(),
                version: index.version,
            });
        };
        let mut left = *budget as u64;
        let done = search.step(
            vectors,
            filter,
            &mut |id, blobs| index.read_vectors(context.source, id, clause.field, blobs),
            &mut left,
        );
        *budget = left as usize;
        if !done {
            self.running = Some((search, version));
            return None;
        }
        let mut list = search.finish();
        if let Target::Nearest(k) = clause.search.target
            && list.len() > k
        {
            let key = |neighbor: &Neighbor| index.documents.keys.name(neighbor.document);
            list.select_nth_unstable_by(k, |a, b| {
                a.distance
                    .total_cmp(&b.distance)
                    .then_with(|| compare_keys(key(a), key(b)))
            });
            list.truncate(k);
        }
        list.sort_unstable_by_key(|neighbor| neighbor.document);
        Some(Neighbors {
            clause: number,
            list,
            version,
        })
    }
}

impl Neighbors {
    /// Documents in ID order that may be within a range. Their distances are computed when they are asked for.
    pub fn unmeasured(clause: usize, ids: impl Iterator<Item = DocId>) -> Neighbors {
        let neighbor = |document| Neighbor {
            document,
            distance: f64::INFINITY,
        };
        Neighbors {
            clause,
            list: ids.map(neighbor).collect(),
            // Every document is newer than version 0, so `current_distance` never uses the stored distance.
            version: 0,
        }
    }

    pub fn from(&self, id: DocId) -> &[Neighbor] {
        &self.list[self.list.partition_point(|neighbor| neighbor.document < id)..]
    }

    pub fn distance(&self, context: &Context<'_>, id: DocId) -> Option<f64> {
        self.current_distance(
            context,
            self.from(id)
                .first()
                .filter(|neighbor| neighbor.document == id)?,
        )
    }

    /// Computes the distance again if the document has changed. Returns `None` if it no longer matches.
    pub fn current_distance(&self, context: &Context<'_>, neighbor: &Neighbor) -> Option<f64> {
        let index = context.index;
        if index.version == self.version
            || *index.documents.keys.value(neighbor.document) <= self.version
        {
            return Some(neighbor.distance);
        }
        let clause = &context.query.vectors[self.clause];
        let FieldKind::Vector(field) = &context.query.schema.fields[clause.field].kind else {
            return None;
        };
        let mut blobs = Vec::new();
        index.read_vectors(context.source, neighbor.document, clause.field, &mut blobs);
        let distances = blobs
            .chunks_exact(clause.blob.len())
            .map(|blob| field.space().distance(&clause.blob, blob));
        distances.reduce(f64::min).filter(|&distance| !matches!(clause.search.target, Target::Within(radius) if distance > radius))
    }
}
