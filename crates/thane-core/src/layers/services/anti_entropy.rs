//! Anti-entropy: pairs of replicas find the owners whose records differ, and copy the missing
//! records.
//!
//! After a change, each member sends its digest to random members. If the digests differ, the
//! receiver opens a session: it sends a hash for each group of owners, gets a summary of each owner
//! in the groups that differ, and requests the records that it is missing. Records flow only to the
//! side that opened the session. If the digests still differ afterward, the other side opens a
//! session too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;

use super::contents::Contents;
use super::limits::TURN_BYTES_MAX;
use super::messages::{Message, Part};
use super::owner::{Change, Dot, Owner, Summary};
use super::replica::{ChangeId, Replica};
use super::{CATALOG, timer};
use crate::api::output::StreamId;
use crate::layer::{LayerContext, Talk};
use crate::layers::replication::{Incoming, PeerState, respond};

/// Maximum number of concurrent sessions that fetch a single change.
const FETCHES_MAX: usize = 16;
/// Maximum number of messages that this side sends in one session. Remaining work is left for the
/// next session.
const TURNS_MAX: u32 = 4096;
/// Maximum number of dots in one request.
const WANTED_MAX: usize = 8192;
/// Delay before notifying newly joined members that records exist.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(20);
/// Delay before repeating the notification, for members that missed it.
const REANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of new members to notify in one round.
const GREETED_MAX: usize = 3;
/// Maximum number of times that a comparison is repeated because the peer had records of unknown
/// members. The member list usually follows within moments, but a member that failed before this
/// one joined may never become known.
const RETRIES_FOR_MEMBERS_MAX: u32 = 4;

/// An owner whose records are being copied.
#[derive(Debug)]
struct Copying {
    theirs: Summary,
    missing: BTreeSet<Dot>,
    arrived: BTreeMap<Dot, Change>,
}

/// A session that this member has opened.
#[derive(Debug, Default)]
pub(super) struct Session {
    with: Arc<str>,
    /// The change that the session fetches, or `None` if it compares all owners.
    about: Option<ChangeId>,
    /// The peer's digest. If the digests still differ after the session, the peer should compare
    /// again.
    theirs: Option<u64>,
    copying: BTreeMap<Arc<str>, Copying>,
    /// Owners that sort after this name have yet to be compared.
    later: Option<Arc<str>>,
    turns: u32,
    /// The state that the peer reported in its first reply.
    peer_state: Option<PeerState>,
    /// The peer has records of a member that this node does not know.
    has_unknown_owner: bool,
}

#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    /// Members that have joined, and do not know yet whether there are records.
    newcomers: BTreeSet<Arc<str>>,
    /// The number of members that have joined since this member last checked the cluster size.
    joined: usize,
    /// The remaining number of announcements of this member's own records.
    announcements: u32,
    /// See [`RETRIES_FOR_MEMBERS_MAX`].
    retries_for_members: u32,
}

impl AntiEntropy {
    /// A member has joined, or come back.
    pub(super) fn member_joined(&mut self, cx: &mut LayerContext<'_>, name: &Arc<str>) {
        self.joined += 1;
        if self.newcomers.len() < GREETED_MAX {
            self.newcomers.insert(Arc::clone(name));
        }
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::JOINED, ANNOUNCE_DELAY);
    }

    /// Peers may still have records from this member's previous run.
    pub(super) fn announce_soon(&mut self, cx: &mut LayerContext<'_>) {
        if self.announcements == 0 {
            self.announcements = 1;
            _ = cx.set_timer(timer::ANNOUNCE, ANNOUNCE_DELAY);
        }
    }
}

impl Replica {
    // ---- peers and schedule ----

    /// Encodes one step of a comparison with the member `to`.
    fn comparison(
        &self,
        cx: &LayerContext<'_>,
        contents: &Contents,
        to: &str,
        part: &Part,
    ) -> Message {
        let mut message = Message::of(cx, part);
        if let Some(owner) = contents.owner(to).filter(|owner| owner.len() > 0) {
            message.push(&Part::Known {
                seen: owner.seen(),
                digest: owner.digest(),
            });
        }
        message.push_state(&self.judge);
        message
    }

