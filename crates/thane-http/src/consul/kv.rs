//! `/v1/kv/…`: the keys of the store, which is always writable.
//!
//! Operations that need consensus, such as locks, are rejected with a one-sentence error that
//! clients display.

pub(super) mod flags;
mod indexes;
#[cfg(test)]
mod tests;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::http::StatusCode;
use axum::routing::{any, get, put};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use thane::access::{self, Level, Need, Principal};
use thane::kv::{Action, Edit, Entry, Kind, Kv, Value, WriteError, limits};
use thane::{CollectExt, CommandError};

use self::flags::Flags;
use self::indexes::Indexes;
use self::waiting::Waiting;
use super::blocking::{self, Answer};
use super::cache::Cache;
use super::fingerprint::Fingerprint;
use super::reads::with_age;
use crate::bulk::Worker;
use crate::error::Reply;
use crate::params::{ApiRequest, Content, ensure_given};
use crate::{Api, ApiError, Params};

/// Maximum size of a value that clients may write, as in Consul.
const VALUE_BYTES_MAX: usize = 512 << 10;
/// Maximum total size of the keys and values in one response.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Maximum number of keys that are listed on the server's thread.
const INLINE_KEYS_MAX: usize = 128;
/// The error for clients that request locks. Patroni and Vault log it.
const NO_LOCKS: &str = "locks need agents with -voters and -http-kv=order";
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) fn routes() -> Router<Api> {
    let keys = || get(read).put(write).delete(delete);
    let refused = async || no_locks();
    Router::new()
        .route("/v1/kv/", keys())
        .route("/v1/kv/{*key}", keys())
        .route("/v1/session/{*rest}", any(refused))
        .route("/v1/txn", put(refused))
}

fn no_locks() -> ApiError {
    ApiError::not_implemented(NO_LOCKS)
}

/// The state shared by all key requests.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    indexes: Indexes,
    waiting: Arc<Waiting>,
    /// The latest responses of either backend.
    pub(super) answers: Cache<u64>,
    /// The names on which clients block, if the replica does not hold their keys.
    pub(super) names: thane::consistent::NamesWatches,
    /// Whether the node is known to have a store.
    has_store: AtomicBool,
}

impl Keys {
    /// Returns the node's store once it has loaded. Reading it earlier would make keys appear to be
    /// missing.
    async fn store(&self, api: &Api) -> Result<Kv, ApiError> {
        let store = api.node().kv();
        if !self.has_store.load(Ordering::Relaxed) {
            store.status().await.map_err(refused)?;
            self.has_store.store(true, Ordering::Relaxed);
        }
        store.loaded().await.map_err(ApiError::internal)?;
        Ok(store)
    }
}

fn refused(error: CommandError) -> ApiError {
    match error {
        CommandError::NoLayer { .. } => ApiError::not_implemented(
            "this agent has no keys: it runs with disable_kv; use another agent",
        ),
        other => ApiError::internal(other),
    }
}

fn not_written(error: WriteError) -> ApiError {
    match error {
        WriteError::Refused(error) => refused(error),
        other => ApiError::internal(other),
    }
}

/// The form of result that a read requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted<'a> {
    Pair,
    /// Only the raw value.
    Raw,
    /// All pairs with this prefix.
    Tree,
    /// The key names, truncated at the first separator after the prefix.
    Names {
        separator: &'a str,
    },
}

impl<'a> Wanted<'a> {
    /// Parses a read, and checks its permission. Lists are filtered instead of refused.
    pub(crate) fn authorized(
        params: &'a Params,
        key: &str,
        principal: &Principal,
    ) -> Result<Self, ApiError> {
        let wanted = Self::read(params);
        if wanted.is_one_key() {
            ensure_given(key, "key name")?;
            principal.require(Need::read(access::Kind::Key, key))?;
        } else {
            principal.require(Need::list(access::Kind::Key, key))?;
        }
        Ok(wanted)
    }

    pub(super) fn read(params: &'a Params) -> Self {
        if params.has("keys") {
            Self::Names {
                separator: params.get("separator").unwrap_or_default(),
            }
        } else if params.has("recurse") {
            Self::Tree
        } else if params.has("raw") {
            Self::Raw
        } else {
            Self::Pair
        }
    }

    /// Returns a string that is equal for all reads with the same response.
    pub(crate) fn identify(self, key: &str, principal: &Principal) -> String {
        principal.cache_key(format!("{self:?} {key}"))
    }

