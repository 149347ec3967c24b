//! The JSON form of a compare-and-set on keys together with their Consul flags.

use schemars::JsonSchema;
use serde::Deserialize;
use thane::Error;
use thane_wire::rpc::{ReplaceKeys, ReplacedKey};

use crate::documents::store::{decoded, version};

/// Keys to write or delete together.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceDocument {
    /// `consistent` or `store`.
    space: String,
    keys: Vec<ReplacedDocument>,
    /// Required for the store, which compares versions only with this agent's copy.
    #[serde(default)]
    local: bool,
}

/// Versions and flags are strings, because they exceed JavaScript's integer range.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct ReplacedDocument {
    key: String,
    /// Proceed only if the key has this `version`. 0 requires that the key does not exist.
    cas: String,
    /// The new value, as text.
    value: Option<String>,
    /// The new value, if it is not text.
    #[schemars(extend("contentEncoding" = "base64"))]
    base64: Option<String>,
    /// Delete the key instead.
    #[serde(default)]
    delete: bool,
    /// The number that Consul clients store alongside the value.
    flags: Option<String>,
}

impl ReplaceDocument {
    pub fn request(self) -> Result<ReplaceKeys, Error> {
        let keys = self
            .keys
            .into_iter()
            .map(ReplacedDocument::key)
            .collect::<Result<_, _>>()?;
        Ok(ReplaceKeys {
            space: self.space,
            is_local: self.local,
            keys,
        })
    }
}

impl ReplacedDocument {
    fn key(self) -> Result<ReplacedKey, Error> {
        let value = match (self.value, self.base64, self.delete) {
            (Some(text), None, false) => Some(text.into_bytes()),
            (None, Some(base64), false) => Some(decoded(&base64)?),
            (None, None, true) => None,
            _ => {
                return Err(Error::invalid(
                    r#"each key must have one of "value", "base64" and "delete""#,
                ));
            }
        };
        let flags = self.flags.as_deref().map_or(Ok(0), str::parse);
        let flags = flags
            .map_err(|error| Error::invalid(format!(r#""flags" must be a number: {error}"#)))?;
        Ok(ReplacedKey {
            key: self.key,
            value,
            flags,
            expects: version(&self.cas)?,
        })
    }
}
