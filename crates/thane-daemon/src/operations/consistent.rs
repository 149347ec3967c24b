//! Consistent keys: reads from the local replica, and transactions that the voters commit.

mod overview;
mod watch;

use std::sync::Arc;

use futures_util::FutureExt as _;
use thane::access::{Kind, Need};
use thane::consistent::limits::STEPS_MAX;
use thane::consistent::{
    Check, ConsistentError, Pair, Part, SessionId, Step, Usage, Why, lock_key,
};
use thane::{Error, ErrorKind, Node};
use thane_api::key_space::check_size;
use thane_http::admission::Class;
use thane_wire::rpc::{
    ConsistentEdit, ConsistentKey, DELETE_TREE, ReadConsistentKeys, WriteConsistentKeys,
};

pub(crate) use self::overview::{InspectConsistentKeys, Inspected};
pub(crate) use self::watch::OpenWatch;
use super::store::{need_to_read, need_to_write};
use super::{
    Agent, Consistency, Context, Operation, Pipelined, Started, View, doubtful_if_stopped,
};

/// Maximum number of keys in one page.
const PAGE_KEYS_MAX: usize = 1024;
/// Approximate maximum size of a page. A larger key is returned alone.
const PAGE_BYTES: usize = 1 << 20;

/// Waits until this agent's replica has every write that was acknowledged before the call.
pub(super) async fn catch_up(node: &Node) -> Result<(), Error> {
    let kv = node.consistent_parts(&[], Usage::Client).await?;
    Ok(kv.catch_up().await?)
}

/// The part for a request that names either one whole key or a prefix.
pub(super) fn part(prefix: &str, is_whole: bool) -> Part {
    if is_whole {
        Part::Key(prefix.into())
    } else {
        Part::Prefix(prefix.into())
    }
}

/// Reads one key, or one page of the keys with a prefix.
impl Operation for ReadConsistentKeys {
    type Output = Vec<ConsistentKey>;
    const VIEW: View = View::ConsistentKeys;

    fn consistency(&self) -> Consistency {
        Consistency::unless_stale(self.is_stale)
    }

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![need_to_read(&self.prefix, self.is_whole)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let parts = [part(&self.prefix, self.is_whole)];
        let kv = cx.read_keys(&parts, self.consistency()).await?;
        if self.is_whole {
            return Ok(kv.get_stale(&self.prefix).iter().map(key).collect());
        }
        let after = Some(self.after.as_str()).filter(|after| !after.is_empty());
        let mut room = PAGE_BYTES;
        Ok(kv.read(|store| {
            let visible = store
                .cached_list(&self.prefix, after)
                .filter(|pair| cx.principal.sees(Kind::Key, &pair.key));
            visible
                .take(PAGE_KEYS_MAX)
                .take_while(|pair| {
                    let has_room = room > 0;
                    room = room.saturating_sub(pair.key.len() + pair.value.len() + 1);
                    has_room
                })
                .map(key)
                .collect()
        }))
    }
}

/// Reads all keys with a prefix at a single revision. The pairs share their memory with the
/// replica.
#[derive(Debug)]
pub(crate) struct ListConsistentKeys<'a> {
    pub(crate) prefix: &'a str,
    pub(crate) consistency: Consistency,
}

impl Operation for ListConsistentKeys<'_> {
    type Output = Box<dyn Iterator<Item = Pair> + Send>;
    const VIEW: View = View::ConsistentKeys;

    fn consistency(&self) -> Consistency {
        self.consistency
    }

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Key, self.prefix)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let parts = [Part::Prefix(self.prefix.into())];
        let kv = cx.read_keys(&parts, self.consistency).await?;
        let pairs = kv.pairs(self.prefix).into_pairs();
        let principal = cx.principal.clone();
        Ok(Box::new(
            pairs.filter(move |pair| principal.sees(Kind::Key, &pair.key)),
        ))
    }
}

/// Applies the edits atomically. The output lists the keys that were written, without their values.
impl Operation for WriteConsistentKeys {
    type Output = Vec<ConsistentKey>;
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Voters;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        self.edits
            .iter()
            .map(|edit| match edit.action.as_str() {
                "check" => Need::read(Kind::Key, &edit.key),
                "check-lock" => Need::read(Kind::Key, lock_key(&edit.key).to_string()),
                action => need_to_write(Kind::Key, &edit.key, action),
            })
            .collect()
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let steps = checked_steps(self.edits, &cx).await?;
        let written = cx.consistent_kv().await?.transact_fenced(steps).await;
        Ok(written.map_err(failed_edit)?.iter().map(key).collect())
    }
}

/// Only a check fails because its key is missing, and that is a conflict like any other.
fn failed_edit(error: ConsistentError) -> Error {
    match error.refusal() {
        Some(Why::Missing) => Error::from(error).with_kind(ErrorKind::Conflict),
        _ => doubtful_if_stopped(error),
    }
}

