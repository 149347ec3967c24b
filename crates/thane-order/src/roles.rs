//! The role that each request to a voter needs, in a cluster that requires
//! [identities](thane::identity).

use thane::Error;
use thane::identity::Role;
use thane::topics::authority::{KEYS_TOPIC, Question};

/// Returns the lowest role that may send a request. A `question` of `None` stands for a step of a
/// restore, a listing of names, or a request that cannot be decoded.
pub(crate) fn needed(question: Option<&Question>, is_relayed: bool) -> Role {
    match question {
        _ if is_relayed => Role::Voter,
        Some(Question::Change(_)) => Role::Voter,
        Some(Question::Decide { .. } | Question::Follow { .. } | Question::Snapshot { .. })
        | None => Role::Locks,
        Some(Question::Ends(topics)) if topics.contains(&KEYS_TOPIC) => Role::Locks,
        Some(Question::Publish { .. } | Question::Ends(_) | Question::Status) => Role::Member,
    }
}

/// Checks a caller's role, which is `None` if roles are not enforced.
pub(crate) fn require(caller: &str, role: Option<Role>, needed: Role) -> Result<(), Error> {
    match role {
        Some(role) if role < needed => Err(Error::denied(format!(
            "{caller} has the role {role}, but this request requires the role {needed}; send it \
             through an agent that has that role"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
