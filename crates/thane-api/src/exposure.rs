//! Settings and files that leave an agent open to others, or that do not work as the operator
//! intends. The agent logs them at startup, and `doctor` reports them until they are fixed.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::SystemTime;

use thane_term::secret_files::is_readable_by_others;

use crate::expiry;

/// The settings that decide who can reach an agent.
#[derive(Debug, Clone, Default)]
pub struct Surface {
    /// The RPC's address, unless it is a Unix socket.
    pub rpc_addr: Option<SocketAddr>,
    /// The TCP addresses of the HTTP server.
    pub http_addrs: Vec<SocketAddr>,
    pub has_token: bool,
    /// The gossip address, if there is no gossip key.
    pub unencrypted_addr: Option<SocketAddr>,
    pub has_handlers: bool,
    /// Files that contain keys or tokens.
    pub secret_files: Vec<PathBuf>,
    /// The settings that lose to a file from `thane init`.
    pub overrides: Vec<Exposure>,
    pub tls: Option<thane_http::Tls>,
}

/// One way in which an agent is exposed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposure {
    pub kind: &'static str,
    pub what: String,
    pub remedy: String,
}

impl Exposure {
    pub const RPC_OPEN: &str = "rpc-open";
    pub const RPC_PLAINTEXT: &str = "rpc-plaintext";
    pub const HANDLERS_OPEN: &str = "handlers-open";
    pub const SECRET_READABLE: &str = "secret-readable";
    pub const HTTP_OPEN: &str = "http-open";
    pub const OVERRIDDEN: &str = "setting-overridden";
    pub const CERTIFICATE: &str = "certificate-expiring";
    pub const KINDS: [&str; 7] = [
        Self::OVERRIDDEN,
        Self::CERTIFICATE,
        Self::RPC_OPEN,
        Self::RPC_PLAINTEXT,
        Self::HTTP_OPEN,
        Self::HANDLERS_OPEN,
        Self::SECRET_READABLE,
    ];

    /// Advice for a Consul agent's configuration in the agent's own configuration directory.
    pub const CONSUL_REMEDY: &str = "Move the file to another directory, and translate it with \
        'thane migrate consul-config -out=DIR PATH'.";

    /// Reports a certificate that has expired, or soon will.
    pub fn of_certificate(tls: &thane_http::Tls) -> Option<Self> {
        let now = SystemTime::now();
        let end = tls
            .validity()
            .filter(|validity| expiry::is_due(validity, now))?
            .end;
        Some(Self {
            kind: Self::CERTIFICATE,
            what: format!("the HTTPS certificate {}", expiry::describe(end, now)),
            remedy: "Renew the certificate in http_cert_file, and run 'thane reload'.".to_owned(),
        })
    }
}

impl Surface {
    /// Lists the exposures. This reads the permissions of files, so it may block.
    pub fn exposures(&self) -> Vec<Exposure> {
        let rpc = self
            .rpc_addr
            .filter(|addr| !is_loopback(addr.ip()))
            .map(|addr| self.rpc_exposure(addr));
        let gossip = self
            .unencrypted_addr
            .filter(|addr| self.has_handlers && !is_loopback(addr.ip()));
        let handlers = gossip.map(|addr| Exposure {
            kind: Exposure::HANDLERS_OPEN,
            what: format!(
                "this agent has event handlers but no gossip key, so any host that \
                           reaches {addr} can run them"
            ),
            remedy: "Generate a key with 'thane keygen', and set it as encrypt_key on all agents."
                .to_owned(),
        });
        let files = self
            .secret_files
            .iter()
            .filter(|file| is_readable_by_others(file))
            .map(|file| Exposure {
                kind: Exposure::SECRET_READABLE,
                what: format!(
                    "{} contains a secret, and every user of this machine can read it",
                    file.display()
                ),
                remedy: format!(
                    "Run 'chmod o-r {}', and consider replacing the secret.",
                    file.display()
                ),
            });
        let http = self
            .http_addrs
            .iter()
            .filter(|addr| !self.has_token && !is_loopback(addr.ip()));
        let http = http.map(|addr| Exposure {
            kind: Exposure::HTTP_OPEN,
            what: format!(
                "HTTP listens on {addr} without a token, so any host that reaches it controls this \
                 agent, and can read the gossip keys"
            ),
            remedy: "Set rpc_auth or turn on ACLs, or listen on loopback. Then remove \
                     http_trusted_network."
                .to_owned(),
        });
        let open = rpc.into_iter().chain(http).chain(handlers).chain(files);
        open.chain(self.overrides.clone())
            .chain(self.tls.as_ref().and_then(Exposure::of_certificate))
            .collect()
    }

    fn rpc_exposure(&self, addr: SocketAddr) -> Exposure {
        let (kind, what, remedy) = if self.has_token {
            (
                Exposure::RPC_PLAINTEXT,
                format!(
                    "the RPC listens on the non-loopback address {addr} without TLS, so its \
                     credentials and data cross the network in plain text"
                ),
                "Listen on loopback or on a Unix socket, and give remote clients HTTPS or a \
                 tunnel.",
            )
        } else {
            (
                Exposure::RPC_OPEN,
                format!(
                    "the RPC listens on {addr} without a token, so any host that reaches it \
                     controls this agent, and can read the gossip keys"
                ),
                "Set rpc_auth, or listen on loopback or on a Unix socket.",
            )
        };
        Exposure {
            kind,
            what,
            remedy: remedy.to_owned(),
        }
    }
}

pub fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_beyond_loopback_are_exposed() {
        for (addr, has_token, has_handlers, expected) in [
            ("127.0.0.1:1", false, true, &[][..]),
            ("[::ffff:127.0.0.1]:1", false, true, &[]),
            ("0.0.0.0:1", false, false, &[Exposure::RPC_OPEN]),
            ("[::]:1", true, false, &[Exposure::RPC_PLAINTEXT]),
            (
                "10.0.0.1:1",
                false,
                true,
                &[Exposure::RPC_OPEN, Exposure::HANDLERS_OPEN],
            ),
        ] {
            let addr = addr.parse().ok();
            let surface = Surface {
                rpc_addr: addr,
                has_token,
                unencrypted_addr: addr,
                has_handlers,
                ..Surface::default()
            };
            let kinds: Vec<_> = surface
                .exposures()
                .iter()
                .map(|exposure| exposure.kind)
                .collect();
            assert_eq!(kinds, expected, "{surface:?}");
        }
    }
}
