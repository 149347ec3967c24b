//! `cargo xtask bench detection haproxy`: counts the requests that fail when the host of a backend
//! loses power, with Thane and with Consul.
//!
//! Both products run on the same layout of hosts, with the same service definition and the manual's
//! configuration for `HAProxy`. The load does not wait for responses, so a slow response does not
//! reduce the number of requests.

use super::{PATIENCE, hosts::concurrently, report::median};
use crate::{
    Outcome,
    arguments::Arguments,
    bench::lan::{self, DIRECTORY, Lan},
    clients,
    herd::name,
    namespaces, order,
    process::{Killed, find},
    serf,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    collections::BTreeSet,
    env, fs,
    net::SocketAddr,
    ops::Range,
    path::Path,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};
use thane_sim::SimRng;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    runtime::Runtime,
    task::JoinSet,
    time::{sleep_until, timeout},
};

const BALANCER: usize = 0;
/// Consul's servers. Thane needs no voters for discovery, so it runs ordinary agents on these
/// hosts.
const SERVERS: Range<usize> = 1..4;
const BACKENDS: Range<usize> = 4..8;
const PORT: u16 = 8080;

/// A request fails unless it succeeds within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the load lasts before the fault, without which no request may fail.
const BEFORE: Duration = Duration::from_secs(4);
/// How long the load continues after the fault.
const AFTER: Duration = Duration::from_secs(15);

/// The timeouts are those in Debian's default configuration.
const DEFAULTS: &str =
    "defaults\n  mode http\n  timeout connect 5s\n  timeout client 50s\n  timeout server 50s\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Product {
    Consul,
    Thane,
}

#[derive(Clone, Copy, Debug)]
struct Options {
    rounds: usize,
    /// Requests per second.
    rate: u32,
}

/// The effect of one power loss.
#[derive(Clone, Copy, Debug)]
struct Outage {
    failed: usize,
    /// The time from the power loss until the last failed request was sent.
    duration: Duration,
}

pub(super) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let options = Options {
        rounds: arguments.value("--rounds", 7)?,
        rate: arguments.value("--rate", 200)?,
    };
    let program = arguments.value("--program", String::new())?;
    let consul = arguments.value("--consul", String::new())?;
    arguments.finish()?;
    ensure!(
        options.rounds > 0 && options.rate >= 10,
        "this needs at least 1 round and 10 requests per second"
    );
    if let Some([haproxy, consul, thane]) = namespaces::programs().as_deref() {
        return compare(haproxy, consul, thane, options);
    }
    if !namespaces::are_available() {
        return Ok(Outcome::Unavailable);
    }
    if find("haproxy").is_none() {
        serf::install("haproxy")?;
    }
    let haproxy = find("haproxy").context("`haproxy` is missing; install the package `haproxy`")?;
    let consul = if consul.is_empty() {
        clients::program("consul")?
    } else {
        find(&consul)
    };
    let consul = consul.context("cannot find `consul`, which is required for the comparison")?;
    namespaces::run(
        &[haproxy, consul, order::program(&program)?],
        env::args().skip(1),
    )
}

fn compare(haproxy: &Path, consul: &Path, thane: &Path, options: Options) -> Result<Outcome> {
    lan::prepare()?;
    println!(
        "==> {} requests per second through HAProxy to {} backends",
        options.rate,
        BACKENDS.len()
    );
    let (consul, thane) = concurrently(
        || {
            Site::start(Product::Consul, consul, haproxy, options)?
                .measure()
                .context("with Consul")
        },
        || {
            Site::start(Product::Thane, thane, haproxy, options)?
                .measure()
                .context("with Thane")
        },
    )?;
    let title = format!(
        "after a backend's host loses power: median (minimum to maximum) of {}",
        options.rounds
    );
    println!("==> {title:<72}{:>24}{:>24}", "Consul", "Thane");
    let outages = [consul, thane];
    print_row(
        "requests without a successful response within 1 s",
        &outages,
        |it| it.failed as f64,
    );
    print_row(
        "milliseconds until the last of them was sent",
        &outages,
        |it| it.duration.as_secs_f64() * 1e3,
    );
    Ok(Outcome::Held)
}

fn print_row(title: &str, outages: &[Vec<Outage>; 2], figure: fn(&Outage) -> f64) {
    let [consul, thane] = outages
        .each_ref()
        .map(|rounds| spread(rounds.iter().map(figure).collect()));
    println!("    {title:<72}{consul:>24}{thane:>24}");
}

fn spread(mut values: Vec<f64>) -> String {
    values.sort_unstable_by(f64::total_cmp);
    format!(
        "{:.0} ({:.0} to {:.0})",
        median(&values),
        values[0],
        values[values.len() - 1]
    )
}

/// Returns the configuration that the manual recommends.
fn recommended_configuration() -> Result<String> {
    let manual = fs::read_to_string(xtask::root().join("docs/how-to/load-balancers.md"))?;
    let block = manual
        .split_once("```haproxy\n")
        .and_then(|(_, rest)| rest.split_once("```"));
    Ok(block
        .context("the manual has no configuration for HAProxy")?
        .0
        .to_owned())
}

/// A load balancer, its backends, and an agent on every host.
#[derive(Debug)]
struct Site<'a> {
    product: Product,
    program: &'a Path,
    options: Options,
    lan: Lan,
    runtime: Runtime,
    agents: Vec<Option<Killed>>,
    /// The load balancer and the backends.
    proxies: Vec<Killed>,
}

