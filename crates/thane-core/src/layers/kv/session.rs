//! Anti-entropy sessions, in which two replicas descend a hash tree to the key ranges that differ.
//!
//! One rule applies to each write that only one side has: **if the other side has seen it, it was
//! deleted; otherwise the other side receives it.**
//!
//! A key's new writes are added before its old writes are removed, so a session can break off at
//! any point.
//!
//! Only the side that opened the session keeps state. When the session ends, that side has every
//! write that its peer had at the start, so it can safely merge the peer's version vector from that
//! time.
//!
//! If that side has only a fraction of its peer's keys, the session starts with a *bulk copy* of
//! the peer's keys in the order of their names. In the order of their hashes, each key would land
//! on a random page of memory and of the disk. The bulk copy is only a shortcut: the descent
//! follows it, and finds whatever still differs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;

use super::contents::Contents;
use super::hash_tree::HashRange;
use super::key_table::hash_of;
use super::limits::{FETCHES_MAX, LISTED_MAX, OVERFLOW_MAX, WRITERS_MAX};
use super::messages::{ChangeId, Message, Part, WriteRef};
use super::replica::{PlantedBug, Replica};
use super::slices::{FetchedEntries, Slice, Writers};
use super::steps::{
    DOTS_MAX, STEPS_MAX, Step, copy, copy_in_bulk, descend, find, is_sliced, offer_successors,
    refs, send_key_steps, write_steps,
};
use super::write::{Dot, Write};
use crate::api::notice::Level;
use crate::api::output::StreamId;
use crate::layer::{LayerContext, Talk};
use crate::layers::replication::{Incoming, Mark, PeerState, respond};
use crate::migrate::v0_1_1::{Branches, reported_branches};
use crate::util::interval_set::{GAPS_MAX, IntervalSet};
use crate::util::time::Time;

/// If a range has more keys than this and the peer has few of them, both sides descend further in
/// the hash tree first.
const SENT_KEYS_MAX: usize = 4 * LISTED_MAX;
/// Maximum number of version vector entries in one reply.
const WRITERS_PER_REPLY: usize = 1 << 14;
/// Maximum number of replies without progress before the session is abandoned.
const STALLED_REPLIES_MAX: u32 = 4;
/// Maximum number of replies in one session that count as progress because they deal with slices.
const SLICE_ROUNDS_MAX: u32 = 1 << 14;
/// A version vector with more gapless entries than this is compared in slices.
const UNSLICED_ENTRIES_MAX: usize = 512;
/// A replica needs a bulk copy if its peer has [`BULK_FACTOR`] times as many keys, and this many
/// more.
const BULK_KEYS_MIN: u64 = 4096;
const BULK_FACTOR: u64 = 4;
/// Maximum number of steps that wait in a session that fetches changes. Each change takes two. Beyond
/// that, a comparison is cheaper.
const FETCH_STEPS_MAX: usize = 128;
/// Leases from another cell are gossiped up to this age.
const GOSSIPED_LEASE_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Purpose {
    /// A full comparison of two replicas.
    #[default]
    All,
    /// Fetching changes that are too large for gossip.
    Fetch,
    /// Asking a peer which of this member's writes it has seen.
    Identity,
}

/// A session that this member has opened.
#[derive(Debug, Default)]
pub(super) struct Session {
    with: Arc<str>,
    purpose: Purpose,
    pending: VecDeque<Step>,
    /// Requested writes that have not arrived.
    wanted: BTreeSet<WriteRef>,
    /// The peer's version vector at the start of the session, if it was requested.
    seen: Option<BTreeMap<u64, IntervalSet>>,
    /// The rest of that vector, if it is large. The contents are compared only after all of it has
    /// arrived.
    fetched: FetchedEntries,
    slice_rounds: u32,
    /// Writes that the peer has deleted. They stay until the other writes of their keys have
    /// arrived.
    to_remove: BTreeSet<WriteRef>,
    /// Writes that this replica has deleted. They are reported once the peer has the other writes
    /// of their keys.
    to_report: Vec<WriteRef>,
    /// The number of ranges that `seen` has received from the peer's overflow.
    overflow: usize,
    /// The peer's branches at its first reply.
    branches: Branches,
    /// The last key of a bulk copy, until the next part has been requested.
    bulk_after: Option<Arc<str>>,
    /// The number of keys left to copy.
    to_come: u64,
    stalled_replies: u32,
    /// Paused until the disk has caught up.
    is_paused: bool,
    /// The peer's state at its first reply.
    peer_state: Option<PeerState>,
    /// This replica's position at the start, if the peer has all of that by the end.
    covers: Option<Mark>,
    /// For an [offer](super::handover): when it began, and the size of the unconfirmed writes then.
    offer: Option<(Time, u64)>,
}

