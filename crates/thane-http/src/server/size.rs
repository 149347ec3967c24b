//! The limit on the size of a response that is held in memory. Streamed responses are limited by
//! the write timeout instead.

use std::io;

use bytes::Bytes;
use serde::Serialize;

use crate::ApiError;

/// Maximum size of a response body. The largest permitted set of keys fits, even in base64.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// Checks the size of a complete or growing body.
pub(crate) fn check(bytes: usize) -> Result<(), ApiError> {
    if bytes <= RESPONSE_BYTES_MAX {
        Ok(())
    } else {
        Err(too_large())
    }
}

/// Encodes a body, and stops as soon as it exceeds the limit.
pub(crate) fn json(value: &impl Serialize) -> Result<Bytes, ApiError> {
    // Enough for a key with a small value, which is the most frequent response.
    let mut body = Bounded(Vec::with_capacity(512));
    match serde_json::to_writer(&mut body, value) {
        Ok(()) => Ok(body.0.into()),
        Err(error) if error.is_io() => Err(too_large()),
        Err(error) => Err(ApiError::internal(error)),
    }
}

fn too_large() -> ApiError {
    let text = format!(
        "The response would exceed {} MiB. Narrow the request with a filter or a longer prefix.",
        RESPONSE_BYTES_MAX >> 20
    );
    ApiError::too_large(text)
}

struct Bounded(Vec<u8>);

impl io::Write for Bounded {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.0.len() + bytes.len() > RESPONSE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
