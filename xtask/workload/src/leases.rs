//! Clients that rely on every moment of their leases, and observers that note when each session ends.
//!
//! A renewal promises that its session lasts for a whole lease from the time when it was sent. A session
//! that ends earlier would give its lock two holders.

use crate::{agents::Agent, name, session::Session};
use anyhow::Result;
use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use thane_sim::SimRng;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

/// Short enough that a session expires within most faults.
const LEASE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Maximum time for one blocking query of an observer, which may be cut off.
const WATCH_TIMEOUT: Duration = Duration::from_secs(12);

/// When a client renews, as shares of its lease.
#[derive(Debug, Clone, Copy)]
enum Habit {
    /// Before the leader marks the session, so no renewal reaches the log. It often hits the second in
    /// which a deposed leader does not know that yet.
    Early,
    /// So late that the renewal races with the expiry.
    Late,
}

impl Habit {
    fn pause(self, rng: &mut SimRng) -> Duration {
        let (least, most) = match self {
            Self::Early => (0.1, 0.3),
            Self::Late => (0.9, 1.04),
        };
        rng.span(LEASE.mul_f64(least), LEASE.mul_f64(most))
    }
}

#[derive(Debug, Default)]
struct Findings {
    renewals: usize,
    violations: Vec<String>,
}

/// Running clients, which stop when this value is dropped.
#[derive(Debug)]
pub struct Leases {
    findings: Arc<Mutex<Findings>>,
    _clients: JoinSet<()>,
}

impl Leases {
    /// `started` is the origin of the times in violations.
    pub fn start(agents: &[Agent], started: Instant) -> Self {
        let findings = Arc::<Mutex<Findings>>::default();
        let mut clients = JoinSet::new();
        for (agent, observer) in agents.iter().zip(agents.iter().cycle().skip(2)) {
            for habit in [Habit::Early, Habit::Late] {
                let lessee = Lessee {
                    agent: agent.clone(),
                    observer: observer.clone(),
                    habit,
                    started,
                    findings: Arc::clone(&findings),
                };
                clients.spawn(lessee.run());
            }
        }
        Self {
            findings,
            _clients: clients,
        }
    }

    /// Returns the number of successful renewals, and the violations.
    pub fn finish(self) -> (usize, Vec<String>) {
        let findings = self.findings.lock().unwrap_or_else(PoisonError::into_inner);
        (findings.renewals, findings.violations.clone())
    }
}

#[derive(Debug)]
struct Lessee {
    agent: Agent,
    observer: Agent,
    habit: Habit,
    started: Instant,
    findings: Arc<Mutex<Findings>>,
}

impl Lessee {
    async fn run(self) {
        let mut rng = SimRng::new(self.agent.number as u64, "lessee", self.habit as u64);
        loop {
            sleep(RETRY_PAUSE).await;
            let sent = Instant::now();
            if let Ok(session) = Session::open(&self.agent, LEASE).await {
                self.use_session(&session, sent, &mut rng).await;
            }
        }
    }

    async fn use_session(&self, session: &Session, opened: Instant, rng: &mut SimRng) {
        let mut renewed = opened;
        let mut observed = None;
        let observation = async {
            while !self.has_ended(session).await.unwrap_or(false) {
                sleep(RETRY_PAUSE).await;
            }
            observed = Some(Instant::now());
            // A renewal that is on its way may still succeed.
            sleep(LEASE).await;
        };
        tokio::select! {
            biased;
            () = observation => {}
            () = self.keep_renewing(session, &mut renewed, rng) => {}
        }
        let ended = observed.unwrap_or_else(Instant::now);
        if ended < renewed + LEASE {
            let [ended, renewed] = [ended, renewed].map(|time| time - self.started);
            let violation = format!(
                "expected that a session lasts for its lease of {LEASE:?}, but one that {} renewed \
                 at {renewed:.3?} had ended at {ended:.3?}",
                name(self.agent.number)
            );
            self.record(|findings| findings.violations.push(violation));
        }
    }

    /// Returns once a renewal has found that the session has ended.
    async fn keep_renewing(&self, session: &Session, renewed: &mut Instant, rng: &mut SimRng) {
        sleep_until(*renewed + self.habit.pause(rng)).await;
        loop {
            let sent = Instant::now();
            match session.renew(None).await {
                Ok(true) => {
                    *renewed = sent;
                    self.record(|findings| findings.renewals += 1);
                    sleep_until(sent + self.habit.pause(rng)).await;
                }
                Ok(false) => return,
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Watches a session at the observer's agent, until it ends or a query fails.
    async fn has_ended(&self, session: &Session) -> Result<bool> {
        let mut http = self.observer.http().await?;
        let mut index = 0;
        loop {
            let path = format!("/v1/session/info/{}?index={index}&wait=10s", session.id);
            let response = timeout(WATCH_TIMEOUT, http.get(&path)).await??;
            if response.text()? == "[]" {
                return Ok(true);
            }
            index = response.index;
        }
    }

    fn record(&self, change: impl FnOnce(&mut Findings)) {
        change(&mut self.findings.lock().unwrap_or_else(PoisonError::into_inner));
    }
}