impl Replica {
    // ---- the side that opens a session ----

    /// Whether a full comparison with a member of this cluster is in progress.
    pub(super) fn is_comparing(&self) -> bool {
        let mut sessions = self.comparisons.sessions.iter();
        sessions.any(|(stream, session)| {
            session.purpose == Purpose::All && !self.imports.is_from_other_cell(*stream)
        })
    }

    /// Opens a session for a full comparison on a stream to another cell.
    pub(super) fn begin_session_on(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        stream: StreamId,
        cell: &str,
    ) {
        let with = format!("cell {cell:.64}").into();
        let pending = [Step::Descend(HashRange::ALL)].into();
        let mut session = Session {
            with,
            purpose: Purpose::All,
            pending,
            ..Session::default()
        };
        let mut first = Message::of(cx, &Part::VersionVectorHashes(self.seen.short_sums()));
        session.write_next(contents, &mut first);
        if self.comparisons.sessions.len() < FETCHES_MAX
            && cx.answer(stream, &first.into_bytes()).is_ok()
        {
            self.comparisons.sessions.insert(stream, session);
        } else {
            cx.close(stream);
        }
    }

    /// Fetches a change that is too large for gossip. If that is not possible now, the comparison that
    /// follows every announcement brings the change.
    pub(super) fn fetch(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        from: &str,
        hash: u64,
        id: ChangeId,
    ) {
        // The first message would list every part, since the peer may not support slices.
        if contents
            .with_hash(hash)
            .is_some_and(|key| key.subtotals().is_some())
        {
            return self.compare_soon(cx);
        }
        let mut sessions = self.comparisons.sessions.values();
        if !id.deletes && sessions.any(|it| it.wanted.contains(&WriteRef { hash, dot: id.dot })) {
            return;
        }
        // Descending to the key finds the writes that this write replaces.
        let mut pending: VecDeque<Step> = [Step::Descend(HashRange::around(hash))].into();
        if !id.deletes {
            pending.push_back(Step::Want(WriteRef { hash, dot: id.dot }));
        }

        // A connection for each change would cost a handshake that is larger than most changes.
        let mut sessions = self.comparisons.sessions.values_mut();
        if let Some(running) = sessions.find(|it| it.is_fetching_from(from)) {
            if running.pending.len() < FETCH_STEPS_MAX {
                running.pending.append(&mut pending);
            }
        } else if self.comparisons.sessions.len() < FETCHES_MAX && !cx.is_path_occupied(from) {
            let first = Message::new(cx);
            self.open(cx, contents, from, first, pending, Purpose::Fetch);
        }
    }

    pub(super) fn open(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        with: &str,
        first: Message,
        pending: VecDeque<Step>,
        purpose: Purpose,
    ) {
        let session = Session {
            with: with.into(),
            purpose,
            pending,
            ..Session::default()
        };
        self.begin(cx, contents, first, session);
    }

    /// Opens a session that ends only once the peer has every write. It names no count of keys, so
    /// the peer neither defers it nor replaces it with its own.
    pub(super) fn open_offer(&mut self, cx: &mut LayerContext<'_>, contents: &Contents, to: &str) {
        let mut first = Message::new(cx);
        if self.anti_entropy.is_new() {
            first.push(&Part::VersionVectorHashes(self.seen.short_sums()));
        }
        let session = Session {
            with: to.into(),
            pending: [Step::Descend(HashRange::ALL)].into(),
            offer: Some((cx.now(), self.custody().unconfirmed_bytes())),
            ..Session::default()
        };
        self.begin(cx, contents, first, session);
    }

    fn begin(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &Contents,
        mut first: Message,
        mut session: Session,
    ) {
        session.covers = Some(self.custody().mark());
        session.write_next(contents, &mut first);
        self.report_state(&mut first);
        let with = Arc::clone(&session.with);
        self.comparisons
            .open(cx, &with, &first.into_bytes(), session);
    }

