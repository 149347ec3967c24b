//! Three cells of three agents, with one of Serf's in each.

use crate::harness::{Agent, Cluster, Kind, Profile, with_cluster};
use crate::moving::wait_for_events;
use crate::rotation::{KEYS, step, wait_for_keys};

/// Serf's member, which knows nothing of cells, and two of Thane's.
fn cell(cluster: &Cluster, name: &str, fleet: Option<&Agent>) -> [Agent; 3] {
    let serf = cluster
        .machine(Kind::Serf, &format!("{name}-0"))
        .keyring(&[KEYS[0]])
        .start();
    let seeds: Vec<_> = fleet
        .into_iter()
        .chain([&serf])
        .map(Agent::gossip_address)
        .collect();
    let [one, two] = [1, 2].map(|number| {
        let machine = cluster
            .machine(Kind::Thane, &format!("{name}-{number}"))
            .keyring(&[KEYS[0]]);
        machine
            .with("cell", name)
            .with("retry_join", seeds.clone())
            .start()
    });
    cluster.wait_until_settled(&[&serf, &one, &two]);
    [serf, one, two]
}

#[test]
fn cells_with_serfs_members_stay_apart_share_events_and_change_their_key() {
    with_cluster(Profile::Lan, |cluster| {
        cluster.tolerate("cells never merge");
        let eu = cell(cluster, "eu", None);
        // The second seed is Serf's: it can only show who else is there.
        let [us, asia] =
            [("us", &eu[1]), ("asia", &eu[0])].map(|(name, seed)| cell(cluster, name, Some(seed)));
        let all: Vec<_> = eu.iter().chain(&us).chain(&asia).collect();
        for agent in [&us[1], &asia[2]] {
            cluster.wait_for("all nine members", || {
                let answer = agent.own_cli(&["members", "-all-cells", "-status=alive"]);
                if answer.stdout.lines().count() == 9 {
                    Ok(())
                } else {
                    Err(format!("{answer:?}"))
                }
            });
        }

        for (from, to) in [(&us[1], &eu[0]), (&us[0], &eu[1]), (&us[1], &eu[1])] {
            from.own_cli(&["join", &to.gossip_address()])
                .refused("cells never merge");
        }
        us[1]
            .own_cli(&["event", "-all-cells", "-coalesce=false", "before"])
            .succeeded();
        wait_for_events(cluster, &all, &["before".to_owned()]);

        // A key that only one cell has would cut that cell off.
        step(cluster, &us[0], Kind::Serf, "-install", KEYS[1]);
        us[1]
            .own_cli(&["keys", "-use", KEYS[1]])
            .refused("not in the keyring");
        wait_for_keys(cluster, &us.each_ref(), &[KEYS[0], KEYS[1]]);
        for (flag, key) in [
            ("-install", KEYS[1]),
            ("-use", KEYS[1]),
            ("-remove", KEYS[0]),
        ] {
            step(cluster, &us[1], Kind::Thane, flag, key);
        }
        wait_for_keys(cluster, &all, &[KEYS[1]]);
        asia[2]
            .own_cli(&["event", "-all-cells", "-coalesce=false", "after"])
            .succeeded();
        wait_for_events(cluster, &all, &["before".to_owned(), "after".to_owned()]);
        for cell in [&eu, &us, &asia] {
            cluster.wait_until_all_alive(&cell.each_ref());
        }
    });
}
