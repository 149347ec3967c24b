//! Runs an agent of another architecture under `qemu-user`, in clusters with native agents.
//!
//! There are two clusters, because Serf cannot join one that requires identities.

use super::host::Host;
use crate::{
    admin::Admin,
    process::{Killed, output_of, tied_to_us},
    serf,
    steps::{empty_directory, eventually},
    toolchain::Architecture,
};
use anyhow::{Context as _, Result, ensure};
use std::{fs, path::Path, process::Command};

pub(super) fn check(architecture: Architecture, foreign: &Path, native: &Path) -> Result<()> {
    let directory = empty_directory(&format!("platforms/{}", architecture.name))?;
    let hosts = [
        Host::new("a", &directory)?,
        Host::new("b", &directory)?,
        Host::new("c", &directory)?,
    ];
    let flags = format!("-voters=a,b,c -seeds={}", hosts[0].gossip);
    let admin = Admin::init(native, &flags, &directory.join("files"))?;
    let cluster = Cluster {
        architecture,
        foreign,
        native,
        hosts,
        admin,
    };
    println!("    the agents' logs are in {}", directory.display());
    cluster.with_serf()?;
    cluster.with_voters()?;
    cluster.simulate()
}

struct Cluster<'a> {
    architecture: Architecture,
    foreign: &'a Path,
    native: &'a Path,
    hosts: [Host; 3],
    admin: Admin,
}

impl Cluster<'_> {
    fn emulated(&self) -> Result<Command> {
        self.architecture.command(self.foreign)
    }

    fn with_serf(&self) -> Result<()> {
        let Self {
            admin,
            hosts: [a, b, c],
            ..
        } = self;
        let serf = serf::find_or_install()?.context("`serf` is missing")?;
        let key = output_of(self.emulated()?.arg("keygen"))?;
        let config = admin.files.with_file_name("serf.json");
        let settings = serde_json::json!({
            "encrypt_key": key.trim(),
            "rpc_auth": admin.token,
            "retry_join": [a.gossip],
            "retry_interval": "1s",
            "event_handlers": ["query:name=echo $SERF_SELF_NAME"],
        });
        fs::write(&config, settings.to_string())?;
        let flags = [format!("-config-file={}", config.display())];
        let _agents = [
            a.start(self.emulated()?, &flags)?,
            b.start(tied_to_us(self.native), &flags)?,
        ];
        let serf = c.start(tied_to_us(&serf), &flags)?;
        for host in &self.hosts {
            eventually(|| admin.expect_alive(&host.rpc, 3))?;
            eventually(|| admin.expect(&host.rpc, "query name", "Total Responses: 3"))?;
        }
        drop(serf);
        eventually(|| admin.expect(&a.rpc, "members -name=c", "failed"))?;
        println!(
            "    with Serf and a gossip key: membership, queries, handlers and failure detection \
             work"
        );
        Ok(())
    }

    /// The emulator runs a different voter in each round, so data directories move in both
    /// directions.
    fn with_voters(&self) -> Result<()> {
        let Self {
            admin,
            hosts: [a, b, _],
            ..
        } = self;
        let mut written = Vec::new();
        for emulated in [a, b] {
            // A voter that runs alone can only have its data from its own directory.
            for host in [a, b].into_iter().filter(|_| !written.is_empty()) {
                let _alone = self.start_voter(host, emulated)?;
                self.expect_keys(host, "-store", &written)?;
            }
            let voters = self
                .hosts
                .iter()
                .map(|host| self.start_voter(host, emulated));
            let _voters = voters.collect::<Result<Vec<_>>>()?;
            for host in &self.hosts {
                admin.run(&host.rpc, "ready -wait=2m")?;
            }
            eventually(|| admin.run(&emulated.rpc, &format!("voters transfer {}", emulated.name)))?;
            for host in &self.hosts {
                let key = format!("key-{}", written.len());
                admin.run(&host.rpc, &format!("kv put -store {key} {key}"))?;
                admin.run(&host.rpc, &format!("kv put -consistent {key} {key}"))?;
                admin.run(&host.rpc, "lock -wait=1m job true")?;
                written.push(key);
            }
            for host in &self.hosts {
                self.expect_keys(host, "-store", &written)?;
                self.expect_keys(host, "-consistent", &written)?;
                // An acknowledged write also persists the replicated keys that preceded it.
                admin.run(&host.rpc, "kv put -store flushed yes")?;
            }
            println!(
                "    with identities, and {} as the emulated leader: both key spaces and locks \
                 work",
                emulated.name
            );
        }
        Ok(())
    }

    fn start_voter(&self, host: &Host, emulated: &Host) -> Result<Killed> {
        let command = if host.name == emulated.name {
            self.emulated()?
        } else {
            tied_to_us(self.native)
        };
        let flags = [
            format!(
                "-config-file={}/{}.toml",
                self.admin.files.display(),
                host.name
            ),
            format!("-data-dir={}", host.data.display()),
            "-http-addr=127.0.0.1:0".to_owned(),
            "-dns-addr=127.0.0.1:0".to_owned(),
        ];
        host.start(command, &flags)
    }

    fn expect_keys(&self, host: &Host, space: &str, keys: &[String]) -> Result<()> {
        keys.iter().try_for_each(|key| {
            eventually(|| {
                self.admin
                    .expect(&host.rpc, &format!("kv get {space} {key}"), key)
            })
        })
    }

    /// A seed must give the same simulation on every architecture.
    fn simulate(&self) -> Result<()> {
        let arguments = ["sim", "crash", "-nodes=8", "-seed=1", "-format=json"];
        let native = output_of(tied_to_us(self.native).args(arguments))?;
        let foreign = output_of(self.emulated()?.args(arguments))?;
        ensure!(
            native == foreign,
            "the simulations differ:\n{native}\n{foreign}"
        );
        println!("    a simulation gives the same result on both architectures");
        Ok(())
    }
}
