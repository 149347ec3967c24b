//! A Thane or Consul cluster on loopback that serves Consul's API. Its first three agents are
//! voters, or Consul servers.

use super::PATIENCE;
use crate::{
    clients,
    herd::{Herd, Place, name},
    order::{Folders, VOTERS, http::Http, partial_from, retry},
    process::{Killed, find, tied_to_us},
};
use anyhow::{Context as _, Result};
use std::{net::Ipv4Addr, path::Path, process::Stdio};

/// Lifts Consul's limit of 200 connections per client, and selects the Raft timing that it
/// recommends for production.
const CONSUL_SETTINGS: &str = "limits { http_max_conns_per_client = 100000 } performance { raft_multiplier = 1 } \
     disable_update_check = true";

#[derive(Debug, Clone, Copy)]
pub(super) enum System<'a> {
    /// Thane, with the path of its binary.
    Thane(&'a Path),
    /// The same, with partial non-voters.
    PartialThane(&'a Path),
    Consul,
}

impl System<'_> {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Thane(_) => "Thane",
            Self::PartialThane(_) => "Thane (partial)",
            Self::Consul => "Consul",
        }
    }
}

#[derive(Debug)]
pub(super) struct Cluster {
    place: Place,
    agents: Agents,
    _folders: Folders,
}

#[derive(Debug)]
enum Agents {
    Thane(Herd),
    Consul(Vec<Killed>),
}

impl Cluster {
    /// Starts the agents, and waits until each of them can write.
    pub(super) async fn start(system: System<'_>, count: usize) -> Result<Self> {
        let place = Place::loopback(7);
        let folders = Folders::make("keys")?;
        let agents = match system {
            System::Thane(program) | System::PartialThane(program) => {
                let mut flags = folders.flags_with_http(place, VOTERS);
                if matches!(system, System::PartialThane(_)) {
                    flags = partial_from(VOTERS, flags);
                }
                let mut herd = Herd::start_with(&vec![program; count], place, None, Some(flags))?;
                herd.wait_for_all(PATIENCE)?;
                Agents::Thane(herd)
            }
            System::Consul => Agents::Consul(start_consul(count, place, &folders)?),
        };
        for agent in 0..count {
            wait_until_writable(place.ip(agent)).await?;
        }
        Ok(Self {
            place,
            agents,
            _folders: folders,
        })
    }

    pub(super) fn ip(&self, agent: usize) -> Ipv4Addr {
        self.place.ip(agent)
    }

    pub(super) fn pid(&self, agent: usize) -> Option<u32> {
        match &self.agents {
            Agents::Thane(herd) => herd.pid(agent),
            Agents::Consul(agents) => agents.get(agent).map(|agent| agent.0.id()),
        }
    }
}

pub(super) async fn wait_until_writable(ip: Ipv4Addr) -> Result<()> {
    let write = || async {
        Http::to(ip)
            .await?
            .put_all([("ready".to_owned(), &b"1"[..])])
            .await
    };
    retry(write)
        .await
        .with_context(|| format!("the agent at {ip} cannot write"))
}

fn start_consul(count: usize, place: Place, folders: &Folders) -> Result<Vec<Killed>> {
    let program = match find("consul") {
        Some(program) => program,
        None => clients::program("consul")?.context("`consul` is missing; put it on the PATH")?,
    };
    let start = |agent| {
        let ip = place.ip(agent);
        let mut command = tied_to_us(&program);
        command
            .arg("agent")
            .arg(format!("-node={}", name(agent)))
            .arg("-data-dir")
            .arg(folders.of(agent));
        command.args([
            format!("-bind={ip}"),
            format!("-client={ip}"),
            format!("-hcl={CONSUL_SETTINGS}"),
        ]);
        command
            .arg(format!("-retry-join={}", place.ip(0)))
            .arg("-retry-interval=1s");
        if agent < VOTERS {
            command
                .arg("-server")
                .arg(format!("-bootstrap-expect={VOTERS}"));
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().map(Killed).context("cannot start Consul")
    };
    (0..count).map(start).collect()
}