/// Deletes a key, and returns whether it existed.
#[derive(Debug)]
pub(crate) struct DeleteConsistentKey {
    pub(crate) key: Arc<str>,
    pub(crate) expects: Option<u64>,
}

impl Operation for DeleteConsistentKey {
    type Output = bool;
    const VIEW: View = View::ConsistentKeys;
    const CLASS: Class = Class::Voters;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Key, &*self.key)]
    }

    async fn run(self, cx: Context<'_>) -> Result<bool, Error> {
        let Self { key, expects } = self;
        // With a version, a missing key is a conflict.
        let read = matches!(expects, None | Some(0)).then(|| Step::Get(Arc::clone(&key)));
        let steps = read
            .into_iter()
            .chain([Step::Delete { key, expects }])
            .collect();
        match cx.consistent_kv().await?.transact(steps).await {
            Ok(_) => Ok(true),
            Err(error) if error.refusal() == Some(Why::Missing) => Ok(false),
            Err(error) => Err(doubtful_if_stopped(error)),
        }
    }
}

impl Pipelined for WriteConsistentKeys {
    fn topic(&self) -> Option<&str> {
        None
    }

    fn bytes(&self) -> usize {
        self.edits
            .iter()
            .map(|edit| size_of::<Step>() + edit.key.len() + edit.value.len())
            .sum()
    }

    async fn start(self, cx: Context<'_>) -> Result<Started<Self::Output>, Error> {
        let steps = checked_steps(self.edits, &cx).await?;
        let kv = cx.consistent_kv().await?;
        let keys =
            |pairs: Result<Vec<Pair>, _>| Ok(pairs.map_err(failed_edit)?.iter().map(key).collect());
        Ok(match kv.enqueue(&steps) {
            Some(queued) => Started::queued(queued.map(keys)),
            None => Started::deferred(async move { keys(kv.transact(steps).await) }),
        })
    }
}

async fn checked_steps(edits: Vec<ConsistentEdit>, cx: &Context<'_>) -> Result<Vec<Step>, Error> {
    if edits.len() > STEPS_MAX {
        let count = edits.len();
        return Err(Error::invalid(format!(
            "the transaction has {count} edits, and the maximum is {STEPS_MAX}"
        )));
    }
    let mut steps = Vec::with_capacity(edits.len());
    for edit in edits {
        steps.push(step(edit)?);
    }
    let kv = cx.node().consistent_parts(&[], Usage::Write).await?;
    for step in &steps {
        if let Step::Acquire { session, .. } = step {
            cx.principal
                .require_session(&kv, *session, cx.node().name())
                .await??;
        }
    }
    Ok(steps)
}

pub(super) async fn transact(cx: &Context<'_>, steps: Vec<Step>) -> Result<Vec<Pair>, Error> {
    cx.consistent_kv()
        .await?
        .transact(steps)
        .await
        .map_err(doubtful_if_stopped)
}

fn step(
    ConsistentEdit {
        key,
        action,
        value,
        session,
        expects,
    }: ConsistentEdit,
) -> Result<Step, Error> {
    if action != "delete" && action != DELETE_TREE {
        check_size(&key, &value)?;
    }
    let key: Arc<str> = key.into();
    let value = value.into();
    match action.as_str() {
        "put" => Ok(Step::Put {
            key,
            value,
            flags: 0,
            expects,
        }),
        "delete" => Ok(Step::Delete { key, expects }),
        DELETE_TREE if expects.is_some() => Err(Error::invalid("delete-tree takes no version")),
        DELETE_TREE => Ok(Step::DeleteTree(key)),
        "check" => match expects {
            None => Err(Error::invalid(
                "check needs a version; use 0 for a key that must not exist",
            )),
            Some(0) => Ok(Step::Check {
                key,
                is: Check::Missing,
            }),
            Some(version) => Ok(Step::Check {
                key,
                is: Check::Modified(version),
            }),
        },
        "check-lock" => Ok(Step::Check {
            key: lock_key(&key),
            is: Check::HeldBy(session_id(&session)?),
        }),
        "acquire" => Ok(Step::Acquire {
            key,
            value,
            flags: 0,
            session: session_id(&session)?,
        }),
        "release" => Ok(Step::Release {
            key,
            value,
            flags: 0,
            session: session_id(&session)?,
        }),
        other => Err(Error::invalid(format!(
            "unknown action {other:?} for consistent keys: expected put, delete, delete-tree, \
             check, check-lock, acquire or release"
        ))),
    }
}

pub(crate) fn session_id(text: &str) -> Result<SessionId, Error> {
    text.parse()
        .map_err(|error| Error::invalid(format!("{text:?}: {error}")))
}

pub(crate) fn key(pair: &Pair) -> ConsistentKey {
    ConsistentKey {
        key: pair.key.to_string(),
        value: pair.value.to_vec(),
        version: pair.modified,
        session: pair
            .holder
            .map_or_default(|holder| holder.session.to_string()),
        fence: pair.holder.map_or(0, |holder| holder.fence),
    }
}