    fn send_digest(&self, cx: &mut LayerContext<'_>, contents: &Contents, to: &str) {
        self.comparison(cx, contents, to, &Part::Compare(contents.digest()))
            .send(cx, to);
    }

    /// Returns whether a session that compares all owners is open.
    fn is_comparing(&self) -> bool {
        self.comparisons
            .sessions
            .values()
            .any(|session| session.about.is_none())
    }

    /// Asks a few more peers to compare, so that the judge can decide how fresh this replica is.
    pub(super) fn freshness_round(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        for peer in self.judge.begin_round(cx, self.is_comparing()) {
            self.send_digest(cx, contents, &peer);
        }
        self.judge.review(cx, CATALOG);
    }

    /// Records that `peer` has the same digest.
    pub(super) fn digests_matched(
        &mut self,
        contents: &mut Contents,
        peer: &str,
        state: PeerState,
    ) {
        self.judge.compared(peer, state);
        self.comparisons.schedule.matched();
        contents.compared();
    }

    /// Handles newly joined members. If most members are new to this member, then this member is
    /// itself the newcomer.
    pub(super) fn meet_newcomers(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        let joined = std::mem::take(&mut self.anti_entropy.joined);
        let others = cx.live().saturating_sub(1);
        let has_records = contents.published().is_some_and(|own| own.len() > 0);
        if has_records && 3 * joined > 2 * others {
            self.anti_entropy.announcements = 2;
            _ = cx.set_timer(timer::ANNOUNCE, Duration::ZERO);
        }
        if contents.digest() == 0 {
            self.anti_entropy.newcomers.clear();
            return;
        }
        let newcomers = std::mem::take(&mut self.anti_entropy.newcomers);
        for name in &newcomers {
            self.send_digest(cx, contents, name);
        }
        if 10 * joined > others {
            // A partition has healed, or the cluster has just formed.
            self.comparisons.schedule.restart(cx);
        }
    }

    /// Announces this member's records when the timer fires, and repeats the announcement for peers
    /// that did not know this member yet.
    pub(super) fn announce_again(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        self.anti_entropy.announcements = self.anti_entropy.announcements.saturating_sub(1);
        self.announce(cx, contents);
        if self.anti_entropy.announcements > 0 {
            _ = cx.set_timer(timer::ANNOUNCE, REANNOUNCE_DELAY);
        }
    }

    /// Sends the digest of this replica to a random member, if a comparison is due.
    pub(super) fn compare(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.comparisons.schedule.is_due(cx.now()) {
            for peer in self.comparisons.schedule.choose_peers(cx) {
                self.send_digest(cx, contents, &peer);
            }
        }
        self.comparisons.schedule.schedule(cx);
    }

    pub(super) fn handle_compare(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        (by, state): (&str, PeerState),
        theirs: u64,
    ) {
        let ours = contents.digest();
        if theirs == ours {
            self.digests_matched(contents, by, state);
            self.judge.review_comparisons(cx, CATALOG);
            let mut reply = Message::of(cx, &Part::Same);
            reply.push_state(&self.judge);
            reply.send(cx, by);
        } else if state == PeerState::Behind {
            // Only the side that opens a session learns that it has caught up.
            self.comparison(cx, contents, by, &Part::Differ(ours))
                .send(cx, by);
            if theirs != 0 {
                self.begin(cx, contents, by, theirs, false);
            }
        } else {
            self.begin(cx, contents, by, theirs, true);
        }
    }

