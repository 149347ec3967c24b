//! The JSON forms of what an agent answers: what commands print with `-format=json`, and what HTTP sends. `docs/json.md`
//! has them all. Programs rely on the keys and their order.

mod agent;
mod cells;
mod events;
mod explain;
mod finding;
mod keyring;
mod members;
mod order;
mod query;
mod store;
mod topics;

pub(crate) use self::cells::Fleet;
pub(crate) use agent::{ForcedLeave, Joined, Left, RoundTrip, SentEvent, TagsChange, round_trip_ms};
pub(crate) use events::{EventDocument, Payload};
pub(crate) use explain::{ExplanationDocument, utc};
pub(crate) use finding::FindingEntry;
pub(crate) use keyring::KeyringReport;
pub(crate) use members::{MemberEntry, Members, Protocol, address, protocol};
pub(crate) use order::{MissingVoter, OrderDocument, Outlook};
pub(crate) use query::QueryAnswers;
pub(crate) use store::{EditDocument, KeyDocument, StoreStatus};
pub(crate) use topics::{MemberKeyEntry, MessageDocument, PublishedDocument, TopicEntry, key_made_at};
