//! Anti-entropy: pairs of replicas find the owners whose records differ, and copy the missing records.
//!
//! After a change, each member sends its digest to random members. If the digests differ, the receiver opens a session: it
//! sends a hash for each group of owners, gets a summary of each owner in the groups that differ, and requests the records
//! that it is missing. Records flow only to the side that opened the session. If the digests still differ afterward, the
//! other side opens a session too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::contents::Contents;
use super::freshness::CATALOG;
use super::limits::TURN_BYTES_MAX;
use super::messages::{self, Message, Part};
use super::owner::{Change, Dot, Summary};
use super::replica::{Replica, send_part};
use super::timer;
use crate::api::output::StreamId;
use crate::layer::{LayerContext, Talk};
use crate::layers::replication::{AntiEntropySchedule, PeerState};

/// Maximum number of concurrent sessions that fetch a single change.
const FETCHES_MAX: usize = 16;
/// Maximum number of messages that this side sends in one session. Remaining work is left for the next session.
const TURNS_MAX: u32 = 4096;
/// Maximum number of dots in one request.
const WANTED_MAX: usize = 8192;
/// Delay before notifying newly joined members that records exist.
const SOON: Duration = Duration::from_millis(20);
/// Delay before repeating the notification, for members that missed it.
const AGAIN: Duration = Duration::from_secs(1);
/// Maximum number of new members to notify in one round.
const GREETED_MAX: usize = 3;
/// Maximum number of times that a comparison is repeated because the peer had records of unknown members. The
/// member list usually follows within moments, but a member that failed before this one joined may never
/// become known.
const RETRIES_FOR_MEMBERS_MAX: u32 = 4;

/// An owner whose records are being copied.
#[derive(Debug)]
struct Copying {
    theirs: Summary,
    lacking: BTreeSet<Dot>,
    arrived: BTreeMap<Dot, Change>,
}

/// A session that this member has opened.
#[derive(Debug)]
struct Session {
    with: Arc<str>,
    /// The change that the session fetches, or `None` if it compares all owners.
    about: Option<(Arc<str>, Dot)>,
    /// The peer's digest. If the digests still differ after the session, the peer should compare again.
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
    schedule: AntiEntropySchedule,
    sessions: BTreeMap<StreamId, Session>,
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
    pub(super) fn has_news(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.restart(cx);
    }

    /// Records that a change was requested. If the request or its response is lost, no later offer may follow.
    pub(super) fn has_requested(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.extend(cx);
    }

    /// Returns whether a session that compares all owners is open.
    pub(super) fn is_comparing(&self) -> bool {
        self.sessions.values().any(|session| session.about.is_none())
    }

    pub(super) fn break_off(&mut self) {
        self.sessions.clear();
    }

    /// A member has joined, or come back.
    pub(super) fn member_joined(&mut self, cx: &mut LayerContext<'_>, name: &Arc<str>) {
        self.joined += 1;
        if self.newcomers.len() < GREETED_MAX {
            self.newcomers.insert(Arc::clone(name));
        }
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::JOINED, SOON);
    }

    /// Peers may still have records from this member's previous run.
    pub(super) fn announce_soon(&mut self, cx: &mut LayerContext<'_>) {
        if self.announcements == 0 {
            self.announcements = 1;
            _ = cx.set_timer(timer::ANNOUNCE, SOON);
        }
    }
}

impl Replica {
    // ---- peers and schedule ----

    /// Encodes one step of a comparison with the member `to`.
    fn comparison(&self, cx: &LayerContext<'_>, contents: &Contents, to: &str, part: &Part) -> Vec<u8> {
        let mut message = Message::by(&cx.own_name());
        message.push(part);
        if let Some(owner) = contents.owner(to).filter(|owner| owner.len() > 0) {
            message.push(&Part::Known { seen: owner.seen(), digest: owner.digest() });
        }
        self.report_state(&mut message);
        message.into_bytes()
    }