    /// The offers in progress, each with its peer.
    pub(super) fn offers(&self) -> impl Iterator<Item = (StreamId, &Arc<str>)> {
        let sessions = self.comparisons.sessions.iter();
        sessions.filter_map(|(stream, it)| it.offer.map(|_| (*stream, &it.with)))
    }

    pub(super) fn close_offers(&mut self, cx: &mut LayerContext<'_>) {
        let sessions = &mut self.comparisons.sessions;
        for (stream, _) in sessions.extract_if(.., |_, it| it.offer.is_some()) {
            cx.close(stream);
        }
    }

    /// Reports a reply to an offer.
    fn offer_advanced(&mut self, now: Time, session: &Session, made_progress: bool) {
        self.anti_entropy.pace.heard(now);
        if let Some(offer) = self.custody().offer_to(&session.with) {
            // The writes of the next message have left the list by the time of its reply.
            let sends = |step: &Step| matches!(step, Step::Send(_) | Step::SendOrOffer(_));
            let is_sending = session.pending.iter().any(sends);
            offer.steps += u64::from(made_progress || is_sending);
            offer.is_needed |= is_sending;
        }
    }

    /// Records that a completed session has left its peer with this replica's writes.
    fn take_receipt(&mut self, cx: &mut LayerContext<'_>, session: &Session) {
        let Some(mark) = session.covers else { return };
        self.custody().confirm(&session.with, mark);
        if let Some((began, bytes)) = session.offer {
            let (peer, now) = (&session.with, cx.now());
            self.anti_entropy.handover.delivered(peer, now);
            self.anti_entropy.pace.heard(now);
            self.anti_entropy
                .pace
                .confirmed(Arc::clone(peer), bytes, began, now);
            self.close_offers(cx);
        }
    }

    /// Prevents running sessions from merging version vectors, after the replica was rolled back.
    pub(super) fn abort_sessions(&mut self) {
        for session in self.comparisons.sessions.values_mut() {
            session.purpose = Purpose::Fetch;
            session.seen = None;
            session.fetched = FetchedEntries::default();
        }
    }

    /// The number of keys that the longest session has left to copy.
    pub(super) fn keys_to_copy(&self) -> u64 {
        self.comparisons
            .sessions
            .values()
            .map(|session| session.to_come)
            .max()
            .unwrap_or_default()
    }

    /// Handles an event on a session's stream.
    pub(super) fn on_stream(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        stream: StreamId,
        event: &Talk<'_>,
    ) {
        match self.comparisons.receive(cx, stream, event) {
            Some(Incoming::Request(_)) if self.is_sparing_line(cx, stream) => cx.close(stream),
            Some(Incoming::Request(request)) => {
                let response = self.handle_request(cx, contents, request);
                respond(cx, stream, response);
            }
            Some(Incoming::Reply(session, reply)) => {
                let is_finished = self
                    .handle_reply(cx, contents, stream, session, reply)
                    .is_none();
                if is_finished {
                    cx.finish(stream);
                }
            }
            None => {}
        }
    }

