//! Agent processes on loopback addresses, and their HTTP API.

use super::loopback::Block;
use crate::{
    admin::Admin,
    process::{Killed, Signals, tied_to_us},
    steps::{empty_directory, eventually},
};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fs::File,
    io::{Read as _, Write as _},
    iter,
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    time::Duration,
};

/// Each letter is the name of a member.
pub(super) const MEMBERS: &str = "abcde";
const VOTERS: &str = "a,b,c";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
pub(super) enum Setup {
    Plain,
    Init,
}

pub(super) struct Cluster {
    agents: BTreeMap<char, Killed>,
    addresses: Block,
    directory: PathBuf,
    admin: Option<Admin>,
}

impl Cluster {
    pub(super) fn create(program: &Path, setup: Setup) -> Result<Self> {
        let directory = empty_directory(&format!("upgrade/{setup:?}").to_lowercase())?;
        println!("    logs and data are in {}", directory.display());
        let addresses = Block::take();
        let flags = format!("-voters={VOTERS} -seeds={}", addresses.address(b'a'));
        let admin = match setup {
            Setup::Plain => None,
            Setup::Init => Some(Admin::init(program, &flags, &directory.join("init"))?),
        };
        Ok(Self {
            agents: BTreeMap::new(),
            addresses,
            directory,
            admin,
        })
    }

    pub(super) fn client(&self, member: char) -> Client {
        let token = self.admin.as_ref().map(|admin| admin.token.clone());
        Client {
            member,
            ip: self.addresses.address(member as u8),
            token: token.unwrap_or_default(),
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = Client> {
        self.agents.keys().map(|&member| self.client(member))
    }

    /// Starts these members, and waits until the whole cluster is ready.
    pub(super) fn start(&mut self, members: &str, program: &Path) -> Result<()> {
        self.spawn(members, program)?;
        for client in self.running() {
            eventually(|| client.call("GET thane/ready"))?;
        }
        Ok(())
    }

    pub(super) fn spawn(&mut self, members: &str, program: &Path) -> Result<()> {
        for member in members.chars() {
            let ip = self.client(member).ip;
            let common = format!(
                "agent -node={member} -data-dir={member} -bind={ip} -rpc-addr={ip}:7373 \
                 -http-addr={ip}:8500 -dns-addr={ip}:8600 -retry-interval=1s"
            );
            let seed = self.client('a').ip;
            let settings = match self.admin {
                None => format!("-voters={VOTERS} -services -retry-join={seed}"),
                Some(_) if VOTERS.contains(member) => format!("-config-file=init/{member}.toml"),
                Some(_) => "-config-file=init/member.toml".to_owned(),
            };
            let log = self.directory.join(format!("{member}.log"));
            let log = File::options().create(true).append(true).open(log)?;
            let agent = tied_to_us(program)
                .args(common.split(' '))
                .args(settings.split(' '))
                .current_dir(&self.directory)
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()?;
            self.agents.insert(member, Killed(agent));
        }
        Ok(())
    }

    /// Stops these members with a signal, and then starts them with this binary.
    pub(super) fn restart(&mut self, members: &str, signal: &str, program: &Path) -> Result<()> {
        self.stop(members, signal)?;
        self.start(members, program)
    }

    pub(super) fn stop(&mut self, members: &str, signal: &str) -> Result<()> {
        let mut signals = Signals::start()?;
        let mut stopping = Vec::new();
        for member in members.chars() {
            let agent = self.agents.remove(&member).context("no such agent")?;
            signals.send(signal, iter::once(agent.0.id()))?;
            stopping.push(agent);
        }
        for mut agent in stopping {
            eventually(|| agent.0.try_wait()?.context("an agent does not stop"))?;
        }
        Ok(())
    }

    /// Makes a stopped member the only voter.
    pub(super) fn recover(&self, member: &str, program: &Path) -> Result<()> {
        let mut command = std::process::Command::new(program);
        command
            .args(["voters", "recover", "-node", member, member])
            .current_dir(&self.directory);
        ensure!(
            command.output()?.status.success(),
            "the recovery has failed"
        );
        Ok(())
    }
}

/// A client of one member. A request is a method and a path below `/v1/`, such as `GET thane/kv`.
pub(super) struct Client {
    pub(super) member: char,
    ip: Ipv4Addr,
    token: String,
}

impl Client {
    pub(super) fn call(&self, request: &str) -> Result<Value> {
        self.send(request, "")
    }

    /// Returns the JSON of a successful response, or null if it has no body.
    pub(super) fn send(&self, request: &str, body: &str) -> Result<Value> {
        let context = format!("`{request}` on {}", self.member);
        let (status, text) = self.exchange(request, body).context(context.clone())?;
        ensure!(status < 300, "{context}: {status} {}", text.trim());
        if text.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_str(&text).context(context)
    }

    /// Returns the status and the body. HTTP/1.0 avoids chunked responses.
    pub(super) fn exchange(&self, request: &str, body: &str) -> Result<(u16, String)> {
        let Self { ip, token, .. } = self;
        let mut stream = TcpStream::connect((*ip, 8500))?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let media_type = if body.is_empty() {
            "text/plain"
        } else {
            "application/json"
        };
        let request = format!(
            "{} HTTP/1.0\r\nHost: {ip}\r\nX-Consul-Token: {token}\r\n\
             Content-Type: {media_type}\r\nContent-Length: {}\r\n\r\n{body}",
            request.replace(' ', " /v1/"),
            body.len()
        );
        stream.write_all(request.as_bytes())?;

        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        let status = head.split(' ').nth(1).context("no status")?;
        Ok((status.parse()?, body.to_owned()))
    }
}
