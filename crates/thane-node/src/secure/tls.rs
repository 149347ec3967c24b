//! TLS 1.3 with raw public keys (RFC 7250). A handshake only proves that the peer has the private
//! half of some Ed25519 key. The core then decides whether that key belongs to a member.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::thread;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::aws_lc_rs::{self, cipher_suite, kx_group, sign};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ConnectionCommon, DigitallySignedStruct, DistinguishedName,
    Error, InvalidMessage, PeerIncompatible, ServerConfig, SignatureScheme,
};
use thane_core::identity::PublicKey;
use thane_wire::paced;
use thane_wire::secure::{ALPN, EXPORTER_LABEL};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::datagram::{KeyMaterial, Session, Side};
use super::greeting::Handshake;
use crate::sockets::TcpStream;

/// The DER bytes in front of an Ed25519 seed in PKCS #8, and in front of a public key (RFC 8410).
const PRIVATE_KEY_PREFIX: &[u8] =
    b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const PUBLIC_KEY_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

pub(crate) type TlsSocket = TlsStream<TcpStream>;

/// A member's TLS settings for both ends of a stream. Clones are cheap.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

/// Unless it is built with this variable, AWS-LC seeds its generator from CPU jitter at the first use.
/// That takes about 40 ms, which the first handshake should not add to the node's thread.
fn seed_generator(provider: &CryptoProvider) {
    static SEEDING: Once = Once::new();
    if option_env!("AWS_LC_SYS_NO_JITTER_ENTROPY").is_none() {
        let generator = provider.secure_random;
        SEEDING.call_once(|| _ = thread::Builder::new().spawn(|| generator.fill(&mut [0])));
    }
}

impl Tls {
    /// Takes the seed of the member's key.
    pub(crate) fn new(seed: &[u8; 32]) -> Result<Self, Error> {
        let provider = Arc::new(CryptoProvider {
            cipher_suites: vec![cipher_suite::TLS13_AES_256_GCM_SHA384],
            kx_groups: vec![kx_group::X25519],
            ..aws_lc_rs::default_provider()
        });
        seed_generator(&provider);
        let verifier = Arc::new(AnyEd25519Key(provider.signature_verification_algorithms));
        let key = sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(
            [PRIVATE_KEY_PREFIX, seed].concat(),
        ))?;
        let public = key
            .public_key()
            .ok_or(CertificateError::BadEncoding)?
            .to_vec();
        let key = Arc::new(CertifiedKey::new(vec![public.into()], key));

        let mut client =
            ClientConfig::builder_with_details(Arc::clone(&provider), Arc::new(NoClock))
                .with_protocol_versions(&[&TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
                .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                    Arc::clone(&key),
                )));
        client.alpn_protocols = vec![paced::ALPN.to_vec(), ALPN.to_vec()];
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_details(provider, Arc::new(NoClock))
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.alpn_protocols = vec![paced::ALPN.to_vec(), ALPN.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }

    pub(super) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        to: SocketAddr,
    ) -> io::Result<(TlsStream<S>, Handshake)> {
        // An address is never sent as a server name, so the handshake reveals no name.
        let connector = TlsConnector::from(Arc::clone(&self.client));
        let stream = connector
            .connect(ServerName::IpAddress(to.ip().into()), socket)
            .await?;
        let handshake = conclude(stream.get_ref().1, Side::Dialer).map_err(io::Error::other)?;
        Ok((stream.into(), handshake))
    }

    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
    ) -> io::Result<(TlsStream<S>, Handshake)> {
        let stream = TlsAcceptor::from(Arc::clone(&self.server))
            .accept(socket)
            .await?;
        let handshake = conclude(stream.get_ref().1, Side::Acceptor).map_err(io::Error::other)?;
        Ok((stream.into(), handshake))
    }
}

/// Whether a handshake failed because the peer sent something other than TLS.
pub(super) fn is_other_protocol(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(
        error,
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}

fn conclude<Data>(connection: &ConnectionCommon<Data>, side: Side) -> Result<Handshake, Error> {
    // rustls accepts a peer that does not mention ALPN at all.
    let is_paced = match connection.alpn_protocol() {
        Some(paced::ALPN) => true,
        Some(ALPN) => false,
        _ => return Err(Error::NoApplicationProtocol),
    };
    let Some([presented]) = connection.peer_certificates() else {
        return Err(Error::NoCertificatesPresented);
    };
    let mut material: KeyMaterial = [[0; _]; _];
    connection.export_keying_material(material.as_flattened_mut(), EXPORTER_LABEL, None)?;
    Ok(Handshake {
        peer_key: public_key(presented)?,
        session: Session::new(&material, side),
        is_paced,
    })
}

fn public_key(presented: &[u8]) -> Result<PublicKey, Error> {
    let key = presented
        .strip_prefix(PUBLIC_KEY_PREFIX)
        .and_then(|key| key.try_into().ok());
    Ok(key.ok_or(CertificateError::BadEncoding)?)
}

/// Nothing expires, so a handshake must work even with a clock that is set before 1970.
#[derive(Debug)]
struct NoClock;

impl TimeProvider for NoClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::ZERO))
    }
}