    /// Handles a reply. Returns `None` if the session is finished.
    fn handle_reply(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        stream: StreamId,
        mut session: Session,
        received: &[u8],
    ) -> Option<()> {
        let (_, parts) = self.receive(cx, contents, received)?;
        if session.purpose == Purpose::Identity {
            self.handle_fingerprints(cx, contents, &session.with, &parts);
            return None;
        }
        if session.purpose == Purpose::All && session.peer_state.is_none() {
            session.peer_state = Some(self.judge.sender_state(&session.with, &parts));
            session.branches = reported_branches(&parts);
            self.judge.copy_began();
        }
        // A peer that is catching up says nothing about how fast this member may write.
        let measures_pace = session.offer.is_some() && !self.custody().is_stopping();
        if measures_pace && session.peer_state == Some(PeerState::Behind) {
            return None;
        }
        let before = contents.digest();
        let left = session.wanted.len() + session.pending.len();
        let to_come = session.to_come;
        let overflow = session.overflow;
        let earlier_steps = session.pending.len();
        for part in parts.into_iter().map(Part::unpacked) {
            match part {
                Part::VersionVector(seen) if self.has_bug(PlantedBug::VectorFirst) => {
                    for (writer, numbers) in &seen {
                        self.mark_all_seen(*writer, numbers);
                    }
                }
                Part::VersionVector(seen) => session.seen = Some(seen.into_iter().collect_map()),
                Part::EntryHashes(_) | Part::WantEntries { .. } | Part::PackedEntries(_) => {
                    session.fetched.receive(&self.seen, &part);
                }
                Part::LaterSlice(slice) => session.pending.push_back(Step::DescendSlice(slice)),
                Part::Overflow { writer, numbers } => session.add_overflow(writer, &numbers),
                Part::OverflowFrom(dot) => session.pending.push_back(Step::Overflow(dot)),
                Part::Later(span) => session.pending.push_back(Step::Descend(span)),
                Part::Left { from, until, keys } => {
                    session.pending.push_back(Step::Copy { from, until });
                    session.to_come = keys;
                }
                Part::Bulk { after, keys } => {
                    (session.bulk_after, session.to_come) = (Some(after), keys);
                }
                Part::Hashes { span, sums } if !span.is_smallest() => {
                    descend(contents, span, &sums, &mut session.pending);
                }
                Part::Writes { key, writes, left } => {
                    let hash = hash_of(&key);
                    for (write, left) in with_remaining_time(writes, left) {
                        let it = WriteRef {
                            hash,
                            dot: write.dot,
                        };
                        session.wanted.remove(&it);
                        let is_covered = session.has_seen(write.dot);
                        self.merge_compared(
                            cx,
                            contents,
                            (&key, write, left),
                            is_covered,
                            |step| {
                                session.pending.push_back(step);
                            },
                        );
                    }
                }
                Part::Dead(refs) => {
                    for it in refs {
                        if session.wanted.remove(&it) && !self.identity.is_reused(it.dot) {
                            self.mark_seen(it.dot);
                        }
                        session.to_remove.insert(it);
                        if self.has_bug(PlantedBug::RemoveFirst) {
                            self.accept_deletion(contents, it);
                        }
                    }
                }
                // The peer has nothing in this range, and can later request any writes that are not
                // sent now. A replica that is catching up must send everything now, because only
                // the peer's reply shows whether a write was deleted.
                Part::Copy { from, until } if from <= until => {
                    let most = if self.judge.is_settled() && session.offer.is_none() {
                        SENT_KEYS_MAX
                    } else {
                        usize::MAX
                    };
                    if contents.within(from..=until).nth(SENT_KEYS_MAX).is_some() {
                        session.covers.take_if(|_| most == SENT_KEYS_MAX);
                    }
                    let keys = contents.within(from..=until).take(most);
                    session.pending.extend(keys.flat_map(send_key_steps));
                }
                other => self.plan_steps(contents, &other, &mut session.pending),
            }
        }
        // Repeat the request for the writes that did not fit in the reply.
        let wanted = mem::take(&mut session.wanted);
        session.pending.extend(wanted.into_iter().map(Step::Want));
        session.withhold_deletions(contents, earlier_steps);
        for it in session.release_deletions() {
            self.accept_deletion(contents, it);
        }
        if session.pending.is_empty()
            && session.bulk_after.is_none()
            && session.fetched.is_complete()
        {
            self.finish(cx, contents, session);
            return None;
        }
        // Copying keys that this replica has deleted does not change its digest.
        let made_progress = contents.digest() != before
            || session.pending.len() < left
            || session.to_come < to_come
            || session.overflow > overflow
            || session.counts_slice_round();
        if session.offer.is_some() {
            self.offer_advanced(cx.now(), &session, made_progress);
        }
        session.stalled_replies = if made_progress {
            0
        } else {
            session.stalled_replies + 1
        };
        let is_stuck = session.stalled_replies
            > STALLED_REPLIES_MAX + u32::from(session.purpose == Purpose::All) * 10;
        if is_stuck || session.fetched.len() > 2 * WRITERS_MAX {
            self.comparisons.schedule.extend(cx);
            return None;
        }
        session.is_paused = self.persistence.is_behind();
        if !session.is_paused {
            cx.answer(stream, &session.next_message(cx, contents))
                .ok()?;
        }
        self.comparisons.sessions.insert(stream, session);
        Some(())
    }

    /// Resumes sessions that were paused for the disk.
    pub(super) fn wake_sessions(&mut self, cx: &mut LayerContext<'_>, contents: &Contents) {
        if self.persistence.is_behind() {
            return;
        }
        for (stream, session) in &mut self.comparisons.sessions {
            if mem::take(&mut session.is_paused) {
                // If the stream is closed, an event follows.
                _ = cx.answer(*stream, &session.next_message(cx, contents));
            }
        }
    }