    pub(crate) const fn is_one_key(self) -> bool {
        matches!(self, Self::Pair | Self::Raw)
    }
}

/// Checks the permission to delete a key, or all keys with a prefix.
pub(crate) fn authorize_deletion(
    key: &str,
    is_tree: bool,
    principal: &Principal,
) -> Result<(), ApiError> {
    if is_tree {
        return Ok(principal.require(Need::prefix(access::Kind::Key, key, Level::Write))?);
    }
    ensure_given(key, "key name")?;
    Ok(principal.require(Need::write(access::Kind::Key, key))?)
}

/// Whether a request for key names that finds no visible key returns an empty list instead of a
/// 404, as in Consul.
pub(crate) fn is_listed_when_empty(prefix: &str, principal: &Principal) -> bool {
    prefix.is_empty() && principal.is_restricted()
}

async fn read(asked: ApiRequest) -> Reply {
    let ApiRequest {
        api,
        principal,
        name: key,
        params,
    } = &asked;
    let wanted = Wanted::authorized(params, key, principal)?;
    let keys = api.keys();
    let store = keys.store(api).await?;
    // Subscribe before the first read, so that no change is missed.
    let waiting = if blocking::waits(params)? {
        Some(keys.waiting.watch(&store, key)?)
    } else {
        None
    };
    let known = params.get("index").and_then(|it| it.parse().ok());
    let request = wanted.identify(key, principal);
    let waits = waiting.is_some();
    blocking::respond(params, waiting, || async {
        // A member that started alone returns to the loading state when it meets other replicas.
        store.ensure_loaded().map_err(ApiError::internal)?;
        // The version can lag behind a write. A watcher is woken when the version catches up, but a
        // plain read must see the write immediately.
        let current = || waits.then(|| keys.waiting.version(key)).flatten();
        let oldest = current();
        let cached =
            || oldest.and_then(|oldest| keys.answers.find(&request, |version| version >= oldest));
        let is_large = || {
            !wanted.is_one_key()
                && store.list_after(key, None, INLINE_KEYS_MAX + 1).len() > INLINE_KEYS_MAX
        };
        let worker = if cached().is_none() && is_large() {
            Some(Worker::acquire().await)
        } else {
            None
        };
        let version = current();
        let mut answer = match (cached(), worker) {
            (Some(cached), _) => cached,
            (None, None) => {
                keys.answers
                    .share(&request, version, find(&store, principal, key, wanted)?)
            }
            (None, Some(worker)) => {
                let asked = asked.clone();
                worker.run(move || list_and_share(&asked, version)).await?
            }
        };
        // Some clients block on the index of the pair rather than the index of the response.
        if !(wanted.is_one_key() && known == Some(answer.index())) {
            answer.changed = keys
                .indexes
                .changed(request.clone(), answer.hash, answer.changed);
        }
        Ok(answer)
    })
    .await
    .and_then(|response| with_age(api, params, response, store.freshness()))
}

fn list_and_share(asked: &ApiRequest, version: Option<u64>) -> Result<Answer, ApiError> {
    let wanted = Wanted::read(&asked.params);
    let answer = find(
        &asked.api.node().kv(),
        &asked.principal,
        &asked.name,
        wanted,
    )?;
    let request = wanted.identify(&asked.name, &asked.principal);
    Ok(asked.api.keys().answers.share(&request, version, answer))
}

/// Builds the response to a read. Its timestamp is the time of the latest write that it contains.
fn find(
    store: &Kv,
    principal: &Principal,
    key: &str,
    wanted: Wanted<'_>,
) -> Result<Answer, ApiError> {
    let answer = match wanted {
        Wanted::Pair | Wanted::Raw => one(store, key, wanted)?,
        Wanted::Tree => tree(store, principal, key)?,
        Wanted::Names { separator } => listed(store, principal, key, separator)?,
    };
    Ok(answer.filtered_by(principal))
}

/// A key-value pair in Consul's format.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct PairDocument<'a> {
    pub(super) lock_index: u64,
    pub(super) key: &'a str,
    pub(super) flags: u64,
    pub(super) value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) session: Option<String>,
    pub(super) create_index: u64,
    pub(super) modify_index: u64,
}

