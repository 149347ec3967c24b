//! HTTP/2 connections, and the `h2ping` check.

use h2::client::{self, Connection};
use tokio::time::{Instant, timeout_at};

use super::connect::{Problem, Stream, open};
use super::tls;

/// The name of HTTP/2 in ALPN.
pub(super) const ALPN: &[u8] = b"h2";

/// Succeeds if the server acknowledges a PING frame.
pub(super) async fn ping(
    address: &str,
    tls: Option<tls::Client<'_>>,
    deadline: Instant,
) -> Result<String, Problem> {
    let stream = open(address, tls, &[ALPN], deadline).await;
    let stream = stream.map_err(|problem| {
        problem.map(|reason| format!("Failed to dial to {address}: {reason}"))
    })?;
    let reason = match timeout_at(deadline, exchange_ping(stream)).await {
        Ok(Ok(())) => return Ok("HTTP2 ping was successful".to_owned()),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => "context deadline exceeded".to_owned(),
    };
    Err(Problem::Service(format!("HTTP2 ping failed: {reason}")))
}

async fn exchange_ping(stream: Stream) -> Result<(), h2::Error> {
    // The connection closes when its last sender is dropped.
    let (_sender, mut connection) = client::handshake(stream).await?;
    let mut pings = connection.ping_pong().ok_or(h2::Reason::INTERNAL_ERROR)?;
    drive(connection, pings.ping(h2::Ping::opaque()))
        .await
        .map(drop)
}

/// Runs `exchange` while polling the connection that it uses, so that no task outlives the probe.
pub(super) async fn drive<T>(
    connection: Connection<Stream>,
    exchange: impl Future<Output = T>,
) -> T {
    let closed = async {
        // Dropping the connection passes its error on to the exchange.
        _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        result = exchange => result,
        result = closed => result,
    }
}
