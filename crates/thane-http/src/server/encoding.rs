//! The forms in which a client can request a response: indented with `?pretty`, and compressed with
//! gzip.

use std::io::Write;
use std::sync::{Arc, OnceLock};

use axum::body::{HttpBody, to_bytes};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use crate::bulk::{INLINE_BYTES_MAX, Worker};
use crate::{JSON, Params};

/// Minimum size of a body to compress. A shorter one fits in one packet anyway.
pub(crate) const COMPRESSED_BYTES_MIN: usize = 1400;
/// Maximum size of a body to indent or compress. A longer one would delay other requests.
const ENCODED_BYTES_MAX: usize = 16 << 20;

/// The encoded forms of one body, which clones share. Each form is computed when a client first
/// needs it.
///
/// A route that sends the same body to many clients adds this to the extensions of each response.
#[derive(Debug, Clone, Default)]
pub(crate) struct Encodings(Arc<Forms>);

#[derive(Debug, Default)]
struct Forms {
    compressed: OnceLock<Bytes>,
    indented: OnceLock<Bytes>,
    indented_and_compressed: OnceLock<Bytes>,
}

/// The form that a client has requested.
#[derive(Debug, Clone, Copy)]
pub(super) struct Encoding {
    is_indented: bool,
    is_compressed: bool,
}

impl Encoding {
    pub(super) fn read(headers: &HeaderMap, params: &Params) -> Self {
        Self {
            is_indented: params.has("pretty"),
            is_compressed: accepts_gzip(headers),
        }
    }

    /// Encodes a body of known length. Streams stay as they are.
    pub(super) async fn apply(self, response: Response) -> Response {
        let length = response
            .body()
            .size_hint()
            .exact()
            .and_then(|length| usize::try_from(length).ok());
        let Some(length) = length.filter(|length| *length <= ENCODED_BYTES_MAX) else {
            return response;
        };
        let headers = response.headers();
        let indents = self.is_indented
            && headers
                .get(header::CONTENT_TYPE)
                .is_some_and(|kind| kind == JSON);
        let compresses = move |length: usize| self.is_compressed && length >= COMPRESSED_BYTES_MIN;
        if !(indents || compresses(length)) || headers.contains_key(header::CONTENT_ENCODING) {
            return response;
        }
        let (mut parts, body) = response.into_parts();
        let mut body = to_bytes(body, length).await.unwrap_or_default();
        let Encodings(forms) = parts.extensions.remove().unwrap_or_default();
        let is_cached = !indents && forms.compressed.get().is_some();
        let encode = move || {
            if indents {
                body = forms
                    .indented
                    .get_or_init(|| indent(&body).unwrap_or_else(|| body.clone()))
                    .clone();
            }
            if compresses(body.len()) {
                let form = if indents {
                    &forms.indented_and_compressed
                } else {
                    &forms.compressed
                };
                body = form.get_or_init(|| gzip(&body)).clone();
                parts
                    .headers
                    .insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                parts
                    .headers
                    .append(header::VARY, HeaderValue::from_static("accept-encoding"));
            }
            parts.headers.remove(header::CONTENT_LENGTH);
            Response::from_parts(parts, body.into())
        };
        if length <= INLINE_BYTES_MAX || is_cached {
            encode()
        } else {
            Worker::acquire().await.run(encode).await
        }
    }
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight.trim().strip_prefix("q=").map(str::parse::<f32>);
        matches!(name.trim(), "gzip" | "*") && !matches!(weight, Some(Ok(0.0)))
    })
}

fn indent(body: &[u8]) -> Option<Bytes> {
    let value = serde_json::from_slice::<serde_json::Value>(body).ok()?;
    Some((serde_json::to_string_pretty(&value).ok()? + "\n").into())
}

fn gzip(body: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(body).and_then(|()| encoder.finish());
    written.expect("writing to a Vec cannot fail").into()
}
