//! Builds polls, and applies their responses.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use thane_core::consistent::Part;
use tokio::time::Instant;

use super::eviction::Load;
use super::indexes::Indexes;
use super::{Entry, Linger, Subscriptions};
use crate::consistent::partial::cut::{self, PAGE_BYTES_MAX};
use crate::consistent::partial::messages::{Cut, Excerpt, Group, Range};
use crate::consistent::partial::sessions;
use crate::consistent::{Replica, pages};
use crate::topics::authority::Hints;
use crate::topics::authority::wanted::{Amendment, Ask, PARTS_MAX, Segment, Wanted};

/// Maximum total length of the keys and prefixes in a request, which must fit into a call.
const TEXT_BYTES_MAX: usize = 512 << 10;
/// Notices are admitted up to this number of parts, because no prefix can replace one. They get half of
/// a poll's reserve, and parts that have already loaded get the rest.
const NOTICES_UNTIL: usize = PARTS_MAX + PARTS_MAX / 2;
/// The time that a page should take. Reads and writes wait for the page in flight, but on a satellite
/// link, pages grow only if this exceeds the three round trips that TCP needs to open its window.
const PAGE_TIME: Duration = Duration::from_millis(2500);

/// A request that awaits its response.
#[derive(Debug)]
pub(super) struct Sent {
    is_whole: bool,
    asks: Vec<Part>,
    /// Its parts of the kind [`Part::Changes`].
    notices: Vec<Part>,
}

/// Whether the voter cannot tell when a part changes, so that every poll must compare its digests.
const fn is_always_compared(part: &Part) -> bool {
    matches!(part, Part::SessionsOf(_) | Part::Sessions)
}

impl Subscriptions {
    /// Forgets the last request, whose response will not be applied.
    pub(in crate::consistent) fn cancel(&mut self) {
        self.sent = None;
    }

    /// Adds the next request for this voter to a poll. The response must be passed to
    /// [`Subscriptions::receive`].
    pub(in crate::consistent) fn request(&mut self, voter: &str, hints: &mut Hints, now: Instant) {
        self.cancel();
        self.review_overflow(now);
        self.registration.address(voter);
        let mut wanted = Wanted {
            bytes_max: self.page_bytes,
            outcomes: self.missing_outcomes(),
            ..Wanted::default()
        };
        let mut amendment = Amendment::default();
        let mut notices = Vec::new();
        for part in self.parts_to_name() {
            if !self.is_wanted(&part) {
                self.registration.remove(&part);
                self.refuse_if_hopeless(&part);
                continue;
            }
            let number = self.registration.insert(&part);
            let entry = &self.entries[&part];
            wanted.revision = wanted.revision.max(entry.revision_min);
            if let Part::Changes(prefix) = &part {
                amendment.notices.push((number, Arc::clone(prefix)));
                notices.push(part);
            } else {
                amendment.numbers.push(number);
                wanted.asks.push(self.ask(part, entry));
            }
        }
        self.registration.seal(&mut amendment);

        wanted.delays = cut::digest_of_delays(&cut::delays_in(&self.draft.store, wanted.parts()));
        self.sent = Some(Sent {
            is_whole: amendment.is_whole,
            asks: wanted.parts().cloned().collect(),
            notices,
        });
        hints.wanted = Some(wanted);
        hints.amendment = Some(amendment);
    }

    /// Loaded parts come first, so that a long load does not make them stale, and then small loads
    /// before large ones.
    fn parts_to_name(&mut self) -> Vec<Part> {
        let mut parts: Vec<_> = if self.registration.is_whole() {
            self.entries.keys().cloned().collect()
        } else {
            self.pending.iter().cloned().collect()
        };
        self.pending.retain(|part| !self.loaded.encloses(part));
        parts.sort_by_cached_key(|part| {
            let entry = &self.entries[part];
            (!entry.is_loaded, entry.pages)
        });
        parts
    }

