//! How long a call should wait beyond its timeout, which is meant for a fast line.

use std::time::Duration;

use super::Calls;
use crate::api::output::StreamId;
use crate::context::Context;
use crate::context::line::DELAY_MAX;
use crate::util::time::Time;

/// The round trips that a call may take, which allow for one retransmission. A new connection with
/// TLS needs as many again.
const ROUND_TRIPS: u32 = 4;
/// Minimum time that a transfer may stand still. TCP pauses about this long after a loss on a slow
/// line.
const STALL_MIN: Duration = Duration::from_secs(2);
/// Maximum time for a transfer. The largest call takes half as long at 64 kbit/s.
const TRANSFER_MAX: Duration = Duration::from_secs(360);

/// The evidence that a call is late because of its line, and not because the callee is gone. The
/// default is that there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Patience {
    /// The round trip to the callee.
    pub round_trip: Duration,
    /// The time since the connection was dialed.
    pub dialed: Option<Duration>,
    /// The time since a large request or response last made progress on it.
    pub moved: Option<Duration>,
    /// Whether the connection is established. Until then, each further call dials another one.
    pub is_connected: bool,
}

impl Patience {
    /// Examines the connection that carries the calls on this line to this member.
    pub fn of(node: &crate::Node, now: Time, member: &str, line: u8) -> Self {
        let calls = node.layer::<Calls>();
        let stream = calls.and_then(|calls| calls.lines.get(&(member.to_owned(), line)));
        Self::on(node.context(), now, member, stream.copied())
    }

    pub(crate) fn on(cx: &Context, now: Time, member: &str, stream: Option<StreamId>) -> Self {
        let stream = stream.and_then(|id| cx.streams.get(&id));
        Self {
            round_trip: cx.round_trip_to(member),
            dialed: stream.map(|stream| now.since(stream.begun)),
            moved: stream.and_then(|stream| Some(now.since(stream.moved_at?))),
            is_connected: stream.is_some_and(|stream| stream.connected),
        }
    }

    /// Returns how much longer a call should wait, which has waited this long and has this timeout.
    pub fn remaining(&self, waited: Duration, timeout: Duration) -> Duration {
        self.for_response(waited, timeout)
            .max(self.for_transfer(waited, timeout))
    }

    /// The part of [`Patience::remaining`] that the round trip explains.
    pub fn for_response(&self, waited: Duration, timeout: Duration) -> Duration {
        let is_new = self.dialed.is_some_and(|dialed| dialed <= waited);
        let round_trips = if is_new { 2 * ROUND_TRIPS } else { ROUND_TRIPS };
        self.time_for(round_trips)
            .max(timeout)
            .saturating_sub(waited)
    }

    /// The part of [`Patience::remaining`] that a moving transfer explains.
    pub fn for_transfer(&self, waited: Duration, timeout: Duration) -> Duration {
        let stall_max = self.time_for(ROUND_TRIPS).max(timeout).max(STALL_MIN);
        match self.moved {
            Some(stall) if stall < waited && waited < TRANSFER_MAX => {
                stall_max.saturating_sub(stall)
            }
            _ => Duration::ZERO,
        }
    }

    fn time_for(&self, round_trips: u32) -> Duration {
        (self.round_trip * round_trips).min(DELAY_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_line_or_a_moving_transfer_extends_a_timeout() {
        let ms = Duration::from_millis;
        let old = Some(1_000_000);
        for (name, round_trip, dialed, moved, waited, remaining) in [
            ("a dead peer on a fast line", 1, old, None, 2000, 0),
            ("an earlier transfer", 1, old, Some(2500), 2000, 0),
            ("a queue", 3000, old, None, 2000, 10_000),
            ("a new connection", 1000, Some(2000), None, 2000, 6000),
            ("a huge delay", 60_000, old, None, 2000, 13_000),
            ("a moving transfer", 1, old, Some(300), 60_000, 1700),
            ("a transfer that has stalled", 1, old, Some(2000), 60_000, 0),
            ("a transfer without end", 1, old, Some(300), 360_000, 0),
        ] {
            let patience = Patience {
                round_trip: ms(round_trip),
                dialed: dialed.map(ms),
                moved: moved.map(ms),
                ..Patience::default()
            };
            assert_eq!(
                patience.remaining(ms(waited), ms(2000)),
                ms(remaining),
                "{name}"
            );
        }
    }
}
