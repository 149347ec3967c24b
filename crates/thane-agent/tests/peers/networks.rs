//! SF-256: members with addresses on several networks. Not every member has to use the advertised
//! address.

use std::io::ErrorKind;
use std::net::UdpSocket;

use crate::harness::{Agent, Cluster, Kind, Profile, with_cluster};

/// An advertised address for members on other networks. Nothing responds at it.
struct Elsewhere(UdpSocket);

impl Elsewhere {
    fn new(cluster: &Cluster) -> Self {
        let socket =
            UdpSocket::bind((cluster.agent(Kind::Thane).ip(), 7946)).expect("the address is free");
        socket
            .set_nonblocking(true)
            .expect("the socket can be made non-blocking");
        Self(socket)
    }

    fn flag(&self) -> String {
        format!(
            "-advertise={}",
            self.0.local_addr().expect("a bound socket has an address")
        )
    }

    /// Fails if any packet was sent to this address.
    #[track_caller]
    fn assert_nobody_came(&self) {
        let came = self.0.recv_from(&mut [0; 2048]);
        assert!(
            matches!(&came, Err(error) if error.kind() == ErrorKind::WouldBlock),
            "{came:?}"
        );
    }
}

/// Waits until `agent` has received a direct UDP ack from `member`.
#[track_caller]
fn wait_for_direct_answer(cluster: &Cluster, agent: &Agent, member: &str) {
    cluster.wait_for(&format!("{} to reach {member}", agent.name()), || {
        // The command fails if the agent does not know the member yet.
        let told = agent.cli(Kind::Thane, &["explain", "-format=json", member]);
        if told.stdout.contains(r#""way": "direct""#) {
            Ok(())
        } else {
            Err(format!("{told:?}"))
        }
    });
}

/// Waits until all members have responded to a query from `agent`. Retries, because a busy member
/// may not respond in time.
#[track_caller]
fn wait_for_answers(cluster: &Cluster, agent: &Agent) {
    cluster.wait_for("all members to respond", || {
        let answer = agent.cli(Kind::Serf, &["reachability"]);
        let are_all = answer
            .stdout
            .contains("Successfully contacted all live nodes");
        if answer.code == Some(0) && are_all {
            Ok(())
        } else {
            Err(format!("{answer:?}"))
        }
    });
}

/// Starts two members in one site, whose advertised addresses are reachable only from outside it.
/// Also returns those addresses.
fn site(cluster: &Cluster, networks: bool) -> ([Agent; 2], [Elsewhere; 2]) {
    let announced = [Elsewhere::new(cluster), Elsewhere::new(cluster)];
    let mut agents = Vec::new();
    for elsewhere in &announced {
        let launch = cluster.agent(Kind::Thane);
        let ip = launch.ip();
        let mut launch = launch.flag(elsewhere.flag());
        if networks {
            launch = launch.flag(format!("-advertise-network=site={ip}"));
        }
        if let Some(seed) = agents.first() {
            launch = launch.joining(seed);
        }
        agents.push(launch.start());
    }
    (
        agents.try_into().expect("two agents were started"),
        announced,
    )
}

#[test]
fn sf_256_members_of_one_network_reach_each_other_there_whatever_they_announce() {
    with_cluster(Profile::Local, |cluster| {
        let ([first, second], announced) = site(cluster, true);
        cluster.wait_until_all_alive(&[&first, &second]);
        wait_for_direct_answer(cluster, &first, second.name());
        wait_for_direct_answer(cluster, &second, first.name());
        // A query spreads by gossip, and its responses go directly to the sender.
        wait_for_answers(cluster, &second);
        let told = first.cli(Kind::Serf, &["members"]).succeeded().stdout;
        assert!(
            told.contains(&format!(
                "  alive  thane_networks=site={}",
                first.gossip_address()
            )),
            "{told}"
        );
        assert!(
            !told.contains(&format!("  {}  alive", first.gossip_address())),
            "the advertised address is listed: {told}"
        );
        let line = format!(
            "reaching {} at {}, on network site",
            second.name(),
            second.gossip_address()
        );
        cluster.wait_for("the first member to log it", || {
            let log = first.log();
            if log.contains(&line) {
                Ok(())
            } else {
                Err(format!("{line:?} is missing in {log}"))
            }
        });
        // Neither member ever contacted the other at its advertised address.
        for elsewhere in &announced {
            elsewhere.assert_nobody_came();
        }
    });
}

/// The control for the test above: without the named network, the same two members lose each other.
#[test]
fn sf_256_without_a_network_the_announced_address_is_all_there_is() {
    with_cluster(Profile::Local, |cluster| {
        cluster.tolerate_lost_members();
        let ([first, second], _announced) = site(cluster, false);
        cluster.wait_for("the first member to fail", || {
            let log = second.log();
            if log.contains(&format!("EventMemberFailed: {}", first.name())) {
                Ok(())
            } else {
                Err(log)
            }
        });
    });
}

#[test]
fn sf_256_a_member_that_knows_no_networks_is_served_by_those_that_do() {
    for kind in [Kind::Thane, Kind::Serf] {
        with_cluster(Profile::Local, |cluster| {
            // The member gets no response at the advertised addresses, and the others report the
            // same.
            cluster.tolerate_lost_members();
            let ([first, second], _announced) = site(cluster, true);
            let third = cluster.agent(kind).joining(&first).start();
            wait_for_direct_answer(cluster, &first, third.name());
            wait_for_direct_answer(cluster, &second, third.name());
            // It keeps accusing the others, and they refute the accusations that reach them.
            let accuses = if kind == Kind::Serf {
                "Suspect"
            } else {
                "suspecting"
            };
            for member in [&first, &second] {
                let accusation = format!("{accuses} {}", member.name());
                // Gossip to the advertised addresses is lost, and an accusation travels with an ack
                // only by chance. A state exchange always carries it.
                let join = ["join", &third.gossip_address()];
                cluster.wait_for("an accusation and its refutation", || {
                    member.cli(Kind::Thane, &join);
                    let log = third.log();
                    let answers = member.log();
                    let is_refuted =
                        log.contains(&accusation) && answers.contains("memberlist: refuting a ");
                    if is_refuted {
                        Ok(())
                    } else {
                        Err(format!("{log}\n{answers}"))
                    }
                });
                let alive = format!("-name={}", member.name());
                cluster.wait_for("an accused member to be alive", || {
                    let told = third.cli(kind, &["members", "-status=alive", &alive]);
                    if told.stdout.contains(member.name()) {
                        Ok(())
                    } else {
                        Err(format!("{told:?}"))
                    }
                });
            }
        });
    }
}

#[test]
fn sf_256_a_serf_agent_is_reached_on_the_network_that_its_tag_names() {
    with_cluster(Profile::Local, |cluster| {
        let thane = cluster.agent(Kind::Thane);
        let flag = format!("-advertise-network=site={}", thane.ip());
        let thane = thane.flag(flag).start();
        let serf = cluster.agent(Kind::Serf);
        let ip = serf.ip();
        let announced = Elsewhere::new(cluster);
        let serf = serf
            .flag(announced.flag())
            .tag("thane_networks", &format!("site={ip}:7946"))
            .joining(&thane)
            .start();
        cluster.wait_until_all_alive(&[&thane, &serf]);
        wait_for_direct_answer(cluster, &thane, serf.name());
        // The Serf agent replies to the source address of a ping that names no address, and sends
        // query responses to the sender.
        wait_for_answers(cluster, &thane);
        announced.assert_nobody_came();
    });
}
