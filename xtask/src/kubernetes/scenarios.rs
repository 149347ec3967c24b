//! The procedures of docs/operations/kubernetes.md. Each starts and ends with three voters and one
//! node agent.

use super::{
    installation::{CHART, FIRST_CHART, Installation},
    writer::{Writes, request, write_until},
};
use crate::{
    admin::Admin,
    process::{Killed, output_of, target_folder},
    steps::{Step, eventually},
};
use anyhow::{Context as _, Result, bail, ensure};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::Stdio,
    thread,
    time::{Duration, Instant},
};

pub(super) const ALL: [Step<Cluster>; 5] = [
    ("access", Cluster::access),
    ("upgrade", Cluster::upgrade),
    ("loss", Cluster::loss),
    ("scale", Cluster::scale),
    ("isolation", Cluster::isolation),
];

/// Maximum time from the return of the voters' pods to the first write.
const RECOVERY_MAX: Duration = Duration::from_secs(10);

pub(super) struct Cluster {
    program: PathBuf,
    admin: Admin,
    chart: Installation,
    pause_max: Duration,
}

impl Cluster {
    pub(super) fn install(program: PathBuf, pause_max: Duration) -> Result<Self> {
        let files = target_folder().join("kubernetes/files");
        let admin = Admin::init(
            &program,
            "-voters=thane-0,thane-1,thane-2 -seeds=thane-voters",
            &files,
        )?;
        let chart = Installation::create(
            "first",
            FIRST_CHART,
            &files,
            "agents.enabled=true,agents.updateStrategy.type=OnDelete",
        )?;
        eventually(|| admin.expect_alive(&rpc(&chart.agent_ip()?), 4))?;
        admin.run(&rpc(&chart.agent_ip()?), "ready -wait=1m")?;
        Ok(Self {
            program,
            admin,
            chart,
            pause_max,
        })
    }

    fn access(&self) -> Result<()> {
        let Self { admin, chart, .. } = self;
        let ip = chart.voter_ip(0)?;
        expect_refusal(
            request((&ip, 8500), "PUT /v1/kv/anonymous", ""),
            "HTTP/1.1 403",
        )?;
        ensure!(
            request((&ip, 9373), "GET /metrics", "")?.contains("thane_members"),
            "metrics are missing"
        );
        chart.kubectl("exec thane-0 -- thane ready")?;
        output_of(
            chart
                .command("create secret generic everything --from-file")
                .arg(&admin.files),
        )?;
        expect_refusal(chart.apply("secretName=everything"), "operator.key")?;
        expect_refusal(chart.apply("config.log_levl=debug"), "thane-validate")?;
        let allowed = chart
            .kubectl("get poddisruptionbudget thane -o jsonpath={.status.disruptionsAllowed}")?;
        ensure!(allowed == "1", "the budget allows {allowed} disruptions");
        // The only finding is about `expose.rpc`, which these tests need.
        expect_refusal(admin.run(&rpc(&ip), "doctor"), "alive: 1 warning.")
    }