impl<'a> Site<'a> {
    fn start(
        product: Product,
        program: &'a Path,
        haproxy: &Path,
        options: Options,
    ) -> Result<Self> {
        let lan = Lan::build(product as u8, BACKENDS.end)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut site = Self {
            product,
            program,
            options,
            lan,
            runtime,
            agents: Vec::new(),
            proxies: Vec::new(),
        };
        for host in 0..lan.hosts {
            let agent = site.start_agent(host)?;
            site.agents.push(Some(agent));
        }
        for host in BACKENDS {
            let respond = format!(
                "http-request return status 200 content-type text/plain string {}\n",
                name(host)
            );
            site.start_proxy(haproxy, host, &respond)?;
        }
        site.start_proxy(
            haproxy,
            BALANCER,
            &format!("default_backend web\n{}", recommended_configuration()?),
        )?;
        Ok(site)
    }

    fn path(&self, host: usize, suffix: &str) -> String {
        format!("{DIRECTORY}/{:?}-{host}{suffix}", self.product)
    }

    fn spawn(&self, host: usize, program: &Path, arguments: &[String]) -> Result<Killed> {
        let mut command = self.lan.place().command(host, program, false);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(Killed(command.spawn().with_context(|| {
            format!("cannot start {}", program.display())
        })?))
    }

    fn start_proxy(&mut self, haproxy: &Path, host: usize, rules: &str) -> Result<()> {
        let file = self.path(host, ".cfg");
        let global = "global\n  maxconn 4000\n  nbthread 1\n";
        fs::write(
            &file,
            format!("{global}{DEFAULTS}frontend http\n  bind :{PORT}\n  {rules}"),
        )?;
        let proxy = self.spawn(host, haproxy, &["-f".to_owned(), file])?;
        self.proxies.push(proxy);
        Ok(())
    }

    fn start_agent(&self, host: usize) -> Result<Killed> {
        let place = self.lan.place();
        let mut arguments = vec![
            "agent".to_owned(),
            format!("-node={}", name(host)),
            format!("-bind={}", place.ip(host)),
            format!("-data-dir={}", self.path(host, "")),
            format!("-retry-join={}", place.ip(SERVERS.start)),
            "-retry-interval=1s".to_owned(),
        ];
        if BACKENDS.contains(&host) {
            let file = self.path(host, ".json");
            fs::write(
                &file,
                format!(r#"{{"service": {{"name": "web", "port": {PORT}}}}}"#),
            )?;
            arguments.push(format!("-config-file={file}"));
        }
        match self.product {
            Product::Thane => arguments.push("-dns-addr=127.0.0.1:8600".to_owned()),
            Product::Consul => arguments.push("-hcl=disable_update_check = true".to_owned()),
        }
        if self.product == Product::Consul && SERVERS.contains(&host) {
            arguments.extend([
                "-server".to_owned(),
                format!("-bootstrap-expect={}", SERVERS.len()),
            ]);
        }
        self.spawn(host, self.program, &arguments)
    }

    fn measure(mut self) -> Result<Vec<Outage>> {
        let mut rng = SimRng::new(1, "haproxy", 0);
        let mut outages = Vec::new();
        for round in 1..=self.options.rounds {
            self.wait_until_healthy()?;
            // Faults must hit every phase of the timers in the agents and in HAProxy.
            thread::sleep(Duration::from_millis(rng.below(2000) as u64));
            let outage = self.lose_power(BACKENDS.start + round % BACKENDS.len())?;
            println!(
                "    {:?}, round {round}: {} requests failed in {:.1?}",
                self.product, outage.failed, outage.duration
            );
            outages.push(outage);
        }
        Ok(outages)
    }

    /// Waits until every backend serves requests, and no request has failed for a while.
    fn wait_until_healthy(&self) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let backends: BTreeSet<_> = self
                .load(BEFORE)?
                .into_iter()
                .map(|(_, backend)| backend)
                .collect();
            if backends.len() == BACKENDS.len() && !backends.contains(&None) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "not all backends are serving; the responses came from {backends:?}"
            );
        }
    }

    fn lose_power(&mut self, victim: usize) -> Result<Outage> {
        let began = Instant::now();
        // The host is disconnected first, so that nobody sees its connections close.
        self.lan.disconnect(victim)?;
        self.agents[victim] = None;
        let requests = self.load(AFTER)?;
        let failed: Vec<Instant> = requests
            .iter()
            .filter(|(_, by)| by.is_none())
            .map(|(sent, _)| *sent)
            .collect();
        let duration = failed
            .iter()
            .max()
            .map_or(Duration::ZERO, |last| *last - began);
        ensure!(
            duration + REQUEST_TIMEOUT < AFTER,
            "requests were still failing after {duration:.1?}"
        );

        self.lan.connect(victim)?;
        self.agents[victim] = Some(self.start_agent(victim)?);
        Ok(Outage {
            failed: failed.len(),
            duration,
        })
    }

    /// Sends requests at a steady rate. Returns when each was sent, and the backend that served it
    /// unless it failed.
    fn load(&self, span: Duration) -> Result<Vec<(Instant, Option<String>)>> {
        let balancer = SocketAddr::from((self.lan.place().ip(BALANCER), PORT));
        let interval = Duration::from_secs(1) / self.options.rate;
        self.runtime.block_on(async {
            let mut requests = JoinSet::new();
            let mut due = Instant::now();
            let end = due + span;
            while due < end {
                sleep_until(due.into()).await;
                requests.spawn(async move {
                    (
                        due,
                        timeout(REQUEST_TIMEOUT, get(balancer)).await.ok().flatten(),
                    )
                });
                due += interval;
            }
            Ok(requests.join_all().await)
        })
    }
}

/// Sends a request on a new connection, and returns the body of a successful response.
async fn get(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")
        .await
        .ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.ok()?;
    Some(
        response
            .strip_prefix("HTTP/1.1 200")?
            .split_once("\r\n\r\n")?
            .1
            .to_owned(),
    )
}
