//! The start of a secure stream: a TLS handshake, the dialer's hello, and then the acceptor's.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use bytes::Bytes;
use thane_core::identity::PublicKey;
use thane_wire::secure::hello_length;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::datagram::Session;
use super::tls::{self, Tls, TlsSocket};
use crate::sockets::TcpStream;

/// The result of a TLS handshake.
#[derive(Debug)]
pub(crate) struct Handshake {
    /// The public key that the peer authenticated with.
    pub(crate) peer_key: PublicKey,
    pub(crate) session: Session,
    /// Whether both sides support [pacing](thane_wire::paced).
    pub(crate) is_paced: bool,
}

/// A completed handshake and the peer's hello, which only the core can judge.
#[derive(Debug)]
pub(crate) struct Greeting {
    pub(crate) handshake: Handshake,
    pub(crate) hello: Bytes,
}

/// The reason a connected dialer got no hello.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The peer closed the connection during the handshake, or responded in another protocol.
    NotTls,
    Broken(io::Error),
}

/// Secures a connection that this node has opened. `hello` includes its length.
pub(crate) async fn dial(
    tls: &Tls,
    socket: TcpStream,
    to: SocketAddr,
    hello: &[u8],
) -> Result<(TlsSocket, Greeting), DialError> {
    let (mut socket, handshake) =
        tls.connect(socket, to)
            .await
            .map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                    DialError::NotTls
                }
                _ if tls::is_other_protocol(&error) => DialError::NotTls,
                _ => DialError::Broken(error),
            })?;
    let exchange = async {
        socket.write_all(hello).await?;
        socket.flush().await?;
        read_hello(&mut socket).await
    };
    let hello = exchange.await.map_err(DialError::Broken)?;
    Ok((socket, Greeting { handshake, hello }))
}

/// Secures a connection that a peer has opened. The core writes the response to the hello.
pub(super) async fn accept(tls: &Tls, socket: TcpStream) -> io::Result<(TlsSocket, Greeting)> {
    let (mut socket, handshake) = tls.accept(socket).await?;
    let hello = read_hello(&mut socket).await?;
    Ok((socket, Greeting { handshake, hello }))
}

async fn read_hello(socket: &mut TlsSocket) -> io::Result<Bytes> {
    let read = async {
        let mut prefix = [0; 2];
        socket.read_exact(&mut prefix).await?;
        let mut hello = vec![0; hello_length(prefix).map_err(io::Error::other)?];
        socket.read_exact(&mut hello).await?;
        Ok(hello.into())
    };
    read.await.map_err(|error: io::Error| match error.kind() {
        ErrorKind::UnexpectedEof => {
            io::Error::other("the peer closed the connection without a hello")
        }
        _ => error,
    })
}
