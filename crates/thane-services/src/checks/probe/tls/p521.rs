//! Key exchange on the curve P-521, which Go offers and rustls does not. A TLS 1.2 server with a
//! P-521 certificate rejects every client that does not list that curve.

use aws_lc_rs::agreement::{ECDH_P521, PrivateKey, PublicKey, UnparsedPublicKey, agree};
use rustls::crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::{Error, NamedGroup, PeerMisbehaved};

#[derive(Debug)]
pub(super) struct P521;

impl SupportedKxGroup for P521 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let failed = |_unspecified| Error::General("cannot generate a P-521 key".to_owned());
        let private = PrivateKey::generate(&ECDH_P521).map_err(failed)?;
        let public = private.compute_public_key().map_err(failed)?;
        Ok(Box::new(Exchange { private, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

struct Exchange {
    private: PrivateKey,
    public: PublicKey,
}

impl ActiveKeyExchange for Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        let peer = UnparsedPublicKey::new(&ECDH_P521, peer);
        agree(
            &self.private,
            peer,
            PeerMisbehaved::InvalidKeyShare.into(),
            |secret| Ok(secret.into()),
        )
    }

    fn pub_key(&self) -> &[u8] {
        self.public.as_ref()
    }

    fn group(&self) -> NamedGroup {
        P521.name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_derive_the_same_secret() {
        let client = P521.start().unwrap();
        let server = P521.start().unwrap();
        let client_key = client.pub_key().to_vec();
        let server_key = server.pub_key().to_vec();
        let secrets = [
            client.complete(&server_key).unwrap(),
            server.complete(&client_key).unwrap(),
        ];
        assert_eq!(secrets[0].secret_bytes(), secrets[1].secret_bytes());
        assert!(
            P521.start().unwrap().complete(&[4; 133]).is_err(),
            "not a point on the curve"
        );
    }
}
