//! Authentication and authorization of callers.

use std::fmt;

use thane::{Error, ErrorCode};
use thane_wire::rpc::error_text;

/// The identity of a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Principal {
    /// Full access: the caller presented `rpc_auth`, or the agent does not require it.
    Root,
    /// No access: the agent requires `rpc_auth`, and the caller has not presented it.
    Anonymous,
}

impl Principal {
    pub(super) fn authorize(self) -> Result<(), Error> {
        match self {
            Self::Root => Ok(()),
            Self::Anonymous => Err(Error::coded(ErrorCode::AuthRequired, error_text::AUTH_REQUIRED)),
        }
    }
}

/// The token that clients must present, if any. `Debug` redacts it.
#[derive(Clone, Default)]
pub(crate) struct AuthKey(Option<String>);

impl fmt::Debug for AuthKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "AuthKey(set)" } else { "AuthKey(none)" })
    }
}

impl AuthKey {
    /// Creates a key that clients must present. An empty key disables authentication.
    pub(crate) fn required(key: &str) -> Self {
        Self((!key.is_empty()).then(|| key.to_owned()))
    }

    /// The identity of a client that has presented no token.
    pub(crate) fn anonymous(&self) -> Principal {
        if self.0.is_some() { Principal::Anonymous } else { Principal::Root }
    }

    /// Returns the identity of a client that presents `token`. The comparison time does not reveal how much of the
    /// token is correct.
    pub(super) fn authenticate(&self, token: &str) -> Result<Principal, Error> {
        let (ours, theirs) = (self.0.as_deref().unwrap_or_default().as_bytes(), token.as_bytes());
        let difference = ours.iter().zip(theirs).fold(0, |difference, (a, b)| difference | (a ^ b));
        if ours.len() == theirs.len() && difference == 0 {
            Ok(Principal::Root)
        } else {
            Err(Error::denied(error_text::INVALID_AUTH_TOKEN))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_must_be_the_same_throughout() {
        let key = AuthKey::required("sesame");
        assert_eq!(
            (key.anonymous(), key.authenticate("sesame")),
            (Principal::Anonymous, Ok(Principal::Root))
        );
        for wrong in ["", "sesam", "sesame ", "tesame", "sesamf"] {
            assert!(key.authenticate(wrong).is_err(), "{wrong:?}");
        }
        // Without a key, only the empty token is accepted, as in Serf.
        let none = AuthKey::required("");
        assert_eq!((none.anonymous(), none.authenticate("")), (Principal::Root, Ok(Principal::Root)));
        assert!(none.authenticate("x").is_err());
        assert_eq!(format!("{key:?}"), "AuthKey(set)");
    }
}
