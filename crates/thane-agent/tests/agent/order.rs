//! Handlers for member events: the latest event wins, and no event is lost.
//!
//! A common setup: two scripts maintain a load balancer's file, one for joins and one for leaves.

use std::fs;
use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, Instant};

use thane_test_support::{ensure, skip, wait_for};

use crate::handlers::{Hang, Scratch, event};
use crate::support::{Agent, DEADLINE};

/// The file, the scripts that maintain it, and a log of their actions.
struct Balancer {
    servers: Scratch,
    done: Scratch,
}

impl Balancer {
    fn new() -> Self {
        let balancer = Self {
            servers: Scratch::new(),
            done: Scratch::new(),
        };
        fs::write(balancer.servers.path(), "").unwrap();
        balancer
    }

    /// The join script first checks whether the server responds, which takes a moment.
    fn join(&self) -> String {
        let servers = self.servers.path();
        let done = self.done.path();
        format!(
            "-event-handler=member-join=sleep 0.2; while read name rest; do echo \"$name\" >> \
             {servers}; echo \"join $name\" >> {done}; done"
        )
    }

    /// The leave script writes a new file and renames it over the old one.
    fn leave(&self, drain: &str) -> String {
        let servers = self.servers.path();
        let done = self.done.path();
        format!(
            "-event-handler=member-leave,member-failed=while read name rest; do sleep {drain}; \
             grep -vx \"$name\" {servers} > {servers}.new; sleep 0.3; mv {servers}.new {servers}; \
             echo \"gone $name\" >> {done}; done"
        )
    }

    fn servers(&self) -> Vec<String> {
        let text = fs::read_to_string(self.servers.path()).unwrap();
        let mut servers: Vec<String> = text.lines().map(str::to_owned).collect();
        servers.sort();
        servers
    }

    /// Waits until the scripts have logged all these actions.
    fn wait_for(&self, lines: &[&str]) {
        for line in lines {
            self.done.wait_for(&format!("{line}\n"));
        }
    }
}

fn server(name: &str, ip: &str, seed: &Agent, flags: &[&str]) -> Agent {
    let bind = format!("-bind={ip}:0");
    let join = format!("-join={}", seed.address("Bind addr"));
    let mut all = vec!["-node", name, &bind, &join];
    all.extend(flags);
    Agent::start(&all)
}

fn leave(agent: Agent) {
    agent.signal("INT");
    assert_eq!(agent.wait().0.code(), Some(0));
}

#[test]
fn a_server_that_replaces_another_is_in_the_balancers_file() {
    let balancer = Balancer::new();
    let lb = Agent::start(&[
        "-node=lb",
        "-bind=127.0.51.1:0",
        &balancer.join(),
        &balancer.leave("0.1"),
    ]);
    let mut old = server("web1", "127.0.51.2", &lb, &[]);
    balancer.wait_for(&["join lb", "join web1"]);
    for (number, ip) in [(2, "127.0.51.3"), (3, "127.0.51.4")] {
        let new = server(&format!("web{number}"), ip, &lb, &[]);
        leave(std::mem::replace(&mut old, new));
        balancer.wait_for(&[
            &format!("gone web{}", number - 1),
            &format!("join web{number}"),
        ]);
        assert_eq!(
            balancer.servers(),
            ["lb".to_owned(), format!("web{number}")]
        );
    }
}

#[test]
fn a_server_that_is_back_while_its_leave_is_handled_stays_in_the_file() {
    let balancer = Balancer::new();
    let lb = Agent::start(&[
        "-node=lb",
        "-bind=127.0.52.1:0",
        &balancer.join(),
        &balancer.leave("3"),
    ]);
    let web = server("web", "127.0.52.2", &lb, &[]);
    balancer.wait_for(&["join lb", "join web"]);
    leave(web);
    lb.wait_for("Received event: member-leave");
    let _web = server("web", "127.0.52.2", &lb, &[]);
    lb.wait_until("the second join", |printed| {
        printed.matches("Received event: member-join").count() >= 3
            || printed.matches("EventMemberJoin: web").count() == 2
    });
    wait_for("web to join again", || {
        let done = balancer.done.wait_for("gone web");
        ensure!(done.matches("join web").count() >= 2, "{}", lb.output());
        Ok(())
    });
    assert_eq!(balancer.servers(), ["lb", "web"]);
}

#[test]
fn a_script_in_its_own_lane_blocks_no_other_script() {
    let hang = Hang::new();
    let file = Scratch::new();
    let agent = Agent::start(&[
        "-node=alpha",
        &format!("-event-handler=own-lane,member-join={}", hang.script()),
        &format!("-event-handler=member-join=cat >> {}", file.path()),
    ]);
    file.wait_for("alpha");
    agent.wait_for("slow, execution exceeding 1s");
}

