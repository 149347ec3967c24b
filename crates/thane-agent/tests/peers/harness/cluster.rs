//! A test cluster: its addresses, agents and files, and helpers that wait for conditions.

use super::{
    Agent, BOTH, Kind, Machine, Monitor, logs,
    members::{members_through, statuses},
    program::with_programs,
    recorder,
};
use std::{
    cell::{Cell, RefCell},
    ffi::OsString,
    net::Ipv4Addr,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::PathBuf,
    time::{Duration, Instant},
};
use tempfile::{TempDir, tempdir};
use thane_test_support::{loopback::Block, poll};

/// Maximum time to wait for a condition. The slowest one, a failure seen by ten agents with LAN
/// timing, takes about 15 s on an idle machine.
const CONDITION_DEADLINE: Duration = Duration::from_secs(90);

/// The delay before repeating a prune that has not reached every member.
const PRUNE_AGAIN: Duration = Duration::from_secs(20);

/// The number of lines of each agent's log that a failed test prints.
const LOG_LINES_SHOWN: usize = 80;

/// The timing that the agents of a cluster run with.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Profile {
    /// The fastest profile, which most tests use.
    Local,
    /// The default of both Thane and Serf, used when no `-profile` is given.
    Lan,
}

/// A cluster of Thane and Serf agents.
#[derive(Debug)]
pub(crate) struct Cluster {
    profile: Profile,
    block: Block,
    hosts_used: Cell<u8>,
    launches: Cell<usize>,
    directory: TempDir,
    agents: RefCell<Vec<Agent>>,
    tolerated: RefCell<Vec<String>>,
}

/// Runs `story` with an empty cluster, and then checks the agents' logs for unexpected problems. If
/// it fails, the end of each agent's log is printed.
#[track_caller]
pub(crate) fn with_cluster(profile: Profile, story: impl FnOnce(&Cluster)) {
    with_programs(|| {
        let cluster = Cluster::new(profile);
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            story(&cluster);
            cluster.check_logs();
        }));
        if let Err(panic) = outcome {
            cluster.print_logs();
            resume_unwind(panic);
        }
    });
}

impl Cluster {
    fn new(profile: Profile) -> Self {
        let directory = tempdir().expect("a temporary directory can be created");
        Self {
            profile,
            block: Block::take(),
            hosts_used: Cell::new(0),
            launches: Cell::new(0),
            directory,
            agents: RefCell::default(),
            tolerated: RefCell::default(),
        }
    }

