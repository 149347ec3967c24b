//! The agents of a soak test, and a blocking client for them.

use crate::{
    identities::Operator,
    order::{TOKEN, http::Http, runtime},
    process::{Killed, output_of},
};
use anyhow::{Context as _, Result, bail, ensure};
use http::Method;
use serde_json::{Value, json};
use std::{
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// Maximum time for one request, or for one condition to become true. It is long, so that a busy
/// machine only slows the run down.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const VOTERS: [&str; 3] = ["voter-1", "voter-2", "voter-3"];
const WORKER: &str = "worker";
/// The address of the first permanent agent. The other agents follow it.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 1);

/// The binary, the keys and the directory that all agents share.
#[derive(Debug)]
pub(super) struct Site {
    program: PathBuf,
    pub(super) directory: PathBuf,
    pub(super) operator: Operator,
    visitor_flags: Vec<String>,
}

/// A running agent, which is killed on drop.
#[derive(Debug)]
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) directory: PathBuf,
    ip: Ipv4Addr,
    flags: Vec<String>,
    process: Killed,
}

impl Site {
    /// Replaces the directory of the previous run.
    pub(super) fn create(program: &Path, directory: &Path) -> Result<Self> {
        let directory = std::path::absolute(directory)?;
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        let config = json!({
            "rpc_auth": TOKEN,
            "acl": true,
            "voters": VOTERS,
            "retry_join": (0..3).map(|voter| address(voter).to_string()).collect::<Vec<_>>(),
            "retry_interval": "1s",
            "reconnect_timeout": "10s",
            "tombstone_timeout": "10s",
            "log_level": "WARN",
        });
        fs::write(directory.join("agent.json"), config.to_string())?;
        let operator = Operator::new(program, &directory)?;
        let visitor_flags = operator.flags("job-*", "locks")?;
        Ok(Self {
            program: program.to_owned(),
            directory,
            operator,
            visitor_flags,
        })
    }

    /// Starts the voters and the worker, and waits until each of them can write a consistent key.
    pub(super) fn start_permanent_agents(&self) -> Result<Vec<Agent>> {
        let start = |(number, name): (u32, &str)| {
            let role = if name == WORKER { "locks" } else { "voter" };
            self.start(name, address(number), self.operator.flags(name, role)?)
        };
        let agents = (0..)
            .zip(VOTERS.into_iter().chain([WORKER]))
            .map(start)
            .collect::<Result<Vec<_>>>()?;
        for agent in &agents {
            wait_for(PATIENCE, || {
                agent.api(Method::PUT, "consistent/ready", "yes")
            })?;
        }
        Ok(agents)
    }

    /// Starts a short-lived member. A visitor with the same number has the same name, address and
    /// data directory.
    pub(super) fn start_visitor(&self, number: u32) -> Result<Agent> {
        self.start(
            &format!("job-{number}"),
            address(256 + number),
            self.visitor_flags.clone(),
        )
    }

    pub(super) fn restart(&self, agent: &mut Agent) -> Result<()> {
        *agent = self.start(&agent.name, agent.ip, agent.flags.clone())?;
        wait_for(PATIENCE, || {
            agent.api(Method::GET, "kv?prefix=none", "").map(drop)
        })
    }

    fn start(&self, name: &str, ip: Ipv4Addr, flags: Vec<String>) -> Result<Agent> {
        let directory = self.directory.join(name);
        fs::create_dir_all(&directory)?;
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(directory.join("log"))?;
        let mut command = Command::new(&self.program);
        command.arg("agent").args(&flags).args([
            format!(
                "-config-file={}",
                self.directory.join("agent.json").display()
            ),
            format!("-node={name}"),
            format!("-bind={ip}"),
            format!("-rpc-addr={ip}:7373"),
            format!("-http-addr={ip}:8500"),
            format!("-data-dir={}", directory.join("data").display()),
            format!("-snapshot={}", directory.join("snapshot").display()),
        ]);
        let process = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Agent {
            name: name.to_owned(),
            directory,
            ip,
            flags,
            process: Killed(process),
        })
    }

    /// Runs a `thane` command against an agent, and returns its output.
    pub(super) fn run(&self, agent: &Agent, token: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new("timeout");
        command
            .arg("--signal=KILL")
            .arg((2 * PATIENCE).as_secs().to_string())
            .arg(&self.program)
            .args(arguments);
        command
            .env("SERF_RPC_ADDR", format!("{}:7373", agent.ip))
            .env("SERF_RPC_AUTH", token);
        Ok(output_of(&mut command)
            .with_context(|| format!("at {}", agent.name))?
            .trim()
            .to_owned())
    }
}

fn address(number: u32) -> Ipv4Addr {
    (FIRST_ADDRESS.to_bits() + number).into()
}

impl Agent {
    pub(super) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    pub(super) fn is_running(&mut self) -> Result<()> {
        match self.process.0.try_wait()? {
            Some(status) => bail!("{} has exited with {status}", self.name),
            None => Ok(()),
        }
    }

    /// Sends a request on a new connection, and returns the body of a successful response.
    pub(super) fn http(&self, method: Method, path: &str, body: &str) -> Result<String> {
        let description = format!("{method} {path} at {}", self.name);
        let request = async {
            Http::to(self.ip)
                .await?
                .send(method, path, body.to_owned())
                .await
        };
        let response =
            runtime()?.block_on(async { tokio::time::timeout(PATIENCE, request).await? });
        let response = response.with_context(|| description.clone())?;
        let text = String::from_utf8_lossy(&response.body).trim().to_owned();
        ensure!(
            response.status.is_success(),
            "{description}: {} {text}",
            response.status
        );
        Ok(text)
    }

    /// Calls a route under `/v1/thane/`.
    pub(super) fn api(&self, method: Method, route: &str, body: &str) -> Result<Value> {
        let text = self.http(method, &format!("/v1/thane/{route}"), body)?;
        Ok(if text.is_empty() {
            Value::Null
        } else {
            serde_json::from_str(&text)?
        })
    }

    /// Fails unless the agent lists this many members, in any status.
    pub(super) fn has_members(&self, count: usize) -> Result<()> {
        let listed = self.api(Method::GET, "members", "")?["members"]
            .as_array()
            .map_or(0, Vec::len);
        ensure!(
            listed == count,
            "{} lists {listed} members instead of {count}",
            self.name
        );
        Ok(())
    }

    /// Kills the agent, and deletes its files.
    pub(super) fn discard(self) -> Result<()> {
        drop(self.process);
        Ok(fs::remove_dir_all(self.directory)?)
    }
}

/// Repeats an attempt, with a growing pause, until it succeeds. Returns the last error once
/// `patience` has passed.
pub(super) fn wait_for<T>(patience: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < patience => {
                thread::sleep(
                    (started.elapsed() / 4)
                        .clamp(Duration::from_millis(10), Duration::from_secs(2)),
                );
            }
            result => return result,
        }
    }
}
