//! Anti-entropy: pairs of replicas find the writes that only one of them has, and exchange them.
//!
//! After a change, each member sends two digests to random members: one of its contents, and one of its version vector.
//! If the digests differ, it opens a session, in which both sides descend a hash tree to the key ranges that differ.
//! One rule applies to each write that only one side has: **if the other side has seen it, it was deleted; otherwise
//! the other side receives it.**
//!
//! Only the side that opened the session keeps state. When the session ends, that side has every write that its peer
//! had at the start, so it can safely merge the peer's version vector from that time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::contents::{Contents, hash_of};
use super::hash_tree::HashRange;
use super::limits::{FETCHES_MAX, LISTED_MAX, TURN_BYTES_MAX};
use super::messages::{self, ChangeId, Digests, Message, Part, SHORT, WriteRef};
use super::replica::Replica;
use super::retention::reported_branches;
use super::timeline::{Branches, Stamp};
use super::timer;
use super::write::{Dot, Write};
use crate::api::notice::{self, Level};
use crate::api::output::StreamId;
use crate::layer::{LayerContext, Talk};
use crate::layers::replication::{AntiEntropySchedule, PeerState};
use crate::util::interval_set::IntervalSet;
use crate::util::time::Time;

/// Larger values are offered before they are sent, since the peer may already have seen them.
const OFFERED_FROM: usize = 16 << 10;
/// If a range has more keys than this and the peer has few of them, both sides descend further in the hash tree first.
const GIVEN_MAX: usize = 4 * LISTED_MAX;
/// Maximum number of writes in one list. A key may have thousands, so even a few keys can overflow a message.
const DOTS_MAX: usize = 4096;
/// Maximum size of a write in bytes, excluding its value.
const WRITE_BYTES: usize = 64;
/// Maximum number of steps that one reply may leave pending.
const STEPS_MAX: usize = 8192;
/// Maximum number of version vector entries in one reply.
const WRITERS_AT_ONCE: usize = 1 << 14;
/// After this many sessions that found differences, the next session also merges the version vector, which is slower.
const WITHOUT_VECTOR_MAX: u32 = 3;
/// Maximum number of replies without progress before the session is abandoned.
const FRUITLESS_MAX: u32 = 4;
/// Leases from another cell are gossiped up to this age.
const FRESH: Duration = Duration::from_secs(10);
/// Delay between a new member's join and its first comparison.
const SOON: Duration = Duration::from_millis(20);

/// A pending step of a session.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    /// Descend into a range that differs.
    Look(HashRange),
    /// Copy all keys between these hashes.
    Copy {
        from: u64,
        until: u64,
    },
    Want(WriteRef),
    /// Send the write, or offer it if it is large.
    Give(WriteRef),
    Send(WriteRef),
    Offer(WriteRef),
    Dead(WriteRef),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A full comparison of two replicas.
    All,
    /// Fetching one change that is too large for gossip.
    OneKey,
    /// Asking a peer which of this member's writes it has seen.
    Identity,
}

/// The sender of a message, and what it reports about its replica.
#[derive(Debug)]
pub(super) struct Peer<'a> {
    name: &'a str,
    state: PeerState,
    branches: Branches,
}

/// A session that this member has opened.
#[derive(Debug)]
struct Session {
    with: Arc<str>,
    about: Purpose,
    todo: VecDeque<Step>,
    /// Requested writes that have not arrived.
    wanted: BTreeSet<WriteRef>,
    /// The peer's version vector at the start of the session, if it was requested.
    seen: Option<BTreeMap<u64, IntervalSet>>,
    /// The stamps of the entries in `seen`.
    writer_stamps: Vec<Stamp>,
    /// The peer's branches at its first reply.
    branches: Branches,
    /// The number of keys left to copy.
    to_come: u64,
    fruitless: u32,
    /// Paused until the disk has caught up.
    rests: bool,
    /// The peer's state at its first reply.
    peer_state: Option<PeerState>,
}

#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    schedule: AntiEntropySchedule,
    sessions: BTreeMap<StreamId, Session>,
    /// The time since which other replicas have differed.
    differs: Option<Time>,
    last_news: Time,
    /// Whether a full comparison has succeeded since the start.
    is_complete: bool,
    without_vector: u32,
}