    /// This layer's part of a state exchange: a digest, and the reply to it. A member without
    /// records sends nothing once it has caught up, that is, once it has received its peers'
    /// records or learned that they have none.
    pub(super) fn exchange(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        heard: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        forget_lost(cx, contents);
        let ours = contents.digest();
        let Some(heard) = heard else {
            let is_needed = ours != 0 || !contents.is_compared();
            return is_needed.then(|| {
                self.comparison(cx, contents, "", &Part::Compare(ours))
                    .into_bytes()
            });
        };
        let (by, parts) = Message::receive(cx, heard)?;
        let state = self.judge.sender_state(by, &parts);
        let mut reply = None;
        for part in parts {
            match part {
                Part::Compare(theirs) if theirs == ours => {
                    self.digests_matched(contents, by, state);
                    reply = Some(Part::Same);
                }
                Part::Compare(_) => reply = Some(Part::Differ(ours)),
                Part::Differ(theirs) => self.begin(cx, contents, by, theirs, true),
                Part::Same => self.digests_matched(contents, by, state),
                Part::Known { seen, digest } => self.check_own(cx, contents, seen, digest),
                _ => {}
            }
        }
        self.judge.review_comparisons(cx, CATALOG);
        reply.map(|part| self.comparison(cx, contents, by, &part).into_bytes())
    }

    // ---- the side that opens a session ----

    /// Opens a session that compares all owners, unless one is open. `notifies` is whether the peer
    /// should compare afterward too.
    pub(super) fn begin(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        with: &str,
        theirs: u64,
        notifies: bool,
    ) {
        if self.is_comparing() || self.comparisons.defer(cx) || cx.is_line_occupied() {
            self.comparisons.schedule.extend(cx);
            return;
        }
        let first = Part::Groups {
            after: "".into(),
            sums: contents.sums().to_vec(),
        };
        self.open(cx, with, &first, None, notifies.then_some(theirs));
    }

    /// Fetches an announced change, along with all of its owner's earlier changes.
    pub(super) fn fetch(&mut self, cx: &mut LayerContext<'_>, from: &str, id: ChangeId) {
        let sessions = &self.comparisons.sessions;
        let is_running = sessions.values().any(|it| it.about.as_ref() == Some(&id));
        if sessions.len() < FETCHES_MAX && !is_running && !cx.is_path_occupied(from) {
            self.open(cx, from, &Part::Show(Arc::clone(&id.0)), Some(id), None);
        } else {
            self.comparisons.schedule.extend(cx);
        }
    }

    /// Fetches these members' records from a random peer.
    pub(super) fn fetch_owners(
        &mut self,
        cx: &mut LayerContext<'_>,
        owners: &[Arc<str>],
    ) -> Option<StreamId> {
        let with = cx.choose(1).pop()?;
        let mut message = Message::new(cx);
        for owner in owners {
            message.push(&Part::Show(Arc::clone(owner)));
        }
        let stream = cx.open(&with, &message.into_bytes()).ok()?;
        let session = Session {
            with,
            about: Some(ChangeId::default()),
            ..Session::default()
        };
        self.comparisons.sessions.insert(stream, session);
        Some(stream)
    }

    fn open(
        &mut self,
        cx: &mut LayerContext<'_>,
        with: &str,
        first: &Part,
        about: Option<ChangeId>,
        theirs: Option<u64>,
    ) {
        let mut message = Message::of(cx, first);
        message.push_state(&self.judge);
        let session = Session {
            with: with.into(),
            about,
            theirs,
            ..Session::default()
        };
        self.comparisons
            .open(cx, with, &message.into_bytes(), session);
    }

    /// Handles an event on a session's stream.
    pub(super) fn on_stream(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        stream: StreamId,
        what: &Talk<'_>,
    ) {
        match self.comparisons.receive(cx, stream, what) {
            Some(Incoming::Request(_)) if cx.is_serving_earlier_peer(stream) => cx.close(stream),
            Some(Incoming::Request(request)) => {
                let response = self.handle_request(cx, contents, request);
                respond(cx, stream, response);
            }
            Some(Incoming::Reply(mut session, reply)) => {
                let next = self.handle_reply(cx, contents, &mut session, reply);
                if next.is_some_and(|next| cx.answer(stream, &next).is_ok()) {
                    self.comparisons.sessions.insert(stream, session);
                } else {
                    cx.close(stream);
                    self.finish(cx, contents, &session);
                }
            }
            None => {}
        }
    }

