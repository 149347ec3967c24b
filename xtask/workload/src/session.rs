//! A session of Thane's own HTTP API, and a holder that manages one as the manual describes.

use crate::{
    agents::Agent, client::TIMEOUT, history::Recorder, http::Response, planted::Bug, retry,
};
use anyhow::{Context as _, Result, bail, ensure};
use http::{Method, StatusCode};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause before a failed renewal is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Session {
    agent: Agent,
    pub(super) id: String,
}

impl Session {
    pub(super) async fn open(agent: &Agent, lease: Duration) -> Result<Self> {
        let path = format!("sessions?lease={}s", lease.as_secs());
        let response = request(agent, Method::POST, &path).await?;
        let opened: Value = serde_json::from_slice(&response.body)?;
        let id = opened["id"].as_str().context("the session has no ID")?;
        Ok(Self {
            agent: agent.clone(),
            id: id.to_owned(),
        })
    }

    async fn acquire(&self, lock: &str) -> Result<()> {
        let path = format!("locks/{lock}?session={}", self.id);
        let status = request(&self.agent, Method::PUT, &path).await?.status;
        ensure!(status.is_success(), "PUT {path} returned {status}");
        Ok(())
    }

    /// Waits for a lock for up to a second. Returns its fencing token, or `None` if it is still held.
    pub(super) async fn wait_for(&self, lock: &str) -> Result<Option<u64>> {
        let path = format!("locks/{lock}?session={}&wait=1s", self.id);
        let response = request(&self.agent, Method::PUT, &path).await?;
        if response.status == StatusCode::CONFLICT {
            return Ok(None);
        }
        let acquired: Value = serde_json::from_str(response.text()?)?;
        let fence = acquired["fence"].as_u64();
        fence.context("the lock has no fencing token").map(Some)
    }

    /// Ends the session, which releases its locks.
    pub(super) async fn end(&self) -> Result<()> {
        let path = format!("sessions/{}", self.id);
        request(&self.agent, Method::DELETE, &path).await.map(drop)
    }

    /// Returns false if the session has ended, or no longer holds the lock.
    pub(super) async fn renew(&self, lock: Option<&str>) -> Result<bool> {
        let query = lock.map_or_default(|name| format!("?lock={name}"));
        let path = format!("sessions/{}{query}", self.id);
        match request(&self.agent, Method::PUT, &path).await?.status {
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => Ok(false),
            status if status.is_success() => Ok(true),
            status => bail!("PUT {path} returned {status}"),
        }
    }
}

async fn request(agent: &Agent, method: Method, path: &str) -> Result<Response> {
    let exchange = async {
        let mut http = agent.http().await?;
        http.send(method, &format!("/v1/thane/{path}"), "").await
    };
    timeout(TIMEOUT, exchange).await?
}

/// Holds a lock until it is lost, and updates this hold of the history.
pub(super) async fn hold(
    agent: Agent,
    lock: String,
    index: usize,
    bug: Option<Bug>,
    recorder: Recorder,
) {
    let lease = recorder.history().holds[index].lease;
    // The caller reports a holder that never gets its lock.
    let Ok(session) = retry(|| Session::open(&agent, lease)).await else {
        return;
    };
    let mut renewed = recorder.now();
    if retry(|| session.acquire(&lock)).await.is_err() {
        return;
    }
    recorder.history().holds[index].acquired = Some(recorder.now());

    let mut due = renewed + lease / 5;
    loop {
        sleep(due.saturating_sub(recorder.now())).await;
        let sent = recorder.now();
        let Some(trusted) = (renewed + lease * 2 / 3).checked_sub(sent) else {
            break;
        };
        let Ok(renewal) = timeout(trusted, session.renew(Some(&lock))).await else {
            break;
        };
        match (renewal, bug) {
            (Err(_), _) | (_, Some(Bug::StuckRenewals)) => due = recorder.now() + RETRY_PAUSE,
            (Ok(true), _) | (_, Some(Bug::UnnoticedDeletions)) => {
                renewed = sent;
                due = sent + lease / 5;
                recorder.history().holds[index].confirmed = Some(sent);
            }
            (Ok(false), _) => break,
        }
    }
    recorder.stop_hold(index);
}