impl AntiEntropy {
    pub(super) fn has_news(&mut self, cx: &mut LayerContext<'_>) {
        self.last_news = cx.now();
        self.schedule.restart(cx);
    }

    /// Prevents running sessions from merging version vectors, after the replica was rolled back.
    pub(super) fn break_off(&mut self) {
        for session in self.sessions.values_mut() {
            (session.about, session.seen) = (Purpose::OneKey, None);
        }
    }

    /// Records that leases have expired locally. On other members, the same leases may have started later.
    pub(super) fn have_ended(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.extend(cx);
    }

    /// Records that a change was requested. If the request or its response is lost, no later offer may follow.
    pub(super) fn has_requested(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.extend(cx);
    }

    pub(super) fn compare_again(&mut self, cx: &mut LayerContext<'_>) {
        self.schedule.extend(cx);
    }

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

    /// The number of keys that the longest session has left to copy.
    pub(super) fn to_come(&self) -> u64 {
        self.sessions.values().map(|session| session.to_come).max().unwrap_or_default()
    }

    /// How long other replicas have differed although nothing was written.
    pub(super) fn differs(&self, now: Time) -> Duration {
        self.differs.map(|since| now.since(since.max(self.last_news))).unwrap_or_default()
    }
}

/// The writes that only one of two replicas has.
#[derive(Debug, Default)]
struct Difference {
    ours: Vec<WriteRef>,
    theirs: Vec<WriteRef>,
}

fn refs(contents: &Contents, span: HashRange) -> impl Iterator<Item = WriteRef> {
    let keys = contents.within(span.hashes());
    keys.flat_map(|(hash, _, writes)| writes.iter().map(move |write| WriteRef { hash, dot: write.dot }))
}

fn find(contents: &Contents, WriteRef { hash, dot }: WriteRef) -> Option<(&Arc<str>, &Write)> {
    let mut keys = contents.within(hash..=hash);
    keys.find_map(|(_, key, writes)| Some((key, writes.iter().find(|write| write.dot == dot)?)))
}

fn compare(contents: &Contents, span: HashRange, theirs: &[WriteRef]) -> Difference {
    let ours: BTreeSet<_> = refs(contents, span).collect();
    let theirs = theirs.iter().copied().collect();
    Difference {
        ours: ours.difference(&theirs).copied().collect(),
        theirs: theirs.difference(&ours).copied().collect(),
    }
}

impl Replica {
    // ---- peers and schedule ----

    /// Schedules an early comparison on a new member, to fetch the existing keys.
    pub(super) fn members_joined(&mut self, cx: &mut LayerContext<'_>) {
        if !self.anti_entropy.is_complete {
            _ = cx.set_timer(timer::COMPARE, SOON);
        }
    }

    /// Schedules a comparison with a random member, even if nothing has changed.
    pub(super) fn compare_soon(&mut self, cx: &mut LayerContext<'_>) {
        self.anti_entropy.schedule.extend(cx);
        _ = cx.set_timer(timer::COMPARE, SOON);
    }

    /// Sends this replica's digests to a random member, if a comparison is due.
    pub(super) fn compare(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.anti_entropy.schedule.is_due(cx.now()) {
            let asked = if self.anti_entropy.is_complete { cx.choose(1) } else { cx.choose_near(1) };
            match asked.first() {
                Some(other) => self.send_digests(cx, contents, other),
                None => self.anti_entropy.schedule.stop(),
            }
        }
        self.anti_entropy.schedule.schedule(cx);
    }

    pub(super) fn send_digests(&mut self, cx: &mut LayerContext<'_>, contents: &Contents, to: &str) {
        let mut question = Message::by(&cx.own_name());
        self.identity.compares();
        question.push(&Part::Compare(self.digests(contents)));
        if let Some(sample) = self.identity.sample(cx) {
            question.push(&sample);
        }
        self.report_state(&mut question);
        // If that member is gone, the next round picks a different member.
        _ = cx.send(to, &question.into_bytes());
    }

