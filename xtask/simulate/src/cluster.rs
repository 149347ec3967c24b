//! A cluster from `thane init`, and what an operator can do to its hosts.

use crate::world::World;
use anyhow::{Context as _, Result, anyhow, ensure};
use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};
use thane::{
    access::OperatorKey,
    sync::lock,
    testing::{self, Line, Network, Usage},
};
use thane_cli::{Action, Run};
use thane_daemon::agent::simulated::SimulatedAgent;
use thane_term::{exit::Exit, goflags::FlagSet, output::Output};
use thane_wire::rpc::{MemberStatus, Request, ResponseBody};
use tokio::time::{Instant, sleep, timeout};
use xtask_workload::{
    agents::{Agent, Deployment, Dialing, Observed, Stream, write_site_file},
    client::Client,
    durability::{Kind, Waiver},
    history::Entrance,
    voters::VOTERS,
};

/// Maximum time for which [`persist`] repeats an attempt. It outlasts the faults of a sweep.
pub(crate) const PERSISTENCE: Duration = Duration::from_secs(300);
/// Maximum time for one attempt. An agent may hold a write for 30 s.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The time in which an agent's detached tasks notice that its node has stopped.
const WIND_DOWN: Duration = Duration::from_millis(10);

/// The hosts of a cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct Plan {
    /// The first three are the voters.
    pub(crate) names: Vec<String>,
    /// The number of hosts after the voters that have a voter's file, and so can become voters.
    pub(crate) spares: usize,
    /// Additional flags of every agent.
    pub(crate) flags: Vec<String>,
    /// Whether each host after the voters is the gateway of its own cell.
    pub(crate) has_cells: bool,
}

impl Plan {
    pub(crate) fn of(names: impl IntoIterator<Item: Into<String>>) -> Self {
        Self {
            names: names.into_iter().map(Into::into).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn flag(mut self, flag: &str) -> Self {
        self.flags.push(flag.to_owned());
        self
    }
}

#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) net: Network,
    hosts: Vec<Host>,
    /// The directory that `thane init` has written.
    files: PathBuf,
    token: String,
    /// The acknowledged writes that the cluster has been allowed to lose.
    waivers: Mutex<Vec<Waiver>>,
}

#[derive(Debug)]
struct Host {
    name: String,
    arguments: Vec<String>,
    data: PathBuf,
    agent: Mutex<Option<SimulatedAgent>>,
    starts: AtomicU32,
    last_start: Mutex<Option<Instant>>,
    refuses_clients: AtomicBool,
}

/// How an agent is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Kill,
    /// As by `systemctl stop`.
    Terminate,
    /// The agent leaves the cluster.
    Interrupt,
}

impl Cluster {
    /// Runs `thane init`, and puts every host on a fast line. Starts no agent.
    pub(crate) fn init(world: &World, plan: &Plan) -> Result<Arc<Self>> {
        let files = world.directory.join("init");
        let with_own_file = &plan.names[..VOTERS + plan.spares];
        let (voters, spares) = with_own_file.split_at(VOTERS);
        for names in [voters, spares].into_iter().filter(|it| !it.is_empty()) {
            let arguments = [format!("-voters={}", names.join(",")), text(&files)];
            run_command(
                &thane_tools::init::flags(),
                thane_tools::init::run,
                &arguments,
            )?;
        }
        let env = fs::read_to_string(files.join("env"))?;
        let token = env
            .lines()
            .find_map(|line| line.strip_prefix("export THANE_TOKEN="));

        write_site_file(&files)?;

        let host = |name: &String| {
            world.net.add(name);
            world.net.set_line(name, Line::LAN);
            let file = if with_own_file.contains(name) {
                name
            } else if plan.has_cells {
                "site"
            } else {
                "member"
            };
            let data = world.directory.join(name);
            let arguments = [
                format!("-config-file={}/{file}.toml", text(&files)),
                format!("-node={name}"),
                format!("-data-dir={}", text(&data)),
            ];
            let mut arguments = [&arguments[..], &plan.flags].concat();
            if plan.has_cells {
                let settings = if voters.contains(name) {
                    "cell = \"dc\"".to_owned()
                } else {
                    format!("cell = \"{name}\"\ncell_gateway = true")
                };
                let path = files.join(format!("{name}-cell.toml"));
                fs::write(&path, settings)?;
                arguments.push(format!("-config-file={}", text(&path)));
            }
            Ok(Host {
                name: name.clone(),
                arguments,
                data,
                agent: Mutex::default(),
                starts: AtomicU32::new(0),
                last_start: Mutex::default(),
                refuses_clients: AtomicBool::new(false),
            })
        };
        Ok(Arc::new(Self {
            net: world.net.clone(),
            hosts: plan.names.iter().map(host).collect::<Result<_>>()?,
            token: token.context("`env` has no token")?.to_owned(),
            files,
            waivers: Mutex::default(),
        }))
    }

