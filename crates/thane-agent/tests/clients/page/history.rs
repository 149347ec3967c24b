//! After an eventful night and a rolling restart, every member can still say what happened.

use super::{HEADLINE, MAIN, SIDE, STORY, says, start_browser};
use crate::fixtures::{Agent, Folder, Site};
use crate::support::manual::own_host;
use crate::support::wait_for;

const NAMES: [&str; 4] = ["web-1", "web-2", "web-3", "db-1"];
const FIRST_HOST: u8 = 131;

const POWER_CUT: &str = "db-1 failed (still down)";
const FAILED_CHECK: &str = "refused";
const DEPLOY: &str = "3 changed";
const ELECTION: &str = "was elected";
const NIGHT: [&str; 5] = [POWER_CUT, FAILED_CHECK, DEPLOY, ELECTION, "restarted"];

fn start(folder: &Folder, index: u8) -> Agent {
    let name = NAMES[usize::from(index)];
    let flags = [
        "-voters=web-1,web-2,web-3",
        "-http-kv=order",
        &format!("-node={name}"),
        &format!("-data-dir={}/{name}", folder.path().display()),
        &format!("-retry-join={}", own_host(FIRST_HOST)),
        &format!("-retry-join={}", own_host(FIRST_HOST + 1)),
    ];
    Agent::start(FIRST_HOST + index, &flags)
}

/// Waits until a command's output contains this text on every agent.
fn all_print(agents: &[Agent], command: &str, text: &str) {
    for agent in agents {
        wait_for(text, || {
            let output = agent.run(command);
            output.contains(text).then_some(()).ok_or(output)
        });
    }
}

#[test]
fn every_member_tells_the_night_after_a_rolling_restart() {
    let Some(mut browser) = start_browser() else {
        return;
    };
    let folder = Folder::new("night");
    let mut agents = [0, 1, 2].map(|index| start(&folder, index));
    let db = start(&folder, 3);
    let site = Site::start(135, "web");
    for agent in &agents {
        agent.run("ready");
        agent.run("services register -name=api -tag=v1");
    }
    agents[0].register_web("web", &site);
    db.run("services register -name=postgres");
    all_print(&agents, "services show postgres", "db-1");
    all_print(&agents, "services show web", "passing");

    // Like a host without power, a stopped process neither responds nor refuses connections.
    db.signal("-STOP");
    all_print(&agents, "history", POWER_CUT);

    let port = site.port;
    drop(site);
    all_print(&agents, "history web", FAILED_CHECK);
    let _site = Site::start_at(135, port, "web");
    all_print(&agents, "services show web", "passing");

    for agent in &agents {
        agent.run("services register -name=api -tag=v2");
    }
    all_print(&agents, "history api", DEPLOY);

    // One of the two may be the leader already.
    for name in ["web-3", "web-2"] {
        agents[0].run(&format!("voters transfer {name}"));
        all_print(&agents, "history -all", &format!("{name} {ELECTION}"));
    }

    for (index, agent) in (0..).zip(&mut agents) {
        agent.signal("-TERM");
        agent.process.exit_status();
        *agent = start(&folder, index);
        agent.run("ready");
    }

    all_print(&agents, "members -status=failed", "db-1");
    for text in NIGHT {
        all_print(&agents, "history", text);
    }
    for agent in &agents {
        let history = agent.run("history -since=12h");
        println!("{history}");
        assert!(history.lines().count() < 20);

        browser.open(&format!("http://{}/ui/", agent.http()));
        for text in NIGHT {
            says(&mut browser, STORY, text);
        }
        says(&mut browser, HEADLINE, "db-1");
        says(&mut browser, MAIN, "1 failed");
        browser.wait("document.querySelector('.bars .down')", STORY);
        // The restarts are not among the problems.
        browser.wait(
            "[...document.querySelectorAll('.wrong a')].every((it) => /db-1|postgres/.test(it.text))",
            SIDE,
        );
    }

    browser.js("location.hash = '#/map?show=service/postgres'");
    says(&mut browser, SIDE, "Serf Health Status: critical");
    browser.js("location.hash = '#/map?show=member/db-1&since=168h'");
    says(&mut browser, SIDE, "thane explain db-1");
    says(&mut browser, STORY, POWER_CUT);
    assert!(!browser.js(STORY).to_string().contains(ELECTION));
    assert_eq!(browser.complaints(), [""; 0]);
}
