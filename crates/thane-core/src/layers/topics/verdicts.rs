//! Feedback for publishers whose key other members do not trust. Without it, an application would
//! not notice that its messages are being dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;

use super::command::TopicAnswer;
use super::keys::{PublicKey, Trust};
use super::messages::{KeyVerdict, Part};
use super::settings::Token;
use super::{Topics, send_parts};
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Minimum time between two verdicts that are sent to the same member.
const VERDICT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum number of members remembered. An evicted member is notified again with its next message.
const MEMBERS_MAX: usize = 256;
/// Number of members queried for their initial verdict on a key.
const INITIAL_VERDICTS: usize = 8;
/// How long a publisher waits for the initial verdicts. A member may have failed unnoticed.
const INITIAL_VERDICTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a member is queried again, in case a packet was lost.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct Verdicts {
    /// Members that do not trust this member's key.
    by: BTreeMap<Arc<str>, Time>,
    /// Members that have been notified that their key is not trusted here.
    notified: BTreeMap<Arc<str>, Time>,
    /// When the members in `by` were last queried for an updated verdict.
    queried: Option<Time>,
    /// `None` until the application first lists the members that distrust this key.
    initial: Option<InitialVerdicts>,
}

/// Other members' verdicts on a key that this member has just started to use. Without them, the
/// first message after a restart with a new key would appear to reach every member.
#[derive(Debug)]
struct InitialVerdicts {
    since: Time,
    queried: Time,
    /// Members that have not responded yet.
    awaited: BTreeSet<Arc<str>>,
}

/// Remembers a member, evicting the oldest if there are too many.
fn remember(members: &mut BTreeMap<Arc<str>, Time>, member: &Arc<str>, now: Time) {
    if members.len() >= MEMBERS_MAX && !members.contains_key(member) {
        let oldest = members
            .iter()
            .min_by_key(|(_, since)| **since)
            .map(|(member, _)| Arc::clone(member));
        oldest.and_then(|oldest| members.remove(&oldest));
    }
    members.insert(Arc::clone(member), now);
}

impl Topics {
    /// Notifies a member whether its latest key is trusted here, if that has changed.
    pub(super) fn send_key_verdict(&mut self, cx: &mut LayerContext<'_>, member: &Arc<str>) {
        if let Some(key) = self.members.latest(member) {
            self.send_verdict(cx, member, &key);
        }
    }

    fn send_verdict(&mut self, cx: &mut LayerContext<'_>, member: &Arc<str>, key: &PublicKey) {
        let now = cx.now();
        let notified = self.verdicts.notified.get(member).copied();
        let is_trusted = self.members.trust_in(member, key) == Some(Trust::Trusted);
        if if is_trusted {
            notified.is_none()
        } else {
            notified.is_some_and(|last| now.since(last) < VERDICT_INTERVAL_MIN)
        } {
            return;
        }
        let verdict = if is_trusted {
            self.verdicts.notified.remove(member);
            KeyVerdict::Trusted
        } else {
            remember(&mut self.verdicts.notified, member, now);
            KeyVerdict::Doubted
        };
        send_parts(cx, member, &[Part::Key { verdict, key: *key }]);
    }

    /// Handles a peer's verdict on this member's key, or its request for a verdict on its own key.
    pub(super) fn receive_key_verdict(
        &mut self,
        cx: &mut LayerContext<'_>,
        by: &str,
        verdict: KeyVerdict,
        key: &PublicKey,
    ) {
        let by: Arc<str> = by.into();
        if verdict == KeyVerdict::Requested {
            if self.members.knows(&by) {
                remember(&mut self.verdicts.notified, &by, Time::ZERO);
                self.send_verdict(cx, &by, key);
            }
            return;
        }
        if self
            .own_key
            .as_ref()
            .is_none_or(|own| own.claim.key != *key)
        {
            // The verdict is about a key that this member no longer uses.
            return;
        }
        if let Some(first) = &mut self.verdicts.initial {
            first.awaited.remove(&by);
        }
        if verdict == KeyVerdict::Trusted {
            self.verdicts.by.remove(&by);
            return;
        }
        if !self.verdicts.by.contains_key(&by) {
            cx.notice(Level::Warn, "topic_key_doubted_by", || {
                format!(
                    "{by} does not trust this member's key, and drops its messages to topics \
                         with token=ed25519; if this member was reinstalled, run 'thane topics \
                         trust' with this member's name on {by}"
                )
            });
        }
        remember(&mut self.verdicts.by, &by, cx.now());
    }

    /// Queries a few members for their verdict on this member's key. Returns whether responses are
    /// still outstanding.
    fn awaits_verdicts(&mut self, cx: &mut LayerContext<'_>) -> bool {
        let Some(own) = self.own_key.as_ref().map(|own_key| own_key.claim.clone()) else {
            return false;
        };
        let now = cx.now();
        let claim = self.claim_packet(cx, &own);
        let request = Part::Key {
            verdict: KeyVerdict::Requested,
            key: own.key,
        };
        if self.verdicts.initial.is_none() {
            let awaited = cx.choose(INITIAL_VERDICTS).into_iter().collect_set();
            if awaited.is_empty() {
                return false;
            }
            self.verdicts.initial = Some(InitialVerdicts {
                since: now,
                queried: Time::ZERO,
                awaited,
            });
        }
        let Some(first) = &mut self.verdicts.initial else {
            return false;
        };
        if now.since(first.since) >= INITIAL_VERDICTS_TIMEOUT {
            first.awaited.clear();
        }
        if now.since(first.queried) >= RETRY_INTERVAL {
            first.queried = now;
            for member in &first.awaited {
                // Send the claim first, since a member can only judge a key that it knows.
                _ = cx.send(member, &claim);
                send_parts(cx, member, std::slice::from_ref(&request));
            }
        }
        !first.awaited.is_empty()
    }

    /// Lists the members that do not trust this member's key, and queries them for an updated
    /// verdict.
    pub(super) fn doubters(
        &mut self,
        cx: &mut LayerContext<'_>,
        topic: Option<&str>,
    ) -> TopicAnswer {
        let is_signed = |name| {
            self.topic(name)
                .is_some_and(|topic| topic.settings.token == Token::Ed25519)
        };
        if topic.is_some_and(|name| !is_signed(name)) {
            return TopicAnswer::Doubters {
                members: Vec::new(),
                are_all: false,
                awaits_more: false,
            };
        }
        let awaits_more = self.awaits_verdicts(cx);
        let present = cx.members();
        let now = cx.now();
        self.verdicts
            .by
            .retain(|member, _| present.iter().any(|peer| peer.name == *member));
        let members: Vec<_> = self.verdicts.by.keys().map(ToString::to_string).collect();
        if let Some(own_key) = self.own_key.as_ref().filter(|_| !members.is_empty())
            && self
                .verdicts
                .queried
                .is_none_or(|last| now.since(last) >= VERDICT_INTERVAL_MIN)
        {
            self.verdicts.queried = Some(now);
            let request = [Part::Key {
                verdict: KeyVerdict::Requested,
                key: own_key.claim.key,
            }];
            for member in &members {
                send_parts(cx, member, &request);
            }
        }
        // `present` includes this member.
        let are_all = !members.is_empty() && members.len() + 1 >= present.len();
        TopicAnswer::Doubters {
            members,
            are_all,
            awaits_more,
        }
    }
}