    /// Handles a reply, and returns the next request. Returns `None` if the session is finished.
    fn handle_reply(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        session: &mut Session,
        received: &[u8],
    ) -> Option<Vec<u8>> {
        let (_, parts) = Message::receive(cx, received)?;
        if session.about.is_none() && session.peer_state.is_none() {
            session.peer_state = Some(self.judge.sender_state(&session.with, &parts));
            self.judge.copy_began();
        }
        let mut has_progress = false;
        for part in parts {
            match part {
                Part::Summary {
                    owner,
                    seen,
                    digest,
                    dots,
                } if owner == *contents.own_name() => {
                    self.check_own(cx, contents, seen, digest);
                    drop(dots);
                }
                Part::Summary {
                    owner,
                    seen,
                    digest,
                    dots,
                } if contents.is_member(&owner) && !cx.lacks_layer(&owner) => {
                    has_progress = true;
                    self.handle_summary(
                        cx,
                        contents,
                        session,
                        &owner,
                        Summary { seen, digest, dots },
                    );
                }
                Part::Summary { owner, .. } => {
                    session.has_unknown_owner |= !contents.is_member(&owner);
                }
                Part::Record { owner, change } => {
                    let Some(copying) = session.copying.get_mut(&owner) else {
                        continue;
                    };
                    if copying.missing.remove(&change.dot) {
                        has_progress = true;
                        copying.arrived.insert(change.dot, change);
                    }
                    if copying.missing.is_empty() {
                        self.merge(cx, contents, session, &owner);
                    }
                }
                Part::Later(after) => {
                    has_progress = true;
                    session.later = Some(after);
                }
                _ => {}
            }
        }
        session.turns += 1;
        if !has_progress || session.turns >= TURNS_MAX {
            return None;
        }
        session.next_request(&cx.own_name(), contents)
    }

    /// Starts copying those of an owner's records that this replica is missing.
    fn handle_summary(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        session: &mut Session,
        owner: &Arc<str>,
        theirs: Summary,
    ) {
        let known = contents.owner(owner);
        let (seen, digest) = known.map_or_default(|known| (known.seen(), known.digest()));
        if digest == theirs.digest && seen >= theirs.seen {
            return;
        }
        // An owner was rolled back if this replica has later changes of its records, or the same
        // changes with different contents.
        let is_set_back = *session.with == **owner && seen >= theirs.seen && digest != 0;
        let mut missing = match known {
            Some(known) => known.lacks(&theirs),
            None => theirs.dots.iter().copied().collect_set(),
        };
        let differs = seen == theirs.seen
            && missing.is_empty()
            && known.map(|owner| owner.summary().dots) == Some(theirs.dots.clone());
        if is_set_back || differs {
            Message::of(cx, &Part::Known { seen, digest }).send(cx, owner);
        }
        // The other side may have changed since an earlier summary.
        let former = session
            .copying
            .remove(owner)
            .map_or_default(|copying| copying.arrived);
        let arrived = former
            .into_iter()
            .filter(|(dot, _)| missing.remove(dot))
            .collect_map();
        let is_complete = missing.is_empty();
        session.copying.insert(
            Arc::clone(owner),
            Copying {
                theirs,
                missing,
                arrived,
            },
        );
        if is_complete {
            self.merge(cx, contents, session, owner);
        }
    }

    /// All records of an owner have arrived.
    fn merge(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        session: &mut Session,
        owner: &Arc<str>,
    ) {
        let Some(Copying {
            theirs, arrived, ..
        }) = session.copying.remove(owner)
        else {
            return;
        };
        if !contents.is_member(owner) || !arrived.is_empty() && !self.has_room(cx, contents) {
            return;
        }
        let before = contents.owner(owner).map(Owner::digest);
        cx.counters().services_changes_caught_up += arrived.len() as u64;
        contents.merge(owner, &theirs, arrived.into_values().collect());
        if contents.owner(owner).map(Owner::digest) != before {
            self.comparisons.schedule.restart(cx);
        }
        if let Some((_, dot)) = session.about.take_if(|(about, _)| about == owner) {
            let id = (Arc::clone(owner), dot);
            if let Some(hops) = self.rumors.arrived(&id) {
                self.spread_notice(cx, owner, dot, None, hops);
            }
            // The session remains limited to one owner.
            session.about = Some(id);
        }
    }

