//! Saving a backup while clients write, and restoring it.

use super::run::Run;
use crate::cluster::{PERSISTENCE, persist};
use anyhow::{Context as _, Result, ensure};
use http::{Method, StatusCode};
use tokio::time::Instant;
use xtask_workload::{
    agents::Agent,
    client::{Client, Entry},
    durability::{Kind, Waiver},
    history::{Consistency, Entrance, History},
};

/// A key that changes after the backup.
const CHANGED: &str = "restore/changed";
/// A key that is created after the backup.
const CREATED: &str = "restore/created";
const SAVED_VALUE: u64 = 1;
const LATER_VALUE: u64 = 2;

#[derive(Debug)]
pub(super) struct Backup {
    /// One agent does everything, because only its own writes keep their order.
    agent: Agent,
    file: Vec<u8>,
    /// The file has every key that was acknowledged before this time.
    covered: Instant,
}

impl Backup {
    pub(super) async fn save(run: &Run, host: usize) -> Result<Self> {
        let agent = run.agents[host].clone();
        write(&agent, CHANGED, SAVED_VALUE).await?;
        let covered = Instant::now();
        run.audit(Kind::KEYS, std::slice::from_ref(&agent), PERSISTENCE)
            .await?;
        run.tell("thane backup save");
        let download = || async {
            let response = agent.http().await?.get("/v1/thane/backup").await?;
            ensure!(response.status == StatusCode::OK, "{:?}", response.text());
            Ok(response.body.to_vec())
        };
        let file = persist("a backup is saved", download).await?;
        write(&agent, CHANGED, LATER_VALUE).await?;
        write(&agent, CREATED, LATER_VALUE).await?;
        Ok(Self {
            agent,
            file,
            covered,
        })
    }

    pub(super) async fn restore(&self, run: &Run) -> Result<()> {
        run.tell("the clients have stopped; thane backup restore");
        run.cluster.give_up(Waiver::since(self.covered, Kind::KEYS));
        let upload = || async {
            let mut http = self.agent.http().await?;
            let response = http.send(Method::PUT, "/v1/thane/backup", self.file.clone());
            response.await?.text().map(drop)
        };
        persist("the backup is restored", upload).await
    }

    /// Checks that every agent has the backup's keys, and that fencing tokens continue to rise.
    pub(super) async fn verify(&self, run: &Run, history: &History) -> Result<()> {
        for agent in &run.agents {
            let changed = read(agent, CHANGED).await?.map(|entry| entry.value);
            let created = read(agent, CREATED).await?;
            ensure!(
                changed == Some(SAVED_VALUE) && created.is_none(),
                "after the restore, agent {} has {changed:?} and {created:?}",
                agent.number
            );
        }

        write(&self.agent, CREATED, LATER_VALUE).await?;
        let entry = read(&self.agent, CREATED).await?;
        let revision = entry.context("a write after the restore is lost")?.version;
        let highest = history.ticks.iter().map(|tick| tick.fencing_token).max();
        ensure!(
            Some(revision) > highest,
            "the revision is {revision} after the restore, but a job had the token {highest:?}"
        );
        Ok(())
    }
}

async fn write(agent: &Agent, key: &str, value: u64) -> Result<()> {
    let attempt = || async {
        let mut client = Client::new(agent, Entrance::Consul);
        client.write(key, Some(value), None).await
    };
    persist("a write succeeds", attempt).await.map(drop)
}

async fn read(agent: &Agent, key: &str) -> Result<Option<Entry>> {
    let attempt = || async {
        let mut client = Client::new(agent, Entrance::Consul);
        client.read(key, Consistency::Default).await
    };
    persist("a read succeeds", attempt).await
}
