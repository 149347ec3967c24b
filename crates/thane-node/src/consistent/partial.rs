//! Partial replicas, which hold only the [parts](super::Part) that their member uses.
//!
//! A member adds what it [wants](crate::topics::authority::Wanted) to its poll, and the voter responds with an [`Excerpt`]:
//! the state of those parts, as far as it differs from what the member has. The voter remembers the
//! parts, so later polls name only those that were added, removed or are still loading. A voter that
//! does not know the member gets the whole set again, so any voter can take over, even halfway
//! through a large prefix.
//!
//! | module | runs on | job |
//! | --- | --- | --- |
//! | `messages` | both | The response |
//! | `sessions` | both | Compares sessions by digest |
//! | `subscribers` | voters | Remembers each member's parts, and which of them have changed |
//! | `cut` | voters | Cuts an excerpt from a full replica |
//! | `subscriptions` | members | Decides which parts to hold, and asks for them |
//! | `registration` | members | Tracks which parts the voter remembers |
//! | `draft` | members | Applies excerpts, until all parts are at one revision |

mod cut;
mod draft;
mod messages;
mod registration;
mod sessions;
mod subscribers;
mod subscriptions;
#[cfg(test)]
mod tests;

pub(super) use self::cut::Source;
pub(super) use self::draft::Update;
pub use self::messages::Excerpt;
pub use self::subscribers::Reader;
pub(super) use self::subscribers::{Admission, Subscribers, Touched};
pub use self::subscriptions::{Hold, Linger};
pub(super) use self::subscriptions::{Oversized, Subscriptions};