    pub(super) fn peer<'a>(&mut self, name: &'a str, parts: &[Part]) -> Peer<'a> {
        Peer { name, state: self.peer_state(name, parts), branches: reported_branches(parts) }
    }

    pub(super) fn handle_compare(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        peer: &Peer<'_>,
        theirs: Digests,
    ) {
        let (by, ours) = (peer.name, self.digests(contents));
        let result = if theirs == ours {
            self.identity.compares();
            self.is_same(cx, contents, peer);
            Part::Same
        } else if theirs == Digests::default() {
            // The peer is empty, and copies everything at its own pace.
            self.judge.compared(by, PeerState::Behind);
            Part::Differ(ours)
        } else if peer.state == PeerState::Behind {
            // Only the side that opens a session learns that it has caught up.
            Part::Differ(ours)
        } else {
            return self.begin(cx, contents, by, theirs);
        };
        let mut reply = Message::by(&cx.own_name());
        reply.push(&result);
        self.report_state(&mut reply);
        // The peer repeats its request if the reply is lost.
        _ = cx.send(by, &reply.into_bytes());
    }

    /// Whether a full comparison with a member of this cluster is in progress.
    pub(super) fn is_comparing(&self) -> bool {
        let mut sessions = self.anti_entropy.sessions.iter();
        sessions.any(|(stream, session)| {
            session.about == Purpose::All && !self.imports.is_from_other_cell(*stream)
        })
    }

    /// Records that another replica has the same digests.
    pub(super) fn is_same(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents, peer: &Peer<'_>) {
        self.judge.compared(peer.name, peer.state);
        self.anti_entropy.schedule.matched();
        (self.anti_entropy.differs, self.anti_entropy.without_vector) = (None, 0);
        self.anti_entropy.is_complete = true;
        self.identity.is_same();
        self.advance(cx, contents, &peer.branches);
        self.confirm_shared(cx, contents);
    }

    /// This layer's part of a state exchange: digests, and the reply to them.
    pub(super) fn exchange(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        heard: Option<&[u8]>,
    ) -> Option<Vec<u8>> {
        let heard = heard.map(|heard| {
            cx.check_sender(messages::read(heard)).map(|(by, mut parts)| {
                self.check_identity(cx, contents, &parts);
                self.read_stamps(cx, contents, by, &mut parts);
                (self.peer(by, &parts), parts)
            })
        });
        let ours = self.digests(contents);
        let mut aside = None;
        let answer = match heard {
            None => {
                self.identity.compares();
                aside = self.identity.sample(cx);
                Part::Compare(ours)
            }
            Some(Ok((peer, parts))) => match parts.first()? {
                Part::Compare(_) if self.objects(&parts, &mut aside) => Part::Differ(ours),
                Part::Compare(theirs) if *theirs == ours => {
                    self.identity.compares();
                    self.is_same(cx, contents, &peer);
                    Part::Same
                }
                Part::Compare(_) => Part::Differ(ours),
                Part::Differ(theirs) => {
                    self.begin(cx, contents, peer.name, *theirs);
                    return None;
                }
                Part::Same => {
                    self.is_same(cx, contents, &peer);
                    return None;
                }
                _ => return None,
            },
            Some(Err(_malformed)) => {
                drop_malformed(cx);
                return None;
            }
        };
        let mut message = Message::by(&cx.own_name());
        message.push(&answer);
        if let Some(aside) = &aside {
            message.push(aside);
        }
        self.review_comparisons(cx);
        self.report_state(&mut message);
        Some(message.into_bytes())
    }

    /// Whether this replica has different contents for any of the sender's own writes. If so, `objection` lists those
    /// writes.
    fn objects(&self, parts: &[Part], objection: &mut Option<Part>) -> bool {
        *objection = parts.iter().find_map(|part| match part {
            Part::Fingerprints { writer, prints } => self.identity.objection(*writer, prints),
            _ => None,
        });
        objection.is_some()
    }

    // ---- the side that opens a session ----

    /// Opens a session for a full comparison, unless such a session is already open.
    pub(super) fn begin(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        with: &str,
        theirs: Digests,
    ) {
        self.anti_entropy.differs.get_or_insert(cx.now());
        if self.is_comparing() {
            return;
        }
        let wants_vector = theirs.contents == contents.digest()
            || contents.len() == 0
            || self.anti_entropy.without_vector >= WITHOUT_VECTOR_MAX;
        self.anti_entropy.without_vector =
            if wants_vector { 0 } else { self.anti_entropy.without_vector + 1 };
        let mut first = Message::by(&cx.own_name());
        if wants_vector {
            first.push(&Part::VersionVectorHashes(self.seen.short_sums()));
        }
        self.open(cx, contents, with, first, [Step::Look(HashRange::ALL)].into(), Purpose::All);
    }

    /// Opens a session for a full comparison on a stream to another cell.
    pub(super) fn begin_on(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        stream: StreamId,
        cell: &str,
    ) {
        let mut session =
            Session::new(&format!("cell {cell:.64}"), Purpose::All, [Step::Look(HashRange::ALL)].into());
        let mut first = Message::by(&cx.own_name());
        first.push(&Part::VersionVectorHashes(self.seen.short_sums()));
        session.write_next(contents, &mut first);
        if self.anti_entropy.sessions.len() < FETCHES_MAX && cx.answer(stream, &first.into_bytes()).is_ok() {
            self.anti_entropy.sessions.insert(stream, session);
        } else {
            cx.close(stream);
        }
    }

    /// Fetches a change that is too large for gossip.
    pub(super) fn fetch(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        from: &str,
        hash: u64,
        id: ChangeId,
    ) {
        // Descending to the key finds the writes that this write replaces.
        let mut todo: VecDeque<Step> = [Step::Look(HashRange::around(hash))].into();
        if !id.deletes {
            todo.push_back(Step::Want(WriteRef { hash, dot: id.dot }));
        }
        let first = Message::by(&cx.own_name());
        if self.anti_entropy.sessions.len() < FETCHES_MAX {
            self.open(cx, contents, from, first, todo, Purpose::OneKey);
        }
    }

    pub(super) fn open(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        with: &str,
        mut first: Message,
        todo: VecDeque<Step>,
        about: Purpose,
    ) {
        let mut session = Session::new(with, about, todo);
        session.write_next(contents, &mut first);
        self.report_state(&mut first);
        // If the member is gone or has too many sessions, a different member is tried later.
        if let Ok(stream) = cx.open(with, &first.into_bytes()) {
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
        let session = self.anti_entropy.sessions.remove(&stream);
        match (session, what) {
            (None, Talk::Said(said)) => match self.handle_request(cx, contents, said) {
                // The peer waits for a response, or for the stream to close.
                Some(answer) if cx.answer(stream, &answer).is_ok() => {}
                _ => cx.close(stream),
            },
            (Some(session), Talk::Said(said)) => {
                if self.handle_reply(cx, contents, stream, session, said).is_none() {
                    cx.close(stream);
                }
            }
            (Some(_), _) => self.anti_entropy.schedule.extend(cx),
            (None, _) => {}
        }
    }

    /// Handles a reply. Returns `None` if the session is finished.
    fn handle_reply(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        stream: StreamId,
        mut session: Session,
        said: &[u8],
    ) -> Option<()> {
        let Ok((by, mut parts)) = cx.check_sender(messages::read(said)) else {
            drop_malformed(cx);
            return None;
        };
        self.check_identity(cx, contents, &parts);
        self.read_stamps(cx, contents, by, &mut parts);
        if session.about == Purpose::Identity {
            self.handle_fingerprints(cx, contents, &session.with, &parts);
            return None;
        }
        if session.about == Purpose::All && session.peer_state.is_none() {
            session.peer_state = Some(self.peer_state(&session.with, &parts));
            session.branches = reported_branches(&parts);
            self.judge.copy_began();
        }
        let (before, left) = (contents.digest(), session.wanted.len() + session.todo.len());
        for part in parts {
            match part {
                Part::VersionVector(seen) => session.seen = Some(seen.into_iter().collect()),
                Part::WriterStamps(stamps) => session.writer_stamps = stamps,
                Part::Later(span) => session.todo.push_back(Step::Look(span)),
                Part::Left { from, until, keys } => {
                    session.todo.push_back(Step::Copy { from, until });
                    session.to_come = keys;
                }
                Part::Hashes { span, sums } if !span.is_smallest() => {
                    let ours = contents.sums(span);
                    let differs = |at: &usize| ours[*at] & SHORT != sums[*at];
                    session.todo.extend((0..sums.len()).filter(differs).map(|at| Step::Look(span.part(at))));
                }
                Part::Writes { key, writes, left } => {
                    let hash = hash_of(&key);
                    for (write, left) in with_left(writes, left) {
                        let it = WriteRef { hash, dot: write.dot };
                        session.wanted.remove(&it);
                        let is_covered = session.has_seen(write.dot);
                        self.take_compared(cx, contents, (&key, write, left), is_covered, |step| {
                            session.todo.push_back(step);
                        });
                    }
                }
                Part::Dead(refs) => {
                    for it in refs {
                        if session.wanted.remove(&it) && !self.identity.is_reused(it.dot) {
                            self.mark_seen(it.dot, self.stamp());
                        }
                        self.accept_deletion(cx, contents, it);
                    }
                }
                // The peer has nothing in this range, and can later request any writes that are not sent now. A replica
                // that is catching up must send everything now, because only the peer's reply shows whether a write was
                // deleted.
                Part::Copy { from, until } if from <= until => {
                    let most = if self.judge.is_settled() { GIVEN_MAX } else { usize::MAX };
                    let writes = contents.within(from..=until).take(most);
                    session.todo.extend(writes.flat_map(|(hash, _, writes)| {
                        writes.iter().map(move |write| Step::Give(WriteRef { hash, dot: write.dot }))
                    }));
                }
                other => self.consider(contents, &other, &mut session.todo),
            }
        }
        // Repeat the request for the writes that did not fit in the reply.
        let wanted = std::mem::take(&mut session.wanted);
        session.todo.extend(wanted.into_iter().map(Step::Want));
        if session.todo.is_empty() {
            self.finish(cx, contents, session);
            return None;
        }
        let is_further = contents.digest() != before || session.todo.len() < left;
        session.fruitless = if is_further { 0 } else { session.fruitless + 1 };
        if session.fruitless > FRUITLESS_MAX + u32::from(session.about == Purpose::All) * 10 {
            self.anti_entropy.schedule.extend(cx);
            return None;
        }
        session.rests = self.persistence.is_behind();
        if !session.rests {
            let mut message = Message::by(&cx.own_name());
            session.write_next(contents, &mut message);
            cx.answer(stream, &message.into_bytes()).ok()?;
        }
        self.anti_entropy.sessions.insert(stream, session);
        Some(())
    }

    /// Resumes sessions that were paused for the disk.
    pub(super) fn wake_sessions(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.persistence.is_behind() {
            return;
        }
        for (stream, session) in &mut self.anti_entropy.sessions {
            if std::mem::take(&mut session.rests) {
                let mut message = Message::by(&cx.own_name());
                session.write_next(contents, &mut message);
                // If the stream is closed, an event follows.
                _ = cx.answer(*stream, &message.into_bytes());
            }
        }
    }

    /// Merges the peer's version vector from the start of the session, since this replica now has all of those writes.
    fn finish(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents, session: Session) {
        if session.about != Purpose::All {
            return;
        }
        self.judge.compared(&session.with, session.peer_state.unwrap_or(PeerState::Behind));
        let has_all = !self.leaves_out;
        // The dropped writes may belong to a session that is still running.
        self.leaves_out &= self.anti_entropy.sessions.values().any(|other| other.about == Purpose::All);
        if has_all {
            let stamps = session.writer_stamps.into_iter().chain(std::iter::repeat(Stamp::PINNED));
            for ((writer, numbers), stamp) in session.seen.into_iter().flatten().zip(stamps) {
                let is_forgotten =
                    self.seen.of(writer).is_none() && self.is_obsolete(contents, writer, stamp);
                if !is_forgotten && !self.identity.is_reused_writer(writer) {
                    self.mark_all_seen(writer, &numbers, stamp);
                }
            }
            self.advance(cx, contents, &session.branches);
        }
        if !std::mem::replace(&mut self.anti_entropy.is_complete, true) {
            let (store, keys, with) = (self.scope.terms().name, contents.len(), &session.with);
            cx.notice(Level::Info, notice::Subsystem::Serf, "kv_complete", || {
                format!("{store} is complete: {keys} keys, compared with {with}")
            });
        }
        self.anti_entropy.schedule.extend(cx);
    }

    // ---- the side that replies ----

    /// Replies to a request. Returns `None` if the request is malformed.
    fn handle_request(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        said: &[u8],
    ) -> Option<Vec<u8>> {
        let Ok((by, mut parts)) = cx.check_sender(messages::read(said)) else {
            drop_malformed(cx);
            return None;
        };
        self.check_identity(cx, contents, &parts);
        self.read_stamps(cx, contents, by, &mut parts);
        self.peer_state(by, &parts);
        let mut message = Message::by(&cx.own_name());
        let mut steps = VecDeque::new();
        for part in parts {
            match part {
                // The version vector is read before the contents, so that the contents sent later are at least as new
                // as the vector.
                Part::VersionVectorHashes(sums) => {
                    let entries = self.seen.others(&sums, WRITERS_AT_ONCE);
                    let stamps: Vec<_> =
                        entries.iter().filter_map(|(writer, _)| self.seen.stamp(*writer)).collect();
                    message.push(&Part::VersionVector(entries));
                    if stamps.iter().any(|stamp| *stamp != Stamp::PINNED) {
                        message.push(&Part::WriterStamps(stamps));
                    }
                }
                Part::Fingerprints { writer, .. } => {
                    let highest = self.seen.of(writer).map_or(0, |seen| seen.end() - 1);
                    message.push(&self.identity.known(writer, highest));
                }
                Part::Hashes { span, .. } | Part::Dots { span, .. }
                    if steps.len() > STEPS_MAX || message.is_full() =>
                {
                    message.push(&Part::Later(span));
                }
                Part::Hashes { span, sums } if !span.is_smallest() => {
                    let ours = contents.sums(span);
                    let differs = |at: &usize| ours[*at] & SHORT != sums[*at];
                    steps.extend((0..sums.len()).filter(differs).map(|at| Step::Look(span.part(at))));
                }
                Part::Copy { from, until } => copy(contents, from, until, &mut message, &mut steps),
                Part::Writes { key, writes, left } => {
                    for (write, left) in with_left(writes, left) {
                        self.take_compared(cx, contents, (&key, write, left), false, |step| {
                            steps.push_back(step);
                        });
                    }
                }
                Part::Dead(refs) => {
                    for write in refs {
                        self.accept_deletion(cx, contents, write);
                    }
                }
                other => self.consider(contents, &other, &mut steps),
            }
        }
        write_steps(contents, &mut steps, &mut message, |_| ());
        // List the writes that did not fit, so that the peer can request them. Deletions are never left out, because
        // the peer would end the session without them.
        let (mut offered, mut dead) = (Vec::new(), Vec::new());
        for step in steps {
            match step {
                Step::Look(span) => message.push(&Part::Later(span)),
                Step::Give(it) | Step::Offer(it) => offered.push(it),
                Step::Dead(it) => dead.push(it),
                _ => {}
            }
        }
        if !dead.is_empty() {
            message.push(&Part::Dead(dead));
        }
        if !offered.is_empty() {
            message.push(&Part::Offer(offered));
        }
        self.report_state(&mut message);
        Some(message.into_bytes())
    }

    // ---- both sides ----

    /// Derives the next steps from the writes that the peer has or wants.
    fn consider(&mut self, contents: &Contents, part: &Part, steps: &mut VecDeque<Step>) {
        match part {
            Part::Dots { span, refs: theirs } => {
                let count = contents.within(span.hashes()).take(GIVEN_MAX + 1).count();
                let lacks_most = count > GIVEN_MAX && theirs.len() <= LISTED_MAX;
                let is_long = refs(contents, *span).take(DOTS_MAX + 1).count() > DOTS_MAX;
                if (lacks_most || is_long) && !span.is_smallest() {
                    steps.push_back(Step::Look(*span));
                    return;
                }
                let Difference { ours, theirs } = compare(contents, *span, theirs);
                steps.extend(ours.into_iter().map(Step::Give));
                steps.extend(theirs.into_iter().filter_map(|write| self.want(write)));
            }
            Part::Offer(theirs) => {
                let new = theirs.iter().filter(|write| find(contents, **write).is_none());
                steps.extend(new.filter_map(|write| self.want(*write)));
            }
            Part::Want(refs) => {
                // A write that was offered before this machine was rolled back may be neither present nor deleted.
                let is_gone =
                    |write: &WriteRef| self.seen.has(write.dot) && !self.identity.is_reused(write.dot);
                let answer = |write: &WriteRef| match find(contents, *write) {
                    Some(_) => Some(Step::Send(*write)),
                    None => is_gone(write).then_some(Step::Dead(*write)),
                };
                steps.extend(refs.iter().filter_map(answer));
            }
            _ => {}
        }
    }

    /// Decides how to handle a write that only the peer has: request it, or report that it was deleted. Returns `None`
    /// if the write's dot was reused and is still ambiguous.
    fn want(&self, it: WriteRef) -> Option<Step> {
        if self.identity.is_reused(it.dot) {
            return None;
        }
        let is_gone = self.seen.has(it.dot) && !self.identity.may_be_another(it.dot);
        Some(if is_gone { Step::Dead(it) } else { Step::Want(it) })
    }

    /// Adds a write that only the peer had, or reports to the peer that the write was deleted.
    fn take_compared(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        (key, write, left): (&Arc<str>, Write, Option<Duration>),
        is_covered: bool,
        mut tell: impl FnMut(Step),
    ) {
        let (dot, size) = (write.dot, write.what.len());
        let is_outdated = self.timeline.is_behind_horizon(write.stamp);
        contents.watches.is_first_copy =
            !self.anti_entropy.is_complete && (self.is_older(&write) || !self.is_asked_for(dot));
        let is_news = self.add(cx, contents, key, write.clone(), is_covered, left);
        contents.watches.is_first_copy = false;
        if is_news {
            cx.counters().kv_changes_caught_up += 1;
            // Gossip does not carry the age of a lease, so receivers would restart an old lease.
            let is_fresh = left.is_none_or(|left| self.lasts(cx.now(), &write).saturating_sub(left) < FRESH);
            if let Some(import) = self.imports.of(key) {
                if is_fresh {
                    import.added.push(write);
                } else {
                    import.is_withheld = true;
                }
            }
            self.was_fetched(cx, hash_of(key), dot, size);
            self.anti_entropy.has_news(cx);
        } else if (is_outdated || self.seen.has(dot))
            && !contents.has(key, dot)
            && !self.identity.is_reused(dot)
        {
            tell(Step::Dead(WriteRef { hash: hash_of(key), dot }));
        }
    }

    /// Handles another replica's report that a write was deleted.
    fn accept_deletion(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents, it: WriteRef) {
        if self.identity.is_reused(it.dot) || !self.identity.accepts_end_of(it.dot) {
            return;
        }
        contents.watches.is_first_copy = !self.anti_entropy.is_complete;
        // If the write is not present, its dot may belong to a different write.
        if let Some(key) = find(contents, it).map(|(key, _)| Arc::clone(key))
            && let Some(removed) = self.discard(contents, &key, it.dot)
        {
            // The replica that deleted the write decides how long its writer is retained.
            self.forget_if_expired(cx, contents, it.dot.writer);
            self.note_removed(&removed);
            if let Some(import) = self.imports.of(&key) {
                import.removed.push(it.dot);
            }
        }
        contents.watches.is_first_copy = false;
    }
}

