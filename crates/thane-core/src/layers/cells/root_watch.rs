//! Frequent contact with the cells that cannot find the fleet by themselves.
//!
//! A *root* is a cell without a seed in any other cell. If it loses its data, nothing distinguishes
//! it from the first cell of a new fleet, so the other cells must reach it before it stops waiting
//! for them (see `readiness`). They share that work, which costs the whole fleet about one
//! comparison per second for each root.

use std::net::SocketAddr;
use std::time::Duration;

use super::subscriptions::{PERIOD_MAX, wants_subscriptions};
use super::{Cells, directory, set_timer, timer};
use crate::layer::LayerContext;
use crate::util::time::Time;

/// A cell contacts the roots once per period: this duration times the number of cells that share
/// the work, but at least `PERIOD_MIN`.
const PERIOD_PER_CELL: Duration = Duration::from_secs(1);
const PERIOD_MIN: Duration = Duration::from_millis(2500);
/// Maximum number of roots that one cell contacts per period.
const ROOTS_MAX: usize = 3;
/// How long a root is contacted after it has left the directory. A graceful leave often precedes a
/// rebuild.
const MEMORY: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(super) struct RootWatch {
    is_running: bool,
    roots: Vec<Root>,
    /// When the roots were last listed.
    listed: Time,
    turn: usize,
}

#[derive(Debug)]
struct Root {
    name: String,
    contacts: Vec<SocketAddr>,
}

impl Cells {
    /// Reads the roots from the directory. Only the member that writes the cell's summary calls
    /// this.
    pub(super) fn find_roots(&mut self, cx: &mut LayerContext<'_>) {
        let watch = &mut self.root_watch;
        let now = cx.now();
        let directory = directory(cx);
        let mut roots: Vec<_> = directory
            .roots(now)
            .filter(|root| root.name != self.own.name)
            .map(|root| Root {
                contacts: root.summary.contacts.iter().map(|it| it.addr).collect(),
                name: root.name,
            })
            .collect();
        if roots.is_empty() {
            // A cell that is still listed has found its seeds, and needs no more visits.
            let has_left = |root: &Root| directory.get(&root.name, now).is_none();
            return watch.roots.retain(has_left);
        }
        if roots.len() > ROOTS_MAX {
            cx.shuffle(&mut roots);
            roots.truncate(ROOTS_MAX);
        }
        watch.roots = roots;
        watch.listed = now;
        if !std::mem::replace(&mut watch.is_running, true) {
            // A subscriber gets no changes until its first visit.
            let span = if wants_subscriptions(cx) {
                PERIOD_MIN
            } else {
                period(cx)
            };
            let phase = span.mul_f64(cx.random_fraction());
            set_timer(cx, timer::ROOT_WATCH, phase);
        }
    }

    pub(super) fn visit_roots(&mut self, cx: &mut LayerContext<'_>) {
        let watch = &mut self.root_watch;
        if !self.placement.is_writer() || !cx.is_alive() || cx.now().since(watch.listed) > MEMORY {
            *watch = RootWatch::default();
            return self.subscriptions.hand_over(cx);
        }
        watch.turn = watch.turn.wrapping_add(1);
        if wants_subscriptions(cx) {
            return self.visit_sources(cx);
        }
        // The seed is the machine that matters most, and it may not be a contact, or may have a new
        // address.
        let seed = self.placement.seed();
        let others = watch
            .roots
            .iter()
            .map(|root| &root.contacts)
            .filter(|contacts| !seed.is_some_and(|seed| contacts.contains(&seed)));
        let contacts =
            others.filter_map(|contacts| Some(contacts[watch.turn.checked_rem(contacts.len())?]));
        for addr in seed.into_iter().chain(contacts).collect::<Vec<_>>() {
            self.compare_with(cx, addr);
        }
        let period = period(cx);
        set_timer(cx, timer::ROOT_WATCH, period);
    }

    /// Visits the same cells on subscriptions, and stays with any contact that has accepted one.
    fn visit_sources(&mut self, cx: &mut LayerContext<'_>) {
        let RootWatch { roots, turn, .. } = &self.root_watch;
        let works = |addr: &SocketAddr| self.subscriptions.works_at(*addr, cx.now());
        let mut seed = self.placement.seed();
        let mut sources = Vec::new();
        for Root { contacts, .. } in roots.iter().filter(|root| !root.contacts.is_empty()) {
            let own_seed = seed.take_if(|seed| contacts.contains(seed));
            match contacts.iter().copied().find(works) {
                Some(contact) => sources.push(contact),
                None => sources.extend(
                    own_seed
                        .into_iter()
                        .chain([contacts[turn % contacts.len()]]),
                ),
            }
        }
        sources.extend(seed);
        sources.sort_unstable();
        sources.dedup();

        self.subscriptions.retain(cx, &sources);
        for addr in sources {
            self.visit_source(cx, addr);
        }
        self.subscriptions.review_service(cx);
        let period = if self.subscriptions.is_refused() {
            period(cx)
        } else {
            period(cx).min(PERIOD_MAX)
        };
        set_timer(cx, timer::ROOT_WATCH, period);
    }
}

fn period(cx: &mut LayerContext<'_>) -> Duration {
    (PERIOD_PER_CELL * directory(cx).len().saturating_sub(1) as u32).max(PERIOD_MIN)
}
