//! One request and its response, over HTTP/1.1 or HTTP/2.

use std::error::Error;

use bytes::Bytes;
use http::header::LOCATION;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::time::{Instant, timeout_at};

use super::Request;
use super::response::{self, Response};
use crate::checks::output::OUTPUT_BYTES_MAX;
use crate::checks::probe::connect::{Problem, Stream, connect, reason};
use crate::checks::probe::{http2, tls};

/// Sends a request on a new connection. The status counts even if the body is incomplete at the
/// deadline, as in Consul.
pub(super) async fn send(
    request: &Request<'_>,
    tls: tls::Client<'_>,
    deadline: Instant,
) -> Result<Response, Problem> {
    let (host, port) = request.url.host_and_port()?;
    let stream = connect(host, port, deadline).await?;
    let (stream, is_http2) = if request.url.is_https() {
        let stream = tls
            .connect(host, stream, &[http2::ALPN, b"http/1.1"], deadline)
            .await?;
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(http2::ALPN);
        (Box::new(stream) as Stream, is_http2)
    } else {
        (Box::new(stream) as Stream, false)
    };
    let mut received = None;
    let exchange = async {
        if is_http2 {
            over_http2(stream, request, &mut received)
                .await
                .map_err(|error| error.to_string())
        } else {
            over_http1(stream, request, &mut received)
                .await
                .map_err(|error| reason(&error))
        }
    };
    let error = timeout_at(deadline, exchange)
        .await
        .ok()
        .and_then(Result::err);
    let timeout =
        || "context deadline exceeded (Client.Timeout exceeded while awaiting headers)".to_owned();
    received.ok_or_else(|| Problem::Service(error.unwrap_or_else(timeout)))
}

/// Stores the response in `received` as soon as its head is complete, and then adds the beginning
/// of its body.
async fn over_http1(
    stream: Stream,
    request: &Request<'_>,
    received: &mut Option<Response>,
) -> std::io::Result<()> {
    let mut lines = vec![format!(
        "{} {} HTTP/1.1",
        request.method,
        request.url.target()
    )];
    lines.push(format!("Host: {}", request.host()));
    lines.extend(
        request
            .header_fields()
            .iter()
            .map(|(name, value)| format!("{name}: {value}")),
    );
    let message = format!(
        "{}\r\nConnection: close\r\n\r\n{}",
        lines.join("\r\n"),
        request.body
    );

    // A script behind xinetd or socat responds without reading the request, and may close the
    // connection before the request is written. We therefore read the response concurrently, and
    // ignore write errors.
    let (reader, mut writer) = tokio::io::split(stream);
    let write = async {
        if writer.write_all(message.as_bytes()).await.is_ok() {
            _ = writer.flush().await;
        }
        std::future::pending().await
    };
    let read = response::read(BufReader::new(reader), &request.method, received);
    tokio::select! {
        biased;
        result = write => result,
        result = read => result,
    }
}

/// Like [`over_http1`], for a server that has selected HTTP/2 in the TLS handshake.
async fn over_http2(
    stream: Stream,
    request: &Request<'_>,
    received: &mut Option<Response>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let uri = format!("https://{}{}", request.host(), request.url.strict_target());
    let head = http::Request::builder().method(&request.method).uri(uri);
    let head = request
        .header_fields()
        .into_iter()
        .fold(head, |head, (name, value)| head.header(name, value));
    let head = head.body(())?;
    let (sender, connection) = h2::client::handshake(stream).await?;
    let exchange = async {
        let mut sender = sender.ready().await?;
        let (response, mut upload) = sender.send_request(head, request.body.is_empty())?;
        if !request.body.is_empty() {
            upload.send_data(Bytes::copy_from_slice(request.body.as_bytes()), true)?;
        }
        let (head, mut download) = response.await?.into_parts();
        let response = received.insert(Response::new(head.status.as_u16(), ""));
        response.set_location(
            head.headers
                .get(LOCATION)
                .map_or(&[], http::HeaderValue::as_bytes),
        );
        // The output is smaller than the initial flow-control window, so no capacity has to be
        // released.
        while response.body.len() < OUTPUT_BYTES_MAX
            && let Some(data) = download.data().await
        {
            response.body.extend_from_slice(&data?);
        }
        Ok::<_, h2::Error>(())
    };
    Ok(http2::drive(connection, exchange).await?)
}
