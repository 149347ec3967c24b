//! The flags and environment variables that say how to reach Consul. They follow those of the
//! `consul` command.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderValue};
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use thane_cli::signed_change::read_text;
use thane_term::goflags::{Flag, FlagSet, Parsed};
use thane_term::hostport::error_text;
use thane_term::output::Failure;
use thane_term::unix_socket;

thane_term::flags! {
    FROM: str = "from",
    TOKEN: str = "token",
    TOKEN_FILE: str = "token-file",
    CA_FILE: str = "ca-file",
    CA_PATH: str = "ca-path",
    CLIENT_CERT: str = "client-cert",
    CLIENT_KEY: str = "client-key",
    TLS_SERVER_NAME: str = "tls-server-name",
}

const DEFAULT_ADDRESS: &str = "127.0.0.1:8500";

pub(super) fn with_consul(flags: FlagSet) -> FlagSet {
    flags
        .flag(
            FROM,
            "Consul's HTTP address, with https:// for TLS. The default is $CONSUL_HTTP_ADDR, or \
             127.0.0.1:8500.",
        )
        .flag(
            TOKEN,
            "Consul management token. Can also be set with $CONSUL_HTTP_TOKEN.",
        )
        .flag(
            TOKEN_FILE,
            "File with Consul's token. Can also be set with $CONSUL_HTTP_TOKEN_FILE.",
        )
        .flag(
            CA_FILE,
            "PEM file with the CA of Consul's certificate. Can also be set with $CONSUL_CACERT.",
        )
        .flag(
            CA_PATH,
            "Directory of such files. Can also be set with $CONSUL_CAPATH.",
        )
        .flag(
            CLIENT_CERT,
            "PEM file with a client certificate. Can also be set with $CONSUL_CLIENT_CERT.",
        )
        .flag(
            CLIENT_KEY,
            "PEM file with its private key. Can also be set with $CONSUL_CLIENT_KEY.",
        )
        .flag(
            TLS_SERVER_NAME,
            "Name in Consul's certificate. Can also be set with $CONSUL_TLS_SERVER_NAME.",
        )
}

/// Consul's HTTP API.
pub(super) struct Endpoint {
    /// The URL for messages.
    pub(super) shown: String,
    pub(super) place: Place,
    /// The path in front of `/v1/`, if Consul is behind a proxy.
    pub(super) prefix: String,
    pub(super) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// The headers of every request.
    pub(super) headers: HeaderMap,
}

pub(super) enum Place {
    Tcp(String, u16),
    Unix(PathBuf),
}

impl Endpoint {
    pub(super) fn from_flags(parsed: &Parsed) -> Result<Self, Failure> {
        let address =
            setting(parsed, FROM, "CONSUL_HTTP_ADDR").unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
        let mut headers = credentials(parsed)?;
        if let Some(path) = unix_socket::path(&address) {
            headers.insert(HOST, HeaderValue::from_static("localhost"));
            let place = Place::Unix(path.to_owned());
            return Ok(Self {
                shown: address,
                place,
                prefix: String::new(),
                tls: None,
                headers,
            });
        }
        let scheme = if switch("CONSUL_HTTP_SSL")? == Some(true) {
            "https"
        } else {
            "http"
        };
        let url = if address.contains("://") {
            address.clone()
        } else {
            format!("{scheme}://{address}")
        };
        let invalid = || {
            let hint = "Use HOST:PORT, https://HOST:PORT or unix:///PATH. A password belongs in \
                        $CONSUL_HTTP_AUTH.";
            Failure::with_hint("The address of Consul is invalid.", hint)
        };
        let uri: Uri = url.parse().ok().ok_or_else(invalid)?;
        let authority = uri
            .authority()
            .filter(|authority| !authority.as_str().contains('@'))
            .ok_or_else(invalid)?;
        let host = authority.host().trim_matches(['[', ']']);
        let (tls, default_port) = match uri.scheme_str() {
            Some("http") => (None, 80),
            Some("https") => (Some(tls(parsed, host)?), 443),
            _ => return Err(invalid()),
        };
        let has_port = authority.as_str() != authority.host();
        let port = if has_port {
            authority.port_u16().ok_or_else(invalid)?
        } else {
            default_port
        };
        headers.insert(HOST, authority.as_str().parse().ok().ok_or_else(invalid)?);
        let prefix = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            shown: url,
            place: Place::Tcp(host.to_owned(), port),
            prefix,
            tls,
            headers,
        })
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// A flag overrides the environment.
fn setting(parsed: &Parsed, flag: Flag<str>, variable_name: &str) -> Option<String> {
    parsed
        .non_empty(flag)
        .map(str::to_owned)
        .or_else(|| variable(variable_name))
}