/// Converts a value to bytes, which are all that Consul clients support. The store's other types
/// become JSON.
fn shown(value: &Value) -> Result<Bytes, ApiError> {
    let json = match value {
        Value::Register(bytes) => return Ok(bytes.clone()),
        Value::Counter(sum) => serde_json::to_vec(sum),
        Value::Set(elements) => serde_json::to_vec(elements),
        Value::Map(fields) => {
            let fields = fields
                .iter()
                .map(|(name, value)| (name, String::from_utf8_lossy(value)));
            serde_json::to_vec(&fields.collect_map())
        }
        other => {
            return Err(ApiError::internal(format!(
                "this version cannot show a {}",
                other.kind()
            )));
        }
    };
    json.map(Bytes::from).map_err(ApiError::internal)
}

/// Returns a hash of the contents, which is the same on all members.
fn digest(key: &str, value: &[u8], flags: u64) -> u64 {
    Fingerprint::new()
        .text(key)
        .number(flags)
        .bytes(value)
        .finish()
}

fn pair<'a>(entry: &'a Entry, value: &[u8], flags: u64) -> PairDocument<'a> {
    let hash = digest(&entry.key, value, flags);
    PairDocument {
        lock_index: 0,
        session: None,
        key: &entry.key,
        flags,
        value: (!value.is_empty()).then(|| STANDARD.encode(value)),
        // The store does not record when a key was created, and clients only expect the creation
        // index to be stable.
        create_index: 1,
        modify_index: blocking::index(entry.time, hash),
    }
}

fn one(store: &Kv, key: &str, wanted: Wanted<'_>) -> Result<Answer, ApiError> {
    let Some(entry) = store
        .get(key)
        .filter(|entry| !flags::is_companion(&entry.key))
    else {
        return Ok(Answer::nothing(0));
    };
    let value = shown(&entry.value)?;
    let flags = Flags::of(store, key).get(key, &value);
    let hash = digest(key, &value, flags);
    let written = entry.time;
    match wanted {
        Wanted::Raw => Ok(Answer::new(StatusCode::OK, TEXT, value, hash, written)),
        _ => Answer::json(&[pair(&entry, &value, flags)], hash, written),
    }
}

/// Tracks the size of a response.
#[derive(Debug, Default)]
struct Size(usize);

impl Size {
    fn add(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.0 += bytes;
        if self.0 <= ANSWER_BYTES_MAX {
            Ok(())
        } else {
            Err(too_many())
        }
    }
}

pub(crate) fn too_many() -> ApiError {
    ApiError::too_large(format!(
        "the matching keys exceed {} MiB; use a longer prefix",
        ANSWER_BYTES_MAX >> 20
    ))
}

/// Truncates sorted keys at the first separator after the prefix, and removes duplicates.
pub(crate) fn names<'a>(
    keys: impl Iterator<Item = &'a str>,
    prefix: &str,
    separator: &str,
) -> Vec<&'a str> {
    let mut names = Vec::new();
    for key in keys {
        let end = if separator.is_empty() {
            None
        } else {
            key[prefix.len()..].find(separator)
        };
        let name = end.map_or(key, |at| &key[..prefix.len() + at + separator.len()]);
        // Duplicate names are adjacent.
        if names.last() != Some(&name) {
            names.push(name);
        }
    }
    names
}

/// Returns the visible entries that have this prefix, in key order, excluding the keys that store
/// flags.
fn entries(store: &Kv, principal: &Principal, prefix: &str) -> impl Iterator<Item = Entry> {
    store.list(prefix).filter(|entry| {
        !flags::is_companion(&entry.key) && principal.sees(access::Kind::Key, &entry.key)
    })
}

fn tree(store: &Kv, principal: &Principal, prefix: &str) -> Result<Answer, ApiError> {
    let flags = Flags::below(store, prefix);
    let mut size = Size::default();
    let mut all = Vec::new();
    let mut hash = Fingerprint::new();
    let mut written = 0;
    for entry in entries(store, principal, prefix) {
        let value = shown(&entry.value)?;
        size.add(entry.key.len() + value.len())?;
        let flags = flags.get(&entry.key, &value);
        hash = hash.number(digest(&entry.key, &value, flags));
        written = written.max(entry.time);
        if !all.is_empty() {
            all.push(b',');
        }
        serde_json::to_writer(&mut all, &pair(&entry, &value, flags))
            .map_err(ApiError::internal)?;
    }
    if all.is_empty() {
        return Ok(Answer::nothing(0));
    }
    all.insert(0, b'[');
    all.push(b']');
    Ok(Answer::new(
        StatusCode::OK,
        crate::JSON,
        all.into(),
        hash.finish(),
        written,
    ))
}