    pub(super) fn send_comparison(
        &self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        to: &str,
        part: &Part,
    ) {
        // If that member is gone, the next round picks a different member.
        _ = cx.send(to, &self.comparison(cx, contents, to, part));
    }

    /// Records that `peer` has the same digest.
    pub(super) fn is_same(&mut self, contents: &mut Contents, peer: &str, state: PeerState) {
        self.judge.compared(peer, state);
        self.anti_entropy.schedule.matched();
        contents.compared();
    }

    /// Handles newly joined members. If most members are new to this member, then this member is itself the newcomer.
    pub(super) fn meet_newcomers(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        let (joined, others) = (std::mem::take(&mut self.anti_entropy.joined), cx.live().saturating_sub(1));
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
            self.send_comparison(cx, contents, name, &Part::Compare(contents.digest()));
        }
        if 10 * joined > others {
            // A partition has healed, or the cluster has just formed.
            self.anti_entropy.has_news(cx);
        }
    }

    /// Announces this member's records when the timer fires, and repeats the announcement for peers that did not know
    /// this member yet.
    pub(super) fn announce_again(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        self.anti_entropy.announcements = self.anti_entropy.announcements.saturating_sub(1);
        self.announce(cx, contents);
        if self.anti_entropy.announcements > 0 {
            _ = cx.set_timer(timer::ANNOUNCE, AGAIN);
        }
    }

    /// Sends the digest of this replica to a random member, if a comparison is due.
    pub(super) fn compare(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.anti_entropy.schedule.is_due(cx.now()) {
            match cx.choose(1).first() {
                Some(to) => self.send_comparison(cx, contents, to, &Part::Compare(contents.digest())),
                None => self.anti_entropy.schedule.stop(),
            }
        }
        self.anti_entropy.schedule.schedule(cx);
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
            self.is_same(contents, by, state);
            self.judge.review_comparisons(cx, CATALOG);
            let mut reply = Message::by(&cx.own_name());
            reply.push(&Part::Same);
            self.report_state(&mut reply);
            // The peer asks again if the reply is lost.
            _ = cx.send(by, &reply.into_bytes());
        } else if state == PeerState::Behind {
            // Only the side that opens a session learns that it has caught up.
            self.send_comparison(cx, contents, by, &Part::Differ(ours));
            if theirs != 0 {
                self.begin(cx, contents, by, theirs, false);
            }
        } else {
            self.begin(cx, contents, by, theirs, true);
        }
    }

    /// This layer's part of a state exchange: a digest, and the reply to it. A member without records sends nothing
    /// once it has caught up, that is, once it has received its peers' records or learned that they have none.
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
            return is_needed.then(|| self.comparison(cx, contents, "", &Part::Compare(ours)));
        };
        let Ok((by, parts)) = cx.check_sender(messages::read(heard)) else {
            drop_malformed(cx);
            return None;
        };
        let state = self.peer_state(by, &parts);
        let mut reply = None;
        for part in parts {
            match part {
                Part::Compare(theirs) if theirs == ours => {
                    self.is_same(contents, by, state);
                    reply = Some(Part::Same);
                }
                Part::Compare(_) => reply = Some(Part::Differ(ours)),
                Part::Differ(theirs) => self.begin(cx, contents, by, theirs, true),
                Part::Same => self.is_same(contents, by, state),
                Part::Known { seen, digest } => self.check_own(cx, contents, seen, digest),
                _ => {}
            }
        }
        self.judge.review_comparisons(cx, CATALOG);
        reply.map(|part| self.comparison(cx, contents, by, &part))
    }

    // ---- the side that opens a session ----

    /// Opens a session that compares all owners, unless one is open. `tells` is whether the peer should compare afterward
    /// too.
    pub(super) fn begin(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        with: &str,
        theirs: u64,
        tells: bool,
    ) {
        if self.anti_entropy.is_comparing() {
            self.anti_entropy.schedule.extend(cx);
            return;
        }
        let first = Part::Groups { after: "".into(), sums: contents.sums().to_vec() };
        self.open(cx, with, &first, None, tells.then_some(theirs));
    }

    /// Fetches an announced change, along with all of its owner's earlier changes.
    pub(super) fn fetch(&mut self, cx: &mut LayerContext<'_>, from: &str, id: (Arc<str>, Dot)) {
        if self.anti_entropy.sessions.len() < FETCHES_MAX {
            self.open(cx, from, &Part::Show(Arc::clone(&id.0)), Some(id), None);
        } else {
            self.anti_entropy.schedule.extend(cx);
        }
    }

    fn open(
        &mut self,
        cx: &mut LayerContext<'_>,
        with: &str,
        first: &Part,
        about: Option<(Arc<str>, Dot)>,
        theirs: Option<u64>,
    ) {
        let mut message = Message::by(&cx.own_name());
        message.push(first);
        self.report_state(&mut message);
        let session = Session {
            with: with.into(),
            about,
            theirs,
            copying: BTreeMap::new(),
            later: None,
            turns: 0,
            peer_state: None,
            has_unknown_owner: false,
        };
        // If the member is gone or has too many sessions, a different member is tried later.
        if let Ok(stream) = cx.open(with, &message.into_bytes()) {
            self.anti_entropy.sessions.insert(stream, session);
        } else {
            self.anti_entropy.schedule.extend(cx);
        }
    }

    /// Handles an event on a session's stream.
    pub(super) fn talk(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        stream: StreamId,
        what: Talk<'_>,
    ) {
        match (self.anti_entropy.sessions.remove(&stream), what) {
            (None, Talk::Said(said)) => match self.answer(cx, contents, said) {
                // The other side waits for a response or for the end of the stream.
                Some(answer) if cx.answer(stream, &answer).is_ok() => {}
                _ => cx.close(stream),
            },
            (Some(mut session), Talk::Said(said)) => {
                let next = self.handle_reply(cx, contents, &mut session, said);
                match next {
                    Some(next) if cx.answer(stream, &next).is_ok() => {
                        self.anti_entropy.sessions.insert(stream, session);
                    }
                    _ => {
                        cx.close(stream);
                        self.finish(cx, contents, &session);
                    }
                }
            }
            (Some(_), _) => self.anti_entropy.schedule.extend(cx),
            (None, _) => {}
        }
    }

    /// Handles a reply, and returns the next request. Returns `None` if the session is finished.
    fn handle_reply(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        session: &mut Session,
        said: &[u8],
    ) -> Option<Vec<u8>> {
        let Ok((_, parts)) = cx.check_sender(messages::read(said)) else {
            drop_malformed(cx);
            return None;
        };
        if session.about.is_none() && session.peer_state.is_none() {
            session.peer_state = Some(self.peer_state(&session.with, &parts));
            self.judge.copy_began();
        }
        let mut has_progress = false;
        for part in parts {
            match part {
                Part::Summary { owner, seen, digest, dots } if owner == *contents.own_name() => {
                    self.check_own(cx, contents, seen, digest);
                    drop(dots);
                }
                Part::Summary { owner, seen, digest, dots }
                    if contents.is_member(&owner) && !cx.lacks_layer(&owner) =>
                {
                    has_progress = true;
                    self.handle_summary(cx, contents, session, &owner, Summary { seen, digest, dots });
                }
                Part::Summary { owner, .. } => session.has_unknown_owner |= !contents.is_member(&owner),
                Part::Record { owner, change } => {
                    let Some(copying) = session.copying.get_mut(&owner) else { continue };
                    if copying.lacking.remove(&change.dot) {
                        has_progress = true;
                        copying.arrived.insert(change.dot, change);
                    }
                    if copying.lacking.is_empty() {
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
        let (seen, digest) = known.map(|known| (known.seen(), known.digest())).unwrap_or_default();
        if digest == theirs.digest && seen >= theirs.seen {
            return;
        }
        // An owner was rolled back if this replica has later changes of its records, or the same changes with
        // different contents.
        let is_set_back = *session.with == **owner && seen >= theirs.seen && digest != 0;
        let mut lacking = match known {
            Some(known) => known.lacks(&theirs),
            None => theirs.dots.iter().copied().collect(),
        };
        let differs = seen == theirs.seen
            && lacking.is_empty()
            && known.map(|owner| owner.summary().dots) == Some(theirs.dots.clone());
        if is_set_back || differs {
            send_part(cx, owner, &Part::Known { seen, digest });
        }
        // The other side may have changed since an earlier summary.
        let former = session.copying.remove(owner).map(|copying| copying.arrived).unwrap_or_default();
        let arrived: BTreeMap<_, _> = former.into_iter().filter(|(dot, _)| lacking.remove(dot)).collect();
        let is_complete = lacking.is_empty();
        session.copying.insert(Arc::clone(owner), Copying { theirs, lacking, arrived });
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
        let Some(Copying { theirs, arrived, .. }) = session.copying.remove(owner) else { return };
        if !contents.is_member(owner) || !arrived.is_empty() && !Self::has_room(cx, contents) {
            return;
        }
        let before = contents.owner(owner).map(super::owner::Owner::digest);
        cx.counters().services_changes_caught_up += arrived.len() as u64;
        contents.merge(owner, &theirs, arrived.into_values().collect());
        if contents.owner(owner).map(super::owner::Owner::digest) != before {
            self.anti_entropy.has_news(cx);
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
            self.anti_entropy.schedule.extend(cx);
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
            Some(theirs) if theirs == contents.digest() => self.is_same(contents, &session.with, state),
            Some(_) => {
                self.judge.review_comparisons(cx, CATALOG);
                self.send_comparison(cx, contents, &session.with, &Part::Differ(contents.digest()));
            }
            None => {}
        }
    }

    // ---- the side that responds ----

    /// Returns the reply to a request, or `None` to close the session.
    fn answer(&mut self, cx: &mut LayerContext<'_>, contents: &Contents, said: &[u8]) -> Option<Vec<u8>> {
        let Ok((by, parts)) = cx.check_sender(messages::read(said)) else {
            drop_malformed(cx);
            return None;
        };
        let state = self.peer_state(by, &parts);
        let mut reply = Message::by(&cx.own_name());
        for part in parts {
            answer_part(contents, part, &mut reply);
        }
        // A peer that is behind needs even an empty reply: it cannot tell a closed stream from a failure.
        if reply.is_empty() && state == PeerState::Current {
            return None;
        }
        self.report_state(&mut reply);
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
            let dots: Vec<_> = copying.lacking.iter().take(room).copied().collect();
            room -= dots.len();
            message.push(&Part::Want { owner: Arc::clone(owner), dots });
        }
        if let Some(after) = self.later.take_if(|_| message.is_empty()) {
            message.push(&Part::Groups { after, sums: contents.sums().to_vec() });
        }
        (!message.is_empty()).then(|| message.into_bytes())
    }
}

/// Forgets the records of members that have restarted with services disabled, because nothing checks those services any
/// more.
fn forget_lost(cx: &LayerContext<'_>, contents: &mut Contents) {
    let lost: Vec<_> = contents.owners().filter(|name| cx.lacks_layer(name)).cloned().collect();
    for name in &lost {
        contents.forget_records(name);
    }
}

fn summary(owner: &Arc<str>, Summary { seen, digest, dots }: Summary) -> Part {
    Part::Summary { owner: Arc::clone(owner), seen, digest, dots }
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
            let Some(known) = contents.owner(&owner) else { return };
            let changes = known.changes(&dots);
            if changes.len() < dots.len() {
                // Some of the requested records may have been replaced in the meantime.
                reply.push(&summary(&owner, known.summary()));
            }
            for change in changes {
                if reply.len() > TURN_BYTES_MAX {
                    break;
                }
                reply.push(&Part::Record { owner: Arc::clone(&owner), change });
            }
        }
        _ => {}
    }
}

fn drop_malformed(cx: &mut LayerContext<'_>) {
    cx.drop_message("services_turn", || "dropped a malformed services message from a member".to_owned());
}
