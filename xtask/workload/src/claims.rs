//! Clients that create keys which nobody else writes, on the condition that they do not exist.
//!
//! An agent repeats a write whose response is lost. If the voters applied it again, the condition would
//! fail, and the client would take its own key for a rival's.

use crate::{agents::Agent, name};
use anyhow::Result;
use http::Method;
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

/// Shorter than an election, so that every change of leader meets a write of each client.
const PAUSE: Duration = Duration::from_millis(300);
/// Long enough for a repeated write to finish after an election.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
struct Findings {
    claims: usize,
    violations: Vec<String>,
}

/// Running clients, which stop when this value is dropped.
#[derive(Debug)]
pub struct Claims {
    findings: Arc<Mutex<Findings>>,
    _clients: JoinSet<()>,
}

impl Claims {
    pub fn start(agents: &[Agent]) -> Self {
        let findings = Arc::default();
        let clients = agents
            .iter()
            .map(|agent| keep_claiming(agent.clone(), Arc::clone(&findings)));
        Self {
            _clients: clients.collect(),
            findings,
        }
    }

    /// Returns the number of successful claims, and the violations.
    pub fn finish(self) -> (usize, Vec<String>) {
        let findings = lock(&self.findings);
        (findings.claims, findings.violations.clone())
    }
}

fn lock(findings: &Mutex<Findings>) -> MutexGuard<'_, Findings> {
    findings.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn keep_claiming(agent: Agent, findings: Arc<Mutex<Findings>>) {
    let mut keys = (0_u64..).map(|number| format!("claims/{}/{number}", name(agent.number)));
    loop {
        // A write may fail during a fault. Its key is not used again.
        _ = claim(&agent, &mut keys, &findings).await;
        sleep(PAUSE).await;
    }
}

/// Claims one key after the other, until a write fails.
async fn claim(
    agent: &Agent,
    keys: impl Iterator<Item = String>,
    findings: &Mutex<Findings>,
) -> Result<()> {
    let mut http = agent.http().await?;
    for key in keys {
        let path = format!("/v1/kv/{key}?cas=0");
        let response = timeout(PATIENCE, http.send(Method::PUT, &path, "")).await??;
        if response.text()?.parse()? {
            lock(findings).claims += 1;
        } else {
            lock(findings).violations.push(format!(
                "expected that a write is applied at most once, but {key} existed before its only write"
            ));
        }
        sleep(PAUSE).await;
    }
    Ok(())
}
