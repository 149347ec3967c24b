//! Partial replicas, which hold only the [parts](super::Part) that their member uses.
//!
//! A member adds what it [wants](crate::topics::authority::Wanted) to its poll, and the voter responds with an [`Excerpt`]:
//! the state of those parts, as far as it differs from what the member has. The request says
//! everything about the member, so any voter can respond to the next one, even halfway through a
//! large prefix.
//!
//! | module | runs on | job |
//! | --- | --- | --- |
//! | `messages` | both | The response |
//! | `sessions` | both | Compares sessions by digest |
//! | `cut` | voters | Cuts an excerpt from a full replica |
//! | `subscriptions` | members | Decides which parts to hold, and asks for them |
//! | `draft` | members | Applies excerpts, until all parts are at one revision |

mod cut;
mod draft;
mod messages;
mod sessions;
mod subscriptions;
#[cfg(test)]
mod tests;

pub(super) use self::cut::Source;
pub(super) use self::draft::Update;
pub use self::messages::Excerpt;
pub(super) use self::subscriptions::Subscriptions;
pub use self::subscriptions::{Hold, Linger};
