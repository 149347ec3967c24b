//! TLS for checks. For the setups that are common among internal services, it accepts the same
//! certificates as Go's `crypto/tls`.

mod files;
mod p521;

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use rustls_native_certs::ErrorKind;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::files::Loaded;
pub use self::files::{CheckTls, unusable_pair};
use super::connect::{Problem, is_agent_error};

/// How long the contents of the [files](CheckTls) are cached.
const REREAD_AFTER: Duration = Duration::from_secs(5);

/// The client configurations, each created on first use.
#[derive(Debug, Default)]
pub(super) struct Tls {
    verifying: OnceCell<ClientConfig>,
    skipping: OnceCell<ClientConfig>,
    files: CheckTls,
    loaded: Mutex<Option<(Instant, Loaded)>>,
}

impl Tls {
    pub(super) fn new(files: CheckTls) -> Self {
        Self {
            files,
            ..Self::default()
        }
    }

    async fn loaded(&self) -> Result<Loaded, Problem> {
        let mut cached = self.loaded.lock().await;
        if self.files != CheckTls::default()
            && cached
                .as_ref()
                .is_none_or(|(at, _)| at.elapsed() > REREAD_AFTER)
        {
            let files = self.files.clone();
            let read = tokio::task::spawn_blocking(move || files.load()).await;
            // During a renewal, the certificate and the key briefly do not match.
            let loaded = read
                .ok()
                .and_then(Result::ok)
                .or_else(|| Some(cached.take()?.1));
            let loaded = loaded.ok_or_else(|| {
                Problem::Agent("the agent's certificates for checks are unreadable".to_owned())
            })?;
            *cached = Some((Instant::now(), loaded));
        }
        Ok(cached.as_ref().map_or_default(|(_, loaded)| loaded.clone()))
    }
}

/// The TLS settings of one check.
#[derive(Debug, Clone, Copy)]
pub(super) struct Client<'a> {
    pub(super) tls: &'a Tls,
    /// The name to send and to verify instead of the host.
    pub(super) server_name: Option<&'a str>,
    /// Whether to accept any certificate.
    pub(super) skip_verify: bool,
}

impl Client<'_> {
    /// Performs the handshake on a connection to `host`, and offers these ALPN `protocols`.
    pub(super) async fn connect(
        self,
        host: &str,
        stream: TcpStream,
        protocols: &[&[u8]],
        deadline: Instant,
    ) -> Result<TlsStream<TcpStream>, Problem> {
        let Loaded {
            identity,
            authorities,
        } = self.tls.loaded().await?;
        let mut config = if self.skip_verify {
            self.tls
                .skipping
                .get_or_try_init(async || config(Verifier::Skip))
                .await?
                .clone()
        } else if let Some(authorities) = authorities {
            trusting(authorities)?
        } else {
            self.tls
                .verifying
                .get_or_try_init(async || trusting(system_certificates().await?))
                .await?
                .clone()
        };
        if let Some(identity) = identity {
            config.client_auth_cert_resolver = identity;
        }
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        let name = self.server_name.unwrap_or(host);
        let name = match (ServerName::try_from(name.to_owned()), stream.peer_addr()) {
            (Ok(name), _) => name,
            // The name is not verified, and an IP address is never sent as the server name.
            (Err(_), Ok(peer)) if self.skip_verify => peer.ip().into(),
            (Err(_), _) => {
                return Err(Problem::Service(format!(
                    "tls: {name:?} is not a valid server name"
                )));
            }
        };
        match timeout_at(
            deadline,
            TlsConnector::from(Arc::new(config)).connect(name, stream),
        )
        .await
        {
            Ok(connected) => connected.map_err(|error| Problem::Service(format!("tls: {error}"))),
            Err(_elapsed) => Err(Problem::Service("tls: handshake timeout".to_owned())),
        }
    }
}

#[cfg(test)]
impl Tls {
    pub(super) fn trusting(certificate: CertificateDer<'static>) -> Self {
        Self {
            verifying: OnceCell::new_with(trusting(vec![certificate]).ok()),
            ..Self::default()
        }
    }
}

async fn system_certificates() -> Result<Vec<CertificateDer<'static>>, Problem> {
    let found = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await;
    let found = found.map_err(|error| Problem::Agent(error.to_string()))?;
    // The list is cached for the life of the process, so it must not omit files that were only
    // temporarily unreadable.
    let is_transient =
        |kind: &ErrorKind| matches!(kind, ErrorKind::Io { inner, .. } if is_agent_error(inner));
    match found.errors.iter().find(|error| is_transient(&error.kind)) {
        Some(error) => Err(Problem::Agent(error.to_string())),
        None => Ok(found.certs),
    }
}

/// Returns the verifier that health checks use, for another client that must accept the same
/// servers as a Go program. With `trusted` set to `None`, it accepts any certificate. Returns
/// `None` if none of the trusted certificates is usable.
pub fn server_verifier(
    trusted: Option<Vec<CertificateDer<'static>>>,
) -> Option<Arc<dyn ServerCertVerifier>> {
    Some(Arc::new(
        trusted.map_or(Some(Verifier::Skip), Verifier::trusting)?,
    ))
}

fn trusting(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, Problem> {
    let verifier = Verifier::trusting(trusted).ok_or_else(|| {
        let advice = "install the package \"ca-certificates\", or set \"tls_skip_verify\"";
        Problem::Service(format!(
            "tls: this machine has no trusted certificate authorities: {advice}"
        ))
    })?;
    config(verifier)
}

fn config(verifier: Verifier) -> Result<ClientConfig, Problem> {
    let builder =
        ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| Problem::Agent(error.to_string()))?;
    let mut config = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    // A resumed session skips the certificate, which may have expired since the last probe.
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn provider() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.kx_groups.push(&p521::P521);
    Arc::new(provider)
}

#[derive(Debug)]
enum Verifier {
    /// Accepts a certificate that chains to a trusted certificate, or is itself trusted.
    Trust {
        chains: Arc<WebPkiServerVerifier>,
        trusted: Vec<CertificateDer<'static>>,
    },
    /// Accepts any certificate without parsing it, so X.509 version 1 and short keys work too. The
    /// handshake signature is not checked either: it only proves that the server has the key of a
    /// certificate that anyone could have created.
    Skip,
}

impl Verifier {
    fn trusting(trusted: Vec<CertificateDer<'static>>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .ok()?;
        Some(Self::Trust { chains, trusted })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Self::Trust { chains, trusted } = self else {
            return Ok(ServerCertVerified::assertion());
        };
        match chains.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        {
            Err(error) if is_about_the_chain(&error) => {
                if !trusted.contains(end_entity) {
                    return Err(CertificateError::UnknownIssuer.into());
                }
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self {
            Self::Trust { chains, .. } => chains.verify_tls12_signature(message, cert, dss),
            Self::Skip => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self {
            Self::Trust { chains, .. } => chains.verify_tls13_signature(message, cert, dss),
            Self::Skip => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// Whether a certificate was rejected only for its place in a chain: it has no trusted issuer, or
/// it is marked as a CA, as `openssl req -x509` does by default. webpki checks the validity period
/// before both, so an expired certificate has a different error.
fn is_about_the_chain(error: &rustls::Error) -> bool {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => true,
        rustls::Error::InvalidCertificate(CertificateError::Other(other)) => {
            matches!(
                other.0.downcast_ref(),
                Some(webpki::Error::CaUsedAsEndEntity)
            )
        }
        _ => false,
    }
}
