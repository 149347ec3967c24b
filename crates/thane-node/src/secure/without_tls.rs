//! Replaces `tls.rs` in a build without the `identity` feature. No [`Tls`] can exist, so nothing is
//! ever secured.

#![allow(clippy::unused_async, reason = "the signatures are those of `tls.rs`")]

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;

use super::greeting::Handshake;
use crate::sockets::TcpStream;

pub(crate) type TlsSocket = TcpStream;

/// The field is private, so that the compiler does not report the code that uses this type as
/// unreachable.
#[derive(Debug, Clone)]
pub(crate) struct Tls(Infallible);

impl Tls {
    #[cfg(feature = "layers")]
    pub(crate) fn new(_seed: &[u8; 32]) -> io::Result<Self> {
        Err(io::Error::other(
            "the thane crate was built without its `identity` feature",
        ))
    }

    pub(super) async fn connect(
        &self,
        _: TcpStream,
        _: SocketAddr,
    ) -> io::Result<(TlsSocket, Handshake)> {
        match self.0 {}
    }

    pub(super) async fn accept(&self, _: TcpStream) -> io::Result<(TlsSocket, Handshake)> {
        match self.0 {}
    }
}

pub(super) fn is_other_protocol(_: &io::Error) -> bool {
    false
}
