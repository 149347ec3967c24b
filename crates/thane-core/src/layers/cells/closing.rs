//! Closing a cell: its last member removes the summary, and delays its leave until another cell has
//! received the removal.

use std::time::Duration;

use super::directory::{Directory, Listing};
use super::{Cells, directory, set_timer, store, timer};
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::util::time::Time;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time that closing the cell may take. After that, the other cells keep listing the closed
/// cell.
const TIME_MAX: Duration = Duration::from_secs(4);
/// The number of cells that are contacted concurrently, and the maximum number of such rounds.
const PEERS: usize = 3;
const ROUNDS_MAX: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Closing {
    deadline: Option<Time>,
    rounds: u32,
}

impl Cells {
    /// Takes the next step while this member is leaving.
    pub(super) fn close_cell(&mut self, cx: &mut LayerContext<'_>) {
        if let Some(listing) = directory(cx).get(&self.own.name, cx.now()) {
            if !self.is_last_member(cx, &listing) {
                cx.fleet().is_closing_cell = false;
                return;
            }
            let key = Directory::key(&self.own.name);
            store(cx, |kv, cx| kv.delete(cx, &key));
            if self.closing.deadline.is_none() {
                self.closing.deadline = Some(cx.now() + TIME_MAX);
                cx.notice(Level::Info, "cell_closed", || {
                    format!(
                        "all members of cell {} have left; removing it from the directory",
                        self.own.name
                    )
                });
            }
        }
        let Some(deadline) = self.closing.deadline else {
            return;
        };
        let is_idle = self.federation.streams() == 0 && !store(cx, |kv, cx| kv.is_importing(cx));
        let is_over = directory(cx).len() == 0
            || self.federation.is_shared(cx)
            || cx.now() >= deadline
            || is_idle && self.closing.rounds >= ROUNDS_MAX;
        cx.fleet().is_closing_cell = !is_over;
        if is_over {
            return;
        }
        if is_idle || self.closing.rounds == 0 {
            self.closing.rounds += 1;
            for _ in 0..PEERS.min(directory(cx).len()) {
                if let Some(addr) = self.next_peer(cx) {
                    self.compare_with(cx, addr);
                }
            }
        }
        set_timer(cx, timer::CLOSING, CHECK_INTERVAL);
    }

    /// Failed members and unknown contacts may be alive beyond a partition, so they keep the cell
    /// open.
    fn is_last_member(&self, cx: &LayerContext<'_>, listing: &Listing) -> bool {
        self.readiness.is_cell_whole()
            && cx.have_all_others_left()
            && listing
                .summary
                .contacts
                .iter()
                .all(|contact| cx.is_listed(&contact.name))
    }
}
