//! A member that is re-created at a different address keeps its name, even in a cluster with Serf
//! agents.

use crate::harness::{Agent, Cluster, Kind, Profile, with_cluster};

/// Waits until each of these agents lists `web` as alive at its new address.
fn wait_until_found(cluster: &Cluster, agents: &[&Agent], web: &Agent) {
    let wanted = web.gossip_address();
    cluster.wait_for("web to be found at its new address", || {
        for agent in agents {
            let members = agent.own_cli(&["members"]).stdout;
            let is_found = |line: &str| {
                let mut words = line.split_whitespace();
                (words.next(), words.next(), words.next())
                    == (Some("web"), Some(&wanted), Some("alive"))
            };
            if !members.lines().any(is_found) {
                return Err(format!("{} lists\n{members}", agent.name()));
            }
        }
        Ok(())
    });
}

fn made_anew(is_noticed: bool) {
    with_cluster(Profile::Lan, |cluster| {
        cluster.tolerate_lost_members();
        // The seed learns of the new address while the name is still held by the old one.
        for text in [
            "Conflicting address for web",
            "Name conflict for 'web'",
            "names must be unique",
        ] {
            cluster.tolerate(text);
        }
        let serf = cluster.named_agent(Kind::Serf, "serf").start();
        let another = cluster
            .named_agent(Kind::Serf, "another")
            .joining(&serf)
            .start();
        let thane = cluster
            .named_agent(Kind::Thane, "thane")
            .joining(&serf)
            .start();
        let old = cluster
            .named_agent(Kind::Thane, "web")
            .joining(&serf)
            .start();
        let stay = [&serf, &another, &thane];
        cluster.wait_until_all_alive(&[&serf, &another, &thane, &old]);
        old.kill();
        if is_noticed {
            let expected = [
                ("serf", "alive"),
                ("another", "alive"),
                ("thane", "alive"),
                ("web", "failed"),
            ];
            cluster.wait_for_members(&stay, &expected);
        }
        let new = cluster
            .named_agent(Kind::Thane, "web")
            .joining(&serf)
            .start();
        wait_until_found(cluster, &stay, &new);
        assert!(new.ended().is_none(), "the agent keeps running");
    });
}

#[test]
fn a_member_recreated_before_its_failure_is_detected_is_found_by_serf() {
    made_anew(false);
}

#[test]
fn a_member_recreated_after_its_failure_is_found_by_serf() {
    made_anew(true);
}
