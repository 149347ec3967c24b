//! Anti-entropy: pairs of replicas find the writes that only one of them has, and exchange them.
//!
//! After a change, each member sends two digests to random members: one of its contents, and one of
//! its version vector. If the digests differ, it opens a session, which finds and exchanges the
//! differences (`session`).

use std::time::Duration;

use super::contents::Contents;
use super::handover::Handover;
use super::hash_tree::HashRange;
use super::messages::{Digests, Message, Part};
use super::pace::Pace;
use super::replica::Replica;
use super::session::Purpose;
use super::shared::Scope;
use super::steps::Step;
use super::timer;
use crate::layer::LayerContext;
use crate::layers::replication::{Judged, PeerState};
use crate::migrate::v0_1_1::{Branches, reported_branches};
use crate::util::time::Time;

/// After this many sessions that found differences, the next session also merges the version
/// vector, which is slower.
const WITHOUT_VECTOR_MAX: u32 = 3;
/// Delay between a new member's join and its first comparison.
const FIRST_COMPARISON_DELAY: Duration = Duration::from_millis(20);

/// The sender of a message, and what it reports about its replica.
#[derive(Debug)]
pub(super) struct Peer<'a> {
    name: &'a str,
    state: PeerState,
    branches: Branches,
}

#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    /// The time since which other replicas have differed.
    differs: Option<Time>,
    last_change: Time,
    /// Whether a full comparison has succeeded since the start.
    pub(super) is_complete: bool,
    without_vector: u32,
    /// Whether this replica has [taken over](Replica::takes_over) a peer's session since it last
    /// completed one.
    pub(super) has_taken_over: bool,
    pub(super) handover: Handover,
    pub(super) pace: Pace,
}

impl AntiEntropy {
    pub(super) fn complete(&mut self) {
        self.is_complete = true;
    }

    /// Whether this member has not completed its first full comparison.
    pub(super) fn is_new(&self) -> bool {
        !self.is_complete
    }

    /// Whether this replica has caught up with the others, as far as it can determine.
    pub(super) fn is_complete(&self, cx: &LayerContext<'_>) -> bool {
        self.is_complete || cx.members().len() < 2
    }

    /// How long other replicas have differed although nothing was written.
    pub(super) fn differs(&self, now: Time) -> Duration {
        self.differs
            .map_or_default(|since| now.since(since.max(self.last_change)))
    }
}

impl Replica {
    pub(super) fn judged(&self) -> Judged {
        Judged {
            name: self.scope.parameters().name,
            stale_notice: "kv_stale",
            current_notice: "kv_current",
            timer: timer::FRESHNESS,
            spans_cells: matches!(self.scope, Scope::Fleet),
        }
    }

    /// Adds this replica's horizons to `message`, and its state unless the replica is current.
    pub(super) fn report_state(&self, message: &mut Message) {
        self.legacy.report(message);
        message.push_state(&self.judge);
    }

