//! The write operations of the JSON commands. Each applies to all matches of a path, or fails and changes nothing.

use smallvec::SmallVec;

use super::budget::Budget;
use super::document::Document;
use super::edit::{Changes, Edit};
use super::error::JsonError;
use super::number::{Arithmetic, Number};
use super::parse::{BYTES_MAX, DEPTH_MAX, Parsed};
use super::path::{LastStep, Location, Path};
use super::text::{self, Escaped};
use super::trail::Trail;
use super::view::{Content, Json, Stored};

/// The longest canonical text of a number.
const NUMBER_BYTES_MAX: usize = 24;

/// Removed text of up to this length is freed at once.
const FREED_AT_ONCE_MAX: usize = 64 * 1024;

/// Bytes of a merge patch that cost one unit of the budget for each further match.
const PATCH_BYTES_PER_UNIT: usize = 2;

/// The limits of an update.
#[derive(Clone, Copy, Debug)]
pub struct UpdateLimits {
    /// The longest canonical text that the document may grow to.
    pub bytes_max: usize,
    /// The write comes from the AOF or a primary, so its work is not limited.
    pub is_replayed: bool,
}

impl UpdateLimits {
    #[inline]
    fn budget(self, root: Json<'_>) -> Budget {
        match self.is_replayed {
            true => Budget::unlimited(),
            false => Budget::of(root),
        }
    }

    /// Checks the length that a document would have.
    #[inline]
    pub fn check(self, bytes: usize) -> Result<(), JsonError> {
        match bytes <= self.bytes_max.min(BYTES_MAX) {
            true => Ok(()),
            false => Err(JsonError::TooLarge),
        }
    }
}

/// The NX and XX options of JSON.SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Neither.
    Always,
    /// NX.
    IfAbsent,
    /// XX.
    IfPresent,
}

/// The result for each match of a path; `None` where the value has another type than the operation needs.
pub struct Outcomes<T> {
    /// In the order of the matches.
    pub results: SmallVec<Option<T>, 1>,
    last: Option<usize>,
}

impl<T> Outcomes<T> {
    fn none(matches: usize) -> Self {
        Outcomes {
            results: (0..matches).map(|_| None).collect(),
            last: None,
        }
    }

    /// The result that was produced last, which is the reply for a legacy path.
    pub fn last(&self) -> Option<&T> {
        self.results[self.last?].as_ref()
    }
}

/// The result of [`Document::update`].
pub struct Updated<T> {
    /// What the operation returned.
    pub result: T,
    /// Whether it wrote to the document.
    pub is_changed: bool,
    /// Large parts that it removed. They must only be freed.
    pub removed: Option<Document>,
}

/// Where JSON.SET or JSON.MERGE writes.
struct Targets {
    locations: SmallVec<Location, 1>,
    /// The escaped name of a new member, in which case the locations are those of its parents.
    new_name: Option<Vec<u8>>,
}

/// One path of JSON.MSET, which evaluates all paths before it writes any.
pub struct PlannedSet {
    targets: Targets,
    trails: Vec<Trail>,
    budget: Budget,
}

/// Write access to a document.
pub struct Editor<'d> {
    document: &'d mut Document,
    limits: UpdateLimits,
    budget: Budget,
    changes: Changes,
    is_changed: bool,
}

