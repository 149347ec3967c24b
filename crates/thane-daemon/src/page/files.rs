//! The web UI's static files, which are embedded in the binary.

use std::hash::{DefaultHasher, Hasher as _};
use std::io::Write as _;
use std::sync::OnceLock;

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::Page;

/// The content security policy: the page may load only its own files, and connect only to its own
/// agent.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src \
     'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);
#[derive(Debug)]
struct File {
    name: &'static str,
    bytes: &'static [u8],
    /// The compressed form, computed on first use.
    compressed: OnceLock<Bytes>,
    /// A hash of the contents, used as the `ETag`.
    tag: OnceLock<String>,
}

macro_rules! files {
    ($($name:literal,)+) => {
        [$(File {
            name: $name,
            bytes: include_bytes!(concat!("../../page/", $name)),
            compressed: OnceLock::new(),
            tag: OnceLock::new(),
        }),+]
    };
}

static FILES: [File; 37] = files![
    "index.html",
    "about_key.js",
    "about_member.js",
    "about_service.js",
    "about_topic.js",
    "app.js",
    "cells.js",
    "dom.js",
    "edit_key.js",
    "find.js",
    "ground.js",
    "happened.js",
    "highlights.js",
    "layout.js",
    "locks.js",
    "main.js",
    "maintenance.js",
    "map.js",
    "marks.js",
    "members.js",
    "model.js",
    "overview.js",
    "pen.js",
    "poll.js",
    "queries.js",
    "services.js",
    "sign_in.js",
    "store.js",
    "stream.js",
    "style.css",
    "topics.js",
    "tree.js",
    "verdict.js",
    "voters.js",
    "why.js",
    "words.js",
    "wrong.js",
];

pub(super) fn routes() -> Router<Page> {
    Router::new()
        .route("/ui", get(async || Redirect::permanent("/ui/")))
        .route(
            "/ui/",
            get(async |headers: HeaderMap| answer("index.html", &headers)),
        )
        .route(
            "/ui/{name}",
            get(async |Path(name): Path<String>, headers: HeaderMap| answer(&name, &headers)),
        )
}

fn answer(name: &str, asked: &HeaderMap) -> Response {
    let Some(file) = FILES.iter().find(|file| file.name == name) else {
        return (StatusCode::NOT_FOUND, "Page not found.\n").into_response();
    };
    let kind = match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    let has = |name: header::HeaderName, value: &str| {
        asked
            .get_all(name)
            .iter()
            .any(|header| header.to_str().is_ok_and(|text| text.contains(value)))
    };
    let tag = file.tag();
    let mut response = if has(header::IF_NONE_MATCH, tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if has(header::ACCEPT_ENCODING, "gzip") {
        ([(header::CONTENT_ENCODING, "gzip")], file.compressed()).into_response()
    } else {
        file.bytes.into_response()
    };
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CONTENT_SECURITY_POLICY, POLICY);
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    // A token in the URL must not leak to other sites.
    headers.insert(
        header::REFERRER_POLICY,
        HeaderValue::from_static("no-referrer"),
    );
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if let Ok(tag) = HeaderValue::from_str(tag) {
        headers.insert(header::ETAG, tag);
    }
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    response
}

impl File {
    fn tag(&self) -> &str {
        self.tag.get_or_init(|| {
            let mut hasher = DefaultHasher::new();
            hasher.write(self.bytes);
            format!("\"{:x}\"", hasher.finish())
        })
    }

    fn compressed(&self) -> Bytes {
        let compress = || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
            let slim = str::from_utf8(self.bytes).map_or_default(slim);
            let written = encoder
                .write_all(slim.as_bytes())
                .and_then(|()| encoder.finish());
            written.expect("writing to a Vec cannot fail").into()
        };
        self.compressed.get_or_init(compress).clone()
    }
}

/// Strips indentation and whole-line comments, which make up a quarter of the size.
fn slim(text: &str) -> String {
    let mut is_comment = false;
    let mut lines = Vec::new();
    for line in text.lines().map(str::trim) {
        if is_comment {
            is_comment = !line.ends_with("*/");
        } else if line.starts_with("/*") && !line.contains("*/") {
            is_comment = true;
        } else if !(line.is_empty()
            || line.starts_with("//")
            || line.starts_with("/*") && line.ends_with("*/"))
        {
            lines.push(line);
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_in_the_directory_is_served() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/page");
        let mut found: Vec<_> = std::fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .filter(|name| name != "jsconfig.json")
            .collect();
        found.sort_unstable();
        let mut served: Vec<_> = FILES.iter().map(|file| file.name.to_owned()).collect();
        served.sort_unstable();
        assert_eq!(served, found);
        let bytes: usize = FILES.iter().map(|file| file.compressed().len()).sum();
        assert!(bytes < 48_000, "the page has {bytes} bytes");
        let text = "/* a\n b */\n  /** @type {X} */ (x)\n // c\n /** d */\n'// e'";
        assert_eq!(slim(text), "/** @type {X} */ (x)\n'// e'");
    }
}
