//! gRPC's standard health service: a single call whose request and response each have one field.
//!
//! <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client;
use http::{HeaderMap, Request};
use tokio::time::{Instant, timeout_at};

use super::connect::{Problem, Stream, open};
use super::{http2, tls};

/// Maximum size of a response. A valid one has 7 bytes.
const ANSWER_BYTES_MAX: usize = 1024;
/// `ServingStatus` in the response.
const SERVING: u64 = 1;

pub(super) async fn run(
    target: &str,
    tls: Option<tls::Client<'_>>,
    deadline: Instant,
) -> Result<String, Problem> {
    let (address, service) = target.split_once('/').unwrap_or((target, ""));
    let scheme = if tls.is_some() { "https" } else { "http" };
    let result = async {
        let stream = open(address, tls, &[http2::ALPN], deadline).await?;
        let called = timeout_at(deadline, call(scheme, address, service, stream)).await;
        called.unwrap_or_else(|_elapsed| Err(Problem::service("context deadline exceeded")))
    };
    match result.await {
        Ok(()) => Ok(format!("gRPC check {target}: success")),
        Err(problem) => Err(problem.map(|reason| format!("gRPC check {target}: {reason}"))),
    }
}

async fn call(scheme: &str, address: &str, service: &str, stream: Stream) -> Result<(), Problem> {
    let host = if address.starts_with(':') {
        "localhost"
    } else {
        ""
    };
    let request = Request::post(format!(
        "{scheme}://{host}{address}/grpc.health.v1.Health/Check"
    ))
    .header("content-type", "application/grpc")
    .header("te", "trailers")
    .header("user-agent", super::USER_AGENT)
    .body(())
    .map_err(|error| Problem::service(error.to_string()))?;
    let (sender, connection) = client::handshake(stream).await?;
    let talk = async {
        let mut sender = sender.ready().await?;
        let (response, mut body) = sender.send_request(request, false)?;
        body.send_data(message(service), true)?;
        let response = response.await?;
        if !response.status().is_success() {
            let reason = format!(
                "the server responded with {}, so it is not a gRPC server",
                response.status()
            );
            return Err(Problem::Service(reason));
        }
        check_status(response.headers())?;
        let mut body = response.into_body();
        let mut answer = BytesMut::new();
        while let Some(bytes) = body.data().await {
            let bytes = bytes?;
            // The server may only send more once this capacity is released.
            body.flow_control().release_capacity(bytes.len())?;
            if answer.len() + bytes.len() > ANSWER_BYTES_MAX {
                return Err(Problem::service(
                    "the response is too long to be a gRPC health response",
                ));
            }
            answer.extend_from_slice(&bytes);
        }
        if let Some(trailers) = body.trailers().await? {
            check_status(&trailers)?;
        }
        match status(&answer) {
            Some(SERVING) => Ok(()),
            Some(0) => Err(Problem::service("the service reported status UNKNOWN")),
            Some(2) => Err(Problem::service("the service reported status NOT_SERVING")),
            Some(3) => Err(Problem::service(
                "the service reported status SERVICE_UNKNOWN",
            )),
            _ => Err(Problem::service("the response is malformed")),
        }
    };
    http2::drive(connection, talk).await
}

/// gRPC reports errors in a header or a trailer.
fn check_status(headers: &HeaderMap) -> Result<(), Problem> {
    let text = |name: &str| {
        headers
            .get(name)
            .map(|value| String::from_utf8_lossy(value.as_bytes()))
    };
    match text("grpc-status") {
        Some(code) if code != "0" => {
            let why = text("grpc-message").unwrap_or_default();
            let hint = if code == "12" {
                " (the server has no health service)"
            } else {
                ""
            };
            Err(Problem::service(format!(
                "rpc error: code = {code} desc = {why}{hint}"
            )))
        }
        _ => Ok(()),
    }
}

/// Encodes a `HealthCheckRequest` in a gRPC frame.
fn message(service: &str) -> Bytes {
    let mut field = BytesMut::new();
    if !service.is_empty() {
        field.put_u8(0x0a);
        let mut length = service.len();
        while length > 0x7f {
            field.put_u8(length as u8 | 0x80);
            length >>= 7;
        }
        field.put_u8(length as u8);
        field.put_slice(service.as_bytes());
    }
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(field.len() as u32);
    frame.put(field);
    frame.freeze()
}

/// Decodes the `status` field of a `HealthCheckResponse`, which defaults to 0.
fn status(frame: &[u8]) -> Option<u64> {
    let (head, message) = frame.split_at_checked(5)?;
    let length = u32::from_be_bytes(head.get(1..)?.try_into().ok()?);
    if head[0] != 0 || message.len() != length as usize {
        return None;
    }
    match message {
        [] => Some(0),
        [0x08, status @ 0..0x80, ..] => Some(u64::from(*status)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_valid_protocol_buffers() {
        assert_eq!(&message("")[..], [0, 0, 0, 0, 0]);
        assert_eq!(&message("web")[..], b"\0\0\0\0\x05\x0a\x03web");
        assert_eq!(
            &message(&"x".repeat(200))[..9],
            b"\0\0\0\0\xcb\x0a\xc8\x01x"
        );
        let answers: [(&[u8], Option<u64>); 5] = [
            (b"\0\0\0\0\x02\x08\x01", Some(SERVING)),
            (b"\0\0\0\0\x00", Some(0)),
            (b"\0\0\0\0\x02\x08", None),
            (b"\x01\0\0\0\x02\x08\x01", None),
            (b"", None),
        ];
        for (frame, expected) in answers {
            assert_eq!(status(frame), expected, "{frame:?}");
        }
    }
}
