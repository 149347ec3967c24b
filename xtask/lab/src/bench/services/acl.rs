//! `cargo xtask bench acl`: the cost of a token on a cached read.
//!
//! Three agents serve the same response in alternating turns, so that a change in the machine's
//! load affects all of them alike. Every round starts new agents, because the memory layout of a
//! process alone changes its speed by several percent.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, iter};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::Http;
use super::cluster::HTTP_PORT;
use super::{ASKING, health, median, total};
use crate::costs::cpu_time;
use crate::herd::Place;
use crate::process::{Killed, output_of, tied_to_us};
use crate::{Outcome, arguments::Arguments, order};

const ROOT: &str = "a-root-token-that-is-as-long-as-uuid";
/// The length of one turn. The kernel reports CPU time in steps of 10 ms.
const TURN: Duration = Duration::from_secs(2);
const LABELS: [&str; 3] = ["no token", "rpc_auth", "a token with a policy"];

/// An agent, and the token that its clients send.
struct Subject {
    ip: Ipv4Addr,
    token: String,
    agent: Killed,
}

pub(in crate::bench) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let rounds = arguments.value("--rounds", 21)?;
    let given = arguments.value("--program", String::new())?;
    arguments.finish()?;
    ensure!(rounds > 0, "--rounds must be at least 1");
    let program = order::program(&given)?;
    let directory = env::temp_dir().join(format!("thane-bench-acl-{}", std::process::id()));
    fs::create_dir_all(&directory)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(compare(&program, &directory, rounds));
    // A leftover temporary directory is harmless.
    fs::remove_dir_all(&directory).ok();
    result.map(|()| Outcome::Held)
}

async fn compare(program: &Path, directory: &Path, rounds: usize) -> Result<()> {
    let mut costs = LABELS.map(|_| Vec::new());
    for round in 0..rounds {
        let directory = directory.join(round.to_string());
        fs::create_dir(&directory)?;
        let subjects = start(program, &directory).await?;
        for at in (round..)
            .take(subjects.len())
            .map(|turn| turn % subjects.len())
        {
            costs[at].push(cost_of_a_read(&subjects[at]).await?);
        }
    }
    println!(
        "    {:<28}{:>22}{:>22}",
        "", "CPU time per read, µs", "relative to no token"
    );
    for (label, own) in LABELS.iter().zip(&costs) {
        let ratio = median(own.iter().zip(&costs[0]).map(|(own, open)| own / open));
        println!(
            "    {label:<28}{:>22.2}{ratio:>22.3}",
            median(own.iter().copied())
        );
    }
    Ok(())
}

async fn start(program: &Path, directory: &Path) -> Result<[Subject; 3]> {
    let thane = |arguments: &[&str]| {
        let mut command = Command::new(program);
        output_of(
            command
                .args(arguments)
                .current_dir(directory)
                .env("SERF_RPC_AUTH", ROOT),
        )
        .map(|text| text.trim().to_owned())
    };
    let public_key = thane(&["operator", "keygen", "operator.key"])?;
    let place = Place::loopback(0);
    let spawn = |number: usize, token: &str, mut settings: serde_json::Value| {
        let ip = place.ip(number);
        let file = directory.join(format!("{number}.json"));
        settings["data_dir"] = json!(directory.join(number.to_string()));
        fs::write(&file, settings.to_string())?;
        let mut command = tied_to_us(program);
        command.args([
            "agent",
            "-node=a",
            &format!("-config-file={}", file.display()),
            &format!("-bind={ip}"),
        ]);
        command.args([
            format!("-rpc-addr={ip}:7373"),
            format!("-http-addr={ip}:{HTTP_PORT}"),
        ]);
        let agent = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .context("cannot start an agent")?;
        anyhow::Ok(Subject {
            ip,
            token: token.to_owned(),
            agent: Killed(agent),
        })
    };
    let mut subjects = [
        spawn(0, "", json!({}))?,
        spawn(1, ROOT, json!({ "rpc_auth": ROOT }))?,
        spawn(
            2,
            ROOT,
            json!({ "rpc_auth": ROOT, "acl": true, "operator_public_keys": [public_key] }),
        )?,
    ];
    for subject in &subjects {
        let mut http = Http::connect(subject.ip).await?.with_token(&subject.token);
        http.register(
            "web",
            &json!({ "Name": "web", "Port": 80, "Tags": ["v1", "blue"] }),
        )
        .await?;
    }
    let agent = format!("-rpc-addr={}:7373", subjects[2].ip);
    subjects[2].token = thane(&[
        "acl",
        "token",
        "create",
        &agent,
        "-operator-key=operator.key",
        "-policy=discovery",
        "bench",
    ])?;
    Ok(subjects)
}

/// Returns the agent's CPU time per response, in µs.
async fn cost_of_a_read(subject: &Subject) -> Result<f64> {
    let used = || cpu_time(iter::once(subject.agent.0.id()));
    let before = used()?;
    let until = Instant::now() + TURN;
    let mut work = JoinSet::new();
    for _ in 0..ASKING {
        let mut http = Http::connect(subject.ip).await?.with_token(&subject.token);
        work.spawn(async move {
            let mut count = 0;
            let path = health("web");
            while Instant::now() < until {
                ensure!(!http.get(&path).await?.is_empty(), "the service is missing");
                count += 1;
            }
            Ok(count)
        });
    }
    let responses = total(work).await?;
    Ok(used()?.saturating_sub(before).as_secs_f64() * 1e6 / f64::from(responses))
}
