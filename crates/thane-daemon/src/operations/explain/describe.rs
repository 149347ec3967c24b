//! Renders a piece of evidence as a sentence that names the members involved.

use thane::describe::Telling;
use thane::{Evidence, State};

use super::MemberNames;

/// Describes the cause, without a trailing period.
pub(super) fn sentence(
    evidence: &Evidence,
    before: Option<State>,
    member_names: &MemberNames,
) -> String {
    let who = |addr| member_names.describe(addr);
    let mut wording = Telling::default();
    wording.own = &member_names.own;
    wording.kind = "agent";
    wording.who = &who;
    wording.before = before;
    wording.at = Some(evidence.at);
    wording.incarnation = Some(evidence.incarnation);
    evidence.cause.sentence(&wording)
}
