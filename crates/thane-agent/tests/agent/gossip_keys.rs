//! Key rotations that must not lock members out.

use crate::support::commands::{refused_on_terminal, try_command, wait_for_output};
use crate::support::{Agent, agent};
use crate::voters::Folders;

const OLD: &str = "cg8StVXbQJ0gPvMd9o7yrg==";
const NEW: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

fn refused(agent: &Agent, words: &[&str], reason: &str) {
    let (succeeded, text) = try_command(agent, words);
    assert!(!succeeded && text.contains(reason), "{words:?}: {text}");
}

#[test]
fn a_rotation_warns_of_a_member_that_has_left_and_survives_a_restart() {
    let folders = Folders::new();
    let key = format!("-encrypt={OLD}");
    let data = format!("-data-dir={}", folders.of("a"));
    let a = agent("a", None, &[&key, &data]);
    let b = agent("b", Some(&a), &[&key]);
    wait_for_output(&b, &["members", "-name=a"], "alive");
    b.signal("INT");
    wait_for_output(&a, &["members", "-name=b"], "left");
    wait_for_output(&a, &["keys", "-install", NEW], "Successfully");
    for step in [["keys", "-use", NEW], ["keys", "-remove", OLD]] {
        refused_on_terminal(&a, &step, "b (left)");
        let (_, text) = wait_for_output(&a, &step, "Successfully");
        assert!(text.contains("Skipped failed members: b."), "{text}");
    }
    drop(a);
    let (_, keys) = wait_for_output(
        &agent("a", None, &[&key, &data]),
        &["keys", "-list"],
        "[1/1]",
    );
    assert!(keys.contains(NEW) && !keys.contains(OLD), "{keys}");
}

#[test]
fn an_agent_that_has_not_reached_its_seeds_changes_no_keys() {
    let seed = agent("seed", None, &[]);
    let key = format!("-encrypt={OLD}");
    let join = format!("-retry-join={}", seed.address("Bind addr"));
    for store in ["-disable-kv=false", "-disable-kv"] {
        // The seed has no key, so it rejects the join.
        let a = agent("a", None, &[&key, &join, store]);
        a.wait_for("Join failed");
        refused(
            &a,
            &["keys", "-install", NEW],
            "has not reached its cluster",
        );
    }
}