    fn finish(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents, session: &Session) {
        let state = session.peer_state.unwrap_or(PeerState::Behind);
        if !session.copying.is_empty() || session.later.is_some() {
            self.comparisons.schedule.extend(cx);
        } else if session.about.is_none() {
            contents.compared();
            let retries = &mut self.anti_entropy.retries_for_members;
            if session.has_unknown_owner && *retries < RETRIES_FOR_MEMBERS_MAX {
                *retries += 1;
            } else {
                self.judge.compared(&session.with, state);
            }
        }
        match session.theirs {
            Some(theirs) if theirs == contents.digest() => {
                self.digests_matched(contents, &session.with, state);
            }
            Some(_) => {
                self.judge.review_comparisons(cx, CATALOG);
                self.comparison(
                    cx,
                    contents,
                    &session.with,
                    &Part::Differ(contents.digest()),
                )
                .send(cx, &session.with);
            }
            None => {}
        }
    }

    // ---- the side that responds ----

    /// Returns the reply to a request, or `None` to close the session.
    fn handle_request(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        received: &[u8],
    ) -> Option<Vec<u8>> {
        let (by, parts) = Message::receive(cx, received)?;
        let state = self.judge.sender_state(by, &parts);
        let mut reply = Message::new(cx);
        for part in parts {
            answer_part(contents, part, &mut reply);
        }
        // A peer that is behind needs even an empty reply: it cannot tell a closed stream from a
        // failure.
        if reply.is_empty() && state == PeerState::Current {
            return None;
        }
        reply.push_state(&self.judge);
        Some(reply.into_bytes())
    }
}

impl Session {
    fn next_request(&mut self, own_name: &str, contents: &Contents) -> Option<Vec<u8>> {
        let mut message = Message::by(own_name);
        let mut room = WANTED_MAX;
        for (owner, copying) in &self.copying {
            if room == 0 {
                break;
            }
            let dots: Vec<_> = copying.missing.iter().take(room).copied().collect();
            room -= dots.len();
            message.push(&Part::Want {
                owner: Arc::clone(owner),
                dots,
            });
        }
        if let Some(after) = self.later.take_if(|_| message.is_empty()) {
            message.push(&Part::Groups {
                after,
                sums: contents.sums().to_vec(),
            });
        }
        (!message.is_empty()).then(|| message.into_bytes())
    }
}

/// Forgets the records of members that have restarted with services disabled, because nothing
/// checks those services any more.
fn forget_lost(cx: &LayerContext<'_>, contents: &mut Contents) {
    let lost: Vec<_> = contents
        .owners()
        .filter(|name| cx.lacks_layer(name))
        .cloned()
        .collect();
    for name in &lost {
        contents.forget_records(name);
    }
}

fn summary(owner: &Arc<str>, Summary { seen, digest, dots }: Summary) -> Part {
    Part::Summary {
        owner: Arc::clone(owner),
        seen,
        digest,
        dots,
    }
}

/// Adds the response to one part of a request to `reply`.
fn answer_part(contents: &Contents, part: Part, reply: &mut Message) {
    match part {
        Part::Groups { after, sums } => {
            let mut last = after;
            for (owner, known) in contents.differing(&sums, &last.clone()) {
                if reply.len() > TURN_BYTES_MAX {
                    reply.push(&Part::Later(last));
                    break;
                }
                reply.push(&summary(owner, known));
                last = Arc::clone(owner);
            }
        }
        Part::Show(owner) => {
            if let Some(known) = contents.owner(&owner) {
                reply.push(&summary(&owner, known.summary()));
            }
        }
        Part::Want { owner, dots } => {
            let Some(known) = contents.owner(&owner) else {
                return;
            };
            let changes = known.changes(&dots);
            if changes.len() < dots.len() {
                // Some of the requested records may have been replaced in the meantime.
                reply.push(&summary(&owner, known.summary()));
            }
            for change in changes {
                if reply.len() > TURN_BYTES_MAX {
                    break;
                }
                reply.push(&Part::Record {
                    owner: Arc::clone(&owner),
                    change,
                });
            }
        }
        _ => {}
    }
}
