//! A data center of three hosts and some devices, running one of the three systems.
//!
//! All use encryption and the timing of the `wan` profile. Thane has the files from `thane init`.

use super::Cost;
use crate::{
    bench::lan::Lan,
    herd::name,
    init,
    process::{Killed, output_of},
};
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use std::{
    fs,
    ops::{Range, RangeInclusive},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};
use thane_sim::SimRng;
use xtask_workload::{agents::write_site_file, voters::VOTERS};

const DEVICES: Range<usize> = VOTERS..VOTERS + 5;
/// The delay of a mobile line in each direction, in milliseconds.
const MOBILE_DELAY: RangeInclusive<u32> = 40..=200;
const GOSSIP_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const PATIENCE: Duration = Duration::from_secs(180);

#[derive(Debug, Clone, Copy)]
pub(super) struct Programs<'a> {
    pub(super) thane: &'a Path,
    pub(super) serf: &'a Path,
    pub(super) consul: &'a Path,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum System {
    Thane,
    Serf,
    Consul,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Situation {
    Idle,
    Mobile,
    WithoutUdp,
    /// Each device watches a consistent key.
    Watcher,
    /// Each device is a cell of its own, or for Consul a federated datacenter.
    Gateway,
    /// A write to Thane's store, a Serf event, or a write to a Consul key that each device watches.
    Write,
    SharedKey,
}

impl System {
    pub(super) const ALL: [Self; 3] = [Self::Thane, Self::Serf, Self::Consul];

    pub(super) fn supports(self, situation: Situation) -> bool {
        match situation {
            Situation::Idle | Situation::Mobile | Situation::Write => true,
            Situation::Watcher | Situation::Gateway => self != Self::Serf,
            Situation::WithoutUdp | Situation::SharedKey => self == Self::Thane,
        }
    }
}

impl Situation {
    pub(super) fn write_period(self) -> Option<Duration> {
        match self {
            Self::Write => Some(Duration::from_secs(1)),
            Self::SharedKey => Some(Duration::from_secs(10)),
            _ => None,
        }
    }

    fn has_sites(self) -> bool {
        matches!(self, Self::Gateway | Self::SharedKey)
    }
}

