//! Queries: requests to some or all members, and their responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thane_wire::Key;
use thiserror::Error;

use crate::util::time::Time;

/// Identifies a query that this node sent. Its replies arrive as [`crate::Output::Reply`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

/// Identifies a query that this node received. Pass it to [`crate::Node::respond`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryToken(pub u64);

/// A query's recipients and options.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueryParams {
    /// Limits the query to members with these names. If empty, any name matches.
    pub filter_nodes: Vec<String>,
    /// Limits the query to members whose tags match these pairs of key and expression (RE2,
    /// unanchored).
    pub filter_tags: Vec<(String, String)>,
    /// Whether each recipient acknowledges the query before it responds.
    pub request_ack: bool,
    /// The number of extra copies of each response sent through relays, to guard against packet
    /// loss.
    pub relay_factor: u8,
    /// How long to accept responses, or `None` for the default, which grows with the cluster.
    pub timeout: Option<Duration>,
    /// When the query ends.
    pub end: QueryEnd,
}

/// When a query ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum QueryEnd {
    /// As soon as every live recipient has responded (and acknowledged, if requested), or at the
    /// deadline at the latest. The query does not wait for members that fail, leave or join in the
    /// meantime. If it matches no known member, it runs until the deadline, since a member that
    /// joins or changes its tags may still respond.
    #[default]
    WhenAnswered,
    /// Only at the deadline, as in Serf.
    AtDeadline,
}

/// A reply to a query. Each member contributes at most one ack and one response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryReply {
    /// A member has received the query.
    Ack {
        /// The member's name.
        from: Arc<str>,
    },
    /// A member responded.
    Response {
        /// The member's name.
        from: Arc<str>,
        /// The response.
        payload: Bytes,
    },
    /// The query has finished. No more replies follow.
    Done,
}

/// A query for the application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryEvent {
    /// The token needed to respond.
    pub token: QueryToken,
    /// Lamport time on the query clock.
    pub ltime: u64,
    /// The query's name.
    pub name: Arc<str>,
    /// The payload, which may be empty.
    pub payload: Bytes,
    /// The member that sent the query.
    pub source: Arc<str>,
    /// The deadline for responding, on this node's clock.
    pub deadline: Time,
}

/// The reason a response was not sent. The messages match Serf's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RespondError {
    /// The query is unknown, or is so old that it has been forgotten.
    #[error("no such query is waiting for a response")]
    Unknown,
    /// A response was already sent.
    #[error("response already sent")]
    AlreadySent,
    /// The deadline has passed.
    #[error("response is past the deadline")]
    Late,
    /// The encoded response is too large. The caller can retry with a shorter response.
    #[error("response exceeds limit of {limit} bytes")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
}

/// An operation on the keyrings of all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyCommand {
    /// Installs a key without making it the primary key.
    Install(Key),
    /// Makes an installed key the primary key. Rejected if a live member does not have the key,
    /// since that member would be locked out.
    Use(Key),
    /// Removes a key that is not in use.
    Remove(Key),
    /// Lists the installed keys.
    List,
}

/// The members' responses to a [`KeyCommand`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyReport {
    /// The number of members queried, which is the number that were live.
    pub nodes: usize,
    /// The number of members that responded.
    pub responses: usize,
    /// The number of responses that reported a failure.
    pub errors: usize,
    /// Messages and errors, by member name.
    pub messages: BTreeMap<String, String>,
    /// The number of members that have each key installed, by base64-encoded key. Set only for
    /// [`KeyCommand::List`].
    pub keys: BTreeMap<String, usize>,
    /// The number of members that use each key as their primary key. Set only for
    /// [`KeyCommand::List`].
    pub primary_keys: BTreeMap<String, usize>,
}

impl KeyReport {
    /// Checks that the command succeeded on every member.
    ///
    /// # Errors
    /// Returns the same message as Serf if a member failed or did not respond.
    pub fn result(&self) -> Result<(), String> {
        if self.errors > 0 {
            Err(format!(
                "{}/{} nodes reported failure",
                self.errors, self.nodes
            ))
        } else if self.responses == self.nodes {
            Ok(())
        } else {
            Err(format!(
                "{}/{} nodes reported success",
                self.responses, self.nodes
            ))
        }
    }
}
