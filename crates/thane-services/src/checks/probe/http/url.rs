//! Parses URLs like Go's `net/url`: characters that are not allowed in a path are escaped rather
//! than rejected, and the rest of the URL is sent as written.

use std::fmt;
use std::ops::Range;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::checks::probe::connect::{Problem, host_and_port};

/// Characters that would break the request line. Others in a query are sent unescaped.
const UNSAFE_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ');
const UNSAFE_IN_PATH: &AsciiSet = &UNSAFE_IN_QUERY
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// An `http` or `https` URL without its fragment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Url {
    is_https: bool,
    userinfo: Option<String>,
    /// The host, and the port if the URL has one.
    authority: String,
    /// Empty, or starts with a slash.
    path: String,
    query: Option<String>,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        if unescaped_password(text).is_some() {
            return Err(Problem::service(
                "invalid port, or a password in which / ? and # are not percent-encoded",
            ));
        }
        Self::resolve(None, &Reference::split(text))
    }

    /// Resolves a redirect target relative to this URL. (RFC 3986, section 5.2.)
    pub(super) fn join(&self, location: &str) -> Result<Self, Problem> {
        let url = Self::resolve(Some(self), &Reference::split(location))?;
        Ok(Self {
            path: without_dot_segments(&url.path),
            ..url
        })
    }

    fn resolve(base: Option<&Self>, reference: &Reference<'_>) -> Result<Self, Problem> {
        let is_https = match (reference.scheme, base) {
            (Some(scheme), _) if scheme.eq_ignore_ascii_case("http") => false,
            (Some(scheme), _) if scheme.eq_ignore_ascii_case("https") => true,
            (None, Some(base)) => base.is_https,
            (scheme, _) => {
                return Err(Problem::service(format!(
                    "unsupported protocol scheme {:?}",
                    scheme.unwrap_or_default()
                )));
            }
        };
        let path = reference.path.to_owned();
        let query = reference.query.map(str::to_owned);
        match (reference.authority, base) {
            (Some(authority), _) if authority.contains(|c: char| c.is_control() || c == ' ') => {
                Err(Problem::service("invalid character in host name"))
            }
            (Some(authority), _) if !authority.is_empty() => {
                let userinfo = reference.userinfo.map(str::to_owned);
                Ok(Self {
                    is_https,
                    userinfo,
                    authority: authority.to_owned(),
                    path,
                    query,
                })
            }
            (None, Some(base)) if reference.scheme.is_none() => Ok(match reference.path {
                "" => Self {
                    query: query.or_else(|| base.query.clone()),
                    ..base.clone()
                },
                absolute if absolute.starts_with('/') => Self {
                    path,
                    query,
                    ..base.clone()
                },
                relative => {
                    let (directory, _file) = base.path.rsplit_once('/').unwrap_or_default();
                    Self {
                        path: format!("{directory}/{relative}"),
                        query,
                        ..base.clone()
                    }
                }
            }),
            _ => Err(Problem::service("http: no Host in request URL")),
        }
    }

    pub(super) fn is_https(&self) -> bool {
        self.is_https
    }

    pub(super) fn host_and_port(&self) -> Result<(&str, u16), Problem> {
        host_and_port(&self.authority, Some(if self.is_https { 443 } else { 80 }))
            .ok_or_else(|| Problem::service(format!("invalid port in {:?}", self.authority)))
    }

    /// The value of the `Host` header. It omits the brackets that some clients put around an IPv4
    /// address.
    pub(super) fn host_header(&self) -> String {
        let authority = self.authority.trim_end_matches(':');
        match self.host_and_port() {
            Ok((host, _)) if !host.contains(':') => authority.replace(['[', ']'], ""),
            _ => authority.to_owned(),
        }
    }

    /// Whether the host equals the host of `parent`, or is a subdomain of it.
    pub(super) fn is_in_domain_of(&self, parent: &Self) -> bool {
        let domain = |url: &Self| {
            url.host_and_port()
                .map(|(host, _)| format!(".{}", host.to_ascii_lowercase()))
        };
        matches!((domain(self), domain(parent)), (Ok(own), Ok(parent)) if own.ends_with(&parent))
    }

    /// The decoded `user:password`, for basic authentication.
    pub(super) fn credentials(&self) -> Option<Vec<u8>> {
        let userinfo = self.userinfo.as_deref()?;
        let separator = (!userinfo.contains(':')).then_some(b':');
        Some(percent_decode_str(userinfo).chain(separator).collect())
    }

    /// The path and the query, for the request line.
    pub(super) fn target(&self) -> String {
        self.escaped_target(UNSAFE_IN_QUERY)
    }

    /// Like [`Url::target`], but also valid as an [`http::Uri`].
    pub(super) fn strict_target(&self) -> String {
        self.escaped_target(UNSAFE_IN_PATH)
    }

    fn escaped_target(&self, unsafe_in_query: &'static AsciiSet) -> String {
        let path = utf8_percent_encode(
            if self.path.is_empty() {
                "/"
            } else {
                &self.path
            },
            UNSAFE_IN_PATH,
        );
        match &self.query {
            Some(query) => format!("{path}?{}", utf8_percent_encode(query, unsafe_in_query)),
            None => path.to_string(),
        }
    }
}

