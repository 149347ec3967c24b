//! Corrections: the parts with which a restore sets a counter to its saved value.
//!
//! A correction holds the difference between the saved value and the counter's other parts, so
//! concurrent increments still count. As ordinary increments, the differences of concurrent
//! restores would add up. Corrections therefore come from a reserved range of writers, and a
//! counter keeps only its latest one.

use std::ops::RangeInclusive;
use std::time::Duration;

use thane_wire::Error;
use thane_wire::wire::wire;

use crate::layer::LayerContext;
use crate::layers::kv::command::{Action, Edit};
use crate::layers::kv::contents::Contents;
use crate::layers::kv::messages::Change;
use crate::layers::kv::replica::Replica;
use crate::layers::kv::write::{Dot, Payload, TIME_MAX, Write};
use crate::util::time::milliseconds;

/// The day in the writer ID of a correction. No process has this day.
pub(in crate::layers::kv) const CORRECTION_DAY: u64 = 0xfffd;
const WRITERS: RangeInclusive<u64> = CORRECTION_DAY << 48..=((CORRECTION_DAY + 1) << 48) - 1;

/// The value that a restore gives a counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CounterTotal {
    /// The counter's key.
    pub key: String,
    /// Its value.
    pub total: i64,
    /// The lifetime of the correction in milliseconds, or 0 if it does not expire.
    pub lasts_ms: u64,
}

wire! {
    struct CounterTotal[3] { key, total, lasts_ms }
}

impl CounterTotal {
    /// Describes the value of a counter, and the lifetime of its correction.
    pub fn new(key: String, total: i64, lasts: Option<Duration>) -> Self {
        Self {
            key,
            total,
            lasts_ms: lasts.map_or(0, |lasts| milliseconds(lasts).max(1)),
        }
    }
}

/// Returns the corrections of a counter, oldest first.
fn corrections(contents: &Contents, key: &str) -> Vec<Write> {
    let mut writes: Vec<_> = contents.find(key).map_or_default(|key| {
        let dots = key.dots_of(WRITERS);
        dots.filter_map(|dot| key.write(dot)).collect()
    });
    writes.sort_unstable_by_key(Write::age);
    writes
}

impl Replica {
    /// Sets all of these counters, or none.
    pub(in crate::layers::kv) fn correct(
        &mut self,
        cx: &mut LayerContext<'_>,
        contents: &mut Contents,
        counters: &[CounterTotal],
    ) -> Result<(), Error> {
        let as_edit = |counter: &CounterTotal| Edit {
            key: counter.key.clone(),
            action: Action::Count(0),
            expects: None,
            lasts: None,
        };
        let edits: Vec<_> = counters.iter().map(as_edit).collect();
        self.check(contents, &edits)?;
        // With a new writer for each command, a machine that is rolled back cannot reuse a dot.
        let writer = CORRECTION_DAY << 48 | self.writer_bits(cx);
        for (number, counter) in (1..).zip(counters) {
            let change = self.correction(cx, contents, Dot { writer, number }, counter);
            self.apply(cx, contents, &change, None);
            self.judge.has_own_data = true;
        }
        Ok(())
    }

    fn correction(
        &mut self,
        cx: &LayerContext<'_>,
        contents: &Contents,
        dot: Dot,
        counter: &CounterTotal,
    ) -> Change {
        let key = counter.key.as_str();
        let earlier = corrections(contents, key);
        let present = contents.find(key).map_or(0, |key| contents.total(key));
        let amount = i128::from(counter.total) - i128::from(present) + contents.sum(key, &earlier);
        let amount = amount.clamp(i64::MIN.into(), i64::MAX.into()) as i64;
        // It must outrank the corrections that it replaces, even if their clock was far ahead.
        let after = earlier.last().map_or(0, |latest| latest.time + 1);
        let time = self.next_time(cx.now()).max(after).min(TIME_MAX);
        let until = match counter.lasts_ms {
            0 => 0,
            lasts => (time / 1000).saturating_add(lasts),
        };
        Change {
            key: key.into(),
            write: Some(Write::new(dot, time, until, Payload::counter(amount))),
            replaces: earlier.iter().map(|write| write.dot).collect(),
            fingerprints: Vec::new(),
        }
    }

    /// Removes all but the latest correction of a counter, if the write that was `added` is one.
    pub(in crate::layers::kv) fn keep_latest_correction(
        &mut self,
        contents: &mut Contents,
        key: &str,
        added: Dot,
    ) {
        if WRITERS.contains(&added.writer) {
            for write in corrections(contents, key).iter().rev().skip(1) {
                self.remove(contents, key, write.dot);
            }
        }
    }
}
