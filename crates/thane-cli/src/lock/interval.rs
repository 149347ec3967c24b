//! `thane lock -min-interval`: the holder compares the time at which it got the lock with the time
//! that the last run has stored. The leader assigns both, so the hosts' clocks count only if there is
//! evidence that the leader's was wrong.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thane::consistent::lock_key;
use thane_api::client::{Client, RpcError};
use thane_api::documents::locks::LEASE_MIN;
use thane_term::format::span;
use thane_term::goflags::Parsed;
use thane_term::local_time::unix_ms;
use thane_term::output::Failure;
use thane_wire::rpc::{
    ChangeSession, ConsistentEdit, ListSessions, ReadConsistentKeys, SessionChange,
    WriteConsistentKeys,
};

use super::claim::RETRY;
use super::{Event, Lock, WITHDRAW_MAX, exit, lease_time, report};
use crate::connection::{connect, failed};

impl Lock<'_> {
    /// Returns whether the command should run, and records its start if so.
    pub(super) fn is_due(
        &mut self,
        parsed: &Parsed,
        interval: Duration,
        events: Sender<Event>,
    ) -> Result<bool, Failure> {
        let run = Run {
            key: format!("{}/last-run", lock_key(self.name)),
            session: self.claim.session().unwrap_or_default().to_owned(),
            interval,
        };
        let parsed = parsed.clone();
        thread::spawn(move || _ = events.send(Event::Due(run.decide(&parsed))));

        loop {
            match self.next_event(self.claim.lost_at()) {
                _ if self.claim.is_lost(lease_time()) => {
                    return Err(Failure::new(
                        "The lock was lost before the command could start.",
                    ));
                }
                Some(Event::Due(result)) => return result,
                Some(Event::Signal(received)) => {
                    self.end_session(WITHDRAW_MAX);
                    exit::die_of(received.signal);
                }
                _ => {}
            }
        }
    }
}

const VERSION: u32 = 1;
/// The log's time counts milliseconds, so it has advanced after this pause unless it stands still.
const TICK: Duration = Duration::from_millis(5);

/// A reading of a host's monotonic clock, which no one can set.
#[derive(Clone, Serialize, Deserialize)]
struct Uptime {
    boot_id: String,
    ms: u64,
}

impl Uptime {
    /// Returns `None` on a system without Linux's `/proc`.
    fn now() -> Option<Self> {
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let uptime = fs::read_to_string("/proc/uptime").ok()?;
        let seconds: f64 = uptime.split(' ').next()?.parse().ok()?;
        Some(Self {
            boot_id: boot_id.trim().to_owned(),
            ms: (seconds * 1000.0) as u64,
        })
    }
}

/// The stored start of a run.
#[derive(Default, Serialize, Deserialize)]
struct Start {
    #[serde(default)]
    version: u32,
    log_ms: u64,
    host_ms: u64,
    /// The log's time at the latest attempt, even if it was skipped.
    attempt_ms: u64,
    /// Whether the log's time stood still at the start, so that `log_ms` lies in the future.
    is_frozen: bool,
    session: String,
    /// Missing from the values that earlier releases have stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    uptime: Option<Uptime>,
}

impl Start {
    /// Decodes the key's value, which is empty before the first run.
    fn decode(key: &str, value: &[u8]) -> Result<Option<Self>, thane::Error> {
        match serde_json::from_slice::<Self>(value) {
            Ok(start) if start.version <= VERSION => Ok(Some(start)),
            _ if value.is_empty() => Ok(None),
            _ => Err(thane::Error::conflict(format!(
                "the key {key:?} was written by another application or a later release; delete it \
                 to run the command now"
            ))),
        }
    }

    /// Returns the time since an earlier start. The log's time never decreases, so it stands still
    /// after a leader's clock was ahead. Only then do the hosts' clocks count.
    fn follow(&mut self, earlier: &Self) -> Duration {
        self.is_frozen = self.log_ms == earlier.attempt_ms;
        // A start far in the future comes from a wrong clock, and must not block the job until then.
        let elapsed_ms = if self.is_frozen || earlier.is_frozen {
            self.host_ms.abs_diff(earlier.host_ms)
        } else {
            self.log_ms.abs_diff(earlier.log_ms)
        };
        Duration::from_millis(elapsed_ms.max(self.measured_since(earlier).unwrap_or_default()))
    }

    /// The milliseconds since an earlier start on the same host, which do not depend on whether the
    /// leader's clock was right then. Clones of a virtual machine share a boot ID, so the wall clock
    /// has to agree.
    fn measured_since(&self, earlier: &Self) -> Option<u64> {
        let (now, then) = self.uptime.as_ref().zip(earlier.uptime.as_ref())?;
        let monotonic_ms = now.ms.checked_sub(then.ms)?;
        let wall_ms = self.host_ms.checked_sub(earlier.host_ms)?;
        (now.boot_id == then.boot_id).then_some(monotonic_ms.min(wall_ms))
    }
}

/// Whether the log's time is still `log_ms`. A new session shows the current time.
fn stands_still(client: &mut Client, log_ms: u64) -> Result<bool, RpcError> {
    thread::sleep(TICK);
    let id = client.call(&ChangeSession {
        name: "thane lock -min-interval".to_owned(),
        lease_ms: LEASE_MIN.as_millis() as u64,
        ..ChangeSession::new(SessionChange::Open, "")
    })?;
    let sessions = client.call(&ListSessions)?;
    // If this fails, the session expires.
    _ = client.call(&ChangeSession::new(SessionChange::End, &id));
    Ok(sessions.iter().any(|it| it.id == id && it.time == log_ms))
}

