//! Backpressure: periods in which the socket accepts no more packets.
//!
//! The driver reports when its socket is full and when it accepts packets again. In between, probes
//! and gossip rounds wait, because a round that is never received is useless and a probe whose ping
//! was not sent proves nothing. When sending resumes, at most one overdue probe and one overdue
//! gossip round run. Tasks that send no packets continue. memberlist's tasks behave the same way
//! when the socket blocks them. A state exchange started by one of these tasks still times out like
//! any other stream.
//!
//! With [`crate::Detector::pause_doubt`], the node is more cautious. A node that cannot send gets
//! no acks, and usually receives nothing else either, since a full socket is the first symptom of a
//! starved or blocked process. A probe that times out during this period is therefore dropped
//! without a verdict, no suspicion expires, and every suspicion is extended by the lost time. A
//! state exchange is deferred and runs afterward, to fetch what was missed.

use std::time::Duration;

use crate::context::held::Held;
use crate::node::Node;
use crate::node::detector::FailureDetector;
use crate::node::dissemination::Dissemination;
use crate::util::time::Time;

impl Node {
    /// Reports that the socket is full, so the last input's packets cannot be sent yet. The driver
    /// may drop or buffer them. Repeated calls have no effect.
    pub fn handle_sends_held(&mut self, now: Time) {
        self.cx.held.get_or_insert(Held {
            since: self.cx.now,
            extension: Duration::ZERO,
            gossip: false,
            push_pull: false,
        });
        self.advance(now);
        // Members being checked cannot be pinged, and may not have received the last ping.
        self.detector.abandon_checks(&mut self.cx);
        self.detector.abandon_trials();
        self.settle();
    }

    /// Reports that packets can be sent again, and that any buffered packets have been sent.
    pub fn handle_sends_resumed(&mut self, now: Time) {
        self.advance(now);
        if let Some(held) = self.cx.held.take() {
            if self.cx.config.detector.pause_doubt {
                if self.detector.probe_is_overdue(&self.cx) {
                    self.cx.awareness.apply(1);
                    self.detector.abandon_probe(&mut self.cx);
                }
                let lost = self.cx.now.since(held.since).saturating_sub(held.extension);
                FailureDetector::extend_suspicions(&mut self.cx, lost);
            }
            self.detector.resume_probe(&mut self.cx, held.since);
            if held.gossip {
                Dissemination::gossip_round(&mut self.cx, &mut self.layers);
            }
            if held.push_pull {
                self.push_pull_with_random_peer();
            }
        }
        self.settle();
    }
}