    /// Starts the first `count` agents, and waits until they know each other and accept writes.
    pub(crate) async fn boot(self: &Arc<Self>, count: usize) -> Result<()> {
        /// Hosts do not start in the same millisecond, and their timers would stay in step.
        const STAGGER: Duration = Duration::from_millis(137);

        for host in 0..count {
            self.start(host).await?;
            sleep(STAGGER).await;
        }
        self.wait_until_whole(count).await?;
        let write = || async {
            let mut client = Client::new(&self.agent(0), Entrance::Consul);
            client.write("ready", Some(1), None).await
        };
        persist("the voters accept a write", write).await.map(drop)
    }

    /// Waits until each of the first `count` agents lists that many members as alive.
    pub(crate) async fn wait_until_whole(self: &Arc<Self>, count: usize) -> Result<()> {
        for host in 0..count {
            let is_whole = || async {
                let alive = self.alive_at(host).await?;
                ensure!(alive.len() == count, "{} lists {alive:?}", self.name(host));
                Ok(())
            };
            persist("all members are alive", is_whole).await?;
        }
        Ok(())
    }

    /// The names of the members that an agent lists as alive.
    pub(crate) async fn alive_at(self: &Arc<Self>, host: usize) -> Result<Vec<String>> {
        let mut link = self.agent(host).link().await?;
        let Some(ResponseBody::Members(members)) = link.ask(&Request::Members).await?.body else {
            return Err(anyhow!("the response has no members"));
        };
        let alive = members
            .into_iter()
            .filter(|member| member.status == MemberStatus::Alive);
        Ok(alive.map(|member| member.name).collect())
    }

    pub(crate) fn size(&self) -> usize {
        self.hosts.len()
    }

    pub(crate) fn name(&self, host: usize) -> &str {
        &self.hosts[host].name
    }

    /// The client's view of a host.
    pub(crate) fn agent(self: &Arc<Self>, host: usize) -> Agent {
        Agent::new(self, host)
    }

    pub(crate) fn usage(&self, host: usize) -> Usage {
        self.net.usage(self.name(host))
    }

    pub(crate) fn set_line(&self, host: usize, line: Line) {
        self.net.set_line(self.name(host), line);
    }

    pub(crate) fn operator_key(&self) -> Result<OperatorKey> {
        Ok(fs::read_to_string(self.files.join("operator.key"))?.parse()?)
    }

    pub(crate) async fn start(&self, host: usize) -> Result<()> {
        let host = &self.hosts[host];
        host.starts.fetch_add(1, Ordering::Relaxed);
        *lock(&host.last_start) = Some(Instant::now());
        let agent = SimulatedAgent::start(&self.net, &host.arguments).await;
        *lock(&host.agent) = Some(agent.with_context(|| format!("cannot start {}", host.name))?);
        Ok(())
    }

    /// Stops an agent, and waits until its files are closed. Fails if it had exited by itself.
    pub(crate) async fn stop(&self, host: usize, how: Stop) -> Result<()> {
        self.ensure_running(host)?;
        let agent = lock(&self.hosts[host].agent).take();
        let agent = agent.context("the agent is stopped")?;
        let exit = match how {
            Stop::Kill => {
                agent.kill().await;
                Exit::Failure
            }
            Stop::Terminate => agent.terminate().await?,
            Stop::Interrupt => agent.interrupt().await?,
        };
        if exit != Exit::Success {
            // Events are only in memory.
            let started = *lock(&self.hosts[host].last_start);
            self.give_up_at(host, &[Kind::Event], started);
        }
        sleep(WIND_DOWN).await;
        Ok(())
    }

    /// Repeats `thane leave` until it succeeds, and then deletes the data directory, which excuses
    /// no loss. Returns the number of leaves that have failed.
    pub(crate) async fn leave_and_discard(self: &Arc<Self>, host: usize) -> Result<usize> {
        let leave = async {
            let mut failures = 0;
            while let Err(error) = self.agent(host).link().await?.ask(&Request::Leave).await {
                tracing::debug!(target: crate::log::STORY, "the leave has failed: {error:#}");
                failures += 1;
                // The member must keep working, so this lets it accept more writes.
                sleep(10 * RETRY_PAUSE).await;
            }
            while self.ensure_running(host).is_ok() {
                sleep(WIND_DOWN).await;
            }
            anyhow::Ok(failures)
        };
        let failures = timeout(PERSISTENCE, leave).await;
        let failures = failures.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let failures = failures.with_context(|| format!("{} cannot leave", self.name(host)))?;

        let agent = lock(&self.hosts[host].agent).take();
        agent.context("the agent is stopped")?.kill().await;
        sleep(WIND_DOWN).await;
        fs::remove_dir_all(&self.hosts[host].data)?;
        Ok(failures)
    }

