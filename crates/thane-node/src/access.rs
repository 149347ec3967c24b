//! Access control without a server: policies and tokens that an operator signs, and that every
//! member replicates.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::SystemTime;
//!
//! use thane::access::{Grant, Kind, Level, NewToken, OperatorKey, Rules, Scope};
//!
//! let key = OperatorKey::generate()?;
//! let node = thane::Node::builder().name("a").bind("127.0.0.1:0").operator_keys([key.public_key()]).start().await?;
//! let access = node.access().expect("the node has operator keys");
//! access.loaded().await?;
//!
//! let (known, now) = (access.snapshot(), SystemTime::now());
//! let rules = Rules::default().with(Kind::Key, Scope::Prefix, "app/", Grant::Write);
//! let token = NewToken::generate("app-1", ["app"])?;
//! let records = [key.set_policy(&known, "app", &rules, now)?, key.create_token(&known, &token, now)?];
//! access.submit(&records).await?.ensure_accepted()?;
//!
//! let known = access.snapshot();
//! let presented = known.token(&token.secret, now).expect("the token is valid");
//! assert!(presented.rules.allows(Kind::Key, "app/color", Level::Write));
//! # Ok(())
//! # }
//! ```
//!
//! * [`Rules`] are the contents of a policy, in Consul's rule language.
//! * An [`OperatorKey`] signs changes as [`Record`]s. It stays with the operator: members have only
//!   the public key, so none of them can forge a record or undo a revocation.
//! * A [checkpoint] makes members forget expired tokens and other history. An application that
//!   creates many tokens must [sign one](OperatorKey::sign_checkpoint) from time to time.
//! * [`Access`] submits records, and returns a [`Snapshot`] of this member's copy. An access
//!   decision never contacts another member.
//! * An [`Authorizer`] turns the secret of a request into a [`Principal`], which checks each
//!   [`Need`] and filters lists.

mod audit;
mod authorizer;
mod enforcement;
mod fleet;
mod forwarding;
mod handle;
mod keys;
mod last_login;
mod need;
mod principal;
mod readable;
mod rules;
mod saved_policies;
mod signing;
mod snapshot;

pub use thane_core::operator::command::Tally;
pub use thane_core::operator::{Record, Status, Usage, checkpoint, kind, limits};

pub use self::audit::{Audit, AuditEntry, Client, Interface, Origin, RefusalCounts};
pub use self::authorizer::{Authorizer, AuthorizerSettings, UNKNOWN_TOKEN};
pub use self::enforcement::Enforcement;
#[doc(hidden)]
pub use self::forwarding::fuzz_header;
pub use self::forwarding::{Attempt, ClientService};
pub(crate) use self::handle::register;
pub use self::handle::{Access, Submitted};
pub use self::keys::{OperatorKey, OperatorPublicKey};
pub use self::last_login::LastLogin;
pub use self::need::{ENVELOPE_EVENT, FLAGS_PREFIX, Need};
pub use self::principal::Principal;
pub(crate) use self::readable::after_prefix;
pub use self::rules::{BUILT_IN_POLICIES, Grant, Kind, Level, Rule, Rules, Scope};
pub use self::signing::{NewToken, SECRET_CHARS_MIN};
pub(crate) use self::snapshot::hex;
pub use self::snapshot::{Snapshot, Token, TokenId};
