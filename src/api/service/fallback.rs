//! Decides whether unconfirmed instances count as passing in a lookup: only if it would otherwise have no live one.

use crate::api::answer::HandlerError;
use crate::state::State;
use crate::state::service::Instance;

/// A lookup's filter. It tells whether an instance matches, provided that the instance counts as passing.
pub(super) type Matches<'a> = &'a dyn Fn(&Instance) -> Result<bool, HandlerError>;

/// The unconfirmed instances that stand in for live ones in a lookup of one service.
#[derive(Clone, Copy)]
pub(super) enum Fallback {
    /// The lookup has a live instance.
    Unused,
    /// There are live instances, but the filter rejects them all.
    Matching,
    /// There is no live instance.
    All,
}

impl Fallback {
    /// Decides for a lookup whose filter chooses among these instances.
    pub(super) fn among<'a>(
        instances: impl Iterator<Item = &'a Instance>,
        matches: Matches<'_>,
    ) -> Result<Fallback, HandlerError> {
        let mut fallback = Fallback::All;
        for live in instances.filter(|instance| instance.is_listed()) {
            if matches(live)? {
                return Ok(Fallback::Unused);
            }
            fallback = Fallback::Matching;
        }
        Ok(fallback)
    }

    /// Returns whether an instance is unconfirmed and counts as passing.
    pub(super) fn takes(self, instance: &Instance, matches: Matches<'_>) -> Result<bool, HandlerError> {
        match self {
            Fallback::All => Ok(instance.is_unconfirmed()),
            Fallback::Matching if instance.is_unconfirmed() => matches(instance),
            Fallback::Matching | Fallback::Unused => Ok(false),
        }
    }
}

/// Decides for each service of a lookup whose rows are sorted by service. A decision covers all pages.
pub(super) struct Fallbacks<'a> {
    state: &'a State,
    filter: Option<Matches<'a>>,
    /// The last decision, with an instance of its service.
    last: Option<(&'a Instance, Fallback)>,
}

impl<'a> Fallbacks<'a> {
    pub(super) fn new(state: &'a State, filter: Option<Matches<'a>>) -> Fallbacks<'a> {
        Fallbacks { state, filter, last: None }
    }

    /// Returns whether an instance is unconfirmed and counts as passing.
    pub(super) fn takes(&mut self, instance: &'a Instance) -> Result<bool, HandlerError> {
        let Some(matches) = self.filter.filter(|_| instance.is_unconfirmed()) else {
            return Ok(self.state.stands_in(instance));
        };
        let name = &instance.spec.name;
        let is_sibling =
            |of: &Instance| of.spec.name.service == name.service && of.spec.name.namespace == name.namespace;
        let fallback = match self.last.filter(|(last, _)| is_sibling(last)) {
            Some((_, fallback)) => fallback,
            None => Fallback::among(self.state.instances_beside(name).map(|it| &**it), matches)?,
        };
        self.last = Some((instance, fallback));
        fallback.takes(instance, matches)
    }
}
