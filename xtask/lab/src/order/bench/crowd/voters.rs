//! Three voters from `thane init`.

use crate::{
    herd::{Place, name},
    init,
    order::{
        Folders, VOTERS,
        http::{self, Http},
        retry,
    },
    process::{Killed, tied_to_us},
};
use anyhow::{Context as _, Result};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::net::TcpStream;

#[derive(Debug)]
pub(super) struct Voters {
    /// A voter that was killed is `None`.
    agents: Vec<Option<Killed>>,
    place: Place,
    token: String,
    folders: Folders,
}

impl Voters {
    pub(super) async fn start(program: &Path) -> Result<Self> {
        let place = Place::loopback(7);
        let folders = Folders::make("crowd")?;
        let files = folders.0.join("init");
        let token = init::write_files(program, place, &files)?;

        let start = |voter| {
            let name = name(voter);
            let ip = place.ip(voter);
            let mut agent = tied_to_us(program);
            agent.args([
                "agent".to_owned(),
                format!("-config-file={}/{name}.toml", files.display()),
                format!("-data-dir={}", folders.of(voter).display()),
                format!("-bind={ip}"),
                format!("-rpc-addr={ip}:7373"),
                format!("-http-addr={ip}:{}", http::PORT),
                format!("-dns-addr={ip}:8600"),
            ]);
            let log = fs::File::create(folders.0.join(format!("{name}.log")))?;
            agent.stdin(Stdio::null()).stdout(log).stderr(Stdio::null());
            Ok(Some(Killed(agent.spawn()?)))
        };
        let agents = (0..VOTERS).map(start).collect::<Result<_>>()?;
        let voters = Self {
            agents,
            place,
            token,
            folders,
        };
        retry(|| voters.leader()).await?;
        Ok(voters)
    }

    pub(super) fn ip(&self, voter: usize) -> Ipv4Addr {
        self.place.ip(voter)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.agents.iter().flatten().map(|it| it.0.id()).collect()
    }

    pub(super) fn directory(&self) -> PathBuf {
        self.folders.0.clone()
    }

    /// Returns a string, or the first of a list, from the file for the other members.
    pub(super) fn member_setting(&self, key: &str) -> Result<String> {
        let file = fs::read_to_string(self.folders.0.join("init/member.toml"))?;
        let line = file.lines().find(|line| line.starts_with(key));
        let value = line.and_then(|line| line.split('"').nth(1));
        Ok(value.with_context(|| format!("no {key}"))?.to_owned())
    }

    pub(super) async fn http(&self, voter: usize) -> Result<Http> {
        let stream = TcpStream::connect(SocketAddr::from((self.ip(voter), http::PORT))).await?;
        stream.set_nodelay(true)?;
        Http::over(Box::new(stream), http::LOCAL_HOST, &self.token).await
    }

    pub(super) async fn leader(&self) -> Result<usize> {
        let response = self.http(0).await?.get("/v1/status/leader").await?;
        let address: SocketAddr = response.text()?.trim().trim_matches('"').parse()?;
        let leader = (0..VOTERS).find(|voter| self.ip(*voter) == address.ip());
        leader.context("the leader is not a voter")
    }

    pub(super) fn kill(&mut self, voter: usize) {
        self.agents[voter] = None;
    }
}
