//! The cost of idle members: network bytes and packets, CPU time and memory.

use super::{Cluster, Part};
use crate::{
    bench::figures::{Figures, Kind, What},
    costs::{cpu_time, pss_kib},
    process::{output_of, succeeds_quietly},
};
use anyhow::{Context as _, Result};
use serde_json::Value;
use std::{
    fmt::Write as _,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// The state exchange interval in clusters of up to 32 members. It is longer in larger clusters.
const EXCHANGES: Duration = Duration::from_secs(30);
/// The delay between convergence and the first sample. Each member's first exchange is at a random
/// time within [`EXCHANGES`].
const SETTLE: Duration = Duration::from_secs(35);

const fn what(name: &'static str, unit: &'static str) -> What {
    What {
        part: Part::Idle,
        name,
        unit,
        more_is_better: false,
    }
}

pub(in crate::bench) const BYTES: What = what("sent by a node", "bytes/s");
const UDP_BYTES: What = what("  of these in packets (UDP)", "bytes/s");
const TCP_BYTES: What = what("  of these in streams (TCP)", "bytes/s");
const PACKETS: What = what("packets of a node (UDP)", "1/s");
const CPU: What = what("processor time of a node", "ms/s");
const MEMORY: What = what("memory of a node (PSS)", "KiB");

/// Traffic sent, including IP headers.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Traffic {
    packets: f64,
    bytes: f64,
}

/// Measures these clusters concurrently. They are too idle to disturb each other.
pub(in crate::bench) fn measure(clusters: &[Cluster], figures: &mut Figures) -> Result<()> {
    let agents = clusters[0].herd.len();
    for cluster in clusters {
        cluster.settle(SETTLE);
    }
    succeeds_quietly(Command::new("nft").arg(counters(clusters)))
        .context("cannot count packets")?;
    let look = || -> Result<Vec<Look>> { clusters.iter().map(Look::at).collect() };
    let before = look()?;
    thread::sleep(window(agents));
    let after = look()?;
    succeeds_quietly(Command::new("nft").arg("delete table inet bench"))?;
    for (cluster, (before, after)) in clusters.iter().zip(before.iter().zip(&after)) {
        let span = after.at.duration_since(before.at).as_secs_f64();
        let each = |of: fn(&Look) -> f64| (of(after) - of(before)) / span / agents as f64;
        for (what, value) in [
            (BYTES, each(|look| look.udp.bytes + look.tcp.bytes)),
            (UDP_BYTES, each(|look| look.udp.bytes)),
            (TCP_BYTES, each(|look| look.tcp.bytes)),
            (PACKETS, each(|look| look.udp.packets)),
            (CPU, each(|look| look.cpu.as_secs_f64() * 1e3)),
        ] {
            figures.add(what, agents, cluster.kind, value);
        }
        for pid in pids(cluster) {
            figures.add(MEMORY, agents, cluster.kind, pss_kib(pid)? as f64);
        }
    }
    Ok(())
}

/// The measurement window: long enough for every member to run one more state exchange.
fn window(agents: usize) -> Duration {
    let doublings = (agents as f64).log2() - 5.0;
    EXCHANGES * (1 + doublings.ceil().max(0.0) as u32)
}

/// A cluster's cumulative costs at one moment.
#[derive(Debug)]
struct Look {
    at: Instant,
    udp: Traffic,
    tcp: Traffic,
    cpu: Duration,
}

impl Look {
    fn at(cluster: &Cluster) -> Result<Self> {
        let text = output_of(
            Command::new("nft").args(["-j", "list", "counters", "table", "inet", "bench"]),
        )?;
        let counters: Value =
            serde_json::from_str(&text).context("the output of nft is not JSON")?;
        let [udp, tcp] =
            ["udp", "tcp"].map(|protocol| counter(&counters, &counter_of(cluster.kind, protocol)));
        let missing = "a counter is missing from the output of nft";
        let cpu = cpu_time(pids(cluster))?;
        Ok(Self {
            at: Instant::now(),
            udp: udp.context(missing)?,
            tcp: tcp.context(missing)?,
            cpu,
        })
    }
}

fn pids(cluster: &Cluster) -> impl Iterator<Item = u32> {
    (0..cluster.herd.len()).filter_map(|agent| cluster.herd.pid(agent))
}

fn counter_of(kind: Kind, protocol: &str) -> String {
    format!("{}_{protocol}", kind.name().to_lowercase())
}

/// nftables rules that count each cluster's outgoing traffic. Loopback is lossless, so this equals
/// the incoming traffic.
fn counters(clusters: &[Cluster]) -> String {
    let mut counters = String::new();
    let mut rules = String::new();
    for cluster in clusters {
        let network = cluster.kind.place().ip(0);
        for protocol in ["udp", "tcp"] {
            let name = counter_of(cluster.kind, protocol);
            _ = writeln!(counters, "counter {name} {{ }}");
            // Outgoing connections use the default loopback address as their source, so match both
            // directions.
            for side in ["saddr", "daddr"] {
                _ = writeln!(
                    rules,
                    "ip {side} {network}/24 meta l4proto {protocol} counter name {name} accept"
                );
            }
        }
    }
    format!(
        "table inet bench {{\n{counters}chain output {{\ntype filter hook output priority 0\n\
         {rules}}}\n}}"
    )
}

fn counter(counters: &Value, name: &str) -> Option<Traffic> {
    let all = counters["nftables"].as_array()?;
    let found = all
        .iter()
        .map(|item| &item["counter"])
        .find(|counter| counter["name"] == name)?;
    Some(Traffic {
        packets: found["packets"].as_f64()?,
        bytes: found["bytes"].as_f64()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_read_as_nft_prints_them() {
        let text = r#"{"nftables": [{"metainfo": {"version": "1.1.3"}},
            {"counter": {"family": "inet", "name": "serf_tcp", "table": "bench", "handle": 2, "packets": 3, "bytes": 180}}]}"#;
        let counters = serde_json::from_str(text).unwrap();
        assert_eq!(
            counter(&counters, "serf_tcp"),
            Some(Traffic {
                packets: 3.0,
                bytes: 180.0
            })
        );
        assert_eq!(counter(&counters, "serf_udp"), None);
    }

    #[test]
    fn the_window_covers_one_state_exchange_per_member() {
        assert_eq!(
            [10, 32, 50, 64, 200].map(|agents| window(agents).as_secs()),
            [30, 30, 60, 60, 120]
        );
    }
}