    /// Merges the peer's version vector from the start of the session, since this replica now has
    /// all of those writes.
    fn finish(&mut self, cx: &mut LayerContext<'_>, contents: &Contents, session: Session) {
        if session.purpose != Purpose::All {
            return;
        }
        self.take_receipt(cx, &session);
        self.anti_entropy.has_taken_over = false;
        self.judge.compared(
            &session.with,
            session.peer_state.unwrap_or(PeerState::Behind),
        );
        let has_all = !self.has_rejected_writes;
        // The dropped writes may belong to a session that is still running.
        self.has_rejected_writes &= self
            .comparisons
            .sessions
            .values()
            .any(|other| other.purpose == Purpose::All);
        if has_all {
            let gapless = session
                .fetched
                .entries
                .iter()
                .map(|entry| (entry.writer, entry.numbers()));
            for (writer, numbers) in session.seen.into_iter().flatten().chain(gapless) {
                if !self.identity.is_reused_writer(writer) {
                    self.mark_all_seen(writer, &numbers);
                }
            }
            self.adopt_horizons(&session.branches);
        }
        if !mem::replace(&mut self.anti_entropy.is_complete, true) {
            let store = self.scope.parameters().name;
            let keys = contents.visible_len();
            let with = &session.with;
            cx.notice(Level::Info, "kv_complete", || {
                format!("{store} is complete: {keys} keys, compared with {with}")
            });
        }
        self.comparisons.schedule.extend(cx);
    }

    // ---- the side that replies ----

    /// Whether to end a peer's session for the sake of a slow line or a handover. Another cell may
    /// have no other source.
    fn is_sparing_line(&self, cx: &mut LayerContext<'_>, stream: StreamId) -> bool {
        (self.is_handing_over(cx) || cx.is_serving_earlier_peer(stream))
            && !self.imports.is_from_other_cell(stream)
    }