#[derive(Debug)]
pub(super) struct Cluster<'a> {
    system: System,
    situation: Situation,
    program: &'a Path,
    lan: Lan,
    directory: PathBuf,
    token: String,
    /// The agents in the order of their hosts, followed by the watchers.
    processes: Vec<Killed>,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(
        programs: Programs<'a>,
        system: System,
        situation: Situation,
        network: u8,
        directory: &Path,
    ) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let mut cluster = Self {
            system,
            situation,
            program: match system {
                System::Thane => programs.thane,
                System::Serf => programs.serf,
                System::Consul => programs.consul,
            },
            lan: Lan::build(network, DEVICES.end)?,
            directory: directory.to_owned(),
            token: String::new(),
            processes: Vec::new(),
        };
        if situation == Situation::Mobile {
            DEVICES
                .into_iter()
                .try_for_each(|host| cluster.lan.delay(host, &MOBILE_DELAY))?;
        }
        if situation == Situation::WithoutUdp {
            cluster.lan.drop_udp()?;
        }
        if system == System::Thane {
            cluster.init()?;
        }
        for host in 0..DEVICES.end {
            cluster.start_agent(host)?;
        }
        persist(|| cluster.ensure_whole())?;

        let has_watchers = situation == Situation::Watcher
            || (system, situation) == (System::Consul, Situation::Write);
        if has_watchers {
            persist(|| cluster.write(0))?;
            DEVICES
                .into_iter()
                .try_for_each(|host| cluster.start_watcher(host))?;
        }
        Ok(cluster)
    }

    fn seeds(&self) -> Vec<String> {
        (0..VOTERS)
            .map(|host| self.lan.place().ip(host).to_string())
            .collect()
    }

    fn init(&mut self) -> Result<()> {
        let files = self.directory.join("init");
        self.token = init::write_files(self.program, self.lan.place(), &files)?;
        Ok(write_site_file(&files)?)
    }

    fn start_agent(&mut self, host: usize) -> Result<()> {
        let mut command = self.lan.place().command(host, self.program, false);
        command.arg("agent");
        let settings = match self.system {
            System::Thane => {
                let file = match (DEVICES.contains(&host), self.situation.has_sites()) {
                    (true, true) => "site".to_owned(),
                    (true, false) => "member".to_owned(),
                    (false, _) => name(host),
                };
                command
                    .arg("-config-file")
                    .arg(self.directory.join(format!("init/{file}.toml")));
                self.thane_settings(host)
            }
            System::Serf => self.serf_settings(host),
            System::Consul => self.consul_settings(host),
        };
        let file = self.directory.join(format!("{}.json", name(host)));
        fs::write(&file, settings.to_string())?;
        let log = fs::File::create(file.with_extension("log"))?;
        command.arg("-config-file").arg(file);
        // A log on the disk would count as the agent's writes.
        let mut agent = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log.try_clone()?)
            .spawn()?;
        let mut output = agent.stdout.take().context("the agent has no output")?;
        std::thread::spawn(move || std::io::copy(&mut output, &mut &log));
        self.processes.push(Killed(agent));
        Ok(())
    }

    fn thane_settings(&self, host: usize) -> Value {
        let mut settings = json!({
            "node_name": name(host),
            "bind": self.lan.place().ip(host),
            "data_dir": self.directory.join(name(host)),
            "profile": "wan",
        });
        if self.situation.has_sites() && DEVICES.contains(&host) {
            settings["cell"] = json!(name(host));
            settings["cell_gateway"] = json!(true);
        } else if self.situation.has_sites() {
            settings["cell"] = json!("dc");
        }
        settings
    }

    fn serf_settings(&self, host: usize) -> Value {
        json!({
            "node_name": name(host),
            "bind": self.lan.place().ip(host),
            "snapshot_path": self.directory.join(name(host)),
            "profile": "wan",
            "encrypt_key": GOSSIP_KEY,
            "retry_join": self.seeds(),
            "retry_interval": "2s",
        })
    }

    fn consul_settings(&self, host: usize) -> Value {
        let mut settings = json!({
            "node_name": name(host),
            "bind_addr": self.lan.place().ip(host),
            "data_dir": self.directory.join(name(host)),
            "encrypt": GOSSIP_KEY,
            "disable_update_check": true,
            "retry_interval": "2s",
            "retry_interval_wan": "2s",
            "gossip_lan": {
                "probe_interval": "5s", "probe_timeout": "3s", "suspicion_mult": 6,
                "gossip_interval": "500ms", "gossip_nodes": 4,
            },
        });
        if self.situation.has_sites() && DEVICES.contains(&host) {
            settings["server"] = json!(true);
            settings["bootstrap_expect"] = json!(1);
            settings["datacenter"] = json!(name(host));
            settings["primary_datacenter"] = json!("dc1");
            settings["retry_join_wan"] = json!(self.seeds());
        } else {
            settings["retry_join"] = json!(self.seeds());
        }
        if !DEVICES.contains(&host) {
            settings["server"] = json!(true);
            settings["bootstrap_expect"] = json!(VOTERS);
        }
        settings
    }

    fn client(&self, host: usize, words: &[&str]) -> Command {
        let mut command = self.lan.place().command(host, self.program, false);
        command.args(words).env("THANE_TOKEN", &self.token);
        command
    }

    fn start_watcher(&mut self, host: usize) -> Result<()> {
        let words: &[&str] = match self.system {
            System::Consul => &["watch", "-type=key", "-key=load", "true"],
            _ => &["kv", "-consistent", "watch", "load"],
        };
        let watcher = self
            .client(host, words)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        self.processes.push(Killed(watcher));
        Ok(())
    }

    /// Writes 100 random letters in the data center.
    pub(super) fn write(&self, number: u32) -> Result<()> {
        let mut rng = SimRng::new(0, "values", number.into());
        let value: String = (0..100)
            .map(|_| char::from(b'a' + rng.below(26) as u8))
            .collect();
        let words: &[&str] = match (self.system, self.situation) {
            (System::Serf, _) => &["event", "-coalesce=false"],
            (System::Consul, _) => &["kv", "put"],
            (System::Thane, Situation::Write) => &["kv", "-store", "put"],
            (System::Thane, Situation::SharedKey) => &["kv", "-shared", "put"],
            (System::Thane, _) => &["kv", "-consistent", "put"],
        };
        output_of(self.client(0, words).args(["load", &value])).map(drop)
    }

    /// Fails unless the first host sees all others.
    pub(super) fn ensure_whole(&self) -> Result<()> {
        let words: &[&str] = match (self.system, self.situation.has_sites()) {
            (System::Thane, true) => &["members", "-all-cells"],
            (System::Consul, true) => &["members", "-wan"],
            _ => &["members"],
        };
        let members = output_of(&mut self.client(0, words))?;
        let alive = members
            .lines()
            .filter(|line| line.contains(" alive"))
            .count();
        ensure!(alive == DEVICES.end, "some members are missing:\n{members}");
        Ok(())
    }

    /// The mean cost of a device since its start.
    pub(super) fn cost(&self) -> Result<Cost> {
        let mut cost = Cost::default();
        let share = |bytes: u64| bytes as f64 / DEVICES.len() as f64;
        for host in DEVICES {
            let io = fs::read_to_string(format!("/proc/{}/io", self.processes[host].0.id()))?;
            let written = io
                .lines()
                .find_map(|line| line.strip_prefix("write_bytes: "));
            cost.disk += share(
                written
                    .context("the kernel does not count writes")?
                    .parse()?,
            );
            cost.line += share(self.lan.bytes_billed(host)?);
        }
        Ok(cost)
    }
}

fn persist(attempt: impl Fn() -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_secs(1)),
            result => return result,
        }
    }
}