    pub(crate) fn ensure_running(&self, host: usize) -> Result<()> {
        let Host { name, agent, .. } = &self.hosts[host];
        let is_running = lock(agent).as_ref().is_some_and(|it| !it.has_exited());
        ensure!(is_running, "{name} has exited");
        Ok(())
    }

    /// Deletes the data directory of a stopped agent, with any writes that only this agent had.
    pub(crate) fn wipe(&self, host: usize) -> Result<()> {
        self.give_up_at(host, Kind::LOCAL, None);
        Ok(fs::remove_dir_all(&self.hosts[host].data)?)
    }

    pub(crate) fn give_up(&self, waiver: Waiver) {
        lock(&self.waivers).push(waiver);
    }

    fn give_up_at(&self, host: usize, kinds: &'static [Kind], since: Option<Instant>) {
        self.give_up(Waiver {
            kinds,
            agent: Some(host),
            since,
            until: Instant::now(),
        });
    }

    pub(crate) fn waivers(&self) -> Vec<Waiver> {
        lock(&self.waivers).clone()
    }

    pub(crate) fn data_directory(&self, host: usize) -> &Path {
        &self.hosts[host].data
    }

    /// Runs `thane voters recover` for a stopped voter.
    pub(crate) fn recover(&self, host: usize) -> Result<()> {
        let Host { name, data, .. } = &self.hosts[host];
        let mut commands = thane_cli::voters::COMMANDS.iter();
        let command = commands.find(|command| command.name().ends_with("recover"));
        let command = command.context("`thane voters recover` does not exist")?;
        let Run::Parsed(action) = command.run else {
            return Err(anyhow!("`thane voters recover` is not a plain command"));
        };
        let arguments = [format!("-node={name}"), text(data)];
        run_command(&(command.flags)(), action, &arguments)
    }

    /// Keeps clients away from a host whose responses must not enter the history.
    pub(crate) fn refuse_clients(&self, host: usize, refuses: bool) {
        let flag = &self.hosts[host].refuses_clients;
        flag.store(refuses, Ordering::Relaxed);
    }
}

impl Deployment for Cluster {
    fn dial(&self, agent: usize, port: u16) -> Dialing<'_> {
        let host = &self.hosts[agent];
        Box::pin(async move {
            // A refusal takes time too, or a client that retries would stop the clock.
            let stream = self.net.connect(&host.name, &host.name, port).await?;
            if host.refuses_clients.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            Ok(observed(stream))
        })
    }

    fn token(&self) -> &str {
        &self.token
    }

    fn process(&self, agent: usize) -> Option<u32> {
        Some(self.hosts[agent].starts.load(Ordering::Relaxed))
    }

    fn ip(&self, _agent: usize) -> Option<Ipv4Addr> {
        None
    }
}

fn observed(stream: testing::Stream) -> Box<dyn Stream> {
    Box::new(Observed::new(stream, |stream, bytes| {
        let progress = stream.progress();
        let written = stream.written();
        let begin = written - bytes as u64;
        Box::new(move || {
            progress().is_some_and(|(arrived, read)| arrived >= written && read > begin)
        })
    }))
}

/// Repeats an attempt until it succeeds, as an operator would.
pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(
    goal: &str,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let deadline = Instant::now() + PERSISTENCE;
    loop {
        let result = timeout(ATTEMPT_TIME_MAX, attempt()).await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Err(error) if Instant::now() < deadline => {
                tracing::debug!(target: crate::log::STORY, "not yet: {goal}: {error:#}");
                sleep(RETRY_PAUSE).await;
            }
            result => {
                return result.with_context(|| format!("not within {PERSISTENCE:?}: {goal}"));
            }
        }
    }
}

/// Runs a command that works on files alone.
fn run_command(flags: &FlagSet, action: Action, arguments: &[String]) -> Result<()> {
    let parsed = flags.parse(arguments).map_err(|error| anyhow!("{error}"))?;
    let (result, _printed) = Output::capture(|output| action(&parsed, output));
    result.map_err(|failure| anyhow!("{failure:?}"))
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
