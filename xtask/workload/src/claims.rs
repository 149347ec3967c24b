//! Clients that create keys which nobody else writes, on the condition that they do not exist.
//!
//! An agent repeats a write whose response is lost. If the voters applied it again, the condition would
//! fail, and the client would take its own key for a rival's.

use crate::{agents::Agent, client::Client, history::Entrance, name};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{task::JoinSet, time::sleep};

/// Shorter than an election, so that every change of leader meets a write of each client.
const PAUSE: Duration = Duration::from_millis(300);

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
    let mut client = Client::new(&agent, Entrance::Consul);
    for number in 0_u64.. {
        sleep(PAUSE).await;
        let key = format!("claims/{}/{number}", name(agent.number));
        match client.write(&key, Some(number), Some(0)).await {
            Ok(true) => lock(&findings).claims += 1,
            Ok(false) => lock(&findings).violations.push(format!(
                "expected that a write is applied at most once, but {key} existed before its only write"
            )),
            // The write is in doubt, which is allowed during a fault.
            Err(_) => {}
        }
    }
}
