//! The operations of a transaction, in the format that Consul clients send.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use thane::Error;
use thane::access::{Kind, Level, Need};
use thane::consistent::{Check, ConsistentStore, Pair, Part, SessionId, Step, Why, limits};

use crate::ApiError;
use crate::params::parse_like_go;

/// Decodes the body of a request.
pub(super) fn decode(body: &[u8]) -> Result<Vec<KeyRequest>, ApiError> {
    let requests: Option<Vec<Request>> = parse_like_go(body, &[])
        .map_err(|error| ApiError::bad_request(format!("Failed to parse body: {error}")))?;
    requests
        .into_iter()
        .flatten()
        .map(|request| match request {
            Request {
                kv: Some(kv),
                node: None,
                service: None,
                check: None,
            } => Ok(kv),
            _ => Err(ApiError::bad_request(
                "A transaction supports only operations on keys (KV)",
            )),
        })
        .collect()
}

#[derive(Debug, Deserialize)]
struct Request {
    kv: Option<KeyRequest>,
    node: Option<IgnoredAny>,
    service: Option<IgnoredAny>,
    check: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
pub(super) struct KeyRequest {
    verb: String,
    #[serde(default)]
    key: String,
    value: Option<String>,
    #[serde(default)]
    flags: u64,
    #[serde(default)]
    index: u64,
    session: Option<String>,
}

/// Why an operation failed.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Failure {
    pub(super) op_index: usize,
    pub(super) what: String,
}

/// A valid operation.
#[derive(Debug, Clone)]
pub(super) enum Operation {
    Step(Step),
    /// Like [`Step::Get`], but a missing key yields an [`empty_pair`].
    GetOrEmpty(Arc<str>),
}

impl KeyRequest {
    pub(super) fn is_read(&self) -> bool {
        ![
            "set",
            "cas",
            "lock",
            "unlock",
            "delete",
            "delete-cas",
            "delete-tree",
        ]
        .contains(&&*self.verb)
    }

    /// Returns the operation, or the reason why it is invalid.
    pub(super) fn parse(&self) -> Result<Operation, Error> {
        if ["set", "cas", "lock"].contains(&&*self.verb) {
            match self.key.len() {
                0 => return Err(Error::invalid("Must provide key")),
                1..=limits::LONG_KEY_BYTES_MAX => {}
                bytes => {
                    return Err(Error::invalid(format!(
                        "the key has {bytes} bytes, and the maximum is {}",
                        limits::LONG_KEY_BYTES_MAX
                    )));
                }
            }
        }
        let key = self.key.as_str().into();
        let value = || {
            let value = STANDARD.decode(self.value.as_deref().unwrap_or_default());
            value.map(Bytes::from).map_err(|error| {
                Error::invalid(format!(
                    "the value of {:?} is not base64: {error}",
                    self.key
                ))
            })
        };
        let session = || {
            let id = self.session.as_deref().unwrap_or_default();
            id.parse::<SessionId>()
                .map_err(|_malformed| Error::invalid(format!("invalid session {id:?}")))
        };
        let flags = self.flags;
        let index = self.index;
        Ok(Operation::Step(match self.verb.as_str() {
            "set" => Step::Put {
                key,
                value: value()?,
                flags,
                expects: None,
            },
            "cas" => Step::Put {
                key,
                value: value()?,
                flags,
                expects: Some(index),
            },
            "lock" => Step::Acquire {
                key,
                value: value()?,
                flags,
                session: session()?,
            },
            "unlock" => Step::Release {
                key,
                value: value()?,
                flags,
                session: session()?,
            },
            "get" => Step::Get(key),
            "get-or-empty" => return Ok(Operation::GetOrEmpty(key)),
            "get-tree" => Step::GetTree(key),
            "check-index" => Step::Check {
                key,
                is: Check::Modified(index),
            },
            "check-session" => Step::Check {
                key,
                is: Check::HeldBy(session()?),
            },
            "check-not-exists" => Step::Check {
                key,
                is: Check::Missing,
            },
            "delete" => Step::Delete { key, expects: None },
            "delete-cas" => Step::Delete {
                key,
                expects: Some(index),
            },
            "delete-tree" => Step::DeleteTree(key),
            verb => return Err(Error::invalid(format!("unknown KV verb {verb:?}"))),
        }))
    }
}

