//! The certificate for HTTPS.

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, RwLock};
use std::time::SystemTime;

use jiff::Timestamp;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thane::sync::{read_lock, write_lock};
use tokio_rustls::TlsAcceptor;

/// The DER tag of a certificate's optional version field.
const VERSION_TAG: u8 = 0xa0;

/// A certificate and its key. Clones share them, so that [`Tls::replace`] reaches a running server.
#[derive(Clone)]
pub struct Tls(Arc<RwLock<Loaded>>);

#[derive(Clone)]
struct Loaded {
    acceptor: TlsAcceptor,
    validity: Option<Range<SystemTime>>,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls")
    }
}

impl Tls {
    /// Reads a certificate chain and its private key from PEM files.
    ///
    /// # Errors
    /// If a file cannot be read or used. The message names the file.
    pub fn read(certificate: &Path, key: &Path) -> Result<Self, String> {
        let cannot = |path: &Path, why: &dyn std::fmt::Display| {
            format!("cannot use {}: {why}", path.display())
        };
        let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
        let chain: Vec<_> = chain.map_err(|error| cannot(certificate, &error))?;
        let Some(validity) = chain.first().map(|leaf| validity(leaf)) else {
            return Err(cannot(certificate, &"the file contains no certificate"));
        };
        let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| cannot(key, &error))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, secret));
        let mut config = config
            .map_err(|error| thane_services::unusable_pair(certificate, key, &error).to_string())?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self(Arc::new(RwLock::new(Loaded {
            acceptor: TlsAcceptor::from(Arc::new(config)),
            validity,
        }))))
    }

    /// Uses another certificate and key for all new connections. Open connections are not affected.
    pub fn replace(&self, renewed: &Self) {
        let renewed = read_lock(&renewed.0).clone();
        *write_lock(&self.0) = renewed;
    }

    /// The period in which the first certificate of the chain is valid, unless it is malformed.
    pub fn validity(&self) -> Option<Range<SystemTime>> {
        read_lock(&self.0).validity.clone()
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        read_lock(&self.0).acceptor.clone()
    }
}

/// Reads the validity of an X.509 certificate (RFC 5280, section 4.1), which rustls does not
/// expose.
fn validity(mut der: &[u8]) -> Option<Range<SystemTime>> {
    let mut fields = take_value(&mut take_value(&mut der)?)?;
    // The serial number, the algorithm and the issuer come first.
    for _ in 0..3 + usize::from(fields.first() == Some(&VERSION_TAG)) {
        take_value(&mut fields)?;
    }
    let mut times = take_value(&mut fields)?;
    Some(time(take_value(&mut times)?)?..time(take_value(&mut times)?)?)
}

/// Removes one DER value from the input, and returns its contents.
fn take_value<'a>(der: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = match *der.split_off(..2)? {
        [_tag, short @ ..=0x7f] => usize::from(short),
        [_tag, long @ 0x81..=0x83] => {
            let digits = der.split_off(..usize::from(long - 0x80))?;
            digits
                .iter()
                .fold(0, |length, digit| length << 8 | usize::from(*digit))
        }
        _ => return None,
    };
    der.split_off(..length)
}

fn time(value: &[u8]) -> Option<SystemTime> {
    let century = match (value.len(), value.first()?) {
        (15, _) => "",
        (_, b'5'..) => "19",
        _ => "20",
    };
    let text = format!(
        "{century}{}+0000",
        str::from_utf8(value).ok()?.strip_suffix('Z')?
    );
    let parsed = jiff::fmt::strtime::parse("%Y%m%d%H%M%S%z", text).ok()?;
    // The date for "never expires" is just beyond the range of a timestamp.
    let timestamp = parsed.to_timestamp().unwrap_or(Timestamp::MAX);
    timestamp.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn value(tag: u8, contents: &[u8]) -> Vec<u8> {
        [
            &[tag, 0x82][..],
            &(contents.len() as u16).to_be_bytes(),
            contents,
        ]
        .concat()
    }

    #[test]
    fn both_forms_of_time_are_read_and_no_truncated_certificate_is() {
        let times = [
            b"\x17\x0d700101000010Z",
            &value(0x18, b"20500101000000Z")[..],
        ]
        .concat();
        let fields = [
            &b"\xa0\x01v\x02\x01s\x30\x00\x30\x00"[..],
            &value(0x30, &times),
        ]
        .concat();
        let certificate = value(0x30, &value(0x30, &fields));
        let [start, end] = [10, 2_524_608_000]
            .map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        assert_eq!(validity(&certificate), Some(start..end));
        assert!((0..certificate.len()).all(|length| validity(&certificate[..length]).is_none()));
        assert!(time(b"99991231235959Z") > Some(end));
    }
}
