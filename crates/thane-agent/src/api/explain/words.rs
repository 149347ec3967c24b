//! A piece of evidence as a sentence, with the names of those who are in it.

use thane::words::Telling;
use thane::{Evidence, State};

use super::People;

/// The cause in words, without a full stop.
pub(super) fn sentence(evidence: &Evidence, before: Option<State>, people: &People) -> String {
    let who = |addr| people.describe(addr);
    let mut told = Telling::default();
    (told.own, told.kind, told.who) = (&people.own, "agent", &who);
    (told.before, told.at, told.incarnation) = (before, Some(evidence.at), Some(evidence.incarnation));
    evidence.cause.sentence(&told)
}