impl Document {
    /// Runs one operation of an [`Editor`].
    #[inline]
    pub fn update<T>(
        &mut self,
        limits: UpdateLimits,
        operation: impl FnOnce(&mut Editor<'_>) -> T,
    ) -> Updated<T> {
        let mut editor = Editor {
            budget: limits.budget(self.root()),
            document: self,
            limits,
            changes: Changes::default(),
            is_changed: false,
        };
        let result = operation(&mut editor);
        let (changes, is_changed) = (editor.changes, editor.is_changed);
        self.settle(changes.superseded_bytes);
        let is_costly = changes.superseded_bytes > FREED_AT_ONCE_MAX && !changes.removed.is_empty();
        Updated {
            result,
            is_changed,
            removed: is_costly.then(|| Document::from_removed(changes.removed)),
        }
    }

    /// Evaluates a path of JSON.MSET.
    pub fn plan_set(&self, path: &Path, limits: UpdateLimits) -> Result<PlannedSet, JsonError> {
        let (root, mut budget) = (self.root(), limits.budget(self.root()));
        let mut targets = Targets::find(root, path, Condition::Always, &mut budget)?;
        keep_outermost(&mut targets.locations);
        Ok(PlannedSet {
            trails: trails_of(root, &targets.locations, &mut budget)?,
            targets,
            budget,
        })
    }
}

impl PlannedSet {
    /// Checks that `value` can be written, and returns the bytes that this may add.
    pub fn check(&mut self, value: &Parsed) -> Result<usize, JsonError> {
        self.targets.check(value, &mut self.budget)
    }
}

impl Targets {
    fn find(
        root: Json<'_>,
        path: &Path,
        condition: Condition,
        budget: &mut Budget,
    ) -> Result<Targets, JsonError> {
        let mut locations = path.locate(root, budget)?;
        budget.charge_edits(locations.len())?;
        let mut new_name = None;
        let exists = !locations.is_empty();
        if condition == Condition::IfAbsent || (condition == Condition::Always && !exists) {
            locations.clear();
            match path.last_static_step().ok_or(JsonError::PathNotStatic)? {
                _ if exists => {}
                LastStep::Index => return Err(JsonError::IndexOutOfRange),
                LastStep::Name(name) => {
                    locations = path.locate_parents(root, budget)?;
                    locations.retain(|parent| value_at(root, parent).is_object());
                    new_name = Some(name.0.to_vec());
                }
            }
        }
        Ok(Targets {
            locations,
            new_name,
        })
    }

    /// Checks the depth and the work of writing `value` to each target, and returns the bytes that it writes.
    fn check(&self, value: &Parsed, budget: &mut Budget) -> Result<usize, JsonError> {
        let depth = value.depth + usize::from(self.new_name.is_some());
        let bytes = value.text.len() + self.new_name.as_ref().map_or(0, |name| name.len() + 4);
        check_copies(self.locations.iter(), depth, bytes, budget)
    }
}

/// Checks the depth and the work of writing the same text to each location, and returns the total of its bytes.
fn check_copies<'l>(
    locations: impl Iterator<Item = &'l Location>,
    depth: usize,
    bytes: usize,
    budget: &mut Budget,
) -> Result<usize, JsonError> {
    let mut total = 0;
    for location in locations {
        if location.len() + depth > DEPTH_MAX {
            return Err(JsonError::TooDeep);
        }
        // The first copy is no larger than the request.
        if total > 0 {
            budget.charge_scan(bytes)?;
        }
        total += bytes;
    }
    Ok(total)
}

#[inline]
fn value_at<'a>(root: Json<'a>, mut location: &[u32]) -> Json<'a> {
    let mut value = root;
    while let Some((position, rest)) = location.split_first() {
        if let Stored::Text(text) = value.0 {
            return Json::from_text(&text[text::range_at(text, location)]);
        }
        value = (value.child(*position as usize)).expect("the location exists");
        location = rest;
    }
    value
}

fn trails_of(
    root: Json<'_>,
    locations: &[Location],
    budget: &mut Budget,
) -> Result<Vec<Trail>, JsonError> {
    let trail = |location: &Location| Trail::of(root, location, budget);
    locations.iter().map(trail).collect()
}

/// Removes duplicates, and locations within others.
#[inline]
fn keep_outermost(locations: &mut SmallVec<Location, 1>) {
    if locations.len() > 1 {
        locations.sort_unstable();
        locations.dedup_by(|inner, outer| inner.starts_with(outer));
    }
}

