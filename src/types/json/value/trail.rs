//! Identifies a value by names and indexes. Unlike a [`Location`], that stays valid when other members are removed.

use std::cmp::Ordering;

use super::budget::Budget;
use super::error::JsonError;
use super::path::Location;
use super::text::Escaped;
use super::view::Json;

enum Step {
    /// An escaped name.
    Name(Box<[u8]>),
    Index(u32),
}

/// The steps from the root to a value.
pub(super) struct Trail(Vec<Step>);

impl Trail {
    /// The trail of an existing location.
    pub fn of(root: Json<'_>, location: &[u32], budget: &mut Budget) -> Result<Trail, JsonError> {
        let (mut steps, mut value) = (Vec::with_capacity(location.len()), root);
        for position in location {
            let mut children = value.children_from(*position as usize);
            let (name, child) = children.next().expect("the location exists");
            budget.charge_scan(name.0.len())?;
            steps.push(match value.is_object() {
                true => Step::Name(name.0.into()),
                false => Step::Index(*position),
            });
            value = child;
        }
        Ok(Trail(steps))
    }

    /// Where the trail leads now, if anywhere.
    pub fn resolve(&self, root: Json<'_>) -> Option<Location> {
        let (mut location, mut value) = (Location::new(), root);
        for step in &self.0 {
            let (position, child) = match step {
                Step::Name(name) => value.member(Escaped(name))?,
                Step::Index(_) if !value.is_array() => return None,
                Step::Index(index) => (*index as usize, value.child(*index as usize)?),
            };
            location.push(position as u32);
            value = child;
        }
        Some(location)
    }

    /// The order in which Redis removes and inserts: descendants before their ancestors, then names ascending, then numbers
    /// descending. It determines the order of the remaining members, and which result a legacy path returns.
    pub fn edit_order(&self, other: &Trail) -> Ordering {
        let mut orders = self.0.iter().zip(&other.0).map(|(a, b)| a.edit_order(b));
        (orders.find(|order| order.is_ne())).unwrap_or(other.0.len().cmp(&self.0.len()))
    }
}

impl Step {
    /// Redis also orders names as numbers if they look like one.
    fn number(&self) -> Result<u64, &[u8]> {
        match self {
            Step::Index(index) => Ok(u64::from(*index)),
            Step::Name(name) => {
                let number = str::from_utf8(name).ok().and_then(|name| name.parse().ok());
                number.ok_or(name)
            }
        }
    }

    fn edit_order(&self, other: &Step) -> Ordering {
        match (self.number(), other.number()) {
            (Ok(a), Ok(b)) => b.cmp(&a),
            (Ok(_), Err(_)) => Ordering::Greater,
            (Err(_), Ok(_)) => Ordering::Less,
            (Err(a), Err(b)) => Escaped(a).decode().cmp(&Escaped(b).decode()),
        }
    }
}
