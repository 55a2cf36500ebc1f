//! Evaluates a path, depth first. Every visit is charged to the request's budget.

use smallvec::SmallVec;

use super::pattern::Patterns;
use super::syntax::{Path, Segment};
use crate::budget::Budget;
use crate::error::JsonError;
use crate::text::Escaped;
use crate::view::Json;

/// Nested calls of the evaluator, which bounds its stack. A path without filters needs three for each level of a document.
const RECURSION_MAX: usize = 512;

/// Units of the budget for keeping a match. They bound the memory of the results.
pub(super) const MATCH_UNITS: usize = 8;

/// The values that a path matches, in order. A value can occur more than once.
pub type Matches<'a> = SmallVec<Json<'a>, 2>;

/// The position of a value: for each level, which child it is in.
pub(crate) type Location = SmallVec<u32, 6>;

impl Path {
    /// The values that the path matches.
    #[inline]
    pub fn select<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
    ) -> Result<Matches<'a>, JsonError> {
        if self.is_root() {
            return Ok(SmallVec::from([root]));
        }
        let mut matches = Matches::new();
        self.visit(root, budget, |value, _| matches.push(value))?;
        Ok(matches)
    }

    /// Calls `visit` with each match and its location.
    pub(crate) fn visit<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
        mut visit: impl FnMut(Json<'a>, &[u32]),
    ) -> Result<(), JsonError> {
        Evaluator::new(root, budget).follow(&self.segments, root, &mut visit)
    }

    /// The locations of the matches.
    pub(crate) fn locate(
        &self,
        root: Json<'_>,
        budget: &mut Budget,
    ) -> Result<SmallVec<Location, 1>, JsonError> {
        locate(&self.segments, root, budget)
    }

    /// The same without the last segment.
    pub(crate) fn locate_parents(
        &self,
        root: Json<'_>,
        budget: &mut Budget,
    ) -> Result<SmallVec<Location, 1>, JsonError> {
        let parents = self.segments.len().saturating_sub(1);
        locate(&self.segments[..parents], root, budget)
    }
}

fn locate(
    segments: &[Segment],
    root: Json<'_>,
    budget: &mut Budget,
) -> Result<SmallVec<Location, 1>, JsonError> {
    let mut locations = SmallVec::new();
    Evaluator::new(root, budget).follow(segments, root, &mut |_, location| {
        locations.push(Location::from(location));
    })?;
    Ok(locations)
}

type Visit<'v, 'a> = dyn FnMut(Json<'a>, &[u32]) + 'v;

pub(super) struct Evaluator<'a, 'b> {
    /// What `$` means in a filter.
    pub root: Json<'a>,
    pub budget: &'b mut Budget,
    /// The location of the value that is being visited.
    location: Location,
    recursion: usize,
    pub patterns: Patterns,
}

/// The position for an index or a slice's bound. Unlike in RFC 9535, an index before the first element selects that element.
fn position_of(index: i64, array: Json<'_>) -> usize {
    match index {
        0.. => index as usize,
        _ => (array.len() as i64 + index).max(0) as usize,
    }
}

impl<'a, 'b> Evaluator<'a, 'b> {
    #[inline]
    pub fn new(root: Json<'a>, budget: &'b mut Budget) -> Self {
        Evaluator {
            root,
            budget,
            location: Location::new(),
            recursion: 0,
            patterns: Patterns::default(),
        }
    }

    /// Runs `work` one call deeper.
    #[inline]
    pub fn nested<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, JsonError>,
    ) -> Result<T, JsonError> {
        if self.recursion == RECURSION_MAX {
            return Err(JsonError::PathTooComplex);
        }
        self.recursion += 1;
        let result = work(self);
        self.recursion -= 1;
        result
    }

    #[inline]
    fn enter(
        &mut self,
        segments: &[Segment],
        (position, child): (usize, Json<'a>),
        visit: &mut Visit<'_, 'a>,
    ) -> Result<(), JsonError> {
        self.location.push(position as u32);
        self.nested(|this| this.follow(segments, child, visit))?;
        self.location.pop();
        Ok(())
    }

    /// Visits what `segments` match from `value` on.
    pub fn follow(
        &mut self,
        segments: &[Segment],
        value: Json<'a>,
        visit: &mut Visit<'_, 'a>,
    ) -> Result<(), JsonError> {
        self.budget.charge_unpacking(value)?;
        let Some((segment, rest)) = segments.split_first() else {
            self.budget.charge(MATCH_UNITS + self.location.len() / 4)?;
            visit(value, &self.location);
            return Ok(());
        };
        self.budget.charge_scan(value.scanned_len())?;
        let children = |from| (from..).zip(value.children_from(from).map(|(_, child)| child));
        match segment {
            _ if !value.is_array() && !value.is_object() => {}
            Segment::Name(name) => self.follow_name(name, rest, value, visit)?,
            Segment::Names(names) => {
                for name in names {
                    self.budget.charge_scan(value.scanned_len())?;
                    self.follow_name(name, rest, value, visit)?;
                }
            }
            Segment::Indexes(_) | Segment::Slice { .. } if !value.is_array() => {}
            Segment::Indexes(indexes) => {
                for index in indexes {
                    self.budget.charge_scan(2 * value.scanned_len())?;
                    if let Some(element) = children(position_of(*index, value)).next() {
                        self.enter(rest, element, visit)?;
                    }
                }
            }
            Segment::Slice { start, end, step } => {
                let (start, end) = (position_of(*start, value), position_of(*end, value));
                for element in children(start).take(end.saturating_sub(start)) {
                    self.budget.charge(1)?;
                    if (element.0 - start).is_multiple_of(*step) {
                        self.enter(rest, element, visit)?;
                    }
                }
            }
            Segment::Wildcard => {
                for child in children(0) {
                    self.enter(rest, child, visit)?;
                }
            }
            Segment::Descendants => {
                self.nested(|this| this.follow(rest, value, visit))?;
                for child in children(0) {
                    self.enter(segments, child, visit)?;
                }
            }
            Segment::Filter(filter) => {
                for child in children(0) {
                    if self.test(filter, child.1)? {
                        self.enter(rest, child, visit)?;
                    }
                }
            }
        }
        Ok(())
    }

    #[inline]
    fn follow_name(
        &mut self,
        name: &[u8],
        rest: &[Segment],
        value: Json<'a>,
        visit: &mut Visit<'_, 'a>,
    ) -> Result<(), JsonError> {
        self.budget.charge_scan(name.len())?;
        match value.member(Escaped(name)) {
            Some(member) => self.enter(rest, member, visit),
            None => Ok(()),
        }
    }
}
