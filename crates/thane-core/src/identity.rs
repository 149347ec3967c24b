//! Member identities: each member has its own key, and all traffic between members is mutually
//! authenticated.
//!
//! An operator creates a [`JoinToken`], which [admits](JoinToken::admit) a member by creating its
//! [`Identity`]. The driver passes the identity to the node with [`IdentityInput::Start`]. Until
//! then, the node sends the same bytes, sets the same timers and draws the same random numbers as a
//! node without identities.
//!
//! # The contract with the driver
//!
//! The driver runs TLS and encrypts datagrams, but makes no decisions. The node chooses the
//! transport for each peer, writes and checks hellos, and tells the driver which datagram keys to
//! keep, use and drop. It sees only plaintext and the public keys that TLS has proven.
//!
//! * For [`Output::DialSecure`](crate::Output::DialSecure), the driver completes a handshake, sends
//!   the hello, reads the peer's hello, and reports [`IdentityInput::Connected`].
//! * For an inbound stream that starts with TLS, it completes the handshake, reads the peer's
//!   hello, and reports [`IdentityInput::Accepted`]. It reports every other stream and packet as
//!   usual, even if identities are required.
//! * After the hello, a stream carries plaintext like any other.
//! * Datagram keys are identified by the ID of the stream whose handshake exported them, even after
//!   that stream has closed.
//!
//! ```
//! use thane_core::identity::{Grant, IdentityInput, JoinToken, Mode, Role};
//! use thane_core::operator::command::OperatorCommand;
//! use thane_core::operator::{self, SigningKey};
//! use thane_core::{Capabilities, Config, Input, Node, Seed, Time};
//!
//! // Real seeds come from the operating system.
//! let operator_key = SigningKey::from_seed(&[1; 32])?;
//! let token = JoinToken::new(&operator_key, [2; 32], &Grant::new("web-*", Role::Member)?, 1)?;
//! let identity = token.admit("web-3", [3; 32])?;
//!
//! let mut config = Config::lan("web-3", "127.0.0.1:7946".parse().unwrap());
//! config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
//! let mut node = Node::new(config, Seed::from(7), Time::ZERO).unwrap();
//! let command = OperatorCommand::Trust { keys: vec![operator_key.public_key()] }.encode();
//! node.handle(Time::ZERO, Input::Layer { layer: operator::NUMBER, command });
//! node.handle(Time::ZERO, Input::Identity(IdentityInput::Start { identity, mode: Mode::Required }));
//! assert_eq!(node.role_of("web-3"), Some(Role::Member));
//! # Ok::<(), thane_core::Error>(())
//! ```

pub use thane_wire::secure::Refusal;

pub use crate::api::identity::{IdentityCounters, Mode, PacketFault};
pub use crate::context::identities::LastRefusal;
pub use crate::context::identities::refusals::{Exclusion, RefusedPeer};
pub use crate::input::IdentityInput;
pub use crate::node::identities::report::{
    IdentityReport, MemberIdentity, Revocation, Standing, TokenInfo,
};
pub use crate::trust::credential::{Credential, Identity, JoinToken};
pub use crate::trust::directory::Bans;
pub use crate::trust::grant::{
    Admitted, Grant, Role, close_token, close_token_in_parts, close_token_keeping_messages,
    is_listed, revoke_member,
};
pub use crate::trust::signature::PublicKey;