struct Run {
    /// The key with the last run's time and session.
    key: String,
    session: String,
    interval: Duration,
}

impl Run {
    fn decide(&self, parsed: &Parsed) -> Result<bool, Failure> {
        // Giving up after a write in doubt could leave a start on record that never happened.
        let mut is_in_doubt = false;
        loop {
            let result = connect(parsed).and_then(|mut client| {
                self.record(&mut client).map_err(|error| {
                    is_in_doubt |= error.is_in_doubt();
                    failed("recording the run", &error)
                })
            });
            if result.is_ok() || !is_in_doubt {
                return result;
            }
            thread::sleep(RETRY);
        }
    }

    fn record(&self, client: &mut Client) -> Result<bool, RpcError> {
        let read = ReadConsistentKeys {
            prefix: self.key.clone(),
            is_whole: true,
            ..ReadConsistentKeys::default()
        };
        let last = client.call(&read)?.pop().unwrap_or_default();
        let own = client
            .call(&ListSessions)?
            .into_iter()
            .find(|it| it.id == self.session);
        let now = own.and_then(|it| it.locks.iter().map(|lock| lock.time).max());
        let now = now.ok_or_else(|| {
            RpcError::Agent(thane::Error::conflict(
                "the session no longer holds the lock",
            ))
        })?;

        let mut start = Start {
            version: VERSION,
            log_ms: now,
            attempt_ms: now,
            host_ms: unix_ms(),
            is_frozen: false,
            session: self.session.clone(),
            uptime: Uptime::now(),
        };
        if let Some(earlier) = Start::decode(&self.key, &last.value).map_err(RpcError::Agent)? {
            if earlier.session == self.session {
                return Ok(true);
            }
            let ago = start.follow(&earlier);
            if ago < self.interval {
                // Cron would mail this from every host.
                if io::stderr().is_terminal() {
                    report(&format!(
                        "Skipped: the last run started {} ago.\n",
                        span(ago)
                    ));
                }
                start = Start {
                    attempt_ms: now,
                    ..earlier
                };
            }
        }

        if start.session == self.session && !start.is_frozen {
            start.is_frozen = stands_still(client, now)?;
        }

        let edit = ConsistentEdit {
            key: self.key.clone(),
            action: "put".to_owned(),
            value: serde_json::json!(start).to_string().into(),
            expects: Some(last.version),
            ..ConsistentEdit::default()
        };
        client.call(&WriteConsistentKeys { edits: vec![edit] })?;
        Ok(start.session == self.session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run at 100, and a skipped attempt at 900.
    const VERSION_1: &str = r#"{"attempt_ms":900,"host_ms":7,"is_frozen":false,"log_ms":100,"session":"s","version":1}"#;

    #[test]
    fn an_unknown_value_is_not_taken_for_a_first_run() {
        assert!(Start::decode("k", b"").unwrap().is_none());
        for value in ["yesterday", &VERSION_1.replace(":1}", ":2}")] {
            assert!(Start::decode("k", value.as_bytes()).is_err(), "{value}");
        }
    }

    #[test]
    fn a_skipped_attempt_shows_that_the_log_time_has_stopped() {
        let earlier = Start::decode("k", VERSION_1.as_bytes()).unwrap().unwrap();
        let mut start = Start {
            log_ms: 900,
            host_ms: 5007,
            ..Start::default()
        };
        assert_eq!(start.follow(&earlier), Duration::from_secs(5));
    }

    #[test]
    fn the_same_host_notices_that_the_leaders_clock_was_ahead() {
        const WITH_UPTIME: &str = r#"{"attempt_ms":108,"host_ms":100,"is_frozen":false,"log_ms":108,"session":"s","uptime":{"boot_id":"b","ms":5},"version":1}"#;
        let earlier = Start::decode("k", WITH_UPTIME.as_bytes()).unwrap().unwrap();
        for (case, boot_id, uptime_ms, host_ms, expected) in [
            ("the same host", "b", 29, 124, 24),
            ("another host", "c", 29, 124, 16),
            ("a wall clock that was set forward", "b", 21, 999, 16),
            ("a clone that has run for longer", "b", 999, 116, 16),
        ] {
            let uptime = Uptime {
                boot_id: boot_id.to_owned(),
                ms: uptime_ms,
            };
            let mut start = Start {
                log_ms: 124,
                host_ms,
                uptime: Some(uptime),
                ..Start::default()
            };
            assert_eq!(start.follow(&earlier).as_millis(), expected, "{case}");
        }
    }

    #[test]
    fn host_clocks_count_only_while_the_log_stands_still() {
        let mut earlier = Start::default();
        for (log_ms, host_ms, expected) in
            [(100, 7, 100), (100, 31, 24), (104, 55, 24), (128, 999, 24)]
        {
            let mut start = Start {
                log_ms,
                host_ms,
                attempt_ms: log_ms,
                ..Start::default()
            };
            assert_eq!(start.follow(&earlier).as_millis(), expected);
            earlier = start;
        }
    }
}
