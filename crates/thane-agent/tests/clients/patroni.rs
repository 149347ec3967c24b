//! Patroni runs three Postgres servers as one cluster. Thane takes the place of Consul: its voters decide who is the primary.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::consul::agent_with_locks;
use crate::installed;
use crate::served::{Folder, get};
use crate::support::manual::own_host;
use crate::support::{Reaped, wait_for};

/// Where the programs are.
struct Programs {
    /// The Python packages.
    patroni: PathBuf,
    /// The folder of `postgres`, `psql` and the others.
    postgresql: PathBuf,
}

impl Programs {
    fn installed() -> Option<Self> {
        let patroni = installed("patroni")?;
        let postgres = installed("postgresql")?.join("bin/postgres").canonicalize().unwrap();
        Some(Self { patroni, postgresql: postgres.parent().unwrap().to_owned() })
    }

    fn start_patroni(&self, settings: &Path) -> Reaped {
        let mut command = unprivileged(Path::new("python3"));
        command.args(["-B", "-m", "patroni"]).arg(settings).env("PYTHONPATH", &self.patroni);
        Reaped(command.stdout(Stdio::null()).spawn().unwrap())
    }

    fn patronictl(&self, settings: &Path, subcommand: &str) -> String {
        let mut command = Command::new("python3");
        command
            .arg("-B")
            .arg(self.patroni.join("bin/patronictl"))
            .arg("-c")
            .args([settings, Path::new(subcommand)]);
        let output = command.env("PYTHONPATH", &self.patroni).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

/// A command that does not run as root, which Postgres refuses.
fn unprivileged(program: &Path) -> Command {
    let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    if !is_root {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
    // Python and the clients may be in a folder that only root can read.
    command.args(["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]).arg(program);
    command
}

/// A machine with a Postgres server, which Patroni starts and stops.
struct Machine<'a> {
    name: &'static str,
    data: PathBuf,
    programs: &'a Programs,
    patroni: Reaped,
}

impl<'a> Machine<'a> {
    fn start(
        name: &'static str,
        host: &str,
        (store, address): (&str, &str),
        programs: &'a Programs,
        folder: &Folder,
    ) -> Self {
        let data = folder.path().join(name);
        let settings = json!({
            "scope": "demo",
            "name": name,
            "log": {"level": "ERROR"},
            store: {"host": address},
            "restapi": {"listen": format!("{host}:8008"), "connect_address": format!("{host}:8008")},
            "bootstrap": {
                "dcs": {
                    // The shortest that Patroni accepts.
                    "ttl": 20,
                    // With 1 s, replicas poll instead of waiting for a change.
                    "loop_wait": 2,
                    "retry_timeout": 3,
                    "synchronous_mode": true,
                    "postgresql": {"use_pg_rewind": true},
                },
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "listen": format!("{host}:5432"),
                "connect_address": format!("{host}:5432"),
                "data_dir": data,
                "bin_dir": programs.postgresql,
                "pgpass": data.with_extension("pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "replicator"},
                },
                "parameters": {"unix_socket_directories": "", "logging_collector": "on"},
                "pg_hba": ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"],
            },
        });
        let settings = folder.write(&format!("{name}.json"), &settings.to_string());
        Self { name, data, programs, patroni: programs.start_patroni(Path::new(&settings)) }
    }

    /// Kills Patroni and Postgres without warning, as a power failure does.
    fn lose_power(&mut self) {
        self.patroni.0.kill().unwrap();
        let file = std::fs::read_to_string(self.data.join("postmaster.pid")).unwrap();
        let postmaster = file.lines().next().unwrap();
        assert!(Command::new("kill").args(["-KILL", postmaster]).status().unwrap().success());
    }

    fn power_on(&mut self) {
        self.patroni = self.programs.start_patroni(&self.data.with_extension("json"));
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        // Patroni would start PostgreSQL again.
        _ = self.patroni.0.kill();
        let mut stop = unprivileged(&self.programs.postgresql.join("pg_ctl"));
        stop.args(["stop", "--silent", "--mode=immediate", "--pgdata"]).arg(&self.data);
        _ = stop.status();
    }
}

/// The servers that work, by their role: `leader`, `sync_standby` or `replica`.
fn roles(hosts: &[String]) -> BTreeMap<String, String> {
    let answer = hosts.iter().find_map(|host| get(&format!("{host}:8008"), "", "/cluster"));
    let (_, body) = answer.unwrap_or_default();
    let cluster: Value = serde_json::from_str(&body).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let members = cluster["members"].as_array().into_iter().flatten();
    // A replica that runs may have to be rewound before it can follow the leader.
    let works = |member: &&Value| {
        let state = if member["role"] == "leader" { "running" } else { "streaming" };
        member["state"] == state
    };
    members.filter(works).map(|member| (text(&member["role"]), text(&member["name"]))).collect()
}

fn wait_for_all_roles(hosts: &[String]) {
    wait_for("a leader, a synchronous standby and a replica", || {
        let roles = roles(hosts);
        if roles.len() == 3 { Ok(()) } else { Err(format!("{roles:?}")) }
    });
}

/// The database, at whichever server accepts writes.
#[derive(Clone)]
struct Database {
    psql: PathBuf,
    address: String,
}

impl Database {
    fn run(&self, sql: &str) -> Result<String, String> {
        let output = Command::new(&self.psql).args(["-XAtqc", sql, &self.address]).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if output.status.success() { Ok(text) } else { Err(format!("{output:?}")) }
    }

    /// Writes rows 1, 2, 3 and so on. Sends each number once the row is committed, until the receiver is gone.
    fn write_rows(&self, committed: &Sender<u32>) {
        for row in 1.. {
            // The answer to a commit can be lost with the primary, so the row may be there already.
            let insert = format!("INSERT INTO rows VALUES ({row}) ON CONFLICT DO NOTHING");
            wait_for("a committed row", || self.run(&insert));
            if committed.send(row).is_err() {
                return;
            }
        }
    }
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn no_committed_row_is_lost_with_the_machine_of_the_primary() {
    let Some(programs) = Programs::installed() else { return };
    let folder = Folder::new("patroni");
    let agent = agent_with_locks(91, &folder);
    let took = fail_over(&programs, &folder, ("consul", &agent.http()), [92, 93, 94]);
    println!("with Thane another server takes writes after {took:.1?}");
}

/// The yardstick for the test above.
#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn the_same_failover_is_timed_with_etcd() {
    let (Some(programs), Some(etcd)) = (Programs::installed(), installed("etcd")) else { return };
    let (folder, host) = (Folder::new("patroni-etcd"), own_host(95));
    let mut command = Command::new(etcd.join("bin/etcd"));
    command.args(
        ["--listen-client-urls", "--advertise-client-urls"].map(|flag| format!("{flag}=http://{host}:2379")),
    );
    command.arg(format!("--listen-peer-urls=http://{host}:2380")).current_dir(folder.path());
    let _etcd = Reaped(command.stderr(Stdio::null()).spawn().unwrap());
    let took = fail_over(&programs, &folder, ("etcd3", &format!("{host}:2379")), [96, 97, 98]);
    println!("with etcd another server takes writes after {took:.1?}");
}

/// Returns the time from the loss of the primary to the next commit.
fn fail_over(programs: &Programs, folder: &Folder, store: (&str, &str), hosts: [u8; 3]) -> Duration {
    let hosts = hosts.map(own_host);
    let mut machines: Vec<_> = ["pg1", "pg2", "pg3"]
        .into_iter()
        .zip(&hosts)
        .map(|(name, host)| Machine::start(name, host, store, programs, folder))
        .collect();
    let leader = || roles(&hosts).remove("leader").ok_or_else(|| "there is none".to_owned());
    wait_for("a leader", leader);
    wait_for_all_roles(&hosts);

    let address = format!(
        "host={} port=5432 user=postgres dbname=postgres target_session_attrs=read-write connect_timeout=2",
        hosts.join(",")
    );
    let database = Database { psql: programs.postgresql.join("psql"), address };
    database.run("CREATE TABLE rows (number int PRIMARY KEY)").unwrap();
    let (sender, committed) = mpsc::channel();
    let writer = database.clone();
    std::thread::spawn(move || writer.write_rows(&sender));
    assert_eq!(committed.iter().nth(49), Some(50));

    let primary = leader().unwrap();
    let lost = machines.iter_mut().find(|machine| machine.name == primary).unwrap();
    lost.lose_power();
    let since = Instant::now();
    wait_for("a commit", || database.run("CREATE TABLE IF NOT EXISTS later ()"));
    let took = since.elapsed();
    wait_for("another leader", || {
        let leader = leader()?;
        if leader == primary { Err(leader) } else { Ok(()) }
    });
    // What was committed before the takeover was sent before it too.
    while committed.try_recv().is_ok() {}
    let last = committed.iter().nth(9).unwrap();
    let count = format!("SELECT count(*) FROM rows WHERE number <= {last}");
    assert_eq!(database.run(&count), Ok(last.to_string()), "a committed row is lost");

    lost.power_on();
    wait_for_all_roles(&hosts);
    let table = programs.patronictl(&lost.data.with_extension("json"), "list");
    let is_listed = |name: &str, role: &str| {
        table.lines().any(|line| line.contains(&format!("| {name} ")) && line.contains(role))
    };
    assert!(is_listed(&leader().unwrap(), "Leader") && !is_listed(&primary, "Leader"), "{table}");
    took
}
