//! Recordings of a Thane agent in a Serf cluster.

use crate::harness::{Cluster, Kind, Profile, with_cluster};

/// Replays the recording with this name, and returns the output.
#[track_caller]
fn replay(cluster: &Cluster, name: &str) -> String {
    let mut command = Kind::Thane.command();
    let output = command
        .args(["sim", "replay"])
        .arg(cluster.path(name))
        .output()
        .expect("the replay command starts");
    let told = String::from_utf8(output.stdout).expect("the output is UTF-8");
    assert!(output.status.success(), "{told}");
    told
}

#[test]
fn a_run_among_serf_agents_replays_exactly() {
    with_cluster(Profile::Local, |cluster| {
        cluster.tolerate_lost_members();
        let serf = cluster.agent(Kind::Serf).start();
        let record = format!("-record={}", cluster.path("thane.rec").display());
        let thane = cluster
            .agent(Kind::Thane)
            .joining(&serf)
            .flag(record)
            .start();
        let victim = cluster.agent(Kind::Serf).joining(&thane).start();
        cluster.wait_until_settled(&[&thane, &serf, &victim]);
        serf.own_cli(&["event", "deploy", "7"]).succeeded();
        thane.own_cli(&["tags", "-set", "role=web"]).succeeded();
        victim.kill();
        let failed = [
            (thane.name(), "alive"),
            (serf.name(), "alive"),
            (victim.name(), "failed"),
        ];
        cluster.wait_for_members(&[&thane, &serf], &failed);
        cluster.wait_for("the recording to contain every event", || {
            let told = replay(cluster, "thane.rec");
            let name = victim.name();
            let all = [
                format!("{name} failed: "),
                "user-event: deploy".into(),
                "Same as recorded: ".into(),
            ];
            if all.iter().all(|part| told.contains(part)) {
                Ok(())
            } else {
                Err(told)
            }
        });
    });
}