    /// Replies to a request. Returns `None` to close the session.
    fn handle_request(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        received: &[u8],
    ) -> Option<Vec<u8>> {
        let (by, parts) = self.receive(cx, contents, received)?;
        self.judge.sender_state(by, &parts);
        let mut message = Message::new(cx);
        let mut steps = VecDeque::new();
        let mut offers_bulk = false;
        let mut has_copied = false;
        message.push(&Part::Slices);
        let mut slices_vector = false;
        for part in parts.into_iter().map(Part::unpacked) {
            match part {
                // The peer would send what another session is still receiving.
                Part::KeyCount(_) if self.comparisons.defer(cx) || cx.is_line_shared() => {
                    return None;
                }
                Part::KeyCount(theirs) => {
                    let keys = contents.len() as u64;
                    if is_far_behind(keys, theirs) && self.takes_over(cx, contents, by) {
                        return None;
                    }
                    offers_bulk = is_far_behind(theirs, keys);
                    if offers_bulk {
                        message.push(&Part::Bulk {
                            after: "".into(),
                            keys,
                        });
                    }
                }
                // The bulk copy ends with a request to repeat this comparison.
                Part::Hashes { .. } | Part::Dots { .. } | Part::Copy { .. } if offers_bulk => {}
                Part::Hashes { .. } | Part::Dots { .. } | Part::Copy { .. } if slices_vector => {
                    message.push(&Part::Later(HashRange::ALL));
                }
                // Each of these parts can visit many keys, so a request gets only one.
                Part::Bulk { after, keys } if !has_copied => {
                    has_copied = true;
                    copy_in_bulk(contents, &after, keys, &mut message);
                }
                // The version vector is read before the contents, so that the contents sent later
                // are at least as new as the vector.
                Part::VersionVectorHashes(sums) => {
                    slices_vector = self.report_vector(&sums, &mut message);
                }
                Part::WantEntries { writers, has_some } => {
                    self.seen.report_entries(writers, has_some, &mut message);
                }
                Part::SliceDots { slice, .. } if steps.len() > STEPS_MAX => {
                    message.push(&Part::LaterSlice(slice));
                }
                Part::OverflowFrom(_) if message.is_full() => message.push(&part),
                Part::OverflowFrom(dot) => message.push(&self.seen.overflow_page(dot)),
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
                    descend(contents, span, &sums, &mut steps);
                }
                Part::Copy { from, until } => {
                    copy(contents, from, until, &mut message, &mut steps);
                }
                Part::Writes { key, writes, left } => {
                    for (write, left) in with_remaining_time(writes, left) {
                        self.merge_compared(cx, contents, (&key, write, left), false, |step| {
                            steps.push_back(step);
                        });
                    }
                }
                Part::Dead(refs) => {
                    for write in refs {
                        self.accept_deletion(contents, write);
                    }
                }
                other => self.plan_steps(contents, &other, &mut steps),
            }
        }
        offer_successors(contents, &mut steps);
        write_steps(contents, &mut steps, &mut message, |_| ());
        // List the writes that did not fit, so that the peer can request them. Deletions are never
        // left out, because the peer would end the session without them.
        let [mut wanted, mut offered, mut dead]: [Vec<WriteRef>; 3] = Default::default();
        for step in steps {
            match step {
                Step::Descend(span) => message.push(&Part::Later(span)),
                Step::DescendSlice(slice) | Step::SendSlice(slice) => {
                    message.push(&Part::LaterSlice(slice));
                }
                Step::SendOrOffer(it) | Step::Offer(it) => offered.push(it),
                Step::Want(it) => wanted.push(it),
                Step::Dead(it) => dead.push(it),
                _ => {}
            }
        }
        if !wanted.is_empty() {
            message.push(&Part::Want(wanted));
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

    /// Adds the entries of the version vector that differ from the peer's, and the first page of
    /// each overflow. Returns true if the peer has to fetch the gapless entries in slices.
    fn report_vector(&self, theirs: &[u64], message: &mut Message) -> bool {
        let needs_slices =
            self.seen.gapless().len() > UNSLICED_ENTRIES_MAX && self.seen.short_sums() != theirs;
        let entries = match needs_slices
            .then(|| self.seen.entry_hashes(Writers::ALL))
            .flatten()
        {
            Some(hashes) => {
                message.push(&hashes);
                self.seen
                    .differing_entries_with_gaps(theirs, WRITERS_PER_REPLY)
            }
            None => self.seen.differing_entries(theirs, WRITERS_PER_REPLY),
        };
        let writers: Vec<_> = entries.iter().map(|(writer, _)| *writer).collect();
        message.push(&Part::VersionVector(entries));
        for first in writers.into_iter().map(|writer| Dot { writer, number: 0 }) {
            if self.seen.overflow.from(first).next().is_some() && !message.is_full() {
                message.push(&self.seen.overflow_page(first));
            }
        }
        needs_slices
    }

    // ---- both sides ----

    /// Derives the next steps from the writes that the peer has or wants.
    fn plan_steps(&mut self, contents: &Contents, part: &Part, steps: &mut VecDeque<Step>) {
        match part {
            Part::Dots { span, refs: theirs } => {
                let count = contents
                    .within(span.hashes())
                    .take(SENT_KEYS_MAX + 1)
                    .count();
                let lacks_most = count > SENT_KEYS_MAX && theirs.len() <= LISTED_MAX;
                let is_long = refs(contents, *span).take(DOTS_MAX + 1).count() > DOTS_MAX;
                let has_sliced_key = is_long && contents.within(span.hashes()).any(is_sliced);
                // Hashes of smaller ranges cost less than a long list of writes.
                let should_split = (lacks_most || is_long) && !span.is_smallest();
                if should_split || has_sliced_key {
                    return steps.push_back(Step::Descend(*span));
                }
                self.exchange_missing(refs(contents, *span), theirs, steps);
            }
            Part::SliceHashes { span, hashes } if span.is_smallest() => {
                steps.extend(
                    Slice::differing(contents, *span, hashes)
                        .into_iter()
                        .map(Step::DescendSlice),
                );
            }
            Part::SliceDots {
                slice,
                refs: theirs,
            } if theirs.is_empty() => {
                steps.push_back(Step::SendSlice(*slice));
            }
            Part::SliceDots {
                slice,
                refs: theirs,
            } => {
                let is_long = slice
                    .refs(contents)
                    .nth(theirs.len() + SENT_KEYS_MAX)
                    .is_some();
                if is_long && slice.hashes(contents).is_some() {
                    return steps.push_back(Step::DescendSlice(*slice));
                }
                self.exchange_missing(slice.refs(contents), theirs, steps);
            }
            Part::Offer(theirs) => {
                let new = theirs
                    .iter()
                    .filter(|write| find(contents, **write).is_none());
                steps.extend(new.filter_map(|write| self.want(*write)));
            }
            Part::Want(refs) => {
                // A write that was offered before this machine was rolled back may be neither
                // present nor deleted.
                let is_gone = |write: &WriteRef| {
                    self.seen.has(write.dot) && !self.identity.is_reused(write.dot)
                };
                let answer = |write: &WriteRef| match find(contents, *write) {
                    Some(_) => Some(Step::Send(*write)),
                    None => is_gone(write).then_some(Step::Dead(*write)),
                };
                steps.extend(refs.iter().filter_map(answer));
            }
            _ => {}
        }
    }

    fn exchange_missing(
        &self,
        ours: impl Iterator<Item = WriteRef>,
        theirs: &[WriteRef],
        steps: &mut VecDeque<Step>,
    ) {
        let ours = ours.collect_set();
        let theirs = theirs.iter().copied().collect_set();
        steps.extend(ours.difference(&theirs).copied().map(Step::SendOrOffer));
        steps.extend(
            theirs
                .difference(&ours)
                .filter_map(|write| self.want(*write)),
        );
    }

    /// Decides how to handle a write that only the peer has: request it, or report that it was
    /// deleted. Returns `None` if the write's dot was reused and is still ambiguous.
    fn want(&self, it: WriteRef) -> Option<Step> {
        if self.identity.is_reused(it.dot) {
            return None;
        }
        let is_gone = self.seen.has(it.dot) && !self.identity.may_be_reused(it.dot);
        Some(if is_gone {
            Step::Dead(it)
        } else {
            Step::Want(it)
        })
    }

    /// Adds a write that only the peer had, or reports to the peer that the write was deleted.
    fn merge_compared(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        (key, write, left): (&Arc<str>, Write, Option<Duration>),
        is_covered: bool,
        mut report: impl FnMut(Step),
    ) {
        let dot = write.dot;
        let size = write.payload.len();
        contents.watches.is_first_copy = !self.anti_entropy.is_complete
            && (self.predates_start(&write) || !self.is_requested(dot));
        let is_new = self.add(cx, contents, key, write.clone(), is_covered, left);
        contents.watches.is_first_copy = false;
        if is_new {
            cx.counters().kv_changes_caught_up += 1;
            // Gossip does not carry the age of a lease, so receivers would restart an old lease.
            let is_fresh = left.is_none_or(|left| {
                self.lease_duration(cx.now(), &write).saturating_sub(left) < GOSSIPED_LEASE_AGE_MAX
            });
            if let Some(import) = self.imports.of(key) {
                if is_fresh {
                    import.added.push(write);
                } else {
                    import.is_withheld = true;
                }
            }
            self.was_fetched(cx, hash_of(key), dot, size);
            self.restart_comparisons(cx);
            self.comparisons.schedule.missed_by_gossip(cx, 1);
            return;
        }
        if !self.has_seen(contents, key, dot)
            && self.legacy.is_ambiguous(&write)
            && let Some(copy) = self.set_aside(cx, contents, key, &write, left)
        {
            self.mark_seen(dot);
            report(Step::SendOrOffer(copy));
        }
        if self.seen.has(dot) && !contents.has(key, dot) && !self.identity.is_reused(dot) {
            report(Step::Dead(WriteRef {
                hash: hash_of(key),
                dot,
            }));
        }
    }

    /// Handles another replica's report that a write was deleted.
    fn accept_deletion(&mut self, contents: &mut Contents, it: WriteRef) {
        if self.identity.is_reused(it.dot) || !self.identity.accepts_deletion_of(it.dot) {
            return;
        }
        contents.watches.is_first_copy = !self.anti_entropy.is_complete;
        // If the write is not present, its dot may belong to a different write.
        let found = find(contents, it).filter(|key| key.write(it.dot).is_some());
        if let Some(key) = found.map(|key| Arc::<str>::from(key.name)) {
            self.discard(contents, &key, it.dot);
            if let Some(import) = self.imports.of(&key) {
                import.removed.push(it.dot);
            }
        }
        contents.watches.is_first_copy = false;
    }
}

/// Whether a replica with this many keys needs a bulk copy.
const fn is_far_behind(keys: u64, of_peer: u64) -> bool {
    of_peer.saturating_sub(BULK_KEYS_MIN) / BULK_FACTOR > keys
}

/// Pairs writes with the remaining time of their leases, if the sender has given it.
fn with_remaining_time(
    writes: Vec<Write>,
    left: Vec<u64>,
) -> impl Iterator<Item = (Write, Option<Duration>)> {
    let left = left
        .into_iter()
        .map(|left| (left > 0).then(|| Duration::from_millis(left)));
    writes.into_iter().zip(left.chain(std::iter::repeat(None)))
}

impl Session {
    fn has_seen(&self, dot: Dot) -> bool {
        let numbers = self.seen.as_ref().and_then(|seen| seen.get(&dot.writer));
        numbers.is_some_and(|numbers| numbers.has_all(&(dot.number..dot.number + 1)))
            || self
                .fetched
                .entries
                .get(dot.writer)
                .any(|entry| dot.number < entry.end)
    }

