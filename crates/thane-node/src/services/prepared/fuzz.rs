//! The fuzz target for this module's private decoders.

use bytes::Bytes;
use thane_wire::wire;

use super::template::Expander;
use super::{ServiceQuery, Stored, remote};

/// Reads the input as a stored query, as a request from another cell, and as a response.
///
/// # Panics
/// If a value does not round-trip.
pub fn fuzz(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Ok(query) = wire::decode::<ServiceQuery>(&input) {
        assert_eq!(wire::decode(&wire::encode(&query).into()), Ok(query));
    }
    if let Some(matches) = remote::decode(&input) {
        let encoded = remote::encode(&matches);
        assert_eq!(
            remote::decode(&encoded).map(|matches| remote::encode(&matches)),
            Some(encoded)
        );
    }
    let Some(stored) = Stored::decode(&input) else {
        return;
    };
    let definition = &stored.definition;
    if definition.validate().is_ok()
        && let Some(Ok(expander)) = definition.template.as_ref().map(Expander::new)
    {
        _ = expander.expand(
            definition,
            &format!("{}-web-é", definition.name.to_uppercase()),
        );
    }
    if let Ok(encoded) = stored.clone().encode() {
        assert_eq!(Stored::decode(&encoded), Some(stored));
    }
}
