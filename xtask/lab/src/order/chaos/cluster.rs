//! The agents under test, each with its own network namespace and a small disk, and the current set
//! of voters.

use super::{
    Options,
    preload::{self, Control},
};
use crate::{
    chaos::network::{self, PLACE},
    herd::{Extra, Herd, name},
    identities::Operator,
    order::{Folders, TOKEN, VOTERS, partial_from, retry},
    process::succeeds_quietly,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use thane_wire::rpc::ChangeOrder;
use tokio::time::{sleep, timeout};
use xtask_workload::{
    agents::{Agent, Deployment, Dialing, dial_tcp},
    flood::write_ballast,
    voters::{leader_among, status},
};

pub(super) const AGENTS: usize = VOTERS + 3;
/// The number of agents that have a data directory, and can therefore become voters. The last agent
/// has none.
pub(super) const DISKS: usize = AGENTS - 1;
/// The first agent that holds only the keys that its clients use. That leaves one full non-voter,
/// and one partial agent that can become a voter.
const FIRST_PARTIAL: usize = VOTERS + 1;
/// The file, next to the agents' logs, with the messages of `thane lock` and the other holders.
pub(super) const JOBS_LOG: &str = "jobs";

/// A restarted agent has to load the ballast over a slow link. That takes about a second, during
/// which its clients read.
const SLOW_LINK_MEGABITS: u32 = 16;

/// A voter uses about 70 MB, and twice that while it has set a replaced log aside.
const DISK_SIZE: &str = "size=256m";
/// Maximum time for the agents to find each other, or for one change of voters.
const PATIENCE: Duration = Duration::from_secs(60);
/// Maximum time that an agent may take to shut down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// The ID of each agent's latest process.
#[derive(Debug, Default)]
struct Processes(Mutex<BTreeMap<usize, u32>>);

impl Deployment for Processes {
    fn dial(&self, agent: usize, port: u16) -> Dialing<'_> {
        Box::pin(dial_tcp((PLACE.ip(agent), port).into()))
    }

    fn token(&self) -> &str {
        TOKEN
    }

    fn process(&self, agent: usize) -> Option<u32> {
        let table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.get(&agent).copied()
    }

    fn ip(&self, agent: usize) -> Option<Ipv4Addr> {
        Some(PLACE.ip(agent))
    }
}

impl Processes {
    fn update(&self, herd: &Herd) {
        let running = (0..AGENTS).filter_map(|agent| Some((agent, herd.pid(agent)?)));
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        table.extend(running);
    }
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) herd: Herd,
    pub(super) agents: Vec<Agent>,
    processes: Arc<Processes>,
    program: PathBuf,
    logs: PathBuf,
    folders: Folders,
    voters: Vec<usize>,
    /// The leader when the cluster last settled.
    leader: usize,
    /// The agents that have restarted since then, and whose links are slow.
    restarted: BTreeSet<usize>,
    has_identities: bool,
}

impl Cluster {
    pub(super) async fn start(program: &Path, options: &Options) -> Result<Self> {
        let (logs, has_identities) = (options.logs.as_path(), options.has_identities);
        network::build(AGENTS)?;
        network::come_in()?;
        network::bypass_lines(AGENTS)?;
        // This mount is private, so nothing is left behind.
        let folders = Folders::at(PathBuf::from("/run/thane"))?;
        for disk in (0..DISKS).map(|agent| folders.of(agent)) {
            fs::create_dir(&disk)?;
            succeeds_quietly(
                Command::new("mount")
                    .args(["-t", "tmpfs", "-o", DISK_SIZE, "tmpfs"])
                    .arg(&disk),
            )?;
        }
        for log in (0..AGENTS).map(name).chain([JOBS_LOG.to_owned()]) {
            // The previous run's log, if there is one.
            fs::remove_file(logs.join(log)).ok();
        }
        let flags = if has_identities {
            Self::flags_with_identities(program, &folders)?
        } else {
            folders.flags_with_http(PLACE, DISKS)
        };
        let flags = if options.are_all_full {
            flags
        } else {
            partial_from(FIRST_PARTIAL, flags)
        };
        let program = preload::wrap(program, &folders.0)?;
        let mut herd =
            Herd::start_with(&[program.as_path(); AGENTS], PLACE, Some(logs), Some(flags))?;
        herd.wait_for_all(PATIENCE)?;
        let processes = Arc::new(Processes::default());
        processes.update(&herd);
        let mut cluster = Self {
            herd,
            agents: Agent::all(&processes, AGENTS),
            processes,
            program,
            logs: logs.to_owned(),
            folders,
            voters: (0..VOTERS).collect(),
            leader: 0,
            restarted: BTreeSet::new(),
            has_identities,
        };
        cluster.settle().await?;
        retry(|| write_ballast(&cluster.agents[0], "ballast")).await?;
        Ok(cluster)
    }