/// Appends a merge patch as it is applied to a missing value: without the members that are null.
fn write_without_nulls(patch: Json<'_>, out: &mut Vec<u8>) {
    if !patch.is_object() {
        return patch.write(out);
    }
    out.push(b'{');
    let members = patch.children().filter(|(_, value)| !value.is_null());
    for (position, (name, value)) in members.enumerate() {
        if position > 0 {
            out.push(b',');
        }
        text::write_name(name, out);
        write_without_nulls(value, out);
    }
    out.push(b'}');
}

/// The matches of a path that have the type which an operation needs, each with its index among all matches.
struct Selection {
    matches: usize,
    typed: SmallVec<(usize, Location), 1>,
}

impl Selection {
    fn locations(&self) -> impl Iterator<Item = &Location> {
        self.typed.iter().map(|(_, location)| location)
    }
}

impl Editor<'_> {
    /// The root value.
    #[inline]
    pub fn root(&self) -> Json<'_> {
        self.document.root()
    }

    /// Runs an operation if it takes about a millisecond at most. Otherwise it changes nothing, and gives `None`.
    pub fn attempt<T>(&mut self, operation: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.budget = Budget::short();
        let result = operation(self);
        (self.is_changed || !self.budget.is_spent()).then_some(result)
    }

    #[inline]
    fn edit(&mut self, location: &[u32], edit: Edit<'_>) {
        self.is_changed = true;
        self.document.edit(location, edit, &mut self.changes);
    }

    fn check_growth(&self, bytes: usize) -> Result<(), JsonError> {
        self.limits.check(self.root().text_len() + bytes)
    }

    /// JSON.SET: replaces the matches, or adds a member if there are none.
    #[inline]
    pub fn set(&mut self, path: &Path, value: &Parsed, when: Condition) -> Result<(), JsonError> {
        if !path.is_root() {
            return self.set_within(path, value, when);
        }
        if when != Condition::IfAbsent {
            self.limits.check(value.text.len())?;
            self.edit(&[], Edit::Replace(&value.text));
        }
        Ok(())
    }

    fn set_within(
        &mut self,
        path: &Path,
        value: &Parsed,
        when: Condition,
    ) -> Result<(), JsonError> {
        let root = self.document.root();
        let mut targets = Targets::find(root, path, when, &mut self.budget)?;
        keep_outermost(&mut targets.locations);
        let added = targets.check(value, &mut self.budget)?;
        if self.check_growth(added).is_err() {
            let replaced = (targets.locations.iter())
                .filter(|_| targets.new_name.is_none())
                .map(|location| value_at(root, location).text_len());
            (self.limits).check(root.text_len() - replaced.sum::<usize>() + added)?;
        }
        for location in &targets.locations {
            self.put(location, targets.new_name.as_deref(), value);
        }
        Ok(())
    }

    fn put(&mut self, location: &[u32], new_name: Option<&[u8]>, value: &Parsed) {
        match new_name {
            Some(name) => self.edit(location, Edit::AddMember(Escaped(name), &value.text)),
            None => self.edit(location, Edit::Replace(&value.text)),
        }
    }

    /// JSON.MSET: writes where the plan says. As in Redis, targets are skipped that earlier writes have removed or added.
    pub fn set_planned(&mut self, plan: &PlannedSet, value: &Parsed) {
        let new_name = plan.targets.new_name.as_deref();
        for trail in &plan.trails {
            let Some(location) = trail.resolve(self.root()) else {
                continue;
            };
            let target = value_at(self.root(), &location);
            let can_add = |name| target.is_object() && target.member(Escaped(name)).is_none();
            if new_name.is_none_or(can_add) {
                self.put(&location, new_name, value);
            }
        }
    }

    /// JSON.MERGE: applies a merge patch (RFC 7396) to the matches, or adds it as a member.
    pub fn merge(&mut self, path: &Path, patch: &Parsed) -> Result<(), JsonError> {
        let root = self.document.root();
        let targets = Targets::find(root, path, Condition::Always, &mut self.budget)?;
        let added = targets.check(patch, &mut self.budget)?;
        (self.budget).charge(added.saturating_sub(patch.text.len()) / PATCH_BYTES_PER_UNIT)?;
        self.check_growth(added)?;
        match (&targets.locations[..], targets.new_name.as_deref()) {
            ([], _) => return Ok(()),
            ([parent], Some(name)) => self.put(parent, Some(name), patch),
            ([location], None) => self.merge_at(&mut location.clone(), patch.value()),
            (locations, _) => {
                for trail in trails_of(root, locations, &mut self.budget)? {
                    if let Some(mut location) = trail.resolve(self.root()) {
                        self.merge_at(&mut location, patch.value());
                    }
                }
            }
        }
        // Redis propagates a patch even if it is empty.
        self.is_changed = true;
        Ok(())
    }

    fn merge_at(&mut self, location: &mut Location, patch: Json<'_>) {
        let mut text = Vec::new();
        if !patch.is_object() || !value_at(self.root(), location).is_object() {
            write_without_nulls(patch, &mut text);
            return self.edit(location, Edit::Replace(&text));
        }
        for (name, value) in patch.children() {
            let found = value_at(self.root(), location).member(name);
            match (found.map(|(position, _)| position), value.is_null()) {
                (None, true) => {}
                (Some(position), true) => self.edit(location, Edit::RemoveMember(position)),
                (None, false) => {
                    text.clear();
                    write_without_nulls(value, &mut text);
                    self.edit(location, Edit::AddMember(name, &text));
                }
                (Some(position), false) => {
                    location.push(position as u32);
                    self.merge_at(location, value);
                    location.pop();
                }
            }
        }
    }

    /// JSON.DEL for a path other than the root. Returns the number of removed values, without those within others.
    pub fn delete(&mut self, path: &Path) -> Result<usize, JsonError> {
        let root = self.document.root();
        let mut locations = path.locate(root, &mut self.budget)?;
        self.budget.charge_edits(locations.len())?;
        keep_outermost(&mut locations);
        if let [location] = &locations[..] {
            self.delete_at(location);
            return Ok(1);
        }
        let mut trails = trails_of(root, &locations, &mut self.budget)?;
        trails.sort_by(Trail::edit_order);
        for trail in &trails {
            let location = trail.resolve(self.root());
            self.delete_at(&location.expect("later elements are removed first"));
        }
        Ok(trails.len())
    }

    fn delete_at(&mut self, location: &[u32]) {
        let (position, parent) = location.split_last().expect("it is not the root");
        let position = *position as usize;
        match value_at(self.root(), parent).is_object() {
            true => self.edit(parent, Edit::RemoveMember(position)),
            false => self.splice(parent, position, position + 1, &[]),
        }
    }

    fn splice(&mut self, array: &[u32], start: usize, end: usize, values: &[&[u8]]) {
        self.edit(array, Edit::Splice { start, end, values });
    }

    /// JSON.CLEAR: empties containers and zeroes numbers. Returns how many values have changed.
    pub fn clear(&mut self, path: &Path) -> Result<usize, JsonError> {
        let filled = self.select(path, |value| match value.content() {
            Content::Array | Content::Object => !value.is_empty(),
            Content::Number(number) => number.to_f64() != 0.0,
            _ => false,
        })?;
        let mut locations: Vec<&Location> = filled.locations().collect();
        locations.sort_unstable();
        // A value that is matched twice counts twice, as in Redis.
        locations.dedup_by(|inner, outer| inner.len() > outer.len() && inner.starts_with(outer));
        for location in &locations {
            let empty: &[u8] = match value_at(self.root(), location).content() {
                Content::Array => b"[]",
                Content::Object => b"{}",
                _ => b"0",
            };
            self.edit(location, Edit::Replace(empty));
        }
        Ok(locations.len())
    }

    fn select(
        &mut self,
        path: &Path,
        has_type: impl Fn(Json<'_>) -> bool,
    ) -> Result<Selection, JsonError> {
        let (mut matches, mut typed) = (0, SmallVec::new());
        path.visit(self.document.root(), &mut self.budget, |value, location| {
            if has_type(value) {
                typed.push((matches, Location::from(location)));
            }
            matches += 1;
        })?;
        self.budget.charge_edits(typed.len())?;
        Ok(Selection { matches, typed })
    }

    /// Selects arrays, in an order in which changing one does not move those that follow.
    fn select_arrays(&mut self, path: &Path) -> Result<Selection, JsonError> {
        let mut selection = self.select(path, |value| value.is_array())?;
        if selection.typed.len() > 1 {
            let (root, mut sorted) = (self.document.root(), Vec::new());
            for array in selection.typed.drain(..) {
                sorted.push((Trail::of(root, &array.1, &mut self.budget)?, array));
            }
            sorted.sort_by(|a, b| a.0.edit_order(&b.0));
            selection.typed = sorted.into_iter().map(|(_, array)| array).collect();
        }
        Ok(selection)
    }

    /// Runs `operation` on each selected value. If it fails, it has changed nothing, and its earlier changes are undone.
    fn apply<T>(
        &mut self,
        selection: &Selection,
        may_fail: bool,
        mut operation: impl FnMut(&mut Self, &[u32]) -> Result<T, JsonError>,
    ) -> Result<Outcomes<T>, JsonError> {
        let backup = (may_fail && selection.typed.len() > 1).then(|| self.document.copy());
        let mut outcomes = Outcomes::none(selection.matches);
        for (index, location) in &selection.typed {
            match operation(self, location) {
                Ok(result) => outcomes.results[*index] = Some(result),
                Err(error) => {
                    backup.into_iter().for_each(|it| self.document.restore(it));
                    self.is_changed = false;
                    return Err(error);
                }
            }
        }
        outcomes.last = selection.typed.last().map(|(index, _)| *index);
        Ok(outcomes)
    }

    /// The outcomes of an operation that finds no value of its type; `None` if there is one. Only then does Redis reject an
    /// invalid operand.
    pub fn unless_any<T>(
        &mut self,
        path: &Path,
        has_type: impl Fn(Json<'_>) -> bool,
    ) -> Result<Option<Outcomes<T>>, JsonError> {
        let selection = self.select(path, has_type)?;
        Ok(selection
            .typed
            .is_empty()
            .then(|| Outcomes::none(selection.matches)))
    }

    /// JSON.NUMINCRBY, JSON.NUMMULTBY and JSON.NUMPOWBY. Returns the new numbers.
    pub fn calculate(
        &mut self,
        path: &Path,
        operation: Arithmetic,
        operand: Number,
    ) -> Result<Outcomes<Number>, JsonError> {
        let numbers = self.select(path, |value| value.is_number())?;
        self.check_growth(numbers.typed.len() * NUMBER_BYTES_MAX)?;
        self.apply(&numbers, true, |editor, location| {
            let Content::Number(old) = value_at(editor.root(), location).content() else {
                panic!("only numbers are selected")
            };
            let mut new = old.calculate(operation, operand);
            let is_wide = |number| matches!(number, Number::Unsigned(_));
            if (new.is_err() || is_wide(old) || is_wide(operand))
                && let [parent @ .., _] = location
                && value_at(editor.root(), parent).is_array()
            {
                // Earlier versions rounded a result beyond 64 bits, and their writes must still apply.
                let exact = old.calculate_element(operation, operand);
                new = if editor.limits.is_replayed {
                    exact.or(new)
                } else {
                    exact
                };
            }
            let new = new?;
            new.with_text(|text| editor.edit(location, Edit::Replace(text)));
            Ok(new)
        })
    }

    /// JSON.TOGGLE. Returns the new values.
    pub fn toggle(&mut self, path: &Path) -> Result<Outcomes<bool>, JsonError> {
        let booleans = self.select(path, |value| matches!(value.content(), Content::Bool(_)))?;
        self.check_growth(booleans.typed.len())?;
        self.apply(&booleans, false, |editor, location| {
            let new = value_at(editor.root(), location).content() == Content::Bool(false);
            editor.edit(
                location,
                Edit::Replace(if new { b"true" } else { b"false" }),
            );
            Ok(new)
        })
    }

    /// JSON.STRAPPEND. Returns the new lengths in bytes.
    pub fn append_string(
        &mut self,
        path: &Path,
        suffix: Escaped<'_>,
    ) -> Result<Outcomes<usize>, JsonError> {
        let strings = self.select(path, |value| value.is_string())?;
        let added = check_copies(strings.locations(), 0, suffix.0.len(), &mut self.budget)?;
        for location in strings.locations().skip(1) {
            (self.budget).charge_scan(value_at(self.document.root(), location).text_len())?;
        }
        self.check_growth(added)?;
        self.apply(&strings, false, |editor, location| {
            editor.edit(location, Edit::AppendString(suffix));
            let string = value_at(editor.root(), location).as_string();
            Ok(string.map_or(0, Escaped::decoded_len))
        })
    }

    /// JSON.ARRINSERT before an index, which counts from the end if it is negative, or JSON.ARRAPPEND without one. Returns the
    /// new lengths.
    pub fn insert(
        &mut self,
        path: &Path,
        index: Option<i64>,
        values: &[Parsed],
    ) -> Result<Outcomes<usize>, JsonError> {
        let arrays = match index {
            Some(_) => self.select_arrays(path)?,
            None => self.select(path, |value| value.is_array())?,
        };
        let depth = 1 + values.iter().map(|value| value.depth).max().unwrap_or(0);
        let values: SmallVec<&[u8], 4> = values.iter().map(|value| &value.text[..]).collect();
        let bytes = values.iter().map(|value| value.len() + 1).sum();
        let added = check_copies(arrays.locations(), depth, bytes, &mut self.budget)?;
        self.check_growth(added)?;
        self.apply(&arrays, index.is_some(), |editor, location| {
            let len = value_at(editor.root(), location).len();
            let at = match index {
                None => len as i64,
                Some(index @ ..0) => len as i64 + index,
                Some(index) => index,
            };
            let at = usize::try_from(at).ok().filter(|at| *at <= len);
            let at = at.ok_or(JsonError::InsertOutOfBounds)?;
            editor.splice(location, at, at, &values);
            Ok(len + values.len())
        })
    }

    /// JSON.ARRPOP at the nearest existing index. Returns the elements; `None` for an empty array.
    pub fn pop(&mut self, path: &Path, index: i64) -> Result<Outcomes<Option<Parsed>>, JsonError> {
        let arrays = self.select_arrays(path)?;
        // Redis also propagates a legacy path that has found only empty arrays.
        self.is_changed = path.is_legacy() && !arrays.typed.is_empty();
        self.apply(&arrays, false, |editor, location| {
            let array = value_at(editor.root(), location);
            let at = clamp_index(index, array.len());
            let Some(element) = array.child(at) else {
                return Ok(None);
            };
            let element = Parsed {
                text: element.text().into_owned(),
                depth: DEPTH_MAX - location.len() - 1,
            };
            editor.splice(location, at, at + 1, &[]);
            Ok(Some(element))
        })
    }

    /// JSON.ARRTRIM to an inclusive range. Returns the new lengths.
    pub fn trim(
        &mut self,
        path: &Path,
        start: i64,
        stop: i64,
    ) -> Result<Outcomes<usize>, JsonError> {
        let arrays = self.select_arrays(path)?;
        self.apply(&arrays, false, |editor, location| {
            let len = value_at(editor.root(), location).len();
            let (first, last) = (clamp_index(start, len), clamp_index(stop, len));
            if len == 0 || start >= len as i64 || first > last {
                editor.edit(location, Edit::Replace(b"[]"));
                return Ok(0);
            }
            editor.splice(location, last + 1, len, &[]);
            editor.splice(location, 0, first, &[]);
            Ok(last + 1 - first)
        })
    }
}

/// The nearest position in an array for an index that counts from the end if it is negative; 0 if the array is empty.
pub fn clamp_index(index: i64, len: usize) -> usize {
    let position = if index < 0 { len as i64 + index } else { index };
    position.min(len as i64 - 1).max(0) as usize
}