fn listed(
    store: &Kv,
    principal: &Principal,
    prefix: &str,
    separator: &str,
) -> Result<Answer, ApiError> {
    let mut size = Size::default();
    let mut keys = Vec::new();
    let mut written = 0;
    for entry in entries(store, principal, prefix) {
        size.add(entry.key.len())?;
        written = written.max(entry.time);
        keys.push(entry.key);
    }
    let names = names(keys.iter().map(|it| &**it), prefix, separator);
    if names.is_empty() && !is_listed_when_empty(prefix, principal) {
        return Ok(Answer::nothing(0));
    }
    let hash = names
        .iter()
        .fold(Fingerprint::new(), |hash, name| hash.text(name))
        .finish();
    Answer::json(&names, hash, written)
}

/// Rejects requests that need consensus.
fn refuse_locks(params: &Params) -> Result<(), ApiError> {
    if ["cas", "acquire", "release"]
        .iter()
        .any(|name| params.has(name))
    {
        Err(no_locks())
    } else {
        Ok(())
    }
}

fn edit(key: impl Into<String>, action: Action) -> Edit {
    Edit {
        key: key.into(),
        action,
        expects: None,
        lasts: None,
    }
}

pub(crate) fn too_long(bytes: usize) -> ApiError {
    ApiError::too_large(format!(
        "Request body({bytes} bytes) too large, max size: {VALUE_BYTES_MAX} bytes"
    ))
}

/// Parses the flags of a write.
pub(crate) fn flags_of(params: &Params) -> Result<u64, ApiError> {
    let flags = params.nonempty("flags").map_or(Ok(0), str::parse);
    // Consul uses this status too.
    flags.map_err(|_malformed| {
        ApiError::internal("flags must be a number from 0 to 18446744073709551615")
    })
}

async fn write(
    ApiRequest {
        api,
        principal,
        name: key,
        params,
    }: ApiRequest,
    Content(value): Content,
) -> Reply {
    ensure_given(&key, "key name")?;
    principal.require(Need::write(access::Kind::Key, &key))?;
    refuse_locks(&params)?;
    if key.len() > limits::KEY_BYTES_MAX || key.chars().any(char::is_control) {
        let bytes = limits::KEY_BYTES_MAX;
        let text =
            format!("A key is limited to {bytes} bytes and cannot contain control characters");
        return Err(ApiError::bad_request(text));
    }
    if value.len() > VALUE_BYTES_MAX {
        return Err(too_long(value.len()));
    }
    let flags = flags_of(&params)?;
    let store = api.keys().store(&api).await?;
    let kind = store.get(&key).map_or(Kind::Register, |it| it.value.kind());
    if kind != Kind::Register {
        let text = format!(
            "{key} is a {kind}, which only \"thane kv\" can change; delete it first to write a \
             value"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, text));
    }
    let about_flags = flags::edit(&store, &key, &value, flags)?;
    let edits = [edit(key, Action::Put(value))]
        .into_iter()
        .chain(about_flags)
        .collect();
    store.write(edits).await.map_err(not_written)?;
    blocking::json(&true)
}

async fn delete(
    ApiRequest {
        api,
        principal,
        name: key,
        params,
    }: ApiRequest,
) -> Reply {
    let is_tree = params.has("recurse");
    authorize_deletion(&key, is_tree, &principal)?;
    refuse_locks(&params)?;
    let store = api.keys().store(&api).await?;
    if !is_tree {
        let companion = flags::companion(&key);
        let keys = [key, companion]
            .into_iter()
            .filter(|key| store.get(key).is_some());
        let edits: Vec<_> = keys.map(|key| edit(key, Action::Delete)).collect();
        if !edits.is_empty() {
            store.write(edits).await.map_err(not_written)?;
        }
        return blocking::json(&true);
    }
    for prefix in [flags::companion(&key), key] {
        let mut after = None;
        loop {
            let found = store.list_after(&prefix, after.as_deref(), thane::kv::EDITS_PER_STEP);
            let Some(last) = found.last() else { break };
            after = Some(Arc::clone(&last.key));
            let edits = found
                .iter()
                .map(|entry| edit(&*entry.key, Action::Delete))
                .collect();
            store.write(edits).await.map_err(not_written)?;
        }
    }
    blocking::json(&true)
}
