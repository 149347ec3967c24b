//! The host token, with which a user who can read an agent's data directory diagnoses and reloads
//! that agent.

use std::net::SocketAddr;
use std::path::Path;

use thane_config::document::folder::contents;

use super::Client;

/// The name of the file in the data directory.
pub const FILE: &str = "host-token";
const PREFIX: &str = "thane-host-token-1:";
const FILE_BYTES_MAX: u64 = 8192;

/// Returns the text of the file, for an agent whose RPC listens on this address or Unix socket.
pub fn render(rpc_addr: &str, secret: &str) -> String {
    format!("{PREFIX}{secret} {rpc_addr}")
}

/// Returns the secret if the file belongs to the agent at this address. The path comes from an
/// unauthenticated server, which must not obtain another agent's secret.
fn secret_for<'a>(text: &'a str, address: &str, peer: Option<SocketAddr>) -> Option<&'a str> {
    let (secret, rpc_addr) = parse(text)?;
    let is_owner = match (rpc_addr.parse::<SocketAddr>(), peer) {
        (Ok(own), Some(peer)) if own.ip().is_unspecified() => {
            peer.ip().is_loopback() && peer.port() == own.port()
        }
        (Ok(own), Some(peer)) => own == peer,
        _ => rpc_addr == address,
    };
    is_owner.then_some(secret)
}

/// Returns the secret in a file, if an earlier run has written it for the same RPC address.
pub fn read_own(path: &Path, rpc_addr: &str) -> Option<String> {
    let text = String::from_utf8(contents(path, FILE_BYTES_MAX).ok()?).ok()?;
    let (secret, owner) = parse(&text)?;
    (owner == rpc_addr && !secret.is_empty()).then(|| secret.to_owned())
}

fn parse(text: &str) -> Option<(&str, &str)> {
    text.strip_prefix(PREFIX)?.split_once(' ')
}

impl Client {
    /// Like [`Client::log_in_as_host`], but only once a request is denied. That request is repeated.
    pub fn fall_back_to_host(&mut self, address: &str) {
        let has_token = !self.login_offer.host_token_file.is_empty();
        self.host_fallback = has_token.then(|| address.to_owned());
    }

    /// Authenticates with the host token of the agent at `address`, if it has one that this user
    /// can read.
    pub fn log_in_as_host(&mut self, address: &str) {
        let path = Path::new(&self.login_offer.host_token_file);
        if !path.ends_with(FILE) || !path.is_file() {
            return;
        }
        let file = contents(path, FILE_BYTES_MAX).unwrap_or_default();
        let peer = self
            .stream
            .peer_addr()
            .ok()
            .and_then(|peer| peer.as_socket());
        if let Some(secret) = secret_for(&String::from_utf8_lossy(&file), address, peer) {
            // After a refusal the connection stays anonymous, and its next request reports that.
            _ = self.authenticate(secret.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_goes_only_to_the_agent_that_wrote_it() {
        for (own, dialed, expected) in [
            ("127.0.0.1:7373", "127.0.0.1:7373", Some("s")),
            ("0.0.0.0:7373", "127.0.0.1:7373", Some("s")),
            ("unix:///run/a b", "unix:///run/a b", Some("s")),
            ("127.0.0.1:7373", "127.0.0.1:17373", None),
            ("0.0.0.0:7373", "10.0.0.2:7373", None),
            ("unix:///run/a", "unix:///tmp/a", None),
        ] {
            let file = format!("thane-host-token-1:s {own}");
            assert_eq!(render(own, "s"), file);
            assert_eq!(
                secret_for(&file, dialed, dialed.parse().ok()),
                expected,
                "{own} and {dialed}"
            );
        }
    }
}