/// Pairs writes with the remaining time of their leases, if the sender has given it.
fn with_left(writes: Vec<Write>, left: Vec<u64>) -> impl Iterator<Item = (Write, Option<Duration>)> {
    let left = left.into_iter().map(|left| (left > 0).then(|| Duration::from_millis(left)));
    writes.into_iter().zip(left.chain(std::iter::repeat(None)))
}

impl Session {
    fn new(with: &str, about: Purpose, todo: VecDeque<Step>) -> Self {
        Self {
            with: with.into(),
            about,
            todo,
            wanted: BTreeSet::new(),
            seen: None,
            writer_stamps: Vec::new(),
            branches: Vec::new(),
            to_come: 0,
            fruitless: 0,
            rests: false,
            peer_state: None,
        }
    }

    fn has_seen(&self, dot: Dot) -> bool {
        let numbers = self.seen.as_ref().and_then(|seen| seen.get(&dot.writer));
        numbers.is_some_and(|numbers| numbers.has_all(&(dot.number..dot.number + 1)))
    }

    /// Writes as many pending steps as fit in one message.
    fn write_next(&mut self, contents: &Contents, message: &mut Message) {
        let wanted = &mut self.wanted;
        write_steps(contents, &mut self.todo, message, |write| _ = wanted.insert(write));
    }
}

