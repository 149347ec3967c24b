//! Compression of answers for clients that ask for it.

use std::io::Write;
use std::sync::{Arc, OnceLock};

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

/// Shorter answers fit in one packet, compressed or not.
const BYTES_MIN: usize = 1400;
/// Longer answers would hold up all others for too long.
const BYTES_MAX: usize = 16 << 20;

/// The compressed form of an answer that many clients share. Whoever needs it first computes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Compressed(Arc<OnceLock<Bytes>>);

/// Whether the client accepts gzip.
pub(crate) fn is_accepted(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(header::ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    accepted.flat_map(|it| it.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight.trim().strip_prefix("q=").map(str::parse::<f32>);
        matches!(name.trim(), "gzip" | "*") && !matches!(weight, Some(Ok(0.0)))
    })
}

/// Compresses a body whose length is known. Streams stay as they are.
pub(crate) async fn compress(response: Response) -> Response {
    let length = response.body().size_hint().exact().and_then(|it| usize::try_from(it).ok());
    let is_encoded = response.headers().contains_key(header::CONTENT_ENCODING);
    if is_encoded || !length.is_some_and(|it| (BYTES_MIN..=BYTES_MAX).contains(&it)) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let Ok(body) = axum::body::to_bytes(body, BYTES_MAX).await else {
        return Response::from_parts(parts, Body::empty());
    };
    let shared = parts.extensions.remove::<Compressed>().unwrap_or_default();
    let body = shared.0.get_or_init(|| gzip(&body)).clone();
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
    Response::from_parts(parts, body.into())
}

fn gzip(body: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(body).and_then(|()| encoder.finish());
    written.expect("a vector can always be written to").into()
}
