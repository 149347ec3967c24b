//! Four agents with HTTP and DNS, on loopback addresses.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use std::{env, fs, process};

use anyhow::{Context as _, Result};

use crate::costs::{cpu_time, own_memory_kib};
use crate::herd::{Place, name};
use crate::process::{Killed, tied_to_us};

pub(super) const HTTP_PORT: u16 = 8500;
pub(super) const DNS_PORT: u16 = 8600;

/// The first agent is Consul's server.
const REGISTERS: usize = 1;
const ANSWERS: usize = 2;
const VICTIM: usize = 3;
const AGENTS: usize = 4;

/// By default, Consul limits each client to 200 connections and checks online for new versions.
const CONSUL_SETTINGS: &str =
    "limits { http_max_conns_per_client = 100000 } disable_update_check = true";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Consul,
    Thane,
}

#[derive(Debug)]
pub(super) struct Cluster {
    kind: Kind,
    program: PathBuf,
    place: Place,
    folder: PathBuf,
    agents: Vec<Killed>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.agents.clear();
        // A leftover temporary directory is harmless.
        fs::remove_dir_all(&self.folder).ok();
    }
}

impl Cluster {
    pub(super) fn start(kind: Kind, program: &Path) -> Result<Self> {
        let folder = env::temp_dir().join(format!("thane-bench-services-{}", process::id()));
        let place = Place::loopback(kind as u8);
        let mut cluster = Self {
            kind,
            program: program.to_owned(),
            place,
            folder,
            agents: Vec::new(),
        };
        for agent in 0..AGENTS {
            let started = cluster.spawn(agent)?;
            cluster.agents.push(started);
        }
        Ok(cluster)
    }

    fn spawn(&self, agent: usize) -> Result<Killed> {
        let ip = self.place.ip(agent);
        let seed = self.place.ip(0);
        let folder = self.folder.join(name(agent));
        // A killed agent restarts without its previous services.
        fs::remove_dir_all(&folder).ok();
        fs::create_dir_all(&folder)
            .with_context(|| format!("cannot create {}", folder.display()))?;
        let mut command = tied_to_us(&self.program);
        command
            .arg("agent")
            .arg(format!("-node={}", name(agent)))
            .arg(format!("-bind={ip}"));
        command.arg(format!("-data-dir={}", folder.display()));
        command
            .arg(format!("-retry-join={seed}"))
            .arg("-retry-interval=1s");
        match self.kind {
            Kind::Thane => {
                command.args(crate::process::trusting_flags(&self.program));
                command.arg(format!("-rpc-addr={ip}:7373"));
                command.arg(format!("-http-addr={ip}:{HTTP_PORT}"));
                command.arg(format!("-dns-addr={ip}:{DNS_PORT}"));
            }
            Kind::Consul => {
                command
                    .arg(format!("-client={ip}"))
                    .arg(format!("-hcl={CONSUL_SETTINGS}"));
                if agent == 0 {
                    command.args(["-server", "-bootstrap-expect=1"]);
                }
            }
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        Ok(Killed(child))
    }

    /// The agent on which services are registered.
    pub(super) fn registers(&self) -> Ipv4Addr {
        self.place.ip(REGISTERS)
    }

    /// The agent that is queried.
    pub(super) fn answers(&self) -> Ipv4Addr {
        self.place.ip(ANSWERS)
    }

    /// The agent that is killed.
    pub(super) fn victim(&self) -> Ipv4Addr {
        self.place.ip(VICTIM)
    }

    pub(super) fn kill_victim(&mut self) {
        self.agents.truncate(VICTIM);
    }

    pub(super) fn revive_victim(&mut self) -> Result<()> {
        let victim = self.spawn(VICTIM)?;
        self.agents.push(victim);
        Ok(())
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.agents.iter().map(|agent| agent.0.id())
    }

    /// Memory of all agents, in MiB.
    pub(super) fn memory(&self) -> Result<f64> {
        let sizes = self.pids().map(own_memory_kib).sum::<Result<u64>>()?;
        Ok(sizes as f64 / 1024.0)
    }

    /// The memory of the agent on which the services are registered, in MiB.
    pub(super) fn memory_of_registering(&self) -> Result<f64> {
        Ok(own_memory_kib(self.agents[REGISTERS].0.id())? as f64 / 1024.0)
    }

    /// The total CPU time of all agents so far.
    pub(super) fn cpu_time(&self) -> Result<Duration> {
        cpu_time(self.pids())
    }

    /// The CPU time per response since `before`, in µs.
    pub(super) fn cost_of_each(&self, before: Duration, answers: u32) -> Result<f64> {
        Ok(self.cpu_time()?.saturating_sub(before).as_secs_f64() * 1e6 / f64::from(answers))
    }
}