impl Operation {
    pub(super) fn need(&self) -> Need<'_> {
        let key = self.key();
        match self {
            Self::GetOrEmpty(_) | Self::Step(Step::Get(_) | Step::Check { .. }) => {
                Need::read(Kind::Key, key)
            }
            Self::Step(Step::GetTree(_)) => Need::list(Kind::Key, key),
            Self::Step(Step::DeleteTree(_)) => Need::prefix(Kind::Key, key, Level::Write),
            Self::Step(_) => Need::write(Kind::Key, key),
        }
    }

    /// The key or prefix that the operation names.
    fn key(&self) -> &str {
        let (Self::GetOrEmpty(key)
        | Self::Step(
            Step::Put { key, .. }
            | Step::Acquire { key, .. }
            | Step::Release { key, .. }
            | Step::Delete { key, .. }
            | Step::DeleteTree(key)
            | Step::Get(key)
            | Step::GetTree(key)
            | Step::Check { key, .. },
        )) = self;
        key
    }

    /// The part of the replica that this operation reads. The voters evaluate the checks of a
    /// transaction that writes.
    pub(super) fn part_read(&self, is_in_read: bool) -> Option<Part> {
        match self {
            Self::GetOrEmpty(key) | Self::Step(Step::Get(key)) => Some(Part::Key(Arc::clone(key))),
            Self::Step(Step::Check { key, .. }) if is_in_read => Some(Part::Key(Arc::clone(key))),
            Self::Step(Step::GetTree(prefix)) => Some(Part::Prefix(Arc::clone(prefix))),
            Self::Step(_) => None,
        }
    }

    /// The pairs of a store that this operation reads.
    pub(super) fn reads<'a>(
        &'a self,
        store: &'a ConsistentStore,
    ) -> impl Iterator<Item = &'a Pair> {
        let (pair, tree) = match self {
            Self::GetOrEmpty(key) | Self::Step(Step::Get(key)) => (store.get(key), None),
            Self::Step(Step::GetTree(prefix)) => (None, Some(store.cached_list(prefix, None))),
            Self::Step(_) => (None, None),
        };
        pair.into_iter().chain(tree.into_iter().flatten())
    }

    /// The key of a `check-index` or `check-session`, for which Consul returns the pair without its
    /// value.
    pub(super) const fn checked_key(&self) -> Option<&Arc<str>> {
        match self {
            Self::Step(Step::Check {
                key,
                is: Check::Modified(_) | Check::HeldBy(_),
            }) => Some(key),
            _ => None,
        }
    }

    /// Describes a rejection with Consul's wording.
    pub(super) fn failure(&self, op_index: usize, why: Why) -> Failure {
        let key = self.key();
        let is_check = self.checked_key().is_some();
        let what = match why {
            Why::Missing => format!("key {key:?} doesn't exist"),
            Why::Exists => format!("key {key:?} exists"),
            Why::Changed if is_check => {
                format!("failed index check for key {key:?}, it has changed")
            }
            Why::Changed if matches!(self, Self::Step(Step::Delete { .. })) => {
                format!("failed to delete key {key:?}, index is stale")
            }
            Why::Changed => format!("failed to set key {key:?}, index is stale"),
            Why::Held => format!("failed to lock key {key:?}, lock is already held"),
            Why::Delayed => format!("failed to lock key {key:?} due to lock delay"),
            Why::NotHeld if is_check => {
                format!("failed session check for key {key:?}, another session holds it, or none")
            }
            Why::NotHeld => {
                format!(
                    "failed to unlock key {key:?}, lock isn't held, or is held by another session"
                )
            }
            Why::NoSession(id) => format!("failed to lock key {key:?}, invalid session \"{id}\""),
            why => format!("{key:?}: {why}"),
        };
        Failure { op_index, what }
    }
}

/// The result of `get-or-empty` for a missing key.
pub(super) fn empty_pair(key: &Arc<str>) -> Pair {
    Pair {
        key: Arc::clone(key),
        value: Bytes::new(),
        flags: 0,
        created: 0,
        modified: 0,
        lock_index: 0,
        holder: None,
    }
}

pub(super) fn without_value(pair: Pair) -> Pair {
    Pair {
        value: Bytes::new(),
        ..pair
    }
}