fn switch(name: &str) -> Result<Option<bool>, Failure> {
    let parse = |value: String| match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Ok(true),
        "0" | "f" | "false" => Ok(false),
        _ => Err(Failure::new(format!(
            "${name} is {value:?}, but must be true or false."
        ))),
    };
    variable(name).map(parse).transpose()
}

fn credentials(parsed: &Parsed) -> Result<HeaderMap, Failure> {
    let token = match (
        parsed.non_empty(TOKEN),
        setting(parsed, TOKEN_FILE, "CONSUL_HTTP_TOKEN_FILE"),
    ) {
        (Some(token), _) => Some(token.to_owned()),
        (None, Some(file)) => Some(read_text(&file)?),
        (None, None) => variable("CONSUL_HTTP_TOKEN"),
    };
    let secret = |text: &str| {
        let invalid = |_| Failure::new("Consul's token must be a single line of text.");
        let mut value = HeaderValue::from_str(text.trim()).map_err(invalid)?;
        value.set_sensitive(true);
        Ok::<_, Failure>(value)
    };
    let mut headers = HeaderMap::new();
    if let Some(token) = token {
        headers.insert("x-consul-token", secret(&token)?);
    }
    if let Some(mut login) = variable("CONSUL_HTTP_AUTH") {
        login.extend((!login.contains(':')).then_some(':'));
        headers.insert(
            AUTHORIZATION,
            secret(&format!("Basic {}", STANDARD.encode(login)))?,
        );
    }
    Ok(headers)
}

fn tls(parsed: &Parsed, host: &str) -> Result<(Arc<ClientConfig>, ServerName<'static>), Failure> {
    let name = setting(parsed, TLS_SERVER_NAME, "CONSUL_TLS_SERVER_NAME")
        .unwrap_or_else(|| host.to_owned());
    let name = ServerName::try_from(name.clone()).map_err(|error| {
        Failure::new(format!(
            "Cannot use {name:?} as the name in a certificate: {error}"
        ))
    })?;
    let verifies = switch("CONSUL_HTTP_SSL_VERIFY")? != Some(false);
    let verifier =
        thane_services::server_verifier(verifies.then(|| authorities(parsed)).transpose()?)
            .ok_or_else(|| {
                Failure::with_hint(
                    "There is no certificate authority to verify Consul with.",
                    "Give Consul's CA with -ca-file.",
                )
            })?;
    let unusable = |error| Failure::new(format!("Cannot set up TLS: {error}"));
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(unusable)?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let config = match (
        setting(parsed, CLIENT_CERT, "CONSUL_CLIENT_CERT"),
        setting(parsed, CLIENT_KEY, "CONSUL_CLIENT_KEY"),
    ) {
        (None, None) => builder.with_no_client_auth(),
        (Some(chain), Some(key)) => {
            let private =
                PrivateKeyDer::from_pem_slice(read_text(&key)?.as_bytes()).map_err(|error| {
                    Failure::new(format!("Cannot read a private key from '{key}': {error}"))
                })?;
            builder
                .with_client_auth_cert(certificates(&chain)?, private)
                .map_err(|error| {
                    let reason =
                        thane_services::unusable_pair(chain.as_ref(), key.as_ref(), &error);
                    Failure::new(format!("Cannot set up TLS: {reason}"))
                })?
        }
        _ => {
            return Err(Failure::Usage(
                "-client-cert and -client-key must be used together.",
            ));
        }
    };
    Ok((Arc::new(config), name))
}

fn authorities(parsed: &Parsed) -> Result<Vec<CertificateDer<'static>>, Failure> {
    if let Some(file) = setting(parsed, CA_FILE, "CONSUL_CACERT") {
        return certificates(&file);
    }
    let Some(directory) = setting(parsed, CA_PATH, "CONSUL_CAPATH") else {
        return Ok(rustls_native_certs::load_native_certs().certs);
    };
    let unreadable =
        |error| Failure::new(format!("Cannot read '{directory}': {}", error_text(&error)));
    let files = Path::new(&directory)
        .read_dir()
        .map_err(unreadable)?
        .filter_map(Result::ok);
    // The directory may also hold keys and other files.
    Ok(files
        .filter_map(|file| certificates(file.path().to_str()?).ok())
        .flatten()
        .collect())
}

fn certificates(file: &str) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let found: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read_text(file)?.as_bytes()).collect();
    let found = found.ok().filter(|found| !found.is_empty());
    found.ok_or_else(|| {
        Failure::new(format!(
            "'{file}' does not contain certificates in PEM format."
        ))
    })
}
