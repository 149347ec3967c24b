//! The JSON forms of consistent keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thane::Error;
use thane_wire::rpc::{ConsistentEdit, ConsistentKey, KeyEntry, KeyValue};

use crate::documents::store::{KeyDocument, decoded, version};

/// A consistent key: the form of a key in the store, plus its holder if it is locked.
#[derive(Debug, Serialize)]
pub struct ConsistentKeyDocument {
    #[serde(flatten)]
    key: KeyDocument,
    #[serde(flatten)]
    holder: Option<Holder>,
}

impl ConsistentKeyDocument {
    pub fn of(key: ConsistentKey) -> Self {
        let holder = Holder::of(&key);
        let ConsistentKey {
            key,
            value,
            version,
            ..
        } = key;
        let entry = KeyEntry {
            key,
            value: KeyValue::Value(value),
            version,
            ..KeyEntry::default()
        };
        Self {
            key: KeyDocument::of(&entry),
            holder,
        }
    }
}

/// A key that a transaction has written, with the version for the next compare-and-set.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WrittenKey {
    key: String,
    /// Pass this as `cas`.
    version: String,
    #[serde(flatten)]
    holder: Option<Holder>,
}

impl WrittenKey {
    pub fn of(key: &ConsistentKey) -> Self {
        Self {
            key: key.key.clone(),
            version: key.version.to_string(),
            holder: Holder::of(key),
        }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
struct Holder {
    /// The session that holds the key as a lock.
    session: String,
    /// The holder's fencing token.
    fence: u64,
}

impl Holder {
    fn of(key: &ConsistentKey) -> Option<Self> {
        (!key.session.is_empty()).then(|| Self {
            session: key.session.clone(),
            fence: key.fence,
        })
    }
}

/// One step of a transaction.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ConsistentEdit", extend("required" = ["key", "action"]))]
pub struct ConsistentEditDocument {
    key: String,
    #[schemars(extend("enum" = ["put", "delete", "delete-tree", "check", "check-lock", "acquire", "release"]))]
    action: String,
    value: String,
    /// A binary value. Takes precedence over `value`.
    #[schemars(extend("contentEncoding" = "base64"))]
    base64: Option<String>,
    /// For `check-lock`, `acquire` and `release`.
    session: String,
    /// For `put`, `delete` and `check`: the `version` that the key must have.
    cas: Option<String>,
}

impl ConsistentEditDocument {
    pub fn edit(self) -> Result<ConsistentEdit, Error> {
        let Self {
            key,
            action,
            value,
            base64,
            session,
            cas,
        } = self;
        // The voters would ignore the extra field, and the client would wrongly assume that the
        // write was conditional.
        let uses_session = matches!(action.as_str(), "acquire" | "release" | "check-lock");
        if uses_session && cas.is_some() {
            return Err(Error::invalid(format!(
                "the action {action:?} does not take \"cas\""
            )));
        }
        if !uses_session && !session.is_empty() {
            return Err(Error::invalid(format!(
                "the action {action:?} does not take \"session\""
            )));
        }
        let value = base64.map_or_else(|| Ok(value.into_bytes()), |text| decoded(&text))?;
        Ok(ConsistentEdit {
            key,
            action,
            value,
            session,
            expects: cas.as_deref().map(version).transpose()?,
        })
    }
}
