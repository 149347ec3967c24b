//! Runs agents as local processes, and tails their logs to timestamp each event to the millisecond.
//! A herd may mix Thane and Serf agents, since both write the same log lines.

use crate::process::{Killed, output_of, succeeds_quietly, tied_to_us};
use anyhow::{Context as _, Result, bail, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, PipeReader, Write as _},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
    sync::{
        Arc,
        mpsc::{self, Receiver, Sender},
    },
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
pub(crate) use xtask_workload::name;

/// Maximum number of agents whose addresses differ only in the last byte.
const AGENTS_MAX: usize = 250;
/// Maximum number of agents whose addresses differ in the last two bytes.
const CROWD_MAX: usize = 256 * AGENTS_MAX;

/// Maximum time for the first agent to respond.
const SEED_PATIENCE: Duration = Duration::from_secs(20);

/// An event parsed from a log line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum What {
    /// A member joined.
    Joined(String),
    /// A member was declared failed.
    Failed(String),
    /// A member left.
    Left(String),
    /// A user event was delivered.
    Event(String),
    /// A member's instance disappeared from a query for passing instances. A watcher reports this,
    /// not the log.
    OutOfDiscovery(String),
}

/// A timestamped event from one agent's log.
#[derive(Clone, Debug)]
pub(crate) struct News {
    pub(crate) at: Instant,
    /// The agent that logged it.
    pub(crate) agent: usize,
    pub(crate) what: What,
}

/// Returns additional flags for an agent.
pub(crate) type Extra = Arc<dyn Fn(usize) -> Vec<String> + Send + Sync>;

/// A set of running agents, which are killed on drop.
pub(crate) struct Herd {
    agents: Vec<Agent>,
    place: Place,
    news: Receiver<News>,
    teller: Sender<News>,
    /// The log directory, if logs are kept.
    logs: Option<PathBuf>,
    /// Events that have been read but not taken yet.
    kept: Vec<News>,
    extra: Option<Extra>,
    /// The token that the agents require from clients.
    token: Option<String>,
}

/// Where agents run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place {
    /// On loopback addresses with this second and third byte.
    Loopback(u8, u8),
    /// On any loopback addresses with this second byte, which allows thousands of agents. They log
    /// at the default level, directly to files, because a pipe and a thread each would cost too
    /// much. They therefore produce no [`News`].
    Crowd(u8),
    /// On loopback addresses with this third byte, inside this process's private network and PID
    /// namespaces. This is for benchmarks, so agents log at the default level and are started
    /// without a wrapper.
    Apart(u8),
    /// Each in an existing network namespace that is named after the agent. The last byte of its
    /// address is the agent's number plus one.
    Namespaces([u8; 3]),
    /// Each in an existing [namespace](host_namespace) on the network with this number, so that
    /// several herds can run concurrently. This is for benchmarks, so agents log at the default
    /// level.
    Hosts(u8),
}

impl fmt::Debug for Herd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Herd")
            .field("agents", &self.agents)
            .field("place", &self.place)
            .finish_non_exhaustive()
    }
}

impl Place {
    /// A place on loopback. `number` distinguishes the herds of one run.
    pub(crate) fn loopback(number: u8) -> Self {
        Self::Loopback(own_byte(), 128 + number)
    }

    pub(crate) fn crowd() -> Self {
        Self::Crowd(own_byte())
    }

    pub(crate) fn ip(self, agent: usize) -> Ipv4Addr {
        let [a, b, c] = match self {
            Self::Loopback(second, third) => [127, second, third],
            Self::Crowd(second) => [127, second, (agent / AGENTS_MAX) as u8],
            Self::Apart(third) => [127, 0, third],
            Self::Namespaces(network) => network,
            Self::Hosts(network) => [10, 78, network],
        };
        Ipv4Addr::new(a, b, c, (agent % AGENTS_MAX) as u8 + 1)
    }

    /// An agent's RPC address, as seen from its own namespace.
    pub(crate) fn rpc(self, agent: usize) -> Ipv4Addr {
        match self {
            Self::Loopback(..) | Self::Crowd(_) | Self::Apart(_) => self.ip(agent),
            Self::Namespaces(_) | Self::Hosts(_) => Ipv4Addr::LOCALHOST,
        }
    }