/// Writes steps into a message until it is full. `wants` is called for each requested write.
fn write_steps(
    contents: &Contents,
    steps: &mut VecDeque<Step>,
    message: &mut Message,
    mut wants: impl FnMut(WriteRef),
) {
    let [mut wanted, mut offered, mut dead]: [Vec<WriteRef>; 3] = Default::default();
    while let Some(step) = steps.pop_front() {
        let part = match step {
            Step::Want(it) => {
                wants(it);
                wanted.push(it);
                continue;
            }
            Step::Offer(it) => {
                offered.push(it);
                continue;
            }
            Step::Dead(it) => {
                dead.push(it);
                continue;
            }
            Step::Give(it) | Step::Send(it) => match find(contents, it) {
                Some((_, write)) if matches!(step, Step::Give(_)) && write.what.len() > OFFERED_FROM => {
                    offered.push(it);
                    continue;
                }
                Some((key, write)) => {
                    let (key, writes) = (Arc::clone(key), vec![write.clone()]);
                    Part::Writes { left: contents.left(&key, &writes), key, writes }
                }
                None => continue,
            },
            Step::Copy { from, until } => Part::Copy { from, until },
            Step::Look(span) => {
                let sizes = contents.within(span.hashes()).map(|(_, _, writes)| writes.len());
                let (keys, dots) =
                    sizes.take(LISTED_MAX + 1).fold((0, 0), |(keys, dots), size| (keys + 1, dots + size));
                match keys {
                    0 => Part::Copy { from: *span.hashes().start(), until: *span.hashes().end() },
                    _ if keys <= LISTED_MAX && dots <= DOTS_MAX || span.is_smallest() => {
                        Part::Dots { span, refs: refs(contents, span).collect() }
                    }
                    _ => Part::Hashes {
                        span,
                        sums: contents.sums(span).iter().map(|sum| sum & SHORT).collect(),
                    },
                }
            }
        };
        if wanted.len() + offered.len() + dead.len() > STEPS_MAX || !message.try_push(&part) {
            steps.push_front(step);
            break;
        }
    }
    for (refs, part) in
        [(wanted, Part::Want as fn(Vec<WriteRef>) -> Part), (offered, Part::Offer), (dead, Part::Dead)]
    {
        if !refs.is_empty() {
            message.push(&part(refs));
        }
    }
}

