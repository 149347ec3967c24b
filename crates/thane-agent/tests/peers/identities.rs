//! The migration to member identities, next to Serf.

use crate::harness::{Agent, Cluster, Kind, Profile, with_cluster};
use serde_json::json;
use std::fs;

const KEY: &str = "dGhpcnR5LXR3byBieXRlcyBmb3IgdGhlc2UgdGVzdHM=";

/// Writes the settings that an operator adds to a machine.
fn configure(cluster: &Cluster, name: &str, public_key: &str, mode: &str) {
    let mut settings = json!({ "identity": mode, "operator_public_keys": [public_key] });
    if mode != "off" {
        settings["join_token_file"] = json!(cluster.path("token"));
    }
    fs::write(cluster.path(&format!("{name}.json")), settings.to_string())
        .expect("the settings can be written");
}

/// Restarts an agent with a graceful leave, as the packaged service does.
fn restart(cluster: &Cluster, agent: &Agent, seed: &Agent, all: &[&Agent]) {
    agent.signal("INT");
    agent.wait_for_end();
    agent.start();
    agent.join(seed);
    cluster.wait_until_settled(all);
}

fn all_receive_an_event_from_each(cluster: &Cluster, agents: &[&Agent], label: &str) {
    for sender in agents {
        let name = format!("{label}-{}", sender.name());
        sender
            .own_cli(&["event", "-coalesce=false", &name])
            .succeeded();
        for agent in agents {
            cluster.wait_for(&name, || {
                agent
                    .log()
                    .contains(&name)
                    .then_some(())
                    .ok_or_else(|| agent.name().to_owned())
            });
        }
    }
}

#[test]
fn a_cluster_migrates_and_goes_back_without_a_failed_member() {
    with_cluster(Profile::Lan, |cluster| {
        let key_file = cluster.path("operator.key").display().to_string();
        let public_key = Kind::Thane
            .run(["operator", "keygen", &key_file])
            .succeeded()
            .stdout
            .trim()
            .to_owned();
        let token = Kind::Thane.run([
            "identity",
            "token",
            &format!("-operator-key={key_file}"),
            "-role=member",
            "t*",
        ]);
        fs::write(cluster.path("token"), token.succeeded().stdout)
            .expect("the token can be written");
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        fs::set_permissions(cluster.path("token"), private).expect("the token's mode can be set");

        // A member that returns refutes its own departure.
        cluster.tolerate("Refuting a dead message");
        cluster.tolerate("refuting a death notice");
        let serf = cluster.named_agent(Kind::Serf, "serf").key(KEY).start();
        let thanes = ["t1", "t2", "t3"].map(|name| {
            configure(cluster, name, &public_key, "off");
            let file = format!(
                "-config-file={}",
                cluster.path(&format!("{name}.json")).display()
            );
            let data = format!(
                "-data-dir={}",
                cluster.path(&format!("{name}-data")).display()
            );
            let agent = cluster
                .named_agent(Kind::Thane, name)
                .key(KEY)
                .flag(file)
                .flag(data)
                .start();
            agent.join(&serf);
            agent
        });
        let [first, second, third] = &thanes;
        let all = [&serf, first, second, third];
        cluster.wait_until_settled(&all);

        for (agent, seed) in [(first, &serf), (second, first), (third, &serf)] {
            configure(cluster, agent.name(), &public_key, "optional");
            restart(cluster, agent, seed, &all);
            all_receive_an_event_from_each(cluster, &all, &format!("after-{}", agent.name()));
        }
        assert!(first.own_cli(&["doctor"]).stdout.contains("identity"));
        serf.signal("INT");
        serf.wait_for_end();
        for agent in &thanes {
            cluster.wait_for("a pruned member", || {
                agent.own_cli(&["force-leave", "-prune", "serf"]);
                let members = agent.own_cli(&["members", "-name=serf"]).stdout;
                (!members.contains("serf")).then_some(()).ok_or(members)
            });
        }

        for mode in ["required", "optional"] {
            for agent in &thanes {
                configure(cluster, agent.name(), &public_key, mode);
                agent.signal("HUP");
                let logged = format!("identities are now {mode}");
                cluster.wait_for(&logged, || {
                    agent
                        .log()
                        .contains(&logged)
                        .then_some(())
                        .ok_or_else(|| agent.log())
                });
                all_receive_an_event_from_each(
                    cluster,
                    &all[1..],
                    &format!("{mode}-at-{}", agent.name()),
                );
            }
        }
        // Until its peers learn that it has no identity any more, they send it packets that it
        // cannot read.
        cluster.tolerate("its first byte is not a known version");
        serf.start();
        serf.join(first);
        configure(cluster, third.name(), &public_key, "off");
        restart(cluster, third, second, &all);
        all_receive_an_event_from_each(cluster, &all, "undone");
        for agent in all {
            assert!(
                !agent.log().contains("EventMemberFailed"),
                "{}",
                agent.log()
            );
        }
    });
}
