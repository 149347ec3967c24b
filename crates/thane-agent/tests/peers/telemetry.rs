//! Compares the statsd metrics that Thane and Serf agents send for the same scenario.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::BTreeMap;
use std::fs;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex};
use std::thread;

use crate::harness::{Agent, BOTH, Cluster, Kind, Profile, with_cluster};

/// A mock statsd server that stores the metrics it receives, by name and type.
struct Sink {
    socket: UdpSocket,
    values: Arc<Values>,
}

impl Sink {
    fn start() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let values = Arc::new(Values::default());
        let reading = socket.try_clone().unwrap();
        let kept = Arc::clone(&values);
        thread::spawn(move || read(&reading, &kept));
        Self { socket, values }
    }

    fn values(&self) -> BTreeMap<String, Vec<f64>> {
        self.values.lock().unwrap().clone()
    }

    fn agent(&self, cluster: &Cluster, kind: Kind) -> Agent {
        let file = cluster.path(&format!("statsd-{}.json", kind.word()));
        let text = format!(
            r#"{{"statsd_addr": "{}"}}"#,
            self.socket.local_addr().unwrap()
        );
        fs::write(&file, text).unwrap();
        let snapshot = cluster.path(&format!("{}.snapshot", kind.word()));
        let launch = cluster
            .agent(kind)
            .flag(format!("-config-file={}", file.display()));
        launch
            .flag(format!("-snapshot={}", snapshot.display()))
            .flag("-event-handler=query=echo x")
            .start()
    }
}

type Values = Mutex<BTreeMap<String, Vec<f64>>>;

/// Reads until an empty datagram arrives.
fn read(socket: &UdpSocket, values: &Values) {
    let mut buffer = [0; 2_048];
    while let Ok((length @ 1.., _from)) = socket.recv_from(&mut buffer) {
        let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
        let mut values = values.lock().unwrap();
        for line in text.lines() {
            let (name, rest) = line.rsplit_once(':').unwrap_or_else(|| panic!("{line}"));
            let (value, kind) = rest.split_once('|').unwrap_or_else(|| panic!("{line}"));
            let value: f64 = value.parse().unwrap_or_else(|_| panic!("{line}"));
            values
                .entry(format!("{name}|{kind}"))
                .or_default()
                .push(value);
        }
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        // An empty datagram stops the reader.
        if let Ok(address) = self.socket.local_addr() {
            self.socket.send_to(&[], address).ok();
        }
    }
}

/// Metrics to ignore: Go runtime metrics, which Thane does not have; store metrics, which Serf does
/// not have; and occasional metrics, which may appear in only one of the agents. Serf names a
/// handler's metric after its command, which Thane keeps secret.
const NOT_COMPARED: [&str; 6] = [
    ".agent.invoke.",
    ".runtime.",
    ".thane.kv.",
    "memberlist.health.score",
    "memberlist.degraded",
    "memberlist.queue.broadcasts",
];

/// The two agents join each other, see a third member join, change and fail, and receive events and
/// queries. They must report the same metric names, and the same values where those are
/// deterministic.
#[test]
fn thane_and_serf_send_statsd_the_same_names() {
    with_cluster(Profile::Local, |cluster| {
        cluster.tolerate_lost_members();
        // Serf logs this for a script that does not read its input.
        cluster.tolerate("[ERR] Error writing payload: ");
        let sinks = BOTH.map(|kind| (kind, Sink::start()));
        let agents = sinks
            .each_ref()
            .map(|(kind, sink)| sink.agent(cluster, *kind));
        let [first, second] = &agents;
        first.join(second);
        second.join(first);
        let third = cluster.agent(Kind::Serf).joining(first).start();
        cluster.wait_until_settled(&[first, second, &third]);
        for agent in &agents {
            agent
                .own_cli(&["event", "deploy:x y", "payload"])
                .succeeded();
            agent.own_cli(&["query", "-timeout=5s", "load"]).succeeded();
            agent.own_cli(&["tags", "-set", "a=b"]).succeeded();
        }
        third.kill();
        cluster.wait_for("both agents to report the same names", || {
            let [ours, theirs] = sinks.each_ref().map(|(_kind, sink)| {
                let mut names: Vec<String> = sink.values().into_keys().collect();
                names.retain(|name| !NOT_COMPARED.iter().any(|part| name.contains(part)));
                names
            });
            let told = |name: &str| theirs.iter().any(|theirs| theirs == name);
            let missing: Vec<&String> = theirs.iter().filter(|name| !ours.contains(name)).collect();
            // Serf versions before 0.10 have fewer metrics.
            let newer = ["memberlist.size.", "memberlist.node.instances."];
            let unknown: Vec<&String> = ours
                .iter()
                .filter(|name| !told(name) && !newer.iter().any(|newer| name.contains(newer)))
                .collect();
            let failed = theirs
                .iter()
                .any(|name| name.contains("serf.member.failed"));
            match (failed, missing.as_slice(), unknown.as_slice()) {
                (true, [], []) => Ok(()),
                _ => Err(format!(
                    "only Serf reports {missing:?}, and only Thane reports {unknown:?}"
                )),
            }
        });
        // The counts of members, events and queries must be equal.
        cluster.wait_for("both agents to report the same values", || {
            let sums = sinks.each_ref().map(|(_kind, sink)| {
                let mut sums = sink.values();
                sums.retain(|name, _values| name.ends_with("|c") && name.contains(".serf."));
                sums.into_iter()
                    .map(|(name, values)| (name, values.iter().sum::<f64>()))
                    .collect::<Vec<_>>()
            });
            if sums[0] == sums[1] {
                Ok(())
            } else {
                Err(format!("{sums:#?}"))
            }
        });
    });
}