    /// Decodes a message on a stream, and checks its fingerprints and branches.
    pub(super) fn receive<'a>(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        message: &'a [u8],
    ) -> Option<(&'a str, Vec<Part>)> {
        let (by, parts) = Message::receive(cx, message)?;
        self.check_identity(cx, contents, &parts);
        self.read_branches(cx, contents, &parts);
        Some((by, parts))
    }

    /// Restarts the comparisons after this replica has changed.
    pub(crate) fn restart_comparisons(&mut self, cx: &mut LayerContext<'_>) {
        self.anti_entropy.last_change = cx.now();
        self.comparisons.schedule.restart(cx);
    }

    /// Asks a few more peers to compare, so that the judge can decide how fresh this replica is.
    pub(super) fn freshness_round(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        for peer in self.judge.begin_round(cx, self.is_comparing()) {
            self.send_digests(cx, contents, &peer);
        }
        self.judge.review(cx, self.judged());
    }

    /// Schedules an early comparison on a new member, to fetch the existing keys.
    pub(super) fn members_joined(&mut self, cx: &mut LayerContext<'_>) {
        if !self.anti_entropy.is_complete {
            _ = cx.set_timer(timer::COMPARE, FIRST_COMPARISON_DELAY);
        }
    }

    /// Schedules a comparison with a random member, even if nothing has changed.
    pub(super) fn compare_soon(&mut self, cx: &mut LayerContext<'_>) {
        self.comparisons.schedule.extend(cx);
        _ = cx.set_timer(timer::COMPARE, FIRST_COMPARISON_DELAY);
    }

    /// Sends this replica's digests to a random member, if a comparison is due.
    pub(super) fn compare(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        // A peer would copy the part that has arrived so far, and then need a slow comparison for
        // the rest.
        if self.keys_to_copy() > 0 || self.comparisons.defer(cx) || cx.is_line_occupied() {
            self.comparisons.schedule.skip();
        } else if self.comparisons.schedule.is_due(cx.now()) {
            let peers = if self.anti_entropy.is_complete {
                self.comparisons.schedule.choose_peers(cx)
            } else {
                cx.choose_near(1)
            };
            if peers.is_empty() {
                self.comparisons.schedule.stop();
            }
            for peer in peers {
                self.send_digests(cx, contents, &peer);
            }
        }
        self.comparisons.schedule.schedule(cx);
    }

    pub(super) fn send_digests(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        to: &str,
    ) {
        self.identity.digests_sent();
        self.custody().digests_sent(cx.now());
        let mut request = Message::of(cx, &Part::Compare(self.digests(contents)));
        if let Some(sample) = self.identity.sample(cx) {
            request.push(&sample);
        }
        self.report_state(&mut request);
        request.send(cx, to);
    }

    pub(super) fn peer<'a>(&mut self, name: &'a str, parts: &[Part]) -> Peer<'a> {
        Peer {
            name,
            state: self.judge.sender_state(name, parts),
            branches: reported_branches(parts),
        }
    }

    pub(super) fn handle_compare(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        peer: &Peer<'_>,
        theirs: Digests,
    ) {
        let by = peer.name;
        let ours = self.digests(contents);
        let result = if theirs == ours {
            self.has_same_digests(cx, peer);
            Part::Same
        } else if theirs == Digests::default() {
            // The peer is empty, and copies everything at its own pace.
            self.judge.compared(by, PeerState::Behind);
            Part::Differ(ours)
        } else if peer.state == PeerState::Behind {
            // Only the side that opens a session learns that it has caught up.
            Part::Differ(ours)
        } else if theirs.contents == ours.contents
            && cx.has_slow_line(by)
            && cx.random().is_multiple_of(2)
        {
            // Only that side merges the other's version vector, too. Either may lack some of it, and no
            // member asks a slow one to compare, so the two take turns at random.
            Part::Differ(ours)
        } else {
            return self.begin_comparison(cx, contents, by, theirs);
        };
        let mut reply = Message::of(cx, &result);
        self.report_state(&mut reply);
        reply.send(cx, by);
    }

    /// Handles a request for a comparison that has this replica's current digests.
    fn has_same_digests(&mut self, cx: &LayerContext<'_>, peer: &Peer<'_>) {
        self.identity.digests_sent();
        let mark = self.custody().mark();
        self.custody().confirm(peer.name, mark);
        self.record_match(cx, peer);
    }

    /// Handles a peer's response that it has the digests that this replica has sent.
    pub(super) fn digests_matched(&mut self, cx: &LayerContext<'_>, peer: &Peer<'_>) {
        self.custody().digests_confirmed(peer.name);
        self.record_match(cx, peer);
    }

    fn record_match(&mut self, cx: &LayerContext<'_>, peer: &Peer<'_>) {
        self.anti_entropy.handover.matched(peer.name);
        self.judge.compared(peer.name, peer.state);
        self.comparisons.schedule.matched();
        self.anti_entropy.differs = None;
        self.anti_entropy.without_vector = 0;
        self.anti_entropy.is_complete = true;
        self.identity.digests_matched(cx.now());
        self.adopt_horizons(&peer.branches);
        self.confirm_bases();
    }

    /// This layer's part of a state exchange: digests, and the reply to them.
    pub(super) fn exchange(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        received: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let mut extra = None;
        let answer = if let Some(received) = received {
            let (by, parts) = self.receive(cx, contents, received)?;
            let peer = self.peer(by, &parts);
            let ours = self.digests(contents);
            match parts.first()? {
                Part::Compare(_) if self.has_mismatches(&parts, &mut extra) => Part::Differ(ours),
                Part::Compare(theirs) if *theirs == ours => {
                    self.has_same_digests(cx, &peer);
                    Part::Same
                }
                Part::Compare(_) => Part::Differ(ours),
                Part::Differ(theirs) => {
                    self.begin_comparison(cx, contents, peer.name, *theirs);
                    return None;
                }
                Part::Same => {
                    self.digests_matched(cx, &peer);
                    return None;
                }
                _ => return None,
            }
        } else {
            self.identity.digests_sent();
            self.custody().digests_sent(cx.now());
            extra = self.identity.sample(cx);
            Part::Compare(self.digests(contents))
        };
        let mut message = Message::of(cx, &answer);
        if let Some(extra) = &extra {
            message.push(extra);
        }
        self.judge.review_comparisons(cx, self.judged());
        self.report_state(&mut message);
        Some(message.into_bytes())
    }

    /// Whether this replica has different contents for any of the sender's own writes. If so,
    /// `mismatches` lists those writes.
    fn has_mismatches(&self, parts: &[Part], mismatches: &mut Option<Part>) -> bool {
        *mismatches = parts.iter().find_map(|part| match part {
            Part::Fingerprints {
                writer,
                fingerprints,
            } => self.identity.mismatches(*writer, fingerprints),
            _ => None,
        });
        mismatches.is_some()
    }

    /// Replaces the session of a peer that is far ahead with this replica's own session, because
    /// only the side that opens a session can copy in bulk. Returns false if that was tried before,
    /// since this member may be unable to connect.
    pub(super) fn takes_over(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        peer: &str,
    ) -> bool {
        let has_tried = std::mem::replace(&mut self.anti_entropy.has_taken_over, true);
        if has_tried && self.keys_to_copy() == 0 {
            return false;
        }
        self.begin_comparison(cx, contents, peer, self.digests(contents));
        true
    }

    /// Opens a session for a full comparison, unless such a session is already open.
    pub(super) fn begin_comparison(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        with: &str,
        theirs: Digests,
    ) {
        self.anti_entropy.differs.get_or_insert(cx.now());
        if self.is_comparing() || self.comparisons.defer(cx) {
            return;
        }
        if cx.is_line_occupied() {
            return self.comparisons.schedule.extend(cx);
        }
        let wants_vector = theirs.contents == contents.digest()
            || contents.len() == 0
            || self.anti_entropy.is_new()
            || self.anti_entropy.without_vector >= WITHOUT_VECTOR_MAX;
        self.anti_entropy.without_vector = if wants_vector {
            0
        } else {
            self.anti_entropy.without_vector + 1
        };
        let mut first = Message::new(cx);
        if wants_vector {
            first.push(&Part::VersionVectorHashes(self.seen.short_sums()));
        }
        first.push(&Part::KeyCount(contents.len() as u64));
        self.open(
            cx,
            contents,
            with,
            first,
            [Step::Descend(HashRange::ALL)].into(),
            Purpose::All,
        );
    }
}
