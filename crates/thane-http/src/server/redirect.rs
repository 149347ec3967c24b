//! Redirects from paths with `//`, `.` or `..`, which templates produce when they join a prefix and
//! a name, and from `/v1/kv` to `/v1/kv/`.
//!
//! Go's router always redirects such a path. Here, keys and IDs may contain these sequences, so the
//! path is first taken literally. The client is redirected only if the result is a 404, or a 403
//! because its access rule covers only the canonical path.

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};

/// Routes that return an empty list instead of a 404 for an unknown name.
const NEVER_NOT_FOUND: [&str; 2] = ["/v1/catalog/", "/v1/health/"];

/// A redirect to the canonical form of a path in Consul's API.
#[derive(Debug)]
pub(super) struct Redirect {
    status: StatusCode,
    location: String,
}

impl Redirect {
    /// Returns `None` if the path is canonical already.
    pub(super) fn of(request: &Parts) -> Option<Self> {
        let mut location = canonical(request.uri.path())?;
        if !location.starts_with("/v1/") || location.starts_with("/v1/thane/") {
            return None;
        }
        location.extend(
            request
                .uri
                .query()
                .into_iter()
                .flat_map(|query| ["?", query]),
        );
        // Differs from Consul: after its 301, Go's client repeats a write as a GET, and the write
        // is silently lost.
        let status = if request.method == Method::GET {
            StatusCode::MOVED_PERMANENTLY
        } else {
            StatusCode::PERMANENT_REDIRECT
        };
        Some(Self { status, location })
    }

    /// Sends the request to `route`, and redirects it if nothing exists at its literal path.
    pub(super) async fn unless_found<F: Future<Output = Response>>(
        self,
        request: Parts,
        body: Body,
        route: impl Fn(Parts, Body) -> F,
    ) -> Response {
        let is_missing = request.method == Method::GET
            && (NEVER_NOT_FOUND.iter().any(|prefix| self.location.starts_with(prefix))
                // A blocking query must not wait for a key that only exists under the canonical
                // path.
                || match without_blocking(&request) {
                    Some(lookup) => names_nothing(&route(lookup, Body::empty()).await),
                    None => false,
                });
        if !is_missing {
            let response = route(request, body).await;
            if !names_nothing(&response) {
                return response;
            }
        }
        (self.status, [(header::LOCATION, self.location)]).into_response()
    }
}

fn names_nothing(response: &Response) -> bool {
    matches!(
        response.status(),
        StatusCode::NOT_FOUND | StatusCode::FORBIDDEN
    )
}

/// Turns a blocking query into a plain read. Returns `None` for any other request.
pub(super) fn without_blocking(request: &Parts) -> Option<Parts> {
    let blocks = |pair: &&str| pair.starts_with("index=") || pair.starts_with("hash=");
    let pairs = request
        .uri
        .query()
        .filter(|query| query.contains("index=") || query.contains("hash="))?
        .split('&');
    if request.method != Method::GET || !pairs.clone().any(|pair| blocks(&pair)) {
        return None;
    }
    let others: Vec<_> = pairs.filter(|pair| !blocks(pair)).collect();
    let lookup = Request::get(format!("{}?{}", request.uri.path(), others.join("&"))).body(());
    Some(lookup.ok()?.into_parts().0)
}

/// Cleans a path like `cleanPath` in Go's `net/http`. Returns `None` if that changes nothing.
fn canonical(path: &str) -> Option<String> {
    // This is the only route that is useful without a name.
    if path == "/v1/kv" {
        return Some("/v1/kv/".to_owned());
    }
    if !path
        .as_bytes()
        .windows(2)
        .any(|pair| matches!(pair, b"//" | b"/."))
    {
        return None;
    }
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => _ = segments.pop(),
            name => segments.push(name),
        }
    }
    segments.extend(path.ends_with('/').then_some(""));
    Some(format!("/{}", segments.join("/"))).filter(|cleaned| cleaned != path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned_as_in_go() {
        for (path, expected) in [
            ("/v1/kv/a/b/", None),
            ("/v1/kv", Some("/v1/kv/")),
            ("/v1/kv/.hidden/..a", None),
            ("/v1/kv/a%2F%2Fb", None),
            ("/v1/kv/a//b", Some("/v1/kv/a/b")),
            ("//v1/kv/a///", Some("/v1/kv/a/")),
            ("/v1/kv/./a/b/../c/.", Some("/v1/kv/a/c")),
            ("/../..//", Some("/")),
        ] {
            assert_eq!(canonical(path).as_deref(), expected, "{path}");
        }
    }
}
