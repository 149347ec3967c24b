//! Lamport clocks.

/// Maximum distance by which a message may be ahead of the local clock. No cluster sends 2^40
/// messages between two exchanges, and after such a jump every later message would look too old.
pub(crate) const LAMPORT_JUMP_MAX: u64 = 1 << 40;

/// A counter that stays ahead of every time it has seen. (Serf: `lamport.go`.)
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LamportClock(u64);

impl LamportClock {
    /// Creates a clock at 1, because 0 means "no time".
    pub(crate) fn new() -> Self {
        Self(1)
    }

    /// The time for the next message.
    pub(crate) fn time(self) -> u64 {
        self.0
    }

    /// Advances the clock after this node has sent a message.
    pub(crate) fn increment(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// Advances the clock past an observed time.
    ///
    /// # Errors
    /// Fails if the time is more than [`LAMPORT_JUMP_MAX`] ahead. The clock is unchanged, and the
    /// caller should drop the message.
    pub(crate) fn witness(&mut self, seen: u64) -> Result<(), LamportJump> {
        if seen > self.0.saturating_add(LAMPORT_JUMP_MAX) {
            return Err(LamportJump);
        }
        self.0 = self.0.max(seen.saturating_add(1));
        Ok(())
    }
}

/// A Lamport time that is implausibly far ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LamportJump;

#[cfg(test)]
mod tests {
    use super::*;

    /// Serf: `lamport_test.go`.
    #[test]
    fn the_clock_runs_ahead_of_what_it_sees() {
        let mut clock = LamportClock(0);
        assert_eq!(clock.time(), 0);
        clock.increment();
        assert_eq!(clock.time(), 1);
        for seen in [41, 41, 30] {
            clock.witness(seen).unwrap();
            assert_eq!(clock.time(), 42, "after {seen}");
        }
    }

    /// Replays operations recorded from Serf's clock. That clock is unbounded, so ours rejects the
    /// times near the end of the range.
    #[test]
    fn the_clock_matches_every_recorded_operation() {
        let all: serde_json::Value =
            serde_json::from_str(include_str!("../../tests/vectors/serf/small.json")).unwrap();
        let mut refused = 0;
        let mut same = 0;
        let mut listed = 0;
        for trace in all["lamport"].as_array().unwrap() {
            let mut clock = LamportClock(0);
            for step in trace.as_array().unwrap() {
                match step["op"].as_str().unwrap() {
                    "time" => {}
                    "increment" => clock.increment(),
                    _ => {
                        let before = clock;
                        let seen = step["value"].as_u64().unwrap();
                        if clock.witness(seen) == Err(LamportJump) {
                            assert!(seen > LAMPORT_JUMP_MAX);
                            assert_eq!(clock, before);
                            refused += 1;
                            listed += 1;
                            continue;
                        }
                    }
                }
                if refused == 0 {
                    assert_eq!(clock.time(), step["time"].as_u64().unwrap(), "{step}");
                    same += 1;
                } else {
                    listed += 1;
                }
            }
        }
        assert_eq!(refused, 4);
        eprintln!(
            "compat: Lamport clocks | cases={} same={same} listed={listed}",
            same + listed
        );
    }

    #[test]
    fn an_absurd_jump_is_refused_and_changes_nothing() {
        let mut clock = LamportClock::new();
        assert_eq!(clock.witness(u64::MAX), Err(LamportJump));
        assert_eq!(clock.time(), 1);
        clock.witness(LAMPORT_JUMP_MAX).unwrap();
        assert_eq!(clock.time(), LAMPORT_JUMP_MAX + 1);
    }
}
