//! A writer's recovery from reused dots: it switches to a new ID and repeats its writes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use thane_wire::CollectExt;

use super::{Author, Identity, OwnWrite, ReusedWriter, UNKNOWN, short};
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::layers::kv::command::Action;
use crate::layers::kv::contents::Contents;
use crate::layers::kv::lineage::Lineage;
use crate::layers::kv::messages::{Change, Message, Part};
use crate::layers::kv::replica::Replica;
use crate::layers::kv::session::Purpose;
use crate::layers::kv::timer;
use crate::layers::kv::write::{Dot, Write};

/// The number of members that must report their fingerprints, if the cluster has enough. Each may
/// have missed writes.
const WITNESSES: usize = 3;

/// Maximum number of rounds of fingerprint requests. Some members may not respond, so
/// after the last round the writer relies on the reports that it has received.
const ROUNDS_MAX: u32 = 3;

/// Time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

impl Replica {
    /// Looks for dots that have this writer's ID but were written by another process.
    pub(in crate::layers::kv) fn check_identity(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        parts: &[Part],
    ) {
        let Identity {
            author,
            ignores_reuse,
            ..
        } = &self.identity;
        if author.writer == 0 || *ignores_reuse {
            return;
        }
        let foreign = parts
            .iter()
            .flat_map(|part| author.foreign_in(part))
            .collect_set();
        if foreign.is_empty() {
            return;
        }
        // Resolve an earlier reuse first, using the information available.
        self.rewrite_reused(cx, contents);
        cx.counters().kv_identities_renewed += 1;
        cx.notice(Level::Warn, "kv_identity", || {
            "other members have store writes from this member that it did not make: its memory was \
             rolled back, or a copy of it is running elsewhere; switching to a new identity and \
             repeating its writes since then"
                .to_owned()
        });
        let mut author = std::mem::take(&mut self.identity.author);
        // Equal digests prove little here, since they cover dots and not contents.
        author.shared = author
            .shared
            .min(foreign.first().map_or(0, |first| first - 1));
        self.identity.reused = Some(ReusedWriter {
            author,
            foreign,
            known: BTreeSet::new(),
            reporters: BTreeSet::new(),
            rounds: 0,
        });
        // The number of timers is far below the limit.
        _ = cx.set_timer(timer::IDENTITY, Duration::ZERO);
    }

    /// Requests the fingerprints that random members know for the reused ID.
    pub(in crate::layers::kv) fn request_fingerprints(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
    ) {
        let Some(reused) = &mut self.identity.reused else {
            return;
        };
        if reused.rounds >= ROUNDS_MAX {
            self.rewrite_reused(cx, contents);
            return;
        }
        let writer = reused.author.writer;
        let witnesses = cx.choose(WITNESSES);
        reused.rounds += u32::from(!witnesses.is_empty());
        for other in &witnesses {
            let first = Message::of(
                cx,
                &Part::Fingerprints {
                    writer,
                    fingerprints: Vec::new(),
                },
            );
            self.open(
                cx,
                contents,
                other,
                first,
                VecDeque::new(),
                Purpose::Identity,
            );
        }
        _ = cx.set_timer(timer::IDENTITY, ROUND_INTERVAL);
    }

    /// Handles a member's report of the fingerprints that it knows.
    pub(in crate::layers::kv) fn handle_fingerprints(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        by: &Arc<str>,
        parts: &[Part],
    ) {
        // A single member may have missed the other process's writes, and know only this process's
        // writes.
        let enough = WITNESSES.min(cx.members().len().saturating_sub(1));
        for part in parts {
            let Part::Known {
                writer,
                fingerprints,
            } = part
            else {
                continue;
            };
            let Some(reused) = self
                .identity
                .reused
                .as_mut()
                .filter(|reused| reused.author.writer == *writer)
            else {
                continue;
            };
            reused.known.extend(fingerprints);
            reused.reporters.insert(Arc::clone(by));
            if reused.reporters.len() >= enough {
                self.rewrite_reused(cx, contents);
            }
        }
    }