    /// Whether the voter should follow this part. Polls have room for twice [`PARTS_MAX`].
    fn is_wanted(&self, part: &Part) -> bool {
        if *part == Part::Summary || self.loaded.encloses(part) {
            return false;
        }
        let registration = &self.registration;
        // Readers rely on it, or the voter is already sending it.
        if self.entries[part].is_loaded || registration.contains(part) {
            return true;
        }
        // These replace all parts that do not fit.
        if Part::everything().contains(part) {
            return true;
        }
        if matches!(part, Part::Changes(_)) {
            return registration.len() < NOTICES_UNTIL;
        }
        let text_bytes = registration.text_bytes() + part.text_bytes();
        registration.len() < PARTS_MAX && text_bytes <= TEXT_BYTES_MAX
    }

    fn ask(&self, part: Part, entry: &Entry) -> Ask {
        let store = &self.draft.store;
        let groups = sessions::groups(store, &part);
        let digests = groups.iter().map(|it| sessions::digest(store, it));
        Ask {
            segments: part.text().map_or_default(|_| entry.segments.clone()),
            digests: digests.collect(),
            part,
        }
    }

    fn review_overflow(&mut self, now: Instant) {
        let is_over = self.entries.len() > PARTS_MAX || self.text_bytes > TEXT_BYTES_MAX;
        if !is_over {
            self.overflow = None;
        } else if self.overflow.is_none() {
            self.overflow = Some(self.hold(&Part::everything(), Linger::Long, now));
        }
    }

    /// Adapts the size of pages to the time that a full one has taken.
    pub(in crate::consistent) fn time_page(&mut self, excerpt: &Excerpt, time: Duration) {
        if excerpt.cut.is_some() {
            self.page_bytes =
                pages::next_size(self.page_bytes, time, PAGE_TIME).min(PAGE_BYTES_MAX);
        } else if time > PAGE_TIME {
            self.shrink_pages();
        }
    }

    pub(in crate::consistent) fn shrink_pages(&mut self) {
        self.page_bytes = pages::BYTES_MIN.max(self.page_bytes / 2);
    }

    /// Applies the response to the last request. Returns `None` if it is unusable, because the voter
    /// does not know this member's parts. Otherwise, updates the replica if all loaded parts are at one
    /// revision, and returns whether they are.
    pub(in crate::consistent) fn receive(
        &mut self,
        mut excerpt: Excerpt,
        replica: &Replica,
        now: Instant,
    ) -> Option<bool> {
        let sent = self.sent.take()?;
        let examined = self.examined(&sent, &excerpt)?;
        let before = self.draft.store.revision();
        let revision = excerpt.summary.revision();
        if excerpt.is_reset {
            self.start_over();
        }
        self.receive_outcomes(mem::take(&mut excerpt.outcomes), now);

        let draft = &mut self.draft;
        draft.store.set_summary(excerpt.summary);
        draft.update.time = excerpt.time;
        draft.update.sessions_changed = excerpt.sessions_changed;
        if let Some(delays) = excerpt.delays {
            draft.set_delays(&examined, delays.all);
        }
        self.apply(&examined, excerpt.groups, excerpt.ranges);

        let cut_at = excerpt
            .cut
            .as_ref()
            .map_or(usize::MAX, |cut| cut.ask as usize);
        let (complete, incomplete) = examined.split_at(cut_at.min(examined.len()));
        self.fall_behind(incomplete, excerpt.cut, before, revision);
        let mut loads = self.complete(complete.iter().chain(&sent.notices), revision);
        let unfinished = self.cut_in.clone().filter(|_| !self.is_torn);
        loads.extend(unfinished.map(|part| Load {
            part,
            final_bytes: excerpt.receipt.map_or(0, |it| it.cut_bytes as usize),
        }));
        for load in &loads {
            self.make_room(load);
        }

        self.progress += u64::from(!loads.is_empty() || self.is_torn);
        if !self.is_torn {
            self.publish(replica, now);
        }
        Some(!self.is_torn)
    }

