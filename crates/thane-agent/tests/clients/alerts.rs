//! Prometheus' own tool checks the shipped alert rules, and the metrics of a real agent.

use std::fs::{self, File};
use std::process::Command;

use serde_json::json;

use crate::fixtures::{Agent, Folder, get};
use crate::support::manual::own_host;
use crate::support::{program, wait_for};
use crate::{check, installed};

#[test]
fn promtool_accepts_the_alert_rules_and_the_metrics() {
    let Some(programs) = installed("promtool") else {
        return;
    };
    let promtool = || Command::new(programs.join("bin/promtool"));
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/prometheus");
    check(
        promtool()
            .current_dir(rules)
            .args(["check", "rules", "thane.rules.yml"]),
    );
    // This step is CPU-bound, so it has no deadline that a busy machine could miss.
    let tested = promtool()
        .current_dir(rules)
        .args(["test", "rules", "thane.rules.test.yml"])
        .output()
        .unwrap();
    assert!(
        tested.status.success(),
        "{}",
        String::from_utf8_lossy(&[tested.stdout, tested.stderr].concat())
    );

    let folder = Folder::new("promtool");
    let data = format!("-data-dir={}/data", folder.path().display());
    let agent = Agent::start(141, &["-node=a", "-voters=a", &data]);
    let metrics = wait_for("the metrics of a leader", || {
        let (_, metrics) = get(&agent.http(), "", "/metrics").unwrap_or_default();
        if metrics.contains("thane_raft_is_leader{group=\"0\"} 1\n") {
            Ok(metrics)
        } else {
            Err(metrics)
        }
    });
    let metrics = File::open(folder.write("metrics.txt", &metrics)).unwrap();
    check(promtool().args(["check", "metrics"]).stdin(metrics));
}

#[test]
fn a_healthy_cluster_from_init_fires_no_alert() {
    let Some(programs) = installed("promtool") else {
        return;
    };
    let folder = Folder::new("no-alerts");
    let directory = folder.path().display();
    let seeds = format!("-seeds={}", own_host(251));
    check(program().args([
        "init",
        "-voters=a,b,c",
        &seeds,
        &format!("{directory}/prod"),
    ]));
    let env = fs::read_to_string(folder.path().join("prod/env")).unwrap();
    let token = env
        .lines()
        .find_map(|line| line.strip_prefix("export THANE_TOKEN="))
        .unwrap();
    let agents = [(251, "a"), (252, "b"), (253, "c")].map(|(last, name)| {
        let flags = [
            format!("-config-file={directory}/prod/{name}.toml"),
            format!("-data-dir={directory}/{name}"),
        ];
        Agent::start_with_token(last, &[&flags[0], &flags[1]], token)
    });
    let rules = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/packaging/prometheus/thane.rules.yml"
    );
    wait_for("metrics that fire no alert", || {
        let mut series = Vec::new();
        for agent in &agents {
            let scrape = get(&agent.http(), "", &format!("/metrics?token={token}"));
            let (_, metrics) = scrape
                .filter(|(_, text)| text.contains("\nthane_encrypted "))
                .ok_or("no metrics")?;
            for line in metrics
                .lines()
                .filter(|line| !line.starts_with('#'))
                .chain(["up 1"])
            {
                let (sample, value) = line.rsplit_once(' ').unwrap();
                let (name, labels) = sample.split_once('{').unwrap_or((sample, "}"));
                let name = format!(r#"{name}{{job="thane",instance="{}",{labels}"#, agent.host);
                series.push(json!({ "series": name, "values": format!("{value}+0x20") }));
            }
        }
        let alerts = json!({ "expr": "ALERTS", "eval_time": "20m", "exp_samples": [] });
        let test =
            json!({ "interval": "1m", "input_series": series, "promql_expr_test": [alerts] });
        let file = folder.write(
            "test.yml",
            &json!({ "rule_files": [rules], "tests": [test] }).to_string(),
        );
        let tested = Command::new(programs.join("bin/promtool"))
            .args(["test", "rules", &file])
            .output()
            .unwrap();
        tested
            .status
            .success()
            .then_some(())
            .ok_or_else(|| format!("{tested:?}"))
    });
}
