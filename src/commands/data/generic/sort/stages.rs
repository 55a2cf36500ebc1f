//! The stages of SORT after its elements are loaded: look up their weights, sort, and write the result.

use std::cell::Cell;

use crate::data::decimal;
use crate::data::list::fill;
use slotwise_dispatch::handlers::derived::Replayable;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::collate::Collation;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::quicklist::{End, Fill};
use slotwise_shard::Shard;

use super::pattern::{Lookups, Pattern, is_prefetch_due};
use super::{Elements, Request, head_of_score, heads, score_of};

/// The least that a list needs for an element besides its bytes.
const ELEMENT_OVERHEAD: usize = 2;

/// What SORT needs of the configuration.
pub(super) struct Settings {
    budget: Budget,
    value_budget: Budget,
    fill: Fill,
    locale: String,
    is_cluster: bool,
}

/// The result for STORE.
pub(super) struct Sorted {
    pub list: List,
    pub replayable: Replayable,
}

impl Settings {
    pub fn of(shard: &Shard) -> Settings {
        Settings {
            budget: shard.budget(),
            value_budget: shard.value_budget(),
            fill: fill(shard),
            locale: shard.config.locale_collate.clone(),
            is_cluster: shard.config.cluster_enabled,
        }
    }

    /// Runs all stages. Without STORE, it writes the reply.
    pub fn sort(
        &self,
        request: &Request<'_>,
        elements: &Elements,
        mut lookups: Lookups<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Sorted, ErrorReply> {
        let (order, mut replayable) = self.order(request, elements, &mut lookups)?;
        let mut list = List::new();
        let (width, total) = (request.get.len(), request.get.len() * order.len());
        if request.store.is_none() {
            reply.array(total.max(order.len()));
        }
        if width == 0 {
            reply.lift_budget();
            let sorted = order.iter().map(|index| elements.get(*index));
            match request.store {
                Some(_) => list.push_all(End::Tail, sorted, self.fill),
                None => sorted.for_each(|element| reply.bulk(element)),
            }
        }
        let mut budget = self.budget.min(self.value_budget);
        let lookup = |at: usize| (request.get[at % width], elements.get(order[at / width]));
        for at in 0..total {
            if is_prefetch_due(at, total) {
                lookups.prefetch((at..total).map(lookup));
            }
            lookups.get(lookup(at), |value| {
                match (request.store, value) {
                    (None, Some(value)) => reply.bulk(value),
                    (None, None) => reply.null(),
                    (Some(_), _) => {
                        let value = value.unwrap_or_default();
                        budget.charge(ELEMENT_OVERHEAD + value.len())?;
                        list.push(End::Tail, value, self.fill);
                    }
                }
                Ok(reply.check()?)
            })?;
        }
        // In a cluster, the keys of patterns are in one slot, and Redis before 7.4 refuses them.
        if lookups.has_found_expired || self.is_cluster && request.reaches_everything() {
            replayable = Replayable::Never;
        }
        Ok(Sorted { list, replayable })
    }

    /// The indexes of the elements that LIMIT leaves, sorted, and who would store them in the same order. All weights are looked up
    /// even if one is no number, since a lookup is an access.
    fn order(
        &self,
        request: &Request<'_>,
        elements: &Elements,
        lookups: &mut Lookups<'_, '_>,
    ) -> Result<(Vec<usize>, Replayable), ErrorReply> {
        let by_element = |one, other| elements.get(one).cmp(elements.get(other));
        if request.keeps_order() {
            return Ok(((0..elements.len()).collect(), Replayable::Anywhere));
        }
        if request.compares_bytes() {
            let order = request.arrange(heads(elements.iter()), by_element);
            return Ok((order, Replayable::Anywhere));
        }
        // A stored result must not depend on the locale.
        let collation = match request.texts && request.store.is_none() {
            true => Collation::named(&self.locale),
            false => Collation::bytes(),
        };
        let (by, mut budget) = (request.by.unwrap_or(Pattern::Element), self.budget);
        let (mut scores, mut texts, mut is_portable) = (Vec::new(), Vec::new(), true);
        match request.texts {
            true => texts.reserve_exact(elements.len()),
            false => scores.reserve_exact(elements.len()),
        }
        for index in 0..elements.len() {
            if is_prefetch_due(index, elements.len()) && by.is_key() {
                lookups.prefetch((index..elements.len()).map(|it| (by, elements.get(it))));
            }
            lookups.get((by, elements.get(index)), |value| {
                if request.texts {
                    budget.charge(value.filter(|_| by.is_key()).map_or(0, <[u8]>::len))?;
                    texts.push(value.map(|it| collation.key(it)));
                } else {
                    is_portable &=
                        value.is_none_or(|it| !it.is_empty() && decimal::is_portable(it));
                    scores.push(value.map_or(Some(0.0), score_of).unwrap_or(f64::NAN));
                }
                Ok(())
            })?;
        }
        if request.texts {
            let heads = heads(texts.iter().map(|it| it.as_deref().unwrap_or_default()));
            let has_tie = Cell::new(false);
            let order = request.arrange(heads, |one, other| {
                let ordering = texts[one].cmp(&texts[other]);
                has_tie.set(has_tie.get() || ordering.is_eq());
                ordering
            });
            // Equal weights keep the order of the source. Redis's sort is not stable.
            match has_tie.get() {
                true if elements.is_unordered => Ok((order, Replayable::Never)),
                has_tie => Ok((order, Replayable::portable_if(!has_tie))),
            }
        } else if scores.iter().any(|it| it.is_nan()) {
            Err(ErrorReply::SORT_SCORES)
        } else {
            let order = request.arrange(scores.into_iter().map(head_of_score), by_element);
            Ok((order, Replayable::portable_if(is_portable)))
        }
    }
}
