//! Prometheus' own tool checks the shipped alert rules, and the metrics of a real agent.

use std::fs::File;
use std::process::Command;

use crate::served::{Agent, Folder, get};
use crate::support::wait_for;
use crate::{check, installed};

#[test]
fn promtool_accepts_the_alert_rules_and_the_metrics() {
    let Some(programs) = installed("promtool") else { return };
    let promtool = || Command::new(programs.join("bin/promtool"));
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/prometheus");
    check(promtool().current_dir(rules).args(["check", "rules", "thane.rules.yml"]));
    // This step is CPU-bound, so it has no deadline that a busy machine could miss.
    let tested =
        promtool().current_dir(rules).args(["test", "rules", "thane.rules.test.yml"]).output().unwrap();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&[tested.stdout, tested.stderr].concat()));

    let folder = Folder::new("promtool");
    let data = format!("-data-dir={}/data", folder.path().display());
    let agent = Agent::start(141, &["-node=a", "-order-voters=a", &data]);
    let metrics = wait_for("the metrics of a leader", || {
        let (_, metrics) = get(&agent.http(), "", "/metrics").unwrap_or_default();
        if metrics.contains("thane_raft_is_leader{group=\"0\"} 1\n") { Ok(metrics) } else { Err(metrics) }
    });
    let metrics = File::open(folder.write("metrics.txt", &metrics)).unwrap();
    check(promtool().args(["check", "metrics"]).stdin(metrics));
}
