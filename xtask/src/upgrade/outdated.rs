//! Checks that a release before the last one is refused, as a voter and as a non-voter.

use super::cluster::{Client, Cluster, Setup};
use crate::steps::eventually;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::{path::Path, thread::sleep, time::Duration};

/// How long a write gets to reach a member that must not receive it. Gossip takes a second, and
/// the comparisons after a write a few more.
const SPREADING: Duration = Duration::from_secs(15);

/// Upgrades the voters `a` and `b` while the voter `c` and the member `d` stay behind.
pub(super) fn refuse(outdated: &Path, new: &Path, setup: Setup) -> Result<()> {
    let mut cluster = Cluster::create(outdated, setup)?;
    cluster.start("abcd", outdated)?;
    let [a, c, d] = ['a', 'c', 'd'].map(|member| cluster.client(member));
    eventually(|| write(&d, "consistent/before"))?;
    write(&d, "kv/before")?;
    eventually(|| read(&a, "kv/before"))?;

    cluster.stop("ab", "TERM")?;
    cluster.spawn("ab", new)?;
    eventually(|| {
        let report = a.call("GET thane/doctor")?.to_string();
        ensure!(report.contains("release-too-old") && report.contains("c, d"));
        Ok(())
    })?;
    eventually(|| {
        let refusal = write(&a, "consistent/refused").err();
        let refusal = refusal.map_or_default(|it| it.to_string());
        ensure!(refusal.contains("voter c runs a release"), "{refusal}");
        Ok(())
    })?;
    eventually(|| write(&a, "kv/new"))?;
    write(&d, "kv/old")?;
    sleep(SPREADING);
    for (client, key) in [(&a, "kv/old"), (&c, "kv/new"), (&d, "kv/new")] {
        let (status, _) = client.exchange(&format!("GET thane/{key}"), "")?;
        ensure!(status == 404, "{key} on {}: {status}", client.member);
    }
    let members = a.call("GET thane/members")?.to_string();
    ensure!(members.matches("\"alive\"").count() == 4, "{members}");

    // A non-voter holds up nothing.
    cluster.stop("c", "TERM")?;
    eventually(|| write(&a, "consistent/new"))?;
    eventually(|| a.call("GET thane/ready"))?;

    cluster.stop("d", "TERM")?;
    cluster.start("cd", new)?;
    for client in cluster.running() {
        let keys = "kv/before kv/old kv/new consistent/before consistent/new";
        for key in keys.split(' ') {
            eventually(|| read(&client, key))?;
        }
    }
    Ok(())
}

fn write(client: &Client, key: &str) -> Result<Value> {
    let body = json!({ "value": "1" }).to_string();
    client.send(&format!("PUT thane/{key}"), &body)
}

fn read(client: &Client, key: &str) -> Result<Value> {
    client.call(&format!("GET thane/{key}"))
}