/// Omits the credentials.
impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = if self.path.is_empty() && self.query.is_none() {
            String::new()
        } else {
            self.target()
        };
        write!(
            f,
            "{}://{}{target}",
            if self.is_https { "https" } else { "http" },
            self.authority
        )
    }
}

/// Whether a URL reference has a scheme.
pub(super) fn is_absolute(text: &str) -> bool {
    Reference::split(text).scheme.is_some()
}

/// Returns a URL, which may be malformed, without the parts that can be secret: its credentials, its
/// query and its fragment.
pub fn without_secrets(text: &str) -> String {
    let before_query = |text: &str| text.find(['?', '#']).unwrap_or(text.len());
    let start = text[..before_query(text)].find("//").map_or(0, |at| at + 2);
    let (scheme, rest) = text.split_at(start);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let password = unescaped_password(text).filter(|_| start > 0);
    let at = password.map(|password| password.end - start);
    let rest = at
        .or(authority.rfind('@'))
        .map_or(rest, |at| &rest[at + 1..]);
    format!("{scheme}{}", &rest[..before_query(rest)])
}

/// Locates a password that contains `/`, `?` or `#`. Such a character ends the authority early, so
/// that the start of the password looks like an invalid port and the rest like a path.
fn unescaped_password(text: &str) -> Option<Range<usize>> {
    let start = text.find("//")? + "//".len();
    let end_of_authority = start + text[start..].find(['/', '?', '#'])?;
    let colon = start + text[start..end_of_authority].find(':')?;
    let at = text.rfind('@')?;
    let authority = Reference::split(text).authority?;
    let after_brackets = authority.rsplit(']').next().unwrap_or(authority);
    let has_valid_port = after_brackets
        .split_once(':')
        .is_none_or(|(_, port)| port.parse::<u16>().is_ok());
    (at > end_of_authority && !has_valid_port).then_some(colon + 1..at)
}

/// The components of an absolute or relative URL.
#[derive(Debug)]
struct Reference<'a> {
    scheme: Option<&'a str>,
    userinfo: Option<&'a str>,
    authority: Option<&'a str>,
    path: &'a str,
    query: Option<&'a str>,
}

impl<'a> Reference<'a> {
    fn split(text: &'a str) -> Self {
        let text = text.split_once('#').map_or(text, |(text, _fragment)| text);
        let (text, query) = text
            .split_once('?')
            .map_or((text, None), |(text, query)| (text, Some(query)));
        let (scheme, path) = match text.split_once(':') {
            Some((scheme, rest)) if is_scheme(scheme) => (Some(scheme), rest),
            _ => (None, text),
        };
        let Some(rest) = path.strip_prefix("//") else {
            return Self {
                scheme,
                userinfo: None,
                authority: None,
                path,
                query,
            };
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (userinfo, authority) = authority
            .rsplit_once('@')
            .map_or((None, authority), |(userinfo, host)| (Some(userinfo), host));
        Self {
            scheme,
            userinfo,
            authority: Some(authority),
            path,
            query,
        }
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '-' | '.'))
}

fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => _ = segments.pop(),
            segment => segments.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn references_are_resolved_as_in_rfc_3986() {
        let base = Url::parse("http://a/b/c/d;p?q").unwrap();
        for (location, expected) in [
            ("g", "http://a/b/c/g"),
            ("./g/", "http://a/b/c/g/"),
            ("/g", "http://a/g"),
            ("//g", "http://g/"),
            ("?y", "http://a/b/c/d;p?y"),
            ("#s", "http://a/b/c/d;p?q"),
            ("g?y/../x#s", "http://a/b/c/g?y/../x"),
            ("..", "http://a/b/"),
            ("../../../g", "http://a/g"),
            ("/./g//h/.", "http://a/g//h/"),
            ("/login?next=http://b/", "http://a/login?next=http://b/"),
            ("HTTPS://b:8443/x/../y", "https://b:8443/y"),
        ] {
            assert_eq!(
                base.join(location).unwrap().to_string(),
                expected,
                "{location}"
            );
        }
        assert_eq!(
            base.join("ftp://a/"),
            Err(Problem::service("unsupported protocol scheme \"ftp\""))
        );
    }

    #[test]
    fn a_password_with_unescaped_delimiters_is_never_shown() {
        for password in [
            "tanger/ine",
            "tanger?ine",
            "tanger#ine",
            "/tangerine",
            "tan:ger/ine",
        ] {
            let text = format!("http://me:{password}@a:80/x");
            assert_eq!(without_secrets(&text), "http://a:80/x");
            assert!(
                !format!("{:?}", Url::parse(&text).unwrap_err()).contains("tan"),
                "{text}"
            );
        }
        for (text, shown) in [
            ("http://a:80/x@y", "http://a:80/x@y"),
            ("http://token@a/x?key=1#2", "http://a/x"),
            ("http://a?next=//me@b", "http://a"),
            ("me:password@a/x?key=//", "a/x"),
            ("a:b/c?d=//e:f/@", "a:b/c"),
        ] {
            assert_eq!(without_secrets(text), shown);
        }
    }

    #[test]
    fn a_url_is_sent_as_go_sends_it() {
        for (text, host, port, target) in [
            ("http://a", "a", 80, "/"),
            ("HTTPS://a:?x=1", "a", 443, "/?x=1"),
            ("http://:8080/a/../b#c", "localhost", 8080, "/a/../b"),
            (
                "http://[::1]:81/a b/ä/%2F{x}?q={\"a\":1}|",
                "::1",
                81,
                "/a%20b/%C3%A4/%2F%7Bx%7D?q={\"a\":1}|",
            ),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!(
                (url.host_and_port().unwrap(), &*url.target()),
                ((host, port), target)
            );
        }
    }

    #[test]
    fn credentials_are_decoded_and_never_shown() {
        let text = "http://me:p%40ss@word@a/x@y";
        let url = Url::parse(text).unwrap();
        assert_eq!(url.credentials().unwrap(), b"me:p@ss@word");
        assert_eq!(
            (&*without_secrets(text), &*url.to_string()),
            ("http://a/x@y", "http://a/x@y")
        );
        assert_eq!(url.join("/z").unwrap().credentials(), url.credentials());
        assert_eq!(url.join("http://b/").unwrap().credentials(), None);
        assert_eq!(
            Url::parse("http://me@a").unwrap().credentials().unwrap(),
            b"me:"
        );
    }

    proptest! {
        #[test]
        fn no_location_can_add_to_a_request(location in "(http:|//|[a.:/?#@ \r\n\\[\\]ä%]){0,12}") {
            if let Ok(url) = Url::parse("http://a/b").unwrap().join(&location) {
                let sent = url.target() + &url.host_header() + &url.to_string();
                prop_assert!(sent.starts_with('/') && !sent.contains([' ', '\r', '\n']), "{sent:?}");
            }
        }
    }
}
