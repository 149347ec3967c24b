//! Renders a piece of evidence as a sentence that names the members involved.

use thane::describe::Telling;
use thane::{Evidence, State};

use super::People;

/// Describes the cause, without a trailing period.
pub(super) fn sentence(evidence: &Evidence, before: Option<State>, people: &People) -> String {
    let who = |addr| people.describe(addr);
    let mut told = Telling::default();
    (told.own, told.kind, told.who) = (&people.own, "agent", &who);
    (told.before, told.at, told.incarnation) = (before, Some(evidence.at), Some(evidence.incarnation));
    evidence.cause.sentence(&told)
}
