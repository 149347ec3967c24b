//! The authenticated transport of members with [identities](crate::identity): TLS streams, and
//! datagrams whose keys come from a TLS handshake.
//!
//! There is no policy here. The core chooses the transport, writes and checks the hello messages
//! that follow a handshake, and decides which keys to keep and to use. The core sees only
//! plaintext, and the public key that the peer authenticated with.

mod datagram;
mod greeting;
mod inbound;
mod keys;
mod replay;
#[cfg_attr(not(feature = "identity"), path = "secure/without_tls.rs")]
mod tls;

use std::time::Duration;

pub use self::datagram::fuzz_datagram;
pub(crate) use self::greeting::{DialError, Greeting, dial};
pub(crate) use self::inbound::Arrival;
use self::inbound::Inbound;
use self::keys::Keys;
pub(crate) use self::tls::{Tls, TlsSocket};

/// The driver's state for authenticated traffic.
#[derive(Debug)]
pub(crate) struct Secure {
    pub(crate) tls: Tls,
    pub(crate) inbound: Inbound,
    pub(crate) keys: Keys,
}

impl Secure {
    /// `timeout` limits each inbound handshake.
    pub(crate) fn new(tls: Tls, timeout: Duration) -> Self {
        Self {
            inbound: Inbound::new(tls.clone(), timeout),
            tls,
            keys: Keys::default(),
        }
    }
}
