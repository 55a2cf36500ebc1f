//! The path argument of JSON.GET, JSON.MGET and JSON.RESP, which may be a projection.

use super::access::PathArgument;
use slotwise_json::{Budget, Json, JsonError, Matches, Projected, Projection};

/// A path or a projection. A text that can be both is a path if that matches anything, as it is up to Redis 8.8.
pub(super) struct Query {
    path: PathArgument,
    projection: Option<Projection>,
}

/// The result of a [`Query`].
pub(super) enum Found<'a> {
    Matches(Matches<'a>),
    /// The matches of a legacy path, of which most replies show only the first.
    Legacy(Matches<'a>),
    Projected(Projected),
}

impl Query {
    #[inline]
    pub fn new(text: &str) -> Query {
        let path = PathArgument::new(text);
        let may_project = path.get().is_err() || Projection::is_ambiguous(text);
        let projection = may_project.then(|| Projection::parse(text)).flatten();
        Query { path, projection }
    }

    #[inline]
    pub fn run<'a>(&self, root: Json<'a>, budget: &mut Budget) -> Result<Found<'a>, JsonError> {
        let matches = self.path.get().and_then(|path| path.select(root, budget));
        match &self.projection {
            Some(projection) if matches.as_ref().map_or(0, |it| it.len()) == 0 => {
                projection.evaluate(root, budget).map(Found::Projected)
            }
            _ if self.path.is_legacy => matches.map(Found::Legacy),
            _ => matches.map(Found::Matches),
        }
    }

    /// The same for the replies in which Redis takes an invalid path to match nothing.
    pub fn run_or_none<'a>(
        &self,
        root: Json<'a>,
        budget: &mut Budget,
    ) -> Result<Option<Found<'a>>, JsonError> {
        match self.run(root, budget) {
            Err(JsonError::Path { .. }) => Ok(None),
            found => found.map(Some),
        }
    }
}

impl Found<'_> {
    /// Calls `read` with all values.
    #[inline]
    pub fn with_values<T>(&self, read: impl FnOnce(&[Json<'_>]) -> T) -> T {
        match self {
            Found::Matches(values) | Found::Legacy(values) => read(values),
            Found::Projected(projected) => read(&projected.values()),
        }
    }

    /// Whether a legacy path has matched nothing.
    pub fn is_missing(&self) -> bool {
        matches!(self, Found::Legacy(matches) if matches.is_empty())
    }
}
