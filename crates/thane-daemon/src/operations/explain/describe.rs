//! Renders a piece of evidence as a sentence that names the members involved.

use thane::describe::Telling;
use thane::{Evidence, State};

use super::MemberNames;

/// Describes the cause, without a trailing period.
pub(super) fn sentence(evidence: &Evidence, before: Option<State>, member_names: &MemberNames) -> String {
    let who = |addr| member_names.describe(addr);
    let mut wording = Telling::default();
    (wording.own, wording.kind, wording.who) = (&member_names.own, "agent", &who);
    (wording.before, wording.at, wording.incarnation) =
        (before, Some(evidence.at), Some(evidence.incarnation));
    evidence.cause.sentence(&wording)
}