#[test]
fn after_a_reload_the_old_handlers_finish_first() {
    let go = Hang::new();
    let file = Scratch::new();
    let config = Scratch::new();
    let write = |script: &str| {
        let handlers =
            serde_json::json!({ "event_handlers": [format!("user,member-leave={script}")] });
        fs::write(config.path(), handlers.to_string()).unwrap();
    };
    let path = file.path();
    write(&format!(
        "echo begun >> {path}; read go < {}; echo old $SERF_USER_EVENT >> {path}",
        go.path.display()
    ));
    let agent = Agent::start(&["-node=alpha", &format!("-config-file={}", config.path())]);
    let mut client = agent.client();
    client.ask(2, &event("one", ""), 1);
    client.ask(3, &event("two", ""), 1);
    file.wait_for("begun");
    write(&format!("echo new $SERF_USER_EVENT >> {path}"));
    agent.signal("HUP");
    agent.wait_for("configuration reloaded");
    client.ask(4, &event("three", ""), 1);
    agent.wait_for("Received event: user-event: three");
    (&go.held).write_all(b"go\ngo\n").unwrap();
    // A shell reads ahead in its input, so the second script may miss its line.
    file.wait_for("old one");
    (&go.held).write_all(b"go\ngo\n").unwrap();
    assert_eq!(
        file.wait_for("new three"),
        "begun\nold one\nbegun\nold two\nnew three\n"
    );
}

/// Returns the events, with tags, that a handler for all member events received about one member.
fn told_of(file: &Scratch, name: &str) -> Vec<String> {
    let text = fs::read_to_string(file.path()).unwrap_or_default();
    let about = |line: &str| {
        let mut words = line.split_whitespace();
        let event = words.next()?;
        (words.next()? == name)
            .then(|| format!("{event} {}", words.next_back().unwrap_or_default()))
    };
    text.lines().filter_map(about).collect()
}

fn log_to(file: &Scratch) -> String {
    format!(
        "-event-handler=sed \"s/^/$SERF_EVENT /\" >> {}",
        file.path()
    )
}

#[test]
fn a_tag_that_is_set_after_the_join_does_not_hide_the_join() {
    let file = Scratch::new();
    let lb = Agent::start(&["-node=lb", "-bind=127.0.53.1:0", &log_to(&file)]);
    file.wait_for("member-join lb");
    let web = Agent::start(&["-node=web", "-bind=127.0.53.2:0"]);
    for arguments in [
        &["join", &lb.address("Bind addr")][..],
        &["tags", "-set", "worker=yes"],
    ] {
        let rpc = format!("-rpc-addr={}", web.address("RPC addr"));
        let mut command = Command::new(env!("CARGO_BIN_EXE_thane"));
        let output = command
            .arg(arguments[0])
            .arg(rpc)
            .args(&arguments[1..])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    file.wait_for("worker=yes");
    // On a busy machine, the tag may arrive after the join event was delivered.
    let told = told_of(&file, "web");
    assert!(
        told[0].starts_with("member-join") && told.last().unwrap().ends_with("worker=yes"),
        "{told:?}"
    );
}

#[test]
fn the_new_tags_of_a_restarted_agent_reach_handlers() {
    let file = Scratch::new();
    let lb = Agent::start(&["-node=lb", "-bind=127.0.54.1:0", &log_to(&file)]);
    let _other = server("other", "127.0.54.3", &lb, &[]);
    let mut web = server("web", "127.0.54.2", &lb, &["-tag=version=1"]);
    let address = format!("-bind={}", web.address("Bind addr"));
    file.wait_for("version=1");
    web.kill();
    lb.wait_for("EventMemberFailed: web");
    // This usually happens before the failure event is delivered, which takes a second.
    let join = format!("-join={}", lb.address("Bind addr"));
    let _web = Agent::start(&["-node=web", &address, &join, "-tag=version=2"]);
    file.wait_for("version=2");
    assert_eq!(
        told_of(&file, "web"),
        [
            "member-join version=1",
            "member-failed version=1",
            "member-join version=2"
        ]
    );
}

/// In a container the agent is usually PID 1, so it adopts orphaned processes.
#[cfg(target_os = "linux")]
#[test]
fn as_pid_1_the_agent_reaps_the_orphans_of_handlers() {
    let alone = ["--pid", "--fork", "--kill-child", "--mount-proc"];
    if !Command::new("unshare")
        .args(alone)
        .arg("true")
        .output()
        .is_ok_and(|output| output.status.success())
    {
        skip("this machine does not allow PID namespaces (unshare --pid)");
        return;
    }
    let file = Scratch::new();
    let path = file.path();
    let agent = Agent::command(&[
        &format!(
            "-event-handler=user:orphan=(sh -c 'sleep 0.1; echo ended >> {path}' >/dev/null 2>&1 &)"
        ),
        &format!(
            "-event-handler=user:count=echo \"zombies: $(cat /proc/[0-9]*/stat | grep -c ') Z 1 \
             ')\" >> {path}"
        ),
        "-event-handler=user:code=exit 7",
    ]);
    let mut command = Command::new("unshare");
    command
        .args(alone)
        .arg(agent.get_program())
        .args(agent.get_args());
    let agent = Agent::run(command);
    let mut client = agent.client();
    for number in 0..5 {
        client.ask(2 + number, &event("orphan", ""), 1);
        client.ask(20 + number, &event("code", ""), 1);
    }
    agent.wait_until("the exit codes", |printed| {
        printed.matches("'user:code#3': exit status 7").count() == 5
    });
    wait_for("five scripts to end", || {
        let log = fs::read_to_string(&path).unwrap_or_default();
        ensure!(log.matches("ended").count() >= 5, "{}", agent.output());
        Ok(())
    });
    let deadline = Instant::now() + DEADLINE;
    for seq in 100.. {
        client.ask(seq, &event("count", ""), 1);
        std::thread::sleep(Duration::from_millis(100));
        let printed = fs::read_to_string(&path).unwrap();
        if printed.contains("zombies: 0") {
            break;
        }
        assert!(Instant::now() < deadline, "{printed}");
    }
}
