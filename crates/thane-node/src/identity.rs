//! Member identities: each member has its own key, and all traffic between members is mutually
//! authenticated.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use thane::Node;
//! use thane::access::OperatorKey;
//! use thane::identity::{Grant, Mode, Role};
//!
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path();
//! let operator = OperatorKey::generate()?;
//! let token = operator.join_token(&Grant::new("web-*", Role::Member)?, std::time::SystemTime::now())?;
//! let start = |name: &str| {
//!     let builder = Node::builder().name(name).bind("127.0.0.1:0").operator_keys([operator.public_key()]);
//!     builder.identity(Mode::Required, directory.join(name)).join_token(token.clone()).start()
//! };
//! let (first, second) = (start("web-1").await?, start("web-2").await?);
//! second.join(first.local_addr()).await?;
//!
//! let stranger = Node::builder().name("web-3").bind("127.0.0.1:0").start().await?;
//! assert!(stranger.join(first.local_addr()).await.is_err());
//! # Ok(())
//! # }
//! ```
//!
//! * An [`OperatorKey`](crate::access::OperatorKey) creates a [`JoinToken`] for a name or a prefix,
//!   with a [`Role`].
//! * [`Builder::identity`](crate::Builder::identity) names the file in which a node keeps the key
//!   that it creates with the token.
//! * [`Identities`] reports who the members are, and switches between the [`Mode`]s.
//! * [`OperatorKey::revoke_member`](crate::access::OperatorKey::revoke_member) and
//!   [`close_token`](crate::access::OperatorKey::close_token) sign records for
//!   [`Access::submit`](crate::access::Access::submit).

mod file;
mod handle;
mod provenance;
mod signing;
mod token;

pub use thane_core::identity::{
    Admitted, Bans, Credential, Grant, IdentityCounters, IdentityReport, LastRefusal,
    MemberIdentity, Mode, PublicKey, Refusal, RefusedPeer, Revocation, Role, Standing, TokenInfo,
    is_listed,
};

pub(crate) use self::file::Settings;
pub use self::handle::Identities;
pub use self::signing::is_identity_record;
pub use self::token::{JoinToken, format_key, parse_key};
