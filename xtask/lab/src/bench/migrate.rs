//! `cargo xtask bench migrate`: `thane migrate consul-data`, compared with `consul kv export` and
//! `import`.
//!
//! One Consul server is the source. Each way of copying gets a new Thane voter with a data
//! directory as its target.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context as _, Result, ensure};

use crate::herd::Place;
use crate::order::http::{Http, PORT};
use crate::process::{Killed, line_of, tied_to_us};
use crate::{Outcome, arguments::Arguments, clients, order};

/// Maximum number of operations in a Consul transaction.
const BATCH: usize = 64;
const VALUE: [u8; 100] = [b'x'; 100];
const START_TIMEOUT: Duration = Duration::from_secs(60);

struct Lab {
    consul: PathBuf,
    thane: PathBuf,
    directory: PathBuf,
    place: Place,
    keys: usize,
}

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let keys = arguments.value("--keys", 100_000)?;
    let given = arguments.value("--program", String::new())?;
    arguments.finish()?;
    let consul = clients::program("consul")?
        .context("`consul` is not installed, and is required for the comparison")?;
    let directory = env::temp_dir().join(format!("thane-bench-migrate-{}", std::process::id()));
    fs::create_dir_all(&directory)?;
    let lab = Lab {
        consul,
        thane: order::program(&given)?,
        directory,
        place: Place::loopback(0),
        keys,
    };
    let result = lab.compare();
    // A leftover temporary directory is harmless.
    fs::remove_dir_all(&lab.directory).ok();
    result.map(|()| Outcome::Held)
}

impl Lab {
    fn compare(&self) -> Result<()> {
        println!(
            "==> writing {} keys of {} bytes to Consul",
            self.keys,
            VALUE.len()
        );
        let source = self.place.ip(0);
        let _consul = self.start_consul()?;
        let from = format!("-from={source}:{PORT}");
        let file = self.directory.join("keys.json");
        let export = timed(
            self.consul(source)
                .args(["kv", "export"])
                .stdout(File::create(&file)?),
        )?;

        println!("==> thane migrate consul-data");
        let migrate = |target| timed(self.thane(target).args(["migrate", "consul-data", &from]));
        let (first, again) =
            self.on_new_voter(1, |target| Ok((migrate(target)?, migrate(target)?)))?;
        println!("==> thane kv import");
        let own_import = self.on_new_voter(2, |target| {
            timed(self.thane(target).args(["kv", "import"]).arg(&file))
        })?;
        println!("==> consul kv import, which sends one request per key");
        let argument = format!("@{}", file.display());
        let import = self.on_new_voter(3, |target| {
            timed(self.consul(target).args(["kv", "import", &argument]))
        })?;

        println!("    {:<52}{:>10}{:>10}", "", "seconds", "relative");
        for (what, time) in [
            ("consul kv export, then consul kv import", export + import),
            (
                "consul kv export, then thane kv import",
                export + own_import,
            ),
            ("thane migrate consul-data, with verification", first),
            ("the same command again, with nothing to copy", again),
        ] {
            println!(
                "    {what:<52}{:>10.2}{:>10.3}",
                time.as_secs_f64(),
                time.div_duration_f64(export + import)
            );
        }
        Ok(())
    }

    fn consul(&self, agent: Ipv4Addr) -> Command {
        let mut command = Command::new(&self.consul);
        command
            .env("CONSUL_HTTP_ADDR", format!("{agent}:{PORT}"))
            .stdout(Stdio::null());
        command
    }

    fn thane(&self, agent: Ipv4Addr) -> Command {
        let mut command = Command::new(&self.thane);
        command
            .env("SERF_RPC_ADDR", format!("{agent}:7373"))
            .env_remove("SERF_RPC_AUTH")
            .stdout(Stdio::null());
        command
    }

    /// Starts an agent, and waits until it accepts writes to `/v1/kv`.
    fn start(&self, program: &Path, number: usize, flags: &[&str]) -> Result<Killed> {
        let ip = self.place.ip(number);
        let data = self.directory.join(number.to_string());
        let mut command = tied_to_us(program);
        command.args([
            "agent",
            "-node=a",
            &format!("-bind={ip}"),
            &format!("-data-dir={}", data.display()),
        ]);
        let agent = command
            .args(flags)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let agent = Killed(agent.with_context(|| format!("cannot start {}", program.display()))?);
        let deadline = Instant::now() + START_TIMEOUT;
        while timed(self.consul(ip).args(["kv", "delete", "none"])).is_err() {
            ensure!(
                Instant::now() < deadline,
                "{} has no leader",
                program.display()
            );
            thread::sleep(Duration::from_millis(100));
        }
        Ok(agent)
    }

    fn start_consul(&self) -> Result<Killed> {
        let ip = self.place.ip(0);
        let flags = [
            "-server",
            "-bootstrap-expect=1",
            &format!("-client={ip}"),
            "-hcl=disable_update_check = true",
        ];
        let consul = self.start(&self.consul, 0, &flags)?;
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(async {
                let mut http = Http::to(ip).await?;
                for first in (0..self.keys).step_by(BATCH) {
                    let key = |number| (format!("app/{}/{number}", number % 100), &VALUE[..]);
                    http.put_all((first..self.keys.min(first + BATCH)).map(key))
                        .await?;
                }
                anyhow::Ok(consul)
            })
    }

    /// Runs `copy` against a new voter, and checks that the voter then has all keys.
    fn on_new_voter<T>(
        &self,
        number: usize,
        copy: impl FnOnce(Ipv4Addr) -> Result<T>,
    ) -> Result<T> {
        let ip = self.place.ip(number);
        let flags = [
            "-voters=a",
            "-http-kv=order",
            &format!("-rpc-addr={ip}:7373"),
            &format!("-http-addr={ip}:{PORT}"),
        ];
        let _voter = self.start(&self.thane, number, &flags)?;
        let result = copy(ip)?;
        let listed = self
            .thane(ip)
            .args(["kv", "-consistent", "list"])
            .stdout(Stdio::piped())
            .output()?;
        let found = String::from_utf8_lossy(&listed.stdout).lines().count();
        ensure!(
            found == self.keys,
            "the voter has {found} of {} keys",
            self.keys
        );
        Ok(result)
    }
}

/// Runs a command that must succeed, and returns how long it took.
fn timed(command: &mut Command) -> Result<Duration> {
    let start = Instant::now();
    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{} failed: {}",
        line_of(command),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(start.elapsed())
}