/// Writes the keys between two hashes into a message. If not all of them fit, records where to continue.
fn copy(contents: &Contents, from: u64, until: u64, message: &mut Message, steps: &mut VecDeque<Step>) {
    if from > until {
        return;
    }
    for (hash, key, writes) in contents.within(from..=until) {
        // Many small writes can add up to more than the limit.
        let size = writes.iter().map(|write| write.what.len() + WRITE_BYTES).sum::<usize>();
        let is_long = size > TURN_BYTES_MAX;
        let (long, short): (Vec<&Write>, Vec<&Write>) =
            writes.iter().partition(|write| is_long || write.what.len() > OFFERED_FROM);
        let (key, writes) = (Arc::clone(key), short.into_iter().cloned().collect::<Vec<_>>());
        let short = Part::Writes { left: contents.left(&key, &writes), key, writes };
        if message.is_full() || steps.len() > STEPS_MAX || !message.try_push(&short) {
            let share = (until - hash) as f64 / u64::MAX as f64;
            let keys = (contents.len() as f64 * share).ceil() as u64;
            message.push(&Part::Left { from: hash, until, keys });
            return;
        }
        steps.extend(long.into_iter().map(|write| Step::Offer(WriteRef { hash, dot: write.dot })));
    }
}

fn drop_malformed(cx: &mut LayerContext<'_>) {
    cx.drop_message("kv_turn", || "dropped a malformed store message from a member".to_owned());
}