    /// Whether the next message deals with slices, whose progress does not show in the digest.
    fn counts_slice_round(&mut self) -> bool {
        let is_slicing = !self.fetched.is_complete()
            || self
                .pending
                .iter()
                .any(|step| matches!(step, Step::DescendSlice(_) | Step::SendSlice(_)));
        self.slice_rounds += u32::from(is_slicing);
        is_slicing && self.slice_rounds < SLICE_ROUNDS_MAX
    }

    /// Takes the reports of deletions out of the steps from `first` on, and offers the successors
    /// instead.
    fn withhold_deletions(&mut self, contents: &Contents, first: usize) {
        let mut steps = self.pending.split_off(first);
        offer_successors(contents, &mut steps);
        for step in steps {
            match step {
                Step::Dead(it) => self.to_report.push(it),
                // If each side has deleted a write of the other, they would keep offering those to
                // each other.
                Step::Offer(it) if self.to_remove.contains(&it) => {}
                other => self.pending.push_back(other),
            }
        }
    }

    /// Releases the deletions of the keys that have no writes left to transfer. Returns those that
    /// apply to this replica.
    fn release_deletions(&mut self) -> BTreeSet<WriteRef> {
        if self.to_report.is_empty() && self.to_remove.is_empty() {
            return BTreeSet::new();
        }
        let busy = self
            .pending
            .iter()
            .filter_map(|step| step.transfers())
            .collect_set();
        self.pending.extend(
            self.to_report
                .extract_if(.., |it| !busy.contains(&it.hash))
                .map(Step::Dead),
        );
        let (waiting, released) = mem::take(&mut self.to_remove)
            .into_iter()
            .partition(|it| busy.contains(&it.hash));
        self.to_remove = waiting;
        released
    }