    /// A command that runs in an agent's namespace.
    pub(crate) fn command(self, agent: usize, program: &Path, tied: bool) -> Command {
        let start = if tied {
            tied_to_us
        } else {
            |program: &Path| Command::new(program)
        };
        match self {
            Self::Loopback(..) | Self::Crowd(_) => start(program),
            // When this process exits, the kernel kills everything in the namespace.
            Self::Apart(_) => Command::new(program),
            Self::Hosts(network) => {
                let mut command = Command::new("ip");
                command
                    .args(["netns", "exec", &host_namespace(network, agent)])
                    .arg(program);
                command
            }
            Self::Namespaces(_) => {
                let mut command = start(Path::new("ip"));
                command.args(["netns", "exec", &name(agent)]).arg(program);
                command
            }
        }
    }
}

#[derive(Debug)]
struct Agent {
    program: PathBuf,
    process: Option<Killed>,
    started: Instant,
}

impl Herd {
    /// Starts one agent per binary, in order and with default timing. They all join the first. Logs
    /// go to the directory `logs`, one file per agent.
    pub(crate) fn start(programs: &[&Path], place: Place, logs: Option<&Path>) -> Result<Self> {
        Self::start_with(programs, place, logs, None)
    }

    /// Like `start`, but with additional flags for each agent.
    pub(crate) fn start_with(
        programs: &[&Path],
        place: Place,
        logs: Option<&Path>,
        extra: Option<Extra>,
    ) -> Result<Self> {
        let most = if matches!(place, Place::Crowd(_)) {
            CROWD_MAX
        } else {
            AGENTS_MAX
        };
        ensure!(
            (1..=most).contains(&programs.len()),
            "a cluster must have 1 to {most} agents"
        );
        if let Some(folder) = logs {
            fs::create_dir_all(folder)
                .with_context(|| format!("cannot create {}", folder.display()))?;
        }
        let (teller, news) = mpsc::channel();
        let logs = logs.map(Path::to_owned);
        let mut herd = Self {
            agents: Vec::new(),
            place,
            news,
            teller,
            logs,
            kept: Vec::new(),
            extra,
            token: None,
        };
        for (agent, program) in programs.iter().enumerate() {
            let started = Instant::now();
            herd.agents.push(Agent {
                program: (*program).to_owned(),
                process: None,
                started,
            });
            herd.revive(agent)?;
            if agent == 0 {
                herd.wait_for_seed()?;
            }
        }
        Ok(herd)
    }