    /// An identity needs a data directory, so the last agent gets one too. It never becomes a
    /// voter, so it has the role `locks`.
    fn flags_with_identities(program: &Path, folders: &Folders) -> Result<Extra> {
        let operator = Operator::new(program, &folders.0)?;
        let common = folders.flags_with_http(PLACE, AGENTS);
        let identity =
            |agent| operator.flags(&name(agent), if agent < DISKS { "voter" } else { "locks" });
        let identities: Vec<_> = (0..AGENTS).map(identity).collect::<Result<_>>()?;
        Ok(Arc::new(move |agent| {
            [common(agent), identities[agent].clone()].concat()
        }))
    }

    pub(super) fn voters(&self) -> &[usize] {
        &self.voters
    }

    pub(super) fn leader(&self) -> usize {
        self.leader
    }

    pub(super) fn disk(&self, agent: usize) -> Option<PathBuf> {
        (agent < DISKS).then(|| self.folders.of(agent))
    }

    pub(super) fn control(&self, agent: usize) -> Result<Control> {
        Control::open(
            &self.folders.0,
            self.herd.pid(agent).context("the agent is not running")?,
        )
    }

    pub(super) fn scratch_directory(&self) -> PathBuf {
        self.folders.0.clone()
    }

    /// Starts an agent that is not running. Its link is slow until the cluster has settled.
    pub(super) fn restart(&mut self, agent: usize) -> Result<()> {
        network::limit_download(agent, SLOW_LINK_MEGABITS)?;
        self.restarted.insert(agent);
        self.herd.revive(agent)?;
        self.processes.update(&self.herd);
        Ok(())
    }

    /// Makes an agent leave gracefully, and waits until it has exited.
    pub(super) async fn shut_down(&mut self, agent: usize) -> Result<()> {
        self.herd.signal(agent, "INT")?;
        let started = Instant::now();
        while !self.herd.ended().contains(&agent) {
            ensure!(
                started.elapsed() < SHUTDOWN_TIMEOUT,
                "the agent has not exited after {SHUTDOWN_TIMEOUT:?}"
            );
            sleep(Duration::from_millis(50)).await;
        }
        // Marks the exit as intended.
        self.herd.kill(agent);
        Ok(())
    }

    /// Empties an agent's data directory, which is a mount point.
    pub(super) fn wipe(&self, agent: usize) -> Result<()> {
        for entry in fs::read_dir(self.folders.of(agent))? {
            let path = entry?.path();
            if path.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            }?;
        }
        Ok(())
    }

    /// Deletes the logs and replicas that agents have set aside, which would fill their small disks.
    pub(super) fn delete_replaced(&self) {
        for agent in 0..DISKS {
            // Not every agent has this directory, and the next call gets whatever is left.
            fs::remove_dir_all(self.folders.of(agent).join("replaced")).ok();
        }
    }

    /// Runs `thane voters recover` on a voter that is not running.
    pub(super) fn recover(&self, agent: usize) -> Result<()> {
        let mut command = Command::new(&self.program);
        command.args(["voters", "recover", &format!("-node={}", name(agent))]);
        succeeds_quietly(command.arg(self.folders.of(agent)))
    }

    /// Records that a recovery has removed all other voters.
    pub(super) fn expect_sole_voter(&mut self, agent: usize) {
        self.voters = vec![agent];
    }

    /// The number of times that the agents have logged these words.
    pub(super) fn count_in_logs(&self, words: &str) -> Result<usize> {
        let count = |agent| {
            let log = fs::read(self.logs.join(name(agent)))?;
            Ok(String::from_utf8_lossy(&log).matches(words).count())
        };
        (0..AGENTS).map(count).sum()
    }

    /// Waits until all voters have caught up, so that the cluster can tolerate the next fault.
    /// Fails if an agent has crashed.
    pub(super) async fn settle(&mut self) -> Result<()> {
        let voters = &self.voters;
        let leader = retry(|| async {
            let status = status(&self.agents[voters[0]]).await?;
            leader_among(&status, voters)
                .with_context(|| format!("the voters have not recovered: {status:?}"))
        })
        .await;
        self.herd.all_run()?;
        self.leader = leader?;
        std::mem::take(&mut self.restarted)
            .into_iter()
            .try_for_each(network::lift_download_limit)
    }

    pub(super) async fn add_voter(&mut self, agent: usize) -> Result<()> {
        self.voters.push(agent);
        self.change_voters("add", agent).await
    }

    pub(super) async fn remove_voter(&mut self, agent: usize) -> Result<()> {
        self.voters.retain(|voter| *voter != agent);
        self.change_voters("remove", agent).await
    }

    /// Requests a change until the voters' status reflects it. It goes through a non-voter, unless
    /// roles forbid that.
    async fn change_voters(&mut self, change: &str, agent: usize) -> Result<()> {
        let request = ChangeOrder {
            change: change.to_owned(),
            member: name(agent),
        };
        let voters = &self.voters;
        let through = if self.has_identities {
            voters[0]
        } else {
            AGENTS - 1
        };
        self.leader = retry(|| async {
            let response =
                timeout(PATIENCE, self.agents[through].link().await?.call(&request)).await;
            let status = status(&self.agents[voters[0]]).await?;
            leader_among(&status, voters)
                .with_context(|| format!("{request:?} returned {response:?}: {status:?}"))
        })
        .await?;
        Ok(())
    }
}
