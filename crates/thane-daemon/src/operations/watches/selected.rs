//! Watches on several keys and prefixes, for clients that read the keys again after any change.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::task::Poll;

use futures_util::FutureExt as _;
use thane::access::{Kind, Need, Principal};
use thane::consistent::{Part, Scope};
use thane::kv::{Entry, KvEvent, Watch};
use thane::{CollectExt as _, CommandError, Error};
use thane_wire::rpc::{KeyUpdate, KeyUpdates, SelectKeys};
use tokio::task::coop::consume_budget;

use super::Updates;
use crate::events::kv::{PairWatch, Store};
use crate::operations::{Agent, Consistency, Context, Operation, View};

#[derive(Debug)]
pub(in crate::operations) enum Selected {
    /// The number of watches on a store is limited, so one watch covers the common prefix.
    Store {
        watch: Watch,
        keys: BTreeSet<String>,
        prefixes: Vec<String>,
        principal: Principal,
    },
    Consistent(Vec<PairWatch>),
}

impl Selected {
    /// Waits for a change. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<KeyUpdate, Error> {
        match self {
            Self::Store {
                watch,
                keys,
                prefixes,
                principal,
            } => {
                let is_selected = |key: &str| {
                    let has_prefix = prefixes.iter().any(|prefix| key.starts_with(prefix));
                    keys.contains(key) || (has_prefix && principal.sees(Kind::Key, key))
                };
                while let KvEvent::Put(Entry { key, .. }) | KvEvent::Deleted(key) =
                    watch.next().await.ok_or(CommandError::Stopped)?
                    && !is_selected(&key)
                {
                    consume_budget().await;
                }
            }
            Self::Consistent(watches) => {
                let mut all: Vec<_> = watches.iter_mut().map(|it| Box::pin(it.next())).collect();
                poll_fn(|context| {
                    let changed = all
                        .iter_mut()
                        .map(|it| it.poll_unpin(context))
                        .filter(Poll::is_ready);
                    if changed.count() > 0 {
                        Poll::Ready(())
                    } else {
                        Poll::Pending
                    }
                })
                .await;
                drop(all);
                watches.iter_mut().for_each(PairWatch::skip_pending);
            }
        }
        Ok(KeyUpdate::Complete)
    }
}

impl Operation for SelectKeys {
    type Output = KeyUpdates;
    /// The key space is checked once it is known.
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Key, "")]
    }

    async fn run(mut self, cx: Context<'_>) -> Result<KeyUpdates, Error> {
        if self.keys.len() + self.prefixes.len() > Self::SELECTED_MAX {
            return Err(Error::invalid(format!(
                "a watch can select at most {} keys and prefixes",
                Self::SELECTED_MAX
            )));
        }
        self.keys.retain(|key| cx.principal.sees(Kind::Key, key));
        let store = Store::named(if self.space.is_empty() {
            "store"
        } else {
            &self.space
        })?;
        cx.backend
            .require(
                store.map_or(View::ConsistentKeys, View::Store),
                Consistency::Local,
            )
            .await?;
        let selected = if let Some(store) = store {
            let mut watch = store.of(cx.node()).watch(self.common_prefix())?;
            watch.skip_listing();
            Selected::Store {
                watch,
                keys: self.keys.into_iter().collect_set(),
                prefixes: self.prefixes,
                principal: cx.principal.clone(),
            }
        } else {
            cx.principal.require_locks_role()?;
            let prefixes = self.prefixes.into_iter().map(Scope::Prefix);
            let scopes: Vec<_> = self
                .keys
                .into_iter()
                .map(Scope::Key)
                .chain(prefixes)
                .collect();
            let parts: Vec<_> = scopes.iter().map(Part::from).collect();
            let kv = cx.read_keys(&parts, Consistency::Local).await?;
            let watch = |scope| {
                PairWatch::new(kv.clone(), scope, cx.principal.clone()).accepting_stale(true)
            };
            let mut watches: Vec<_> = scopes.into_iter().map(watch).collect();
            watches.iter_mut().for_each(PairWatch::skip_pending);
            Selected::Consistent(watches)
        };
        let watch = cx
            .watches
            .add(cx.principal, String::new(), Updates::Selected(selected))?;
        Ok(KeyUpdates {
            watch,
            updates: Vec::new(),
        })
    }
}
