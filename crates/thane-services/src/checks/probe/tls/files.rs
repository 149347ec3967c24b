//! The agent's own certificates for checks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, OtherError};
use thane::Error;

use super::provider;

/// The PEM files that all TLS checks use. They belong to the agent, because a registration that
/// named a file could use any key on the host. They are read again every few seconds while in use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckTls {
    /// A client certificate and its private key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The certificate authorities to trust instead of the system's.
    pub authorities: Option<PathBuf>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Loaded {
    pub(super) identity: Option<Arc<SingleCertAndKey>>,
    pub(super) authorities: Option<Vec<CertificateDer<'static>>>,
}

impl CheckTls {
    /// Reads the files.
    ///
    /// # Errors
    /// If one of them cannot be used.
    pub fn validate(&self) -> Result<(), Error> {
        self.load().map(drop)
    }

    pub(super) fn load(&self) -> Result<Loaded, Error> {
        let mut loaded = Loaded {
            identity: None,
            authorities: self.authorities.as_deref().map(certificates).transpose()?,
        };
        if let Some((chain, key)) = &self.identity {
            let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(key, error))?;
            let pair = CertifiedKey::from_der(certificates(chain)?, secret, &provider());
            let pair = pair.map_err(|error| unusable_pair(chain, key, &error))?;
            loaded.identity = Some(Arc::new(pair.into()));
        }
        Ok(loaded)
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(unusable(path, "it contains no certificate")),
        found => found.map_err(|error| unusable(path, error)),
    }
}

/// Explains why rustls has refused a certificate and its key, and names the file that is at fault.
#[doc(hidden)]
pub fn unusable_pair(certificate: &Path, key: &Path, error: &rustls::Error) -> Error {
    match error {
        rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(cause)))
            if cause.downcast_ref() == Some(&webpki::Error::UnsupportedCertVersion) =>
        {
            let reason = "it is an X.509 version 1 certificate, but version 3 is required; sign it \
                          again with an extension, such as 'subjectAltName' in the -extfile of \
                          'openssl x509'";
            unusable(certificate, reason)
        }
        rustls::Error::InvalidCertificate(_) => unusable(certificate, error),
        rustls::Error::InconsistentKeys(_) => {
            let certificate = certificate.display();
            unusable(
                key,
                format!("it is not the key of the certificate in {certificate}"),
            )
        }
        _ => unusable(key, error),
    }
}

fn unusable(path: &Path, reason: impl std::fmt::Display) -> Error {
    Error::invalid(format!("cannot use {}: {reason}", path.display()))
}
