//! Watches on consistent keys. Unless a watch accepts stale data, its first listing is
//! linearizable.

use thane::Error;
use thane::access::{Kind, Need};
use thane::consistent::{Part, Scope, Usage};
use thane_wire::rpc::{KeyUpdates, WatchConsistentKeys, WatchKeys};

use crate::events::kv::PairWatch;
use crate::operations::store::need_to_read;
use crate::operations::watches::Updates;
use crate::operations::{Agent, Consistency, Context, Operation, View};

/// Starts a watch that the caller keeps. The caller must drop it when its principal changes.
#[derive(Debug)]
pub(crate) struct OpenWatch {
    pub(crate) prefix: String,
    /// Whether to watch only this exact key.
    pub(crate) is_whole: bool,
    pub(crate) is_stale: bool,
}

impl Operation for OpenWatch {
    type Output = PairWatch;
    const VIEW: View = View::ConsistentKeys;

    fn consistency(&self) -> Consistency {
        Consistency::unless_stale(self.is_stale)
    }

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![need_to_read(&self.prefix, self.is_whole)]
    }

    async fn run(self, cx: Context<'_>) -> Result<PairWatch, Error> {
        let scope = if self.is_whole {
            Scope::Key(self.prefix)
        } else {
            Scope::Prefix(self.prefix)
        };
        let consistency = Consistency::unless_stale(self.is_stale);
        let kv = cx.read_keys(&[Part::from(&scope)], consistency).await?;
        Ok(PairWatch::new(kv, scope, cx.principal.clone()).accepting_stale(self.is_stale))
    }
}

/// Polls a watch that the connection keeps.
impl Operation for WatchConsistentKeys {
    type Output = KeyUpdates;
    const VIEW: View = View::ConsistentKeys;
    const WAITS: bool = true;

    fn consistency(&self) -> Consistency {
        Consistency::unless_stale(self.is_stale || self.watch > 0)
    }

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Key, &self.prefix)]
    }

    async fn run(self, cx: Context<'_>) -> Result<KeyUpdates, Error> {
        let Self {
            prefix,
            watch,
            wait_ns,
            is_stale,
        } = self;
        let usage = Usage::read(is_stale);
        let (node, principal) = (cx.node().clone(), cx.principal);
        // A running watch holds its own keys. If it has selected several, the prefix in its requests
        // may cover many more.
        let open = |prefix| {
            let node = &node;
            async move {
                let scope = Scope::Prefix(prefix);
                let parts = [Part::from(&scope)];
                let kv = node.readable_keys(&parts, principal, usage).await?;
                let watch = PairWatch::new(kv, scope, principal.clone()).accepting_stale(is_stale);
                Ok(Updates::Consistent(Box::new(watch)))
            }
        };
        let request = WatchKeys {
            prefix,
            watch,
            wait_ns,
        };
        cx.watches.next(principal, request, open).await
    }
}