    /// Upgrades the chart and replaces every voter, while the node agent serves a writer and a lock
    /// holder.
    fn upgrade(&self) -> Result<()> {
        let Self {
            admin,
            chart,
            pause_max,
            ..
        } = self;
        let ip = chart.agent_ip()?;
        let mut lock = admin.command(&rpc(&ip), "lock -wait=1m job cat");
        let mut holder = Killed(lock.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        expect_echo(&mut holder).context("the lock was not acquired")?;

        let Writes {
            acknowledged,
            failures,
            slowest,
        } = thread::scope(|scope| {
            let rollout = scope.spawn(|| chart.apply("image.tag=second"));
            let writes = write_until(&ip, &admin.token, || rollout.is_finished());
            rollout
                .join()
                .expect("the rollout does not panic")
                .map(|()| writes)
        })?;
        println!(
            "    {acknowledged} writes succeeded, {} failed, and the slowest took {slowest:.0?}",
            failures.len()
        );

        let images = chart.kubectl("get pods -o jsonpath={.items[*].spec.containers[0].image}")?;
        ensure!(
            images.matches(":second").count() == 3,
            "some voters were not replaced: {images}"
        );
        expect_refusal(admin.run(&rpc(&ip), "lock -wait=1s job true"), "status: 75")?;
        expect_echo(&mut holder).context("the lock was lost")?;
        ensure!(holder.0.wait()?.success(), "the lock holder failed");
        ensure!(failures.is_empty(), "a write failed: {}", failures[0]);
        let stored = request((&ip, 8500), "GET /v1/kv/load/?keys", &admin.token)?
            .matches("load/")
            .count();
        ensure!(
            stored == acknowledged,
            "{stored} of {acknowledged} keys exist"
        );
        ensure!(
            slowest <= *pause_max,
            "writes paused for more than {pause_max:?}"
        );
        Ok(())
    }

    /// Kills all pods, which return with new addresses.
    fn loss(&self) -> Result<()> {
        let Self { admin, chart, .. } = self;
        let addresses = || {
            (0..3)
                .map(|index| chart.voter_ip(index))
                .collect::<Result<Vec<_>>>()
        };
        let before = addresses()?;
        admin.run(&rpc(&before[0]), "kv put survivor intact")?;
        chart.kubectl("delete pods --all --grace-period=1")?;
        let after = addresses()?;
        let returned = Instant::now();
        ensure!(
            after.iter().all(|ip| !before.contains(ip)),
            "a pod kept its address"
        );
        eventually(|| admin.run(&rpc(&after[0]), "kv put recovered yes"))?;
        let recovery = returned.elapsed();
        println!("    the first write succeeded {recovery:.1?} after the pods returned");

        for ip in after.iter().chain([&chart.agent_ip()?]) {
            eventually(|| admin.expect_alive(&rpc(ip), 4))?;
            eventually(|| admin.expect(&rpc(ip), "kv get survivor", "intact"))?;
        }
        chart.wait_for("statefulset/thane")?;
        ensure!(
            recovery <= RECOVERY_MAX,
            "the recovery took more than {RECOVERY_MAX:?}"
        );
        Ok(())
    }

    /// Scales to five voters, and back to three.
    fn scale(&self) -> Result<()> {
        let Self {
            program,
            admin,
            chart,
            ..
        } = self;
        let first = rpc(&chart.voter_ip(0)?);
        let added = ["thane-3", "thane-4"];
        expect_refusal(chart.apply("voters.replicas=5"), "has no thane-3.toml")?;
        Admin::init(program, "-voters=thane-3,thane-4", &admin.files)?;
        chart.store_secret(&admin.files)?;
        chart.apply("voters.replicas=5")?;
        for voter in added {
            admin.run(&first, &format!("voters add {voter}"))?;
        }
        eventually(|| admin.expect(&first, "voters status", "tolerate 2 more"))?;
        admin.run(&rpc(&chart.voter_ip(4)?), "kv put voters five")?;

        expect_refusal(
            chart.apply("voters.replicas=3"),
            "thane voters remove thane-3",
        )?;
        for voter in added {
            admin.run(&first, &format!("voters remove {voter}"))?;
        }
        chart.apply("voters.replicas=3,voters.removed={thane-3,thane-4}")?;
        eventually(|| admin.expect_alive(&first, 4))?;
        for voter in added {
            admin.run(&first, &format!("force-leave {voter}"))?;
        }
        admin.expect(&first, "kv get voters", "five")
    }

    /// A second installation stays separate, although it has the same names and the same Secret. It
    /// also covers HTTPS.
    fn isolation(&self) -> Result<()> {
        let Self { admin, chart, .. } = self;
        let other = Installation::create("second", CHART, &admin.files, "expose.dns=true")?;
        let ours = chart.voter_ip(0)?;
        let theirs = other.voter_ip(1)?;
        admin.run(&rpc(&ours), "kv put owner first")?;
        admin.run(&rpc(&theirs), "kv put owner second")?;
        expect_refusal(
            admin.run(&rpc(&ours), &format!("join {theirs}")),
            "Error joining",
        )?;
        admin.expect_alive(&rpc(&theirs), 3)?;
        admin.expect(&rpc(&ours), "kv get owner", "first")?;

        // The readiness probe does not verify certificates, so the API server's certificate is good
        // enough.
        let mut secret = other.command("create secret tls https --cert=cert.pem --key=key.pem");
        output_of(secret.current_dir(target_folder().join("kubernetes")))?;
        other.apply("tlsSecretName=https,config.tags.stage=test")?;
        admin.expect(&rpc(&other.voter_ip(0)?), "members", "stage=test")
    }
}

fn rpc(ip: &str) -> String {
    format!("{ip}:7373")
}

fn expect_refusal<T>(result: Result<T>, reason: &str) -> Result<()> {
    match result {
        Ok(_) => bail!("a request succeeded, but should have failed with `{reason}`"),
        Err(error) if error.to_string().contains(reason) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Checks that the lock's job, `cat`, is running.
fn expect_echo(Killed(holder): &mut Killed) -> Result<()> {
    writeln!(
        holder.stdin.as_mut().context("the job has no input")?,
        "hello"
    )?;
    let mut line = String::new();
    BufReader::new(holder.stdout.as_mut().context("the job has no output")?)
        .read_line(&mut line)?;
    ensure!(line == "hello\n", "the job is not running: {line}");
    Ok(())
}