    /// Prepares an agent on a new address, named after its kind and number.
    pub(crate) fn agent(&self, kind: Kind) -> Launch<'_> {
        let number = self.hosts_used.get() + 1;
        self.named_agent(kind, &format!("{}-{number}", kind.word()))
    }

    /// Prepares a named agent on a new address.
    pub(crate) fn named_agent(&self, kind: Kind, name: &str) -> Launch<'_> {
        let host = self.hosts_used.get() + 1;
        self.hosts_used.set(host);
        self.named_agent_at(kind, name, self.block.address(host))
    }

    /// Prepares an agent on the address of an agent that is gone.
    pub(crate) fn named_agent_at(&self, kind: Kind, name: &str, ip: Ipv4Addr) -> Launch<'_> {
        let mut arguments = vec![
            format!("-node={name}").into(),
            format!("-bind={ip}").into(),
            format!("-rpc-addr={ip}:7373").into(),
            "-log-level=trace".into(),
        ];
        if matches!(self.profile, Profile::Local) {
            arguments.push("-profile=local".into());
        }
        // Agent names may repeat within a test, but file names must be unique.
        let number = self.launches.replace(self.launches.get() + 1);
        let files = self.directory.path().join(format!("{number}-{name}"));
        Launch {
            cluster: self,
            kind,
            name: name.to_owned(),
            ip,
            files,
            arguments,
        }
    }

    /// Prepares an agent whose settings are all in a file, as on a production machine.
    pub(crate) fn machine(&self, kind: Kind, name: &str) -> Machine<'_> {
        let host = self.hosts_used.get() + 1;
        self.hosts_used.set(host);
        self.machine_at(kind, name, self.block.address(host))
    }

    /// Like [`Self::machine`], but on an address outside the cluster's range.
    pub(crate) fn machine_at(&self, kind: Kind, name: &str, ip: Ipv4Addr) -> Machine<'_> {
        let number = self.launches.replace(self.launches.get() + 1);
        let directory = self.directory.path().join(format!("{number}-{name}"));
        Machine::new(
            self,
            kind,
            name,
            ip,
            directory,
            matches!(self.profile, Profile::Local),
        )
    }

    /// Adds an agent to those that the cluster monitors.
    pub(super) fn adopt(&self, agent: &Agent) {
        self.agents.borrow_mut().push(agent.clone());
    }

    /// Returns the path of a file in the test's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts `monitor` against `agent` using the CLI of `kind`, and waits until it shows the
    /// agent's log.
    #[track_caller]
    pub(crate) fn monitor(&self, kind: Kind, agent: &Agent) -> Monitor {
        let monitor = Monitor::start(
            kind,
            agent,
            self.path(&format!("{}.{}.monitor", agent.name(), kind.word())),
        );
        self.wait_for("the monitor to show the agent's log", || {
            if monitor.text().contains("[INFO]") {
                Ok(())
            } else {
                Err(format!("{monitor:?}"))
            }
        });
        monitor
    }

    /// Allows log lines that contain this text.
    pub(crate) fn tolerate(&self, text: &str) {
        self.tolerated.borrow_mut().push(text.to_owned());
    }

    /// Allows the warnings that members log when other members crash or stop responding.
    pub(crate) fn tolerate_lost_members(&self) {
        for text in logs::LOST_MEMBERS {
            self.tolerate(text);
        }
    }

    /// Waits until `condition` holds. Until then, it returns the reason why it does not.
    #[track_caller]
    pub(crate) fn wait_for<T>(
        &self,
        what: &str,
        condition: impl FnMut() -> Result<T, String>,
    ) -> T {
        self.wait_within(CONDITION_DEADLINE, what, condition)
    }

    /// Like [`Self::wait_for`], but with a custom timeout.
    #[track_caller]
    pub(crate) fn wait_within<T>(
        &self,
        limit: Duration,
        what: &str,
        mut condition: impl FnMut() -> Result<T, String>,
    ) -> T {
        let outcome = poll(limit, || {
            condition().inspect_err(|reason| {
                for agent in self.agents.borrow().iter() {
                    if let Some(status) = agent.ended() {
                        panic!(
                            "{} exited with {status} while waiting for {what}: {reason}",
                            agent.name()
                        );
                    }
                }
            })
        });
        match outcome {
            Ok(value) => value,
            Err(reason) => panic!("waited {limit:?} for {what}: {reason}"),
        }
    }

    /// Waits until each of `agents` lists exactly `expected` (name and status). Then checks through
    /// both CLIs that they all agree, including on addresses, tags and versions.
    #[track_caller]
    pub(crate) fn wait_for_members(&self, agents: &[&Agent], expected: &[(&str, &str)]) {
        self.wait_for_members_within(CONDITION_DEADLINE, agents, expected);
    }

    /// Like [`Self::wait_for_members`], but with a custom timeout.
    #[track_caller]
    pub(crate) fn wait_for_members_within(
        &self,
        limit: Duration,
        agents: &[&Agent],
        expected: &[(&str, &str)],
    ) {
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        self.wait_within(limit, &format!("all to list {expected:?}"), || {
            let mut first = None;
            for agent in agents {
                for kind in BOTH {
                    let members = members_through(kind, agent)?;
                    let teller = format!("{} through {}", agent.name(), kind.word());
                    if statuses(&members) != expected {
                        return Err(format!("{teller} lists {members:#?}"));
                    }
                    match &first {
                        None => first = Some(members),
                        Some(first) if *first == members => {}
                        Some(first) => {
                            return Err(format!("{teller} lists {members:#?}, not {first:#?}"));
                        }
                    }
                }
            }
            Ok(())
        });
    }

    /// Waits until each of `agents` lists exactly these agents, all alive.
    #[track_caller]
    pub(crate) fn wait_until_all_alive(&self, agents: &[&Agent]) {
        let expected: Vec<_> = agents.iter().map(|agent| (agent.name(), "alive")).collect();
        self.wait_for_members(agents, &expected);
    }

    /// Waits until each of `agents` lists exactly these agents, all alive, and has received all
    /// join intents.
    ///
    /// This matters before a force-leave. If the sender's member clock is behind, the force-leave
    /// has an older Lamport time than the member's join, so other members ignore it.
    #[track_caller]
    pub(crate) fn wait_until_settled(&self, agents: &[&Agent]) {
        self.wait_until_all_alive(agents);
        self.wait_for("equal member clocks", || {
            let mut clocks = Vec::new();
            for agent in agents {
                let answer = agent.own_cli(&["info"]);
                let clock = answer
                    .stdout
                    .lines()
                    .find(|line| line.contains("member_time = "))
                    .map(str::to_owned);
                clocks.push(clock.ok_or_else(|| format!("{answer:?}"))?);
            }
            let equal = clocks.iter().all(|clock| *clock == clocks[0]);
            if equal {
                Ok(())
            } else {
                Err(format!("{clocks:?}"))
            }
        });
    }

    /// Waits until each of `agents` has emptied the gossip queue with this name in `info`. Agents
    /// that start later then receive none of those messages by gossip.
    #[track_caller]
    pub(crate) fn wait_until_told(&self, queue: &str, agents: &[&Agent]) {
        let empty = format!("{queue} = 0");
        for agent in agents {
            self.wait_for("an empty queue", || {
                let info = agent.own_cli(&["info"]).stdout;
                let is_empty = info.lines().any(|line| line.trim() == empty);
                if is_empty {
                    Ok(())
                } else {
                    Err(format!("{} tells {info}", agent.name()))
                }
            });
        }
    }

    /// Makes `asked` prune a failed member using the CLI of `program`, and waits until `other` no
    /// longer lists the member either.
    ///
    /// A prune spreads only by gossip, and the fastest profile occasionally sends both copies to
    /// the dead member. In that case the prune is repeated.
    #[track_caller]
    pub(crate) fn prune(&self, asked: &Agent, program: Kind, member: &Agent, other: &Agent) {
        let prune = || {
            asked
                .cli(program, &["force-leave", "-prune", member.name()])
                .succeeded()
        };
        prune();
        let mut pruned = Instant::now();
        self.wait_for("the pruned member to be gone", || {
            if pruned.elapsed() > PRUNE_AGAIN {
                prune();
                pruned = Instant::now();
            }
            let members = members_through(program, other)?;
            let is_there = members.iter().any(|listed| listed.name == member.name());
            if is_there {
                Err(format!("{members:#?}"))
            } else {
                Ok(())
            }
        });
    }

    /// Fails if an agent panicked, or logged a problem that the test does not allow. Serf must
    /// accept everything that Thane sends, and Thane must understand everything that Serf sends.
    #[track_caller]
    fn check_logs(&self) {
        let tolerated = self.tolerated.borrow();
        let was_held_up = self
            .agents
            .borrow()
            .iter()
            .any(|agent| logs::tells_of_a_hold_up(&agent.log()));
        for agent in self.agents.borrow().iter() {
            assert_eq!(agent.ended(), None, "{} exited unexpectedly", agent.name());
            let errors = agent.errors();
            assert!(
                !errors.contains("panic"),
                "{} panicked:\n{errors}",
                agent.name()
            );
            let log = agent.log();
            let complaints = logs::complaints(&log, &tolerated, was_held_up);
            assert!(
                complaints.is_empty(),
                "{} complains: {complaints:#?}",
                agent.name()
            );
        }
    }

    fn print_logs(&self) {
        for agent in self.agents.borrow().iter() {
            let log = agent.log();
            let errors = agent.errors();
            // Every poll of the member list logs this line, so omit it.
            let polls = "agent.ipc: Accepted client";
            let lines: Vec<_> = log
                .lines()
                .filter(|line| !line.contains(polls))
                .chain(errors.lines())
                .collect();
            eprintln!(
                "--- {} ({:?}, {}), the end of its log:",
                agent.name(),
                agent.kind(),
                agent.ip()
            );
            for line in &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..] {
                eprintln!("{line}");
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.agents.get_mut().clear();
    }
}

