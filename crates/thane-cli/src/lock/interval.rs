//! `thane lock -min-interval`: the holder compares the time at which it got the lock with the time
//! that the last run has stored. The leader assigns both, so the hosts' clocks do not matter.

use std::io::{self, IsTerminal as _};
use std::sync::mpsc::Sender;
use std::thread;
use std::time::Duration;

use thane::consistent::lock_key;
use thane_api::client::{Client, RpcError};
use thane_term::format::span;
use thane_term::goflags::Parsed;
use thane_term::output::Failure;
use thane_wire::rpc::{ConsistentEdit, ListSessions, ReadConsistentKeys, WriteConsistentKeys};

use super::claim::RETRY;
use super::{Event, Lock, WITHDRAW_MAX, lease_time, report, signals};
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
                    signals::die_of(received.signal);
                }
                _ => {}
            }
        }
    }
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

        if let Some((time, session)) = String::from_utf8_lossy(&last.value).split_once(' ')
            && let Ok(time) = time.parse()
        {
            if session == self.session {
                return Ok(true);
            }
            // A start far in the future comes from a wrong clock, and must not block the job until then.
            let ago = Duration::from_millis(now.abs_diff(time));
            if ago < self.interval {
                // Cron would mail this from every host.
                if io::stderr().is_terminal() {
                    report(&format!(
                        "Skipped: the last run started {} ago.\n",
                        span(ago)
                    ));
                }
                return Ok(false);
            }
        }

        let edit = ConsistentEdit {
            key: self.key.clone(),
            action: "put".to_owned(),
            value: format!("{now} {}", self.session).into(),
            expects: Some(last.version),
            ..ConsistentEdit::default()
        };
        client.call(&WriteConsistentKeys { edits: vec![edit] })?;
        Ok(true)
    }
}
