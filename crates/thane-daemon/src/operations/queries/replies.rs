//! The replies to a query, without the names of the members that the caller may not read.

use std::collections::BTreeMap;
use std::sync::Arc;

use thane::access::{Kind, Principal};
use thane::{QueryReplies, Reply};

#[derive(Debug)]
pub(crate) struct VisibleReplies {
    replies: QueryReplies,
    principal: Principal,
    /// The placeholder for each hidden member that has responded.
    aliases: BTreeMap<Arc<str>, Arc<str>>,
}

impl VisibleReplies {
    pub(super) fn new(replies: QueryReplies, principal: Principal) -> Self {
        Self {
            replies,
            principal,
            aliases: BTreeMap::new(),
        }
    }

    /// Returns the next reply. A hidden member's acknowledgment is dropped, since it holds nothing
    /// but the name. The caller is entitled to the member's response, which therefore gets a
    /// placeholder.
    pub(crate) async fn next(&mut self) -> Option<Reply> {
        loop {
            match self.replies.next().await? {
                Reply::Ack { from } if !self.principal.sees(Kind::Node, &from) => {}
                Reply::Response { from, payload } if !self.principal.sees(Kind::Node, &from) => {
                    let number = self.aliases.len() + 1;
                    let alias = self
                        .aliases
                        .entry(from)
                        .or_insert_with(|| format!("(hidden {number})").into());
                    return Some(Reply::Response {
                        from: Arc::clone(alias),
                        payload,
                    });
                }
                reply => return Some(reply),
            }
        }
    }
}