    /// Repeats, under the new ID, the writes made since the histories diverged.
    fn rewrite_reused(&mut self, cx: &mut LayerContext<'_>, contents: &mut Contents) {
        let Some(ReusedWriter {
            author,
            mut foreign,
            known,
            ..
        }) = self.identity.reused.take()
        else {
            return;
        };
        let Author {
            writer,
            last,
            shared,
            ..
        } = author;
        let is_ours = |number: u64, own: &OwnWrite| known.contains(&(number, own.fingerprint));
        let is_foreign = |(number, fingerprint): &(u64, u64)| match author.recent.get(number) {
            _ if *number > last => true,
            Some(own) if *fingerprint == UNKNOWN => !is_ours(*number, own),
            Some(own) => own.fingerprint != *fingerprint,
            None => false,
        };
        foreign.extend(
            known
                .iter()
                .filter(|entry| is_foreign(entry))
                .map(|(number, _)| *number),
        );
        let (Some(first), Some(end)) = (foreign.first().copied(), foreign.last().copied()) else {
            return;
        };
        // Both histories contain everything up to the last write on which they agree.
        let agreed = author
            .recent
            .range(..first)
            .rev()
            .find(|(number, own)| is_ours(**number, own));
        let diverged = agreed
            .map_or(0, |(at, _)| *at)
            .max(if shared < first { shared } else { 0 });
        let since: Vec<_> = author
            .recent
            .range(diverged + 1..)
            .map(|(&number, own)| (Dot { writer, number }, own))
            .collect();
        let was_present: Vec<_> = since
            .iter()
            .map(|(dot, own)| contents.has(&own.key, *dot))
            .collect();
        // These numbers were used by both processes. Replicas that missed the other process's write
        // may have accepted ours, while the rest would report ours as deleted.
        let is_taken = |number: u64| number <= end;
        // Forget these dots, so that other replicas can send their writes.
        self.identity.abandoned.clear();
        for &(dot, own) in since.iter().filter(|(dot, _)| is_taken(dot.number)) {
            if contents.remove(&own.key, dot).is_some() {
                self.persistence.write_changed(&own.key, dot);
            }
            self.identity.abandoned.insert(dot, short(own.fingerprint));
        }
        self.seen.forget(writer, diverged + 1..end.min(last) + 1);
        self.persistence.writer_changed(writer);
        self.identity.matches = 0;
        for ((dot, own), was_present) in since.into_iter().zip(was_present) {
            let Some(write) = &own.write else { continue };
            let number = dot.number;
            let is_counter = write.is_subtotal();
            let is_taken = is_taken(number);
            // This write was removed because another write with this dot was replaced or deleted.
            let is_displaced = foreign.contains(&number) && write.until == 0;
            let is_lost = if is_taken {
                was_present || is_displaced
            } else {
                is_counter && was_present
            };
            if !is_lost {
                continue;
            }
            let is_elsewhere = !is_taken || is_ours(number, own);
            let mut replaces: Vec<_> = is_elsewhere.then_some(dot).into_iter().collect();
            let fingerprints = replaces.iter().map(|_| short(own.fingerprint)).collect();
            if let Some((number, sum)) = author.base(number, diverged) {
                replaces.push(Dot { writer, number });
                if sum != 0 {
                    self.identity
                        .double_counted
                        .insert(Arc::clone(&own.key), (writer, sum));
                }
            }
            let write = Write {
                dot: self.next_dot(cx),
                lineage: Lineage::default(),
                ..write.clone()
            };
            let change = Change {
                key: Arc::clone(&own.key),
                write: Some(write),
                replaces,
                fingerprints,
            };
            self.write(cx, contents, change);
        }
        // Running sessions have skipped the reused dots.
        self.abort_sessions();
        self.restart_comparisons(cx);
    }

    /// Corrects counters after a writer ID was reused. The subtotal from before the two processes
    /// diverged is counted under both the old and the new ID, so it is subtracted once.
    pub(in crate::layers::kv) fn correct_counters(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
    ) {
        if self.identity.double_counted.is_empty() {
            return;
        }
        let double_counted = std::mem::take(&mut self.identity.double_counted);
        let (found, open) = double_counted
            .into_iter()
            .partition(|(key, (writer, _))| has_part(contents, key, *writer));
        self.identity.double_counted = open;
        for (key, (_, sum)) in found {
            // If the counter was deleted meanwhile, there is nothing to correct.
            if has_part(contents, &key, self.writer()) {
                self.perform(
                    cx,
                    contents,
                    &key,
                    Action::Count(sum.saturating_neg()),
                    None,
                );
            }
        }
    }
}

fn has_part(contents: &Contents, key: &str, writer: u64) -> bool {
    let writes = contents.writes_around(key, writer);
    writes
        .iter()
        .any(|write| write.dot.writer == writer && write.is_subtotal())
}