    /// Adds a page of the peer's overflow to its version vector. A later page may cover writes that
    /// the peer received during the session, so the last page starts the comparison again.
    fn add_overflow(&mut self, writer: u64, page: &IntervalSet) {
        let Some(seen) = self.seen.as_mut().and_then(|seen| seen.get_mut(&writer)) else {
            return;
        };
        // Pages ascend, and precede only the entry's own ranges. In any other order, insertion
        // would take quadratic time.
        let floor = seen
            .ranges()
            .iter()
            .nth_back(GAPS_MAX + 1)
            .map_or(0, |range| range.end);
        if page
            .ranges()
            .first()
            .is_none_or(|first| first.start < floor)
            || self.overflow >= OVERFLOW_MAX
        {
            return self.pending.push_back(Step::Descend(HashRange::ALL));
        }
        self.overflow += page.ranges().len();
        page.ranges()
            .iter()
            .for_each(|range| seen.add(range.clone()));
        self.pending.push_back(Step::Overflow(Dot {
            writer,
            number: page.end(),
        }));
    }

    /// Writes as many pending steps as fit in one message.
    fn is_fetching_from(&self, peer: &str) -> bool {
        self.purpose == Purpose::Fetch && *self.with == *peer
    }

    fn write_next(&mut self, contents: &Contents, message: &mut Message) {
        message.push(&Part::Slices);
        if !self.fetched.is_complete() {
            return self.fetched.request(message);
        }
        if let Some(after) = self.bulk_after.take() {
            message.push(&Part::Bulk {
                after,
                keys: self.to_come,
            });
        }
        let wanted = &mut self.wanted;
        write_steps(contents, &mut self.pending, message, |write| {
            _ = wanted.insert(write);
        });
    }

    fn next_message(&mut self, cx: &LayerContext<'_>, contents: &Contents) -> Vec<u8> {
        let mut message = Message::new(cx);
        self.write_next(contents, &mut message);
        message.into_bytes()
    }
}
