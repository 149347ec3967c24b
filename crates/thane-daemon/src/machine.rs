//! The machine that an agent runs on.

#![cfg_attr(
    not(feature = "testing"),
    allow(clippy::unused_self, reason = "only the real machine exists")
)]

use std::io;

use thane::Builder;
use thane_http::AnyListener;

use crate::listen::listen;

/// The real machine by default, or a machine on a test network. Without the `testing` feature, this
/// type has no size.
#[derive(Debug, Clone, Default)]
pub(crate) struct Machine {
    #[cfg(feature = "testing")]
    simulated: Option<(thane::testing::Network, String)>,
}

impl Machine {
    #[cfg(feature = "testing")]
    pub(crate) fn on(network: &thane::testing::Network, name: &str) -> Self {
        Self {
            simulated: Some((network.clone(), name.to_owned())),
        }
    }

    pub(crate) fn is_simulated(&self) -> bool {
        #[cfg(feature = "testing")]
        return self.simulated.is_some();
        #[cfg(not(feature = "testing"))]
        false
    }

    /// Puts the node on this machine.
    pub(crate) fn host(&self, builder: Builder) -> Builder {
        #[cfg(feature = "testing")]
        if let Some((network, _)) = &self.simulated {
            return builder.test_network(network);
        }
        builder
    }

    /// Listens for clients. A simulated machine has only one address, so it ignores `host`.
    ///
    /// # Errors
    /// See [`listen`].
    pub(crate) async fn listen(&self, host: &str, port: u16) -> io::Result<AnyListener> {
        #[cfg(feature = "testing")]
        if let Some((network, name)) = &self.simulated {
            return network.listen(name, port).map(AnyListener::Simulated);
        }
        Ok(AnyListener::Real(listen(host, port).await?.into()))
    }
}