    /// Returns the parts to which the indexes in an excerpt refer.
    fn examined(&mut self, sent: &Sent, excerpt: &Excerpt) -> Option<Vec<Part>> {
        let receipt = excerpt.receipt.as_ref();
        let changed = receipt.filter(|it| it.is_kept).and_then(|receipt| {
            let part = |number: &u64| self.registration.part(*number).cloned();
            receipt.changed.iter().map(part).collect::<Option<Vec<_>>>()
        });
        if sent.is_whole {
            self.is_turned_away = receipt.is_some_and(|it| !it.is_kept);
        }
        let Some(mut parts) = changed else {
            self.registration.reset();
            return sent.is_whole.then(|| sent.asks.clone());
        };
        self.registration.acknowledge();
        parts.extend_from_slice(&sent.asks);
        Some(parts)
    }

    /// Forgets all revisions, because they belong to a history that the voters have lost.
    fn start_over(&mut self) {
        for (part, entry) in &mut self.entries {
            entry.revision_min = 0;
            if !self.loaded.encloses(part) {
                entry.segments = Segment::whole(None);
            }
        }
        self.revision_min = 0;
        self.whole_revision = None;
        self.indexes = Indexes::default();
        self.give_up_outcomes(self.awaited.len());
    }

    fn apply(&mut self, examined: &[Part], groups: Vec<Group>, ranges: Vec<Range>) {
        for group in groups {
            if let Some(part) = examined.get(group.ask as usize) {
                self.draft.apply_group(part, group);
            }
        }
        for range in ranges {
            let part = examined.get(range.ask as usize);
            if let Some((part, entry)) = part.and_then(|it| Some((it, self.entries.get_mut(it)?))) {
                if !entry.is_loaded {
                    entry.deleted_until = entry.deleted_until.max(range.deleted_until);
                }
                self.draft.apply_range(part, range, entry.is_loaded);
            }
        }
    }

    /// Records the parts that stay at the revision `before`, because the response was full.
    fn fall_behind(&mut self, parts: &[Part], cut: Option<Cut>, before: u64, revision: u64) {
        self.is_torn = false;
        self.cut_in = parts.first().cloned();
        for part in parts {
            let Some(entry) = self.entries.get_mut(part) else {
                continue;
            };
            self.is_torn |= entry.is_loaded;
            if entry.segments.is_empty() {
                entry.segments = Segment::whole(Some(before));
            }
            self.pending.insert(part.clone());
        }
        if let Some(entry) = parts.first().and_then(|it| self.entries.get_mut(it)) {
            entry.pages += u32::from(!entry.is_loaded);
            if let Some(reached) = cut.and_then(|cut| cut.reached) {
                entry.advance(reached, revision);
            }
        }
    }

    /// Records the parts that are at the new revision, and returns those that have finished loading.
    fn complete<'a>(&mut self, parts: impl Iterator<Item = &'a Part>, revision: u64) -> Vec<Load> {
        let mut loads = Vec::new();
        for part in parts {
            let Some(entry) = self.entries.get_mut(part) else {
                continue;
            };
            if entry.is_loaded {
                entry.segments.clear();
                if let Part::Changes(prefix) = part {
                    self.draft.update.keys.push(Arc::clone(prefix));
                }
            } else if self.is_torn || revision < entry.revision_min {
                entry.segments = Segment::whole(Some(revision));
                continue;
            } else {
                self.finish_loading(part);
                loads.push(Load {
                    part: part.clone(),
                    final_bytes: 0,
                });
            }
            if !is_always_compared(part) && !self.loaded.encloses(part) {
                self.pending.remove(part);
            }
        }
        loads
    }

    /// Marks a part as loaded, along with those inside it. The next poll unregisters them.
    fn finish_loading(&mut self, part: &Part) {
        self.mark_loaded(part, 0);
        let deleted_until = self.loaded.deleted_until(part).unwrap_or(0);
        for inner in self.inside(part) {
            if !self.entries[&inner].is_loaded {
                self.mark_loaded(&inner, deleted_until);
            }
            self.pending.insert(inner);
        }
    }
}
