//! Slow start for a publisher's followers.
//!
//! A publisher's announcement invites its receiver to connect. With identities, a dozen handshakes at once
//! would fill a slow line for many seconds. A publisher therefore invites one member, then two, and all
//! others only if those three have connected promptly. Otherwise, the others follow a relay.

use std::sync::Arc;
use std::time::Duration;

use super::Feeds;
use super::serve::{FOLLOWERS_MAX, RELAY_SILENCE_MAX};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// This many prompt handshakes prove a line fast. A router's burst allowance can let the first one pass.
const PROMPT_MIN: usize = 3;
/// A member connects promptly if it needs at most this long, beyond its round trips. A handshake takes
/// four times as long at 64 kbit/s.
const PROMPT: Duration = Duration::from_millis(100);
/// The round trips from an invitation to the first message on its connection, with one to spare.
const ROUND_TRIPS: u32 = 5;
/// After this long beyond the round trips, an invited member is assumed to be down, or to have a source.
const LAPSE: Duration = Duration::from_millis(700);
/// How long prompt handshakes count, since a mobile line changes.
const PROVEN_FOR: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct Invitations {
    /// The members that have not connected yet, and when each was first invited.
    pending: Vec<(Arc<str>, Time)>,
    prompt: usize,
    last_prompt: Time,
}

impl Feeds {
    /// Chooses up to `count` receivers for the announcements of this member's own messages.
    pub(super) fn choose_invitees(
        &mut self,
        cx: &mut LayerContext<'_>,
        count: usize,
    ) -> Vec<Arc<str>> {
        let now = cx.now();
        let is_spared = cx.is_spared();
        if is_spared || now.since(self.invitations.last_prompt) >= PROVEN_FOR {
            self.invitations.prompt = 0;
        }
        if !is_spared && (!cx.requires_identities() || self.invitations.prompt >= PROMPT_MIN) {
            return cx.choose_reachable(count);
        }

        let is_responsive = |heard_at: Time| now.since(heard_at) < RELAY_SILENCE_MAX;
        let connected = self.accepted().filter(|it| is_responsive(it.heard_at()));
        let mut receivers: Vec<_> = connected.map(|it| Arc::clone(&it.peer)).collect();
        if is_spared && !receivers.is_empty() {
            // Each further member would only be sent away again.
            receivers.truncate(1);
            return receivers;
        }
        self.invitations.renew(cx, &receivers);
        // Ten announcements a second would take a fifth of a slow line. Its sponsor sends enough.
        receivers.retain(|name| !cx.has_slow_line(name));
        receivers.truncate(count);
        let pending = self.invitations.pending.iter();
        receivers.extend(pending.map(|(name, _)| Arc::clone(name)));
        receivers
    }

    /// Whether a member has been invited, and none has connected yet.
    pub(super) fn awaits_first_follower(&self) -> bool {
        !self.invitations.pending.is_empty() && self.accepted().next().is_none()
    }

    /// Handles a member that has connected, and invites more if it was prompt.
    pub(super) fn invitation_accepted(&mut self, cx: &LayerContext<'_>, by: &str) {
        let invitations = &mut self.invitations;
        let mut accepted = invitations
            .pending
            .extract_if(.., |(name, _)| **name == *by);
        let Some((_, invited_at)) = accepted.next() else {
            return;
        };
        drop(accepted);
        if cx.now().since(invited_at) > PROMPT + cx.round_trip_to(by) * ROUND_TRIPS
            || cx.is_own_line_limited()
        {
            return;
        }
        invitations.prompt += 1;
        invitations.last_prompt = cx.now();
        for (id, flow) in self.flows.iter_mut().filter(|(_, flow)| flow.is_own) {
            flow.announcements.restart();
            self.changed.insert(id.clone());
        }
    }
}

impl Invitations {
    /// Replaces the invitations that have lapsed, and adds those that prompt handshakes have earned.
    fn renew(&mut self, cx: &mut LayerContext<'_>, connected: &[Arc<str>]) {
        let now = cx.now();
        self.pending
            .retain(|(name, at)| now.since(*at) < LAPSE + cx.round_trip_to(name) * ROUND_TRIPS);
        let limit = 1 + self.prompt.min(1);
        if self.pending.len() >= limit {
            return;
        }
        // A voter is the least likely to have a slow line itself.
        let relay = cx.is_spared().then(|| cx.choose_relay()).flatten();
        let others = cx.choose_reachable(FOLLOWERS_MAX);
        for name in relay.into_iter().chain(others) {
            let is_invited = self.pending.iter().any(|(invited, _)| *invited == name);
            if self.pending.len() < limit && !is_invited && !connected.contains(&name) {
                self.pending.push((name, now));
            }
        }
    }
}
