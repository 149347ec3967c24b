//! Seeds that a command prints.

use std::fs;

use crate::support::Agent;
use crate::voters::Folders;

#[test]
fn the_command_runs_at_each_attempt_and_again_when_the_agent_is_alone() {
    let folders = Folders::new();
    let list = folders.of("list");
    let c = Agent::start(&[
        "-node=c",
        &format!("-retry-join=exec=cat {list}"),
        "-retry-interval=1s",
    ]);
    c.wait_for("the join command 'cat' failed with exit status: 1: cat: ");

    // The first machine of a new cluster finds only itself.
    fs::write(&list, c.address("Bind addr")).unwrap();
    c.wait_for("Join completed");
    let a = Agent::start(&["-node=a"]);
    fs::write(&list, format!("{}\n", a.address("Bind addr"))).unwrap();
    c.wait_for("EventMemberJoin: a ");

    let b = Agent::start(&["-node=b", &format!("-join=exec=cat {list}")]);
    b.wait_for("EventMemberJoin: c ");
}

#[test]
fn cloud_auto_join_stops_the_agent_and_shows_the_command() {
    let (status, output) = Agent::spawn(&["-retry-join=provider=gce tag_value=consul"]).wait();
    assert!(
        !status.success() && output.contains("-retry-join='exec=gcloud compute instances list "),
        "{output}"
    );
}

#[test]
fn a_command_that_hangs_does_not_hold_back_the_other_seeds() {
    let a = Agent::start(&["-node=a"]);
    let seed = a.address("Bind addr");
    for (name, entry) in [("b", seed.clone()), ("c", format!("exec=echo {seed}"))] {
        let agent = Agent::start(&[
            &format!("-node={name}"),
            "-retry-join=exec=sleep 60",
            &format!("-retry-join={entry}"),
        ]);
        agent.wait_for("EventMemberJoin: a ");
        assert!(
            !agent.output().contains("was killed after"),
            "{}",
            agent.output()
        );
        // Unlike SIGKILL, this also ends the command.
        agent.signal("TERM");
        agent.wait();
    }
}
