//! Lists the instances of members that [failed earlier](crate::failures). Digests cover only live
//! members, so these records are requested by name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;

use super::contents::Contents;
use super::replica::Replica;
use super::timer;
use crate::api::output::StreamId;
use crate::layer::LayerContext;

/// Maximum number of members in one request.
const BATCH_MAX: usize = 32;
/// The number of times that missing records are requested again. A peer may not have them yet.
const RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Fetching {
    queue: Vec<Arc<str>>,
    stream: Option<StreamId>,
    retries: u32,
}

impl Replica {
    /// Applies the changes of the inherited failures. Returns whether the catalog should keep loading.
    pub(super) fn follow_inherited(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
    ) -> bool {
        // A replica that has restarted in a partition must not call the other side critical.
        if !self.judge.has_ever_matched || !cx.cx.inherited.is_on {
            return false;
        }
        let changed = cx.cx.inherited.changed.replace(BTreeSet::new());
        for name in
            changed.unwrap_or_else(|| cx.cx.inherited.failures.keys().cloned().collect_set())
        {
            if !cx.cx.is_listed(&name) {
                self.apply_inherited(cx, contents, &name);
            }
        }

        let fetching = &mut self.fetching;
        fetching
            .stream
            .take_if(|stream| !self.comparisons.sessions.contains_key(stream));
        if fetching.stream.is_none() && !fetching.queue.is_empty() {
            let batch = fetching
                .queue
                .split_off(fetching.queue.len().saturating_sub(BATCH_MAX));
            self.fetching.stream = self.fetch_owners(cx, &batch);
            _ = cx.set_timer(timer::INHERITED, RETRY_DELAY);
        }
        cx.now() < cx.cx.inherited.awaited_until
            && (!cx.cx.inherited.has_report || self.fetching.stream.is_some())
    }

    fn apply_inherited(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        name: &Arc<str>,
    ) {
        self.outage.forget(name);
        if let Some(failure) = cx.cx.inherited.failures.get(name) {
            if contents.upsert_member(failure.member.clone()) {
                self.fetching.queue.push(Arc::clone(name));
                self.fetching.retries = RETRIES;
            }
            // For a few seconds, the peers still return these instances too.
            if failure.is_suspect() {
                self.outage.agent_crashed(cx, name, Duration::ZERO);
            } else if failure.is_crash {
                self.outage
                    .agent_crashed(cx, name, failure.failed.age(cx.now()));
            }
            _ = cx.set_timer(timer::OUTAGE, Duration::ZERO);
        } else {
            contents.member_gone(name);
        }
        contents.set_standing(
            name,
            self.outage.standing(cx, name, &contents.doubts.silent),
        );
    }

    pub(super) fn retry_inherited(&mut self, cx: &LayerContext<'_>, contents: &Contents) {
        if self.fetching.retries > 0 {
            self.fetching.retries -= 1;
            let missing = cx
                .cx
                .inherited
                .failures
                .keys()
                .filter(|name| contents.owner(name).is_none());
            self.fetching.queue = missing.cloned().collect();
        }
    }
}