    /// Waits until the first agent is listening. Otherwise the others would have to wait for their
    /// retry interval.
    fn wait_for_seed(&mut self) -> Result<()> {
        if !matches!(self.place, Place::Crowd(_)) {
            return self
                .wait(SEED_PATIENCE, |news| {
                    news.iter().any(|event| event.what == joined(0))
                })
                .context("the first agent did not start");
        }
        let deadline = Instant::now() + SEED_PATIENCE;
        while let Err(error) = self.ask(0, &["info"]) {
            self.all_run()?;
            ensure!(
                Instant::now() < deadline,
                "the first agent did not start: {error:#}"
            );
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    pub(crate) fn with_token(mut self, token: String) -> Self {
        self.token = Some(token);
        self
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    pub(crate) fn len(&self) -> usize {
        self.agents.len()
    }

    pub(crate) fn place(&self) -> Place {
        self.place
    }

    /// When an agent was last started.
    pub(crate) fn started(&self, agent: usize) -> Instant {
        self.agents[agent].started
    }

    /// Runs a client command against an agent, using that agent's binary, and returns its output.
    pub(crate) fn ask(&self, agent: usize, words: &[&str]) -> Result<String> {
        let (verb, rest) = words.split_first().context("the command is not empty")?;
        let mut command = self.client(agent, &self.agents[agent].program, false);
        output_of(command.arg(verb).args(rest))
    }

    /// A client command for an agent, without a subcommand yet. If `tied`, its process dies with
    /// this process.
    pub(crate) fn client(&self, agent: usize, program: &Path, tied: bool) -> Command {
        let mut command = self.place.command(agent, program, tied);
        command.env("SERF_RPC_ADDR", format!("{}:7373", self.place.rpc(agent)));
        command
    }

    /// Fails with the tail of an agent's log if that agent exited unexpectedly.
    pub(crate) fn all_run(&mut self) -> Result<()> {
        let Some(agent) = self.ended().first().copied() else {
            return Ok(());
        };
        let log = self
            .logs
            .as_ref()
            .and_then(|folder| fs::read(folder.join(name(agent))).ok());
        let log = String::from_utf8_lossy(&log.unwrap_or_default()).into_owned();
        let lines: Vec<_> = log.lines().collect();
        let end = lines[lines.len().saturating_sub(20)..].join("\n");
        bail!("{} has exited; the end of its log:\n{end}", name(agent));
    }

    /// The agents that have exited unexpectedly.
    pub(crate) fn ended(&mut self) -> Vec<usize> {
        let ended = |agent: &mut Agent| {
            agent
                .process
                .as_mut()
                .is_some_and(|process| process.0.try_wait().is_ok_and(|ended| ended.is_some()))
        };
        (0..self.len())
            .filter(|number| ended(&mut self.agents[*number]))
            .collect()
    }

    /// Starts an agent that is not running.
    pub(crate) fn revive(&mut self, agent: usize) -> Result<()> {
        let ip = self.place.ip(agent);
        let program = self.agents[agent].program.clone();
        let mut command = self.place.command(agent, &program, true);
        command
            .arg("agent")
            .args(crate::process::trusting_flags(&program))
            .arg(format!("-node={}", name(agent)))
            .arg(format!("-bind={ip}"));
        command.arg(format!("-rpc-addr={}:7373", self.place.rpc(agent)));
        if !matches!(
            self.place,
            Place::Apart(_) | Place::Crowd(_) | Place::Hosts(_)
        ) {
            command.arg("-log-level=debug");
        }
        if let Some(seed) = self.oldest_but(agent) {
            // Do not use `-join`, which gives up immediately. A seed handles 127 state exchanges at
            // a time and closes further connections, so agents must retry.
            command
                .arg(format!("-retry-join={}", self.place.ip(seed)))
                .arg("-retry-interval=1s");
        }
        if let Some(extra) = &self.extra {
            command.args(extra(agent));
        }
        let log = self.logs.as_ref().map(|folder| folder.join(name(agent)));
        let log = log
            .map(|path| File::options().create(true).append(true).open(path))
            .transpose()?;
        command.stdin(Stdio::null());
        match (self.place, log) {
            (Place::Crowd(_), Some(log)) => _ = command.stdout(log.try_clone()?).stderr(log),
            (_, copy) => {
                let (reader, writer) = io::pipe().context("cannot create a pipe")?;
                command.stdout(writer.try_clone()?).stderr(writer);
                let teller = self.teller.clone();
                thread::spawn(move || read(reader, agent, &teller, copy));
            }
        }
        let started = Instant::now();
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        let it = &mut self.agents[agent];
        it.process = Some(Killed(child));
        it.started = started;
        Ok(())
    }

    /// The longest-running other agent. One that has just restarted may not know any members yet.
    fn oldest_but(&self, agent: usize) -> Option<usize> {
        let runs = |other: &usize| *other != agent && self.agents[*other].process.is_some();
        (0..self.len())
            .filter(runs)
            .min_by_key(|other| self.agents[*other].started)
    }

    /// Kills the process immediately. Connections to its ports are then refused.
    pub(crate) fn kill(&mut self, agent: usize) {
        self.agents[agent].process = None;
    }

    /// The PID of an agent, if it is running.
    pub(crate) fn pid(&self, agent: usize) -> Option<u32> {
        self.agents[agent]
            .process
            .as_ref()
            .map(|process| process.0.id())
    }

    /// Sends a signal, such as STOP.
    pub(crate) fn signal(&self, agent: usize, signal: &str) -> Result<()> {
        let Some(process) = &self.agents[agent].process else {
            return Ok(());
        };
        succeeds_quietly(
            Command::new("kill")
                .arg(format!("-{signal}"))
                .arg(process.0.id().to_string()),
        )
    }

    /// Returns a sender for events that are observed elsewhere than in the logs.
    pub(crate) fn sender(&self) -> Sender<News> {
        self.teller.clone()
    }

    /// Takes the events logged since the last call.
    pub(crate) fn take_news(&mut self) -> Vec<News> {
        self.kept.extend(self.news.try_iter());
        std::mem::take(&mut self.kept)
    }

    /// Waits until the events so far satisfy `wanted`. Does not consume them.
    pub(crate) fn wait(
        &mut self,
        patience: Duration,
        wanted: impl Fn(&[News]) -> bool,
    ) -> Result<()> {
        let deadline = Instant::now() + patience;
        while !wanted(&self.kept) {
            let left = deadline.saturating_duration_since(Instant::now());
            ensure!(
                !left.is_zero(),
                "the expected events were not logged within {patience:?}"
            );
            if let Ok(news) = self.news.recv_timeout(left) {
                self.kept.push(news);
            }
            self.kept.extend(self.news.try_iter());
        }
        Ok(())
    }

    /// Waits until every agent has logged the join of every agent, and returns the time of the
    /// last. Consumes the events.
    pub(crate) fn wait_for_all(&mut self, patience: Duration) -> Result<Instant> {
        let count = self.len();
        let deadline = Instant::now() + patience;
        let mut known: BTreeSet<(usize, String)> = BTreeSet::new();
        let mut news = std::mem::take(&mut self.kept);
        loop {
            for it in news.drain(..) {
                if let What::Joined(member) = it.what
                    && known.insert((it.agent, member))
                    && known.len() == count * count
                {
                    self.take_news();
                    return Ok(it.at);
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            ensure!(
                !left.is_zero(),
                "membership is incomplete after {patience:?}: {} of {} joins were reported",
                known.len(),
                count * count
            );
            news.extend(self.news.recv_timeout(left));
            news.extend(self.news.try_iter());
        }
    }

    /// Waits until every agent except `victim` has logged this event, and returns the first and
    /// last time. Does not consume the events.
    pub(crate) fn wait_for_others(
        &mut self,
        victim: usize,
        what: &What,
        patience: Duration,
    ) -> Result<(Instant, Instant)> {
        let count = self.len();
        let times = |news: &[News]| {
            let mut first: BTreeMap<usize, Instant> = BTreeMap::new();
            for it in news
                .iter()
                .filter(|event| event.what == *what && event.agent != victim)
            {
                first.entry(it.agent).or_insert(it.at);
            }
            first
        };
        self.wait(patience, |news| times(news).len() == count - 1)
            .with_context(|| format!("not all agents reported {what:?}"))?;
        let times = times(&self.kept);
        let first = times
            .values()
            .min()
            .copied()
            .context("the cluster has more than one agent")?;
        let last = times
            .values()
            .max()
            .copied()
            .context("the cluster has more than one agent")?;
        Ok((first, last))
    }
}

/// Derives the second address byte from the PID, so that concurrent runs are unlikely to share
/// addresses.
fn own_byte() -> u8 {
    1 + (process::id() % 254) as u8
}

/// The name of an agent's network namespace in [`Place::Hosts`].
pub(crate) fn host_namespace(network: u8, agent: usize) -> String {
    format!("host-{network}-{agent}")
}

pub(crate) fn joined(agent: usize) -> What {
    What::Joined(name(agent))
}

pub(crate) fn failed(agent: usize) -> What {
    What::Failed(name(agent))
}

/// Forwards the events in a log until it closes, and copies each line with the time of day in
/// seconds.
fn read(log: PipeReader, agent: usize, teller: &Sender<News>, mut copy: Option<File>) {
    // Logs contain data from peers, so they may not be valid UTF-8.
    for line in BufReader::new(log).split(b'\n') {
        let Ok(line) = line else { return };
        if let Some(file) = &mut copy {
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs_f64()
                % 86_400.0;
            if writeln!(file, "{now:.3} {}", String::from_utf8_lossy(&line)).is_err() {
                copy = None;
            }
        }
        if let Some(what) = what_in(&String::from_utf8_lossy(&line))
            && teller
                .send(News {
                    at: Instant::now(),
                    agent,
                    what,
                })
                .is_err()
        {
            return;
        }
    }
}

/// Parses a log line, if it is one of the events of interest.
fn what_in(line: &str) -> Option<What> {
    let word_after = |mark: &str| {
        let (_, rest) = line.split_once(mark)?;
        rest.split_whitespace().next().map(str::to_owned)
    };
    word_after("EventMemberJoin: ")
        .map(What::Joined)
        .or_else(|| word_after("EventMemberFailed: ").map(What::Failed))
        .or_else(|| word_after("EventMemberLeave: ").map(What::Left))
        .or_else(|| word_after("Received event: user-event: ").map(What::Event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_of_both_binaries_are_parsed() {
        let cases = [
            (
                "2026/11/22 04:00:00 [INFO] serf: EventMemberJoin: agent-001 127.9.128.2",
                Some(What::Joined("agent-001".into())),
            ),
            (
                "    2026/11/22 04:00:00 [INFO] serf: EventMemberFailed: agent-002 127.9.128.3",
                Some(What::Failed("agent-002".into())),
            ),
            (
                "2026/11/22 04:00:00 [DEBUG] agent: Received event: user-event: deploy",
                Some(What::Event("deploy".into())),
            ),
            (
                "2026/11/22 04:00:00 [INFO] agent: Received event: member-failed",
                None,
            ),
            ("", None),
        ];
        for (line, wanted) in cases {
            assert_eq!(what_in(line), wanted, "{line:?}");
        }
    }
}