/// An agent that has not been started yet.
#[derive(Debug)]
pub(crate) struct Launch<'a> {
    cluster: &'a Cluster,
    kind: Kind,
    name: String,
    ip: Ipv4Addr,
    /// The base path of the agent's files.
    files: PathBuf,
    arguments: Vec<OsString>,
}

impl Launch<'_> {
    /// The address that the agent will use.
    pub(crate) fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// Adds a flag, as `-flag=value`.
    pub(crate) fn flag(mut self, flag: impl Into<OsString>) -> Self {
        self.arguments.push(flag.into());
        self
    }

    /// Adds `-join` with another agent's address.
    pub(crate) fn joining(self, seed: &Agent) -> Self {
        self.flag(format!("-join={}", seed.ip()))
    }

    /// Adds a tag.
    pub(crate) fn tag(self, key: &str, value: &str) -> Self {
        self.flag(format!("-tag={key}={value}"))
    }

    /// Adds an encryption key, in base64.
    pub(crate) fn key(self, key: &str) -> Self {
        self.flag(format!("-encrypt={key}"))
    }

    /// Adds an event handler that records its events for [`Agent::recorded`].
    pub(crate) fn recording(self, filter: &str) -> Self {
        let handler = recorder::handler_in(&self.files, filter);
        self.flag(format!("-event-handler={handler}"))
    }

    /// Creates the agent without starting it.
    pub(crate) fn build(self) -> Agent {
        let agent = Agent::new(self.kind, self.name, self.ip, self.files, self.arguments);
        self.cluster.adopt(&agent);
        agent
    }

    /// Creates and starts the agent.
    #[track_caller]
    pub(crate) fn start(self) -> Agent {
        let agent = self.build();
        agent.start();
        agent
    }
}
