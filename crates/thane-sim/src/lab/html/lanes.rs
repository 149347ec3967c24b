//! Draws the timeline of suspicions about a member, with one lane per observer.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::lab::report::Report;
use crate::lab::timeline::{Entry, EntryKind};

/// Maximum number of lanes drawn.
const LANES_MAX: usize = 36;
/// Maximum number of bars and dots per lane.
const MARKS_MAX: usize = 200;

/// The data of the timeline.
#[derive(Debug, Serialize)]
pub(super) struct Lanes {
    #[serde(skip)]
    pub(super) title: String,
    #[serde(skip)]
    pub(super) entries: Vec<Entry>,
    from: f64,
    until: f64,
    #[serde(rename = "lanes")]
    each: Vec<Lane>,
    /// The number of observers that did not get a lane.
    more: usize,
}

#[derive(Debug, Default, Serialize)]
struct Lane {
    name: String,
    bars: Vec<Bar>,
    dots: Vec<Dot>,
}

/// A period during which the lane's observer saw the member in one state.
#[derive(Debug, Serialize)]
struct Bar {
    from: f64,
    until: f64,
    /// `up`, `down`, `suspected` or `failed`.
    what: &'static str,
    why: String,
}

/// A point event.
#[derive(Debug, Serialize)]
struct Dot {
    at: f64,
    what: &'static str,
    why: String,
}

impl Lanes {
    /// Prefixes the title with the name of a study in a comparison.
    pub(super) fn titled(self, study: &str) -> Self {
        Self {
            title: format!("{study}: {}", self.title),
            ..self
        }
    }
}

/// The timeline of a run, if there was any suspicion.
pub(super) fn lanes(report: &Report) -> Option<Lanes> {
    let timeline = report.timeline.as_ref()?;
    let first = timeline.entries.first()?.at;
    let last = timeline.entries.last()?.at;
    let room = ((last - first) * 0.05).max(0.5);
    let from = (first - room).max(0.0);
    let until = (last + room).min(report.seconds.max(last));
    let mut order = vec![timeline.member.as_str()];
    let mut by_lane: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for entry in &timeline.entries {
        let name = entry.seen_by.as_str();
        if !order.contains(&name) {
            order.push(name);
        }
        by_lane.entry(name).or_default().push(entry);
    }
    let more = order.len().saturating_sub(LANES_MAX);
    order.truncate(LANES_MAX);
    let lanes = order.iter().map(|name| {
        let entries = by_lane.get(name).map_or_default(Vec::as_slice);
        let is_own = *name == timeline.member;
        lane(name, is_own, entries, from, until)
    });
    let each = lanes.collect();
    let title = format!("Suspicions about {}", timeline.member);
    Some(Lanes {
        title,
        entries: timeline.entries.clone(),
        from,
        until,
        each,
        more,
    })
}

fn lane(name: &str, is_own: bool, entries: &[&Entry], from: f64, until: f64) -> Lane {
    let mut lane = Lane {
        name: name.to_owned(),
        ..Lane::default()
    };
    let mut open = is_own.then(|| Bar {
        from,
        until,
        what: "up",
        why: "its process is running".to_owned(),
    });
    for entry in entries {
        if lane.bars.len() + lane.dots.len() >= MARKS_MAX {
            break;
        }
        let next = match entry.kind {
            EntryKind::Suspected => Some("suspected"),
            EntryKind::Failed => Some("failed"),
            EntryKind::Down => Some("down"),
            EntryKind::Up => Some("up"),
            EntryKind::Refuted | EntryKind::Back => None,
            EntryKind::Confirmed => {
                lane.dots.push(Dot {
                    at: entry.at,
                    what: "confirmed",
                    why: entry.why.clone(),
                });
                continue;
            }
        };
        if let Some(bar) = open.take() {
            lane.bars.push(Bar {
                until: entry.at,
                ..bar
            });
        }
        match next {
            Some(what) => {
                open = Some(Bar {
                    from: entry.at,
                    until,
                    what,
                    why: entry.why.clone(),
                });
            }
            None => lane.dots.push(Dot {
                at: entry.at,
                what: "refuted",
                why: entry.why.clone(),
            }),
        }
    }
    lane.bars.extend(open);
    lane
}
