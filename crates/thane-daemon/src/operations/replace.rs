//! Compare-and-set on keys together with their Consul flags, in either key space.

use thane::Error;
use thane::access::{Kind, Need};
use thane::consistent::Step;
use thane::consistent::limits::STEPS_MAX;
use thane::kv::{Action, Edit, Kv};
use thane_api::key_space::KeySpace;
use thane_http::admission::Class;
use thane_http::flags_entry;
use thane_wire::rpc::{ReplaceKeys, ReplacedKey};

use super::{Agent, Consistency, Context, Operation, View, consistent, doubtful_if_stopped};
use crate::events::kv::Store;

impl Operation for ReplaceKeys {
    type Output = ();
    /// The view depends on the request, so `run` asks the gate for it.
    const VIEW: View = View::Cluster;
    const CLASS: Class = Class::Voters;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        self.keys
            .iter()
            .map(|replaced| Need::write(Kind::Key, &replaced.key))
            .collect()
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let space = KeySpace::parse(&self.space)?;
        for ReplacedKey {
            key, value, flags, ..
        } in &self.keys
        {
            value
                .as_ref()
                .map_or(Ok(()), |value| space.admit(key, value, *flags))?;
        }
        match space {
            KeySpace::Store if !self.is_local => Err(Error::invalid(
                "the store cannot compare and set across members, so two of them could both \
                 succeed; use the consistent keys, or compare only with this agent's copy by adding \
                 \"local\": true (Local in the RPC)",
            )),
            KeySpace::Store => {
                cx.give_up_place();
                cx.backend
                    .require(View::Store(Store::Own), Consistency::Local)
                    .await?;
                replace_in_store(&cx.node().kv(), self.keys).await
            }
            KeySpace::Consistent => {
                cx.backend
                    .require(View::ConsistentKeys, Consistency::Local)
                    .await?;
                replace_consistent(&cx, self.keys).await
            }
        }
    }
}

async fn replace_in_store(kv: &Kv, keys: Vec<ReplacedKey>) -> Result<(), Error> {
    let mut edits = Vec::new();
    for ReplacedKey {
        key,
        value,
        flags,
        expects,
    } in keys
    {
        let (companion, entry) = flags_entry(&key, value.as_deref().unwrap_or_default(), flags);
        let for_flags = if value.is_some() && flags > 0 {
            Some(Action::Put(entry.into()))
        } else {
            kv.get(&companion).map(|_| Action::Delete)
        };
        let action = value.map_or(Action::Delete, |value| Action::Put(value.into()));
        edits.push(Edit {
            key,
            action,
            expects: Some(expects),
            lasts: None,
        });
        edits.extend(for_flags.map(|action| Edit {
            key: companion,
            action,
            expects: None,
            lasts: None,
        }));
    }
    kv.write(edits).await.map(drop).map_err(doubtful_if_stopped)
}

async fn replace_consistent(cx: &Context<'_>, keys: Vec<ReplacedKey>) -> Result<(), Error> {
    if keys.len() > STEPS_MAX {
        let count = keys.len();
        return Err(Error::invalid(format!(
            "the request has {count} keys, and the maximum is {STEPS_MAX}"
        )));
    }
    let step = |ReplacedKey {
                    key,
                    value,
                    flags,
                    expects,
                }| match value {
        Some(value) => Step::Put {
            key: key.into(),
            value: value.into(),
            flags,
            expects: Some(expects),
        },
        None => Step::Delete {
            key: key.into(),
            expects: Some(expects),
        },
    };
    consistent::transact(cx, keys.into_iter().map(step).collect())
        .await
        .map(drop)
}
