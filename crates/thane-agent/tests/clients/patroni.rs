//! Patroni runs three Postgres servers as one cluster, with Thane in place of Consul. Thane's
//! voters decide which server is the primary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::acl::{Enforcing, init};
use crate::firewall::{Network, is_root};
use crate::fixtures::{Folder, block, get, wait_for_address};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{Reaped, wait_for};

const PAGE: &str = include_str!("../../../../docs/how-to/patroni.md");

/// The lifetime of the primary's lock. It is the shortest that Patroni accepts.
const TTL: Duration = Duration::from_secs(20);

/// The locations of the binaries.
struct Programs {
    /// The Python packages.
    patroni: PathBuf,
    /// The directory that contains `postgres`, `psql` and the other tools.
    postgresql: PathBuf,
}

impl Programs {
    fn installed() -> Option<Self> {
        let patroni = installed("patroni")?;
        let postgres = installed("postgresql")?
            .join("bin/postgres")
            .canonicalize()
            .unwrap();
        Some(Self {
            patroni,
            postgresql: postgres.parent().unwrap().to_owned(),
        })
    }

    fn start_patroni(&self, settings: &Path) -> Reaped {
        let mut command = unprivileged(Path::new("python3"));
        command
            .args(["-B", "-m", "patroni"])
            .arg(settings)
            .env("PYTHONPATH", &self.patroni);
        // By default, Patroni writes a password file into its home directory.
        Reaped(
            command
                .env("HOME", settings.parent().unwrap())
                .stdout(Stdio::null())
                .spawn()
                .unwrap(),
        )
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

/// Builds a command that does not run as root, because Postgres refuses to.
fn unprivileged(program: &Path) -> Command {
    if !is_root() {
        return Command::new(program);
    }
    let mut command = Command::new("setpriv");
    command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
    // Python and the clients may be in a directory that only root can read.
    command
        .args(["--inh-caps=+dac_override", "--ambient-caps=+dac_override"])
        .arg(program);
    command
}

/// The store that a Patroni uses.
#[derive(Clone)]
struct Store {
    /// The name of its section in Patroni's configuration.
    kind: &'static str,
    /// The contents of that section.
    settings: Value,
    /// The seconds that a primary keeps retrying a failed request before it demotes itself.
    retry_timeout: u32,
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
        store: &Store,
        programs: &'a Programs,
        folder: &Folder,
    ) -> Self {
        let data = folder.path().join(name);
        let settings = json!({
            "scope": "demo",
            "name": name,
            "log": {"level": "ERROR"},
            store.kind: store.settings,
            "restapi": {"listen": format!("{host}:8008"), "connect_address": format!("{host}:8008")},
            "bootstrap": {
                "dcs": {
                    "ttl": TTL.as_secs(),
                    // With 1 s, replicas poll instead of waiting for a change.
                    "loop_wait": 2,
                    "retry_timeout": store.retry_timeout,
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
        Self {
            name,
            data,
            programs,
            patroni: programs.start_patroni(Path::new(&settings)),
        }
    }

    /// Kills Patroni and Postgres without warning, as a power failure does.
    fn lose_power(&mut self) {
        self.patroni.0.kill().unwrap();
        let file = std::fs::read_to_string(self.data.join("postmaster.pid")).unwrap();
        let postmaster = file.lines().next().unwrap();
        assert!(
            Command::new("kill")
                .args(["-KILL", postmaster])
                .status()
                .unwrap()
                .success()
        );
    }

    fn power_on(&mut self) {
        self.patroni = self
            .programs
            .start_patroni(&self.data.with_extension("json"));
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        // Patroni would start PostgreSQL again.
        _ = self.patroni.0.kill();
        let mut stop = unprivileged(&self.programs.postgresql.join("pg_ctl"));
        stop.args(["stop", "--silent", "--mode=immediate", "--pgdata"])
            .arg(&self.data);
        _ = stop.status();
    }
}

/// Returns the working servers by role: `leader`, `sync_standby` or `replica`.
fn roles(hosts: &[String]) -> BTreeMap<String, String> {
    let answer = hosts
        .iter()
        .find_map(|host| get(&format!("{host}:8008"), "", "/cluster"));
    let (_, body) = answer.unwrap_or_default();
    let cluster: Value = serde_json::from_str(&body).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let members = cluster["members"].as_array().into_iter().flatten();
    // A replica that runs may have to be rewound before it can follow the leader.
    let works = |member: &&Value| {
        let state = if member["role"] == "leader" {
            "running"
        } else {
            "streaming"
        };
        member["state"] == state
    };
    members
        .filter(works)
        .map(|member| (text(&member["role"]), text(&member["name"])))
        .collect()
}

fn wait_for_all_roles(hosts: &[String]) {
    wait_for("a leader, a synchronous standby and a replica", || {
        let roles = roles(hosts);
        if roles.len() == 3 {
            Ok(())
        } else {
            Err(format!("{roles:?}"))
        }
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
        let output = Command::new(&self.psql)
            .args(["-XAtqc", sql, &self.address])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(format!("{output:?}"))
        }
    }

    /// Writes rows 1, 2, 3 and so on. Sends each number once the row is committed, until the
    /// receiver is gone.
    fn write_rows(&self, committed: &Sender<u32>) {
        for row in 1.. {
            // The response to a commit can be lost with the primary, so the row may already exist.
            let insert = format!("INSERT INTO rows VALUES ({row}) ON CONFLICT DO NOTHING");
            wait_for("a committed row", || self.run(&insert));
            if committed.send(row).is_err() {
                return;
            }
        }
    }
}

/// Three machines that form one database, and a client that keeps writing to it.
struct Cluster<'a> {
    machines: Vec<Machine<'a>>,
    hosts: [String; 3],
    database: Database,
    committed: Receiver<u32>,
}

impl<'a> Cluster<'a> {
    fn start(programs: &'a Programs, folder: &Folder, stores: &[Store; 3], hosts: [u8; 3]) -> Self {
        let names = ["pg1", "pg2", "pg3"];
        let hosts = hosts.map(own_host);
        let machines = (0..3)
            .map(|at| Machine::start(names[at], &hosts[at], &stores[at], programs, folder))
            .collect();
        wait_for("a leader", || leader(&hosts));
        wait_for_all_roles(&hosts);

        let address = format!(
            "host={} port=5432 user=postgres dbname=postgres target_session_attrs=read-write \
             connect_timeout=2",
            hosts.join(",")
        );
        let database = Database {
            psql: programs.postgresql.join("psql"),
            address,
        };
        database
            .run("CREATE TABLE rows (number int PRIMARY KEY)")
            .unwrap();
        let (sender, committed) = mpsc::channel();
        let writer = database.clone();
        std::thread::spawn(move || writer.write_rows(&sender));
        assert_eq!(committed.iter().nth(49), Some(50));
        Self {
            machines,
            hosts,
            database,
            committed,
        }
    }

    /// The index of the machine that accepts writes.
    fn primary(&self) -> Result<usize, String> {
        let host = self.database.run("SELECT host(inet_server_addr())")?;
        self.hosts
            .iter()
            .position(|known| *known == host)
            .ok_or(host)
    }

    fn wait_for_another_primary(&self, former: usize) {
        wait_for("another primary", || match self.primary()? {
            primary if primary == former => Err("the primary has not changed".to_owned()),
            _ => Ok(()),
        });
    }

    /// Waits for more commits, and checks that the primary has every row that was ever committed.
    fn assert_no_row_is_lost(&self) {
        // These rows may have been committed by the previous primary.
        while self.committed.try_recv().is_ok() {}
        let last = self.committed.iter().nth(9).unwrap();
        let count = format!("SELECT count(*) FROM rows WHERE number <= {last}");
        assert_eq!(
            self.database.run(&count),
            Ok(last.to_string()),
            "a committed row is lost"
        );
    }
}

fn leader(hosts: &[String]) -> Result<String, String> {
    roles(hosts)
        .remove("leader")
        .ok_or_else(|| "there is none".to_owned())
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn no_committed_row_is_lost_with_the_machine_of_the_primary() {
    let Some(programs) = Programs::installed() else {
        return;
    };
    let folder = Folder::new("patroni");
    let files = Folder::new("patroni-cluster");
    let acl = Enforcing::from_init(91, &files);
    let token = acl.token_as_printed(PAGE);
    let settings = json!({"host": acl.agent.http(), "token": token, "register_service": true});
    let took = fail_over(&programs, &folder, ("consul", settings), [92, 93, 94]);
    assert_eq!(acl.refusals(), [""; 0]);
    assert_eq!(
        ["kv/service/demo/config", "kv/service/other/config"].map(|path| acl.status(&token, path)),
        [200, 403]
    );
    println!("with Thane another server takes writes after {took:.1?}");
}

/// The baseline for the test above.
#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn the_same_failover_is_timed_with_etcd() {
    let (Some(programs), Some(etcd)) = (Programs::installed(), installed("etcd")) else {
        return;
    };
    let folder = Folder::new("patroni-etcd");
    let host = own_host(95);
    let mut command = Command::new(etcd.join("bin/etcd"));
    command.args(
        ["--listen-client-urls", "--advertise-client-urls"]
            .map(|flag| format!("{flag}=http://{host}:2379")),
    );
    command
        .arg(format!("--listen-peer-urls=http://{host}:2380"))
        .current_dir(folder.path());
    let _etcd = Reaped(command.stderr(Stdio::null()).spawn().unwrap());
    let took = fail_over(
        &programs,
        &folder,
        ("etcd3", json!({"host": format!("{host}:2379")})),
        [96, 97, 98],
    );
    println!("with etcd another server takes writes after {took:.1?}");
}

/// Returns the time from the loss of the primary to the next commit.
fn fail_over(
    programs: &Programs,
    folder: &Folder,
    (kind, settings): (&'static str, Value),
    hosts: [u8; 3],
) -> Duration {
    let store = Store {
        kind,
        settings,
        retry_timeout: 3,
    };
    let mut cluster = Cluster::start(
        programs,
        folder,
        &[store.clone(), store.clone(), store],
        hosts,
    );

    let primary = cluster.primary().unwrap();
    cluster.machines[primary].lose_power();
    let since = Instant::now();
    wait_for("a commit", || {
        cluster.database.run("CREATE TABLE IF NOT EXISTS later ()")
    });
    let took = since.elapsed();
    cluster.wait_for_another_primary(primary);
    cluster.assert_no_row_is_lost();

    let lost = &mut cluster.machines[primary];
    lost.power_on();
    wait_for_all_roles(&cluster.hosts);
    let table = programs.patronictl(&lost.data.with_extension("json"), "list");
    let is_listed = |name: &str, role: &str| {
        table
            .lines()
            .any(|line| line.contains(&format!("| {name} ")) && line.contains(role))
    };
    assert!(
        is_listed(&leader(&cluster.hosts).unwrap(), "Leader") && !is_listed(lost.name, "Leader"),
        "{table}"
    );
    took
}

/// The stores at three consecutive agents, with the longest retry timeout that Patroni allows for
/// [`TTL`].
fn stores_at(network: &Network, first: usize) -> [Store; 3] {
    [0, 1, 2].map(|at| Store {
        kind: "consul",
        settings: json!({"host": network.http(first + at)}),
        retry_timeout: 9,
    })
}

/// Patroni uses non-voters, which can always reach a quorum. Each voter is cut off in turn, so the
/// test hits the Raft leader and the voter that the primary's agent follows.
#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn the_primary_stays_and_can_fail_over_while_one_voter_is_cut_from_the_others() {
    let Some(programs) = Programs::installed() else {
        return;
    };
    let Some(network) = Network::start(3) else {
        return;
    };
    let folder = Folder::new("patroni-non-voters");
    let mut cluster = Cluster::start(&programs, &folder, &stores_at(&network, 3), [92, 93, 94]);

    // A demotion restarts the server, so the start time also reveals a demotion that ended between
    // two queries.
    let identity = || {
        cluster
            .database
            .run("SELECT inet_server_addr(), pg_postmaster_start_time()")
    };
    let original = identity().unwrap();
    for voter in 0..3 {
        network.cut_from_other_voters(voter);
        let since = Instant::now();
        while since.elapsed() < TTL + TTL / 4 {
            assert_eq!(
                identity().as_ref(),
                Ok(&original),
                "{:.1?} after voter {voter} was cut off",
                since.elapsed()
            );
            std::thread::sleep(Duration::from_millis(500));
        }
        cluster.assert_no_row_is_lost();
        network.heal();
    }

    network.cut_from_other_voters(0);
    let primary = cluster.primary().unwrap();
    cluster.machines[primary].lose_power();
    cluster.wait_for_another_primary(primary);
    cluster.assert_no_row_is_lost();
}

/// Each Patroni uses the voter on its own machine, as in the manual.
#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn another_server_takes_over_when_the_voter_of_the_primary_is_cut_from_the_others() {
    let Some(programs) = Programs::installed() else {
        return;
    };
    let Some(network) = Network::start(0) else {
        return;
    };
    let folder = Folder::new("patroni-voters");
    let cluster = Cluster::start(&programs, &folder, &stores_at(&network, 0), [92, 93, 94]);

    let primary = cluster.primary().unwrap();
    let address = format!(
        "host={} port=5432 user=postgres dbname=postgres",
        cluster.hosts[primary]
    );
    let former = Database {
        address,
        ..cluster.database.clone()
    };
    network.cut_from_other_voters(primary);
    cluster.wait_for_another_primary(primary);
    assert_ne!(
        former.run("SELECT pg_is_in_recovery()").as_deref(),
        Ok("f"),
        "there are two primaries"
    );
    cluster.assert_no_row_is_lost();

    network.heal();
    wait_for_all_roles(&cluster.hosts);
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn the_setup_of_the_manual_elects_a_primary_that_dns_finds() {
    let Some(programs) = Programs::installed() else {
        return;
    };
    let names = ["pg1", "pg2", "pg3"];
    let hosts = [161, 162, 163].map(own_host);
    let folders = names.map(Folder::new);
    let files = Folder::new("pg-cluster");
    let administrator = init(&files, &names, &hosts);
    let start = |name, last| {
        // No agent accepts the token until it has met another member.
        let files = &files;
        let administrator = &administrator;
        move || Enforcing::with_file(name, last, files, administrator).when_ready()
    };
    let voters = std::thread::scope(|scope| {
        [("pg1", 161), ("pg2", 162), ("pg3", 163)]
            .map(|(name, last)| scope.spawn(start(name, last)))
            .map(|voter| voter.join().unwrap())
    });
    let token = voters[0].token_as_printed(PAGE);
    // Adapts the text for `pg1` to one of the machines. Because they share a host, each needs its
    // own paths and PostgreSQL port.
    let adapt = |text: String, at: usize| {
        let host = &hosts[at];
        text.replace("name: pg1", &format!("name: {}", names[at]))
            .replace("TOKEN", &token)
            .replace("127.0.0.1", host)
            .replace("10.0.0.0/24", "127.0.0.0/8")
            .replace("10.0.0.1", host)
            .replace("/var/lib", &folders[at].path().display().to_string())
            .replace(
                "/usr/lib/postgresql/17/bin",
                programs.postgresql.to_str().unwrap(),
            )
            .replace(":5432", &format!(":{}", 15432 + at))
    };
    let _machines = [0, 1, 2].map(|at| {
        let file = folders[at].write(
            "patroni.yml",
            &adapt(block(PAGE, "yaml", "scope: demo"), at),
        );
        let data = folders[at].path().join("postgresql/demo");
        Machine {
            name: names[at],
            data,
            programs: &programs,
            patroni: programs.start_patroni(Path::new(&file)),
        }
    });
    let primary = wait_for("a leader", || leader(&hosts));
    wait_for_all_roles(&hosts);
    let primary = names.iter().position(|name| *name == primary).unwrap();
    wait_for_address(
        &format!("{}:8600", hosts[0]),
        "primary.demo.service.consul",
        &hosts[primary],
    );
    assert!(
        programs
            .patronictl(&folders[0].path().join("patroni.yml"), "list")
            .contains("Leader")
    );
}