/// Accepts every Ed25519 key with which the peer can sign the handshake.
#[derive(Debug)]
struct AnyEd25519Key(WebPkiSupportedAlgorithms);

/// The methods that the client's and the server's verifier traits have in common.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = SubjectPublicKeyInfoDer::from(key.as_ref());
            verify_tls13_signature_with_raw_key(message, &key, signature, &self.0)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyEd25519Key {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        public_key(key).map(|_| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for AnyEd25519Key {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        public_key(key).map(|_| ClientCertVerified::assertion())
    }

    signature_methods!();
}

#[cfg(test)]
mod tests {
    use rustls::ProtocolVersion;
    use thane_core::operator::SigningKey;
    use tokio::io::DuplexStream;

    use super::super::datagram::Datagram;
    use super::*;

    type Outcome = io::Result<(TlsStream<DuplexStream>, Handshake)>;

    fn tls(seed: u8) -> Tls {
        Tls::new(&[seed; 32]).unwrap()
    }

    fn key(seed: u8) -> PublicKey {
        SigningKey::from_seed(&[seed; 32]).unwrap().public_key()
    }

    async fn shake_hands(dialer: &Tls, acceptor: &Tls) -> (Outcome, Outcome) {
        let (near, far) = tokio::io::duplex(4096);
        tokio::join!(
            dialer.connect(near, ([127, 0, 0, 1], 1).into()),
            acceptor.accept(far)
        )
    }

    /// Presents the public key of one seed, and signs with another.
    fn impostor(presented: u8, own: u8) -> Tls {
        let signing =
            sign::any_eddsa_type(&[PRIVATE_KEY_PREFIX, &[own; 32]].concat().into()).unwrap();
        let forged = Arc::new(CertifiedKey::new(
            vec![[PUBLIC_KEY_PREFIX, &key(presented)].concat().into()],
            signing,
        ));
        let mut tls = tls(own);
        Arc::make_mut(&mut tls.client).client_auth_cert_resolver =
            Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&forged)));
        Arc::make_mut(&mut tls.server).cert_resolver =
            Arc::new(AlwaysResolvesServerRawPublicKeys::new(forged));
        tls
    }

    #[tokio::test]
    async fn both_sides_learn_the_other_key_and_get_datagram_keys_that_are_new_each_time() {
        let dialer = tls(1);
        let acceptor = tls(2);
        let mut ids = Vec::new();
        for _ in 0..2 {
            let (near, far) = shake_hands(&dialer, &acceptor).await;
            let (stream, mut near) = near.unwrap();
            let (_, mut far) = far.unwrap();
            assert_eq!(
                stream.get_ref().1.protocol_version(),
                Some(ProtocolVersion::TLSv1_3)
            );
            assert_eq!(
                stream.get_ref().1.handshake_kind(),
                Some(rustls::HandshakeKind::Full)
            );
            assert_eq!((near.peer_key, far.peer_key), (key(2), key(1)));
            let datagram = near.session.seal(b"ping").unwrap();
            assert_eq!(
                far.session
                    .open(Datagram::decode(&datagram).unwrap())
                    .unwrap(),
                b"ping"
            );
            ids.extend([near.session.receiving_id(), far.session.receiving_id()]);
        }
        assert_eq!(
            ids.iter().collect::<std::collections::BTreeSet<_>>().len(),
            4,
            "{ids:?}"
        );
    }

    #[tokio::test]
    async fn neither_side_can_present_a_key_that_it_does_not_have() {
        assert!(shake_hands(&impostor(3, 3), &tls(2)).await.1.is_ok());
        assert!(shake_hands(&impostor(1, 3), &tls(2)).await.1.is_err());
        assert!(shake_hands(&tls(2), &impostor(1, 3)).await.0.is_err());
    }

    #[tokio::test]
    async fn a_stream_is_paced_unless_one_side_runs_an_earlier_release() {
        let mut earlier = tls(1);
        Arc::make_mut(&mut earlier.client).alpn_protocols = vec![ALPN.to_vec()];
        Arc::make_mut(&mut earlier.server).alpn_protocols = vec![ALPN.to_vec()];
        let current = tls(2);
        for (dialer, acceptor, is_paced) in [
            (&earlier, &current, false),
            (&current, &earlier, false),
            (&current, &current, true),
        ] {
            let outcomes: [Outcome; 2] = shake_hands(dialer, acceptor).await.into();
            assert_eq!(outcomes.map(|it| it.unwrap().1.is_paced), [is_paced; 2]);
        }
    }

    #[tokio::test]
    async fn a_client_of_another_protocol_is_rejected() {
        for protocols in [Vec::new(), vec![b"h2".to_vec()]] {
            let mut stranger = tls(1);
            Arc::make_mut(&mut stranger.client).alpn_protocols = protocols;
            assert!(shake_hands(&stranger, &tls(2)).await.1.is_err());
        }
    }
}
