//! The report of a node whose last handle was dropped, and which therefore hands over nothing.

use super::Driver;
use crate::unshared::{Unshared, fate};

impl Driver {
    /// Logs the data that the node takes with it.
    pub(super) fn report_drop(&mut self) {
        let replicas = cfg_select! {
            feature = "layers" => self.unconfirmed_changes(),
            _ => Some(Unshared::default()),
        };
        let Some(replicas) = replicas.filter(|_| self.core.members().nth(1).is_some()) else {
            return;
        };
        let events = self.core.user_events_being_sent() as u64;
        let unshared = Unshared { events, ..replicas };
        if !unshared.is_empty() {
            let fate = fate(&self.core);
            tracing::error!(target: "thane::driver", kind = "handover_skipped", "the node's last handle was dropped before another member had confirmed {unshared}; \
                 {fate}. Call Node::shutdown or Node::leave first");
        }
    }

    /// Returns `None` if no member remains that could take them.
    #[cfg(feature = "layers")]
    fn unconfirmed_changes(&mut self) -> Option<Unshared> {
        use thane_core::handover::{Command, NUMBER, Status};
        use thane_core::{Answer, Input};

        let count = Input::Layer {
            layer: NUMBER,
            command: Command::Count.encode(),
        };
        let now = self.now();
        let status: Status = match self.core.handle(now, count) {
            Answer::Layer(Ok(status)) => thane_wire::wire::decode(&status).unwrap_or_default(),
            _ => Status::default(),
        };
        (!status.is_last_member).then(|| Unshared::of(&status))
    }
}
