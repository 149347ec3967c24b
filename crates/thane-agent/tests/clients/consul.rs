//! The `consul` CLI, with `CONSUL_HTTP_ADDR` set to a Thane agent.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::fixtures::{Agent, Folder, get};
use crate::installed;
use crate::support::{Reaped, thane, wait_for};

/// The manual page that lists the supported commands.
const PAGE: &str = include_str!("../../../../docs/operations/migrate-from-consul.md");

struct Consul {
    program: PathBuf,
    http: String,
    /// The names of the commands that have run successfully.
    ran: RefCell<BTreeSet<String>>,
}

impl Consul {
    fn installed(agent: &Agent) -> Option<Self> {
        let program = installed("consul")?.join("bin/consul");
        Some(Self {
            program,
            http: agent.http(),
            ran: RefCell::default(),
        })
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("CONSUL_HTTP_ADDR", &self.http)
            .stdin(Stdio::null());
        command
    }

    /// Runs a command that must succeed, and returns its output.
    fn run(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        self.ran.borrow_mut().insert(arguments[0].to_owned());
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command whose output must contain this text, ignoring column widths.
    fn says(&self, call: &str, wanted: &str) {
        let arguments: Vec<&str> = call.split(' ').collect();
        let printed = self.run(&arguments);
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            words(&printed).contains(&words(wanted)),
            "{call}: {wanted:?} is missing in {printed:?}"
        );
    }

    fn fails(&self, call: &str, wanted: &str) {
        let output = self
            .command(&call.split(' ').collect::<Vec<_>>())
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            !output.status.success() && text.contains(wanted),
            "{call}: {wanted:?} is missing in {text:?}"
        );
    }
}

#[test]
fn the_consul_commands_listed_in_the_manual_work() {
    let folder = Folder::new("consul");
    let definition =
        |name: &str| format!(r#"{{"service": {{"name": "{name}", "port": 6379, "tags": ["x"]}}}}"#);
    folder.write("service.json", &definition("old"));
    let config = format!("-config-dir={}", folder.path().display());
    let mut a = Agent::start(61, &["-node=a", "-tag=rack=r1", &config]);
    let Some(consul) = Consul::installed(&a) else {
        return;
    };
    let b = Agent::start(62, &["-node=b"]);

    consul.says(
        &format!("join {}", b.host),
        "Successfully joined cluster by contacting 1 nodes",
    );
    wait_for("two members", || {
        let members = consul.run(&["members"]);
        if members.matches("alive").count() == 2 {
            Ok(())
        } else {
            Err(members)
        }
    });
    consul.says("info", "members = 2");
    wait_for("a round trip", || {
        let printed =
            String::from_utf8(consul.command(&["rtt", "a", "b"]).output().unwrap().stdout).unwrap();
        if printed.contains("Estimated a <-> b rtt: ") {
            Ok(())
        } else {
            Err(printed)
        }
    });
    consul.run(&["rtt", "b"]);

    consul.says(
        "services register -name=web -port=8080 -tag=v1 -meta=team=a",
        "Registered service: web",
    );
    consul.says(
        "services register -name=db -id=db1 -port=5432",
        "Registered service: db",
    );
    consul.says("catalog services -tags", "db old x web v1");
    consul.says("catalog nodes -service=web", &a.host);
    consul.says("catalog nodes -node-meta=rack=r1 -detailed", "rack=r1");
    consul.says("catalog datacenters", "dc1");
    consul.says("services deregister -id=db1", "Deregistered service: db1");
    consul.fails(
        "services deregister -id=db1",
        "Ensure that the service ID is passed",
    );
    folder.write("service.json", &definition("new"));
    consul.says("reload", "Configuration reload triggered");
    consul.says("catalog services", "new web");

    keys(&consul, &a, &folder);
    watches(&consul, &folder);
    snapshots(&consul, &folder);

    consul.says(
        "maint -enable -reason=why",
        "Node maintenance is now enabled",
    );
    consul.says("maint", "Name: a Reason: why");
    consul.says("maint -disable", "Node maintenance is now disabled");
    consul.says(
        "maint -enable -service=web -reason=db",
        "Service maintenance is now enabled",
    );
    consul.says("maint", "ID: web Reason: db");
    consul.says(
        "maint -disable -service=web",
        "Service maintenance is now disabled",
    );
    let locks = "locks need agents with -voters and -http-kv=order";
    consul.fails("lock my/lock true", locks);
    consul.fails("exec true", locks);
    consul.fails("monitor", "thane monitor");

    drop(b);
    wait_for("a failed member", || {
        let members = consul.run(&["members"]);
        if members.contains("failed") {
            Ok(())
        } else {
            Err(members)
        }
    });
    consul.fails("force-leave nobody", "No node found");
    consul.run(&["force-leave", "b"]);
    wait_for("a member that left", || {
        let members = consul.run(&["members"]);
        if members.contains("left") {
            Ok(())
        } else {
            Err(members)
        }
    });
    consul.says("leave", "Graceful leave complete");
    assert_eq!(a.process.exit_status().code(), Some(0));

    let listed = PAGE
        .lines()
        .find_map(|line| line.strip_prefix("| works | "))
        .unwrap();
    let listed: BTreeSet<String> = listed
        .split('`')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect();
    assert_eq!(
        consul.ran.into_inner(),
        listed,
        "the manual lists the supported Consul commands"
    );
}

fn snapshots(consul: &Consul, folder: &Folder) {
    let file = folder.path().join("nightly.snap").display().to_string();
    consul.run(&["kv", "put", "-flags=42", "saved", "before"]);
    consul.says(
        &format!("snapshot save {file}"),
        "Saved and verified snapshot",
    );
    consul.says(&format!("snapshot inspect {file}"), "Version 1004");
    consul.run(&["kv", "put", "saved", "after"]);
    consul.fails(
        &format!("snapshot restore -datacenter=other {file}"),
        "No path to datacenter",
    );
    consul.says(&format!("snapshot restore {file}"), "Restored snapshot");
    consul.says("kv get saved", "before");
    consul.says("kv get -detailed saved", "Flags 42");
    consul.fails(
        &format!("snapshot restore {}", folder.write("other.snap", "text")),
        "not a backup",
    );
}

fn keys(consul: &Consul, agent: &Agent, folder: &Folder) {
    consul.says("kv put a/b 1", "Success! Data written to: a/b");
    consul.says("kv put -flags=42 a/c two", "Success");
    consul.says("kv get a/b", "1");
    consul.says("kv get -detailed a/c", "Flags 42");
    consul.says("kv get -recurse a", "a/b:1 a/c:two");
    consul.says("kv get -keys a/", "a/b a/c");
    consul.fails("kv get a/none", "No key exists at: a/none");
    consul.fails(
        "kv put -cas -modify-index=1 a/b 3",
        "locks need agents with -voters",
    );
    let exported = consul.run(&["kv", "export", "a"]);
    let file = folder.write("exported", &exported);
    consul.says("kv delete a/b", "Success! Deleted key: a/b");
    consul.says(
        "kv delete -recurse a",
        "Success! Deleted keys with prefix: a",
    );
    consul.fails("kv get a/c", "No key exists");
    consul.says(&format!("kv import @{file}"), "Imported: a/b Imported: a/c");
    assert_eq!(consul.run(&["kv", "export", "a"]), exported);
    consul.run(&["kv", "delete", "-recurse", "a"]);
    assert_eq!(
        thane(&["kv", "import", &file], &agent.env()).exit_code,
        Some(0)
    );
    assert_eq!(consul.run(&["kv", "export", "a"]), exported);
}

/// `consul watch`, which runs a command for the current state and again after each change.
struct Watch {
    /// The file with the command's latest input.
    file: PathBuf,
    _process: Reaped,
}

impl Watch {
    fn start(consul: &Consul, folder: &Folder, flags: &str) -> Self {
        let file = folder.path().join(flags.replace(['/', ' '], ""));
        let arguments: Vec<&str> = ["watch"].into_iter().chain(flags.split(' ')).collect();
        let mut command = consul.command(&arguments);
        command
            .arg(format!("cat > '{}'", file.display()))
            .stdout(Stdio::null());
        let process = Reaped(command.spawn().unwrap());
        consul.ran.borrow_mut().insert("watch".to_owned());
        Self {
            file,
            _process: process,
        }
    }

    fn gives(&self, wanted: &str) -> String {
        wait_for("a watch", || {
            let text = std::fs::read_to_string(&self.file).unwrap_or_default();
            if text.contains(wanted) {
                Ok(text)
            } else {
                Err(format!("{wanted:?} is not in {text:?}"))
            }
        })
    }
}

fn watches(consul: &Consul, folder: &Folder) {
    let watch = |flags: &str| Watch::start(consul, folder, flags);
    consul.says("event -name=deploy v41", "Event ID: ");
    let service = watch("-type=service -service=web");
    let services = watch("-type=services");
    let checks = watch("-type=checks -service=web");
    let key = watch("-type=key -key=a/b");
    let prefix = watch("-type=keyprefix -prefix=a/");
    let event = watch("-type=event -name=deploy");
    let nodes = watch("-type=nodes");
    service.gives(r#""Port":8080"#);
    services.gives(r#""web":["v1"]"#);
    checks.gives("[]");
    key.gives(r#""Value":"MQ==""#);
    prefix.gives(r#""Key":"a/c""#);
    event.gives(r#""Payload":"djQx""#);
    nodes.gives(r#""Node":"b""#);
    let registered =
        r#"{"service": {"name": "web", "port": 8081, "tags": ["v2"], "check": {"ttl": "1m"}}}"#;
    // Use a subdirectory, so that the agent does not load the file itself.
    std::fs::create_dir_all(folder.path().join("sent")).unwrap();
    let file = folder.write("sent/web.json", registered);
    consul.says(
        &format!("services register {file}"),
        "Registered service: web",
    );
    consul.says("kv put a/b 2", "Success");
    consul.says("event -name=deploy -service=web -tag=v2 v42", "Event ID: ");
    service.gives(r#""Port":8081"#);
    services.gives(r#""web":["v2"]"#);
    checks.gives(r#""CheckID":"service:web""#);
    key.gives(r#""Value":"Mg==""#);
    prefix.gives(r#""Value":"Mg==""#);
    let new = event.gives(r#""Payload":"djQy""#);
    assert!(
        !new.contains("djQx"),
        "the handler got the first event again: {new}"
    );
}

/// Starts a voter and a partial agent, on two consecutive addresses.
fn voter_and_partial_agent(last: u8, folder: &Folder) -> [Agent; 2] {
    let start = |last, flags: &[&str]| {
        let common = ["-voters=a", "-http-kv=order"];
        Agent::start(last, &[flags, &common].concat())
    };
    let data = format!("-data-dir={}", folder.path().join("data").display());
    let voter = start(last, &["-node=a", &data]);
    let join = format!("-join={}", voter.host);
    let partial = start(last + 1, &["-node=b", &join, "-keep-prefix=unused/"]);
    wait_for("a Raft leader", || {
        match get(&partial.http(), "", "/v1/kv/none?consistent") {
            Some((404, _)) => Ok(()),
            answer => Err(format!("{answer:?}")),
        }
    });
    [voter, partial]
}

#[test]
fn consul_reads_watches_and_saves_keys_at_a_partial_agent() {
    let folder = Folder::new("consul-partial");
    let [voter, partial] = voter_and_partial_agent(65, &folder);
    let Some(at_voter) = Consul::installed(&voter) else {
        return;
    };
    let consul = Consul::installed(&partial).unwrap();
    at_voter.run(&["kv", "put", "a/b", "1"]);
    at_voter.run(&["kv", "put", "c/d", "2"]);
    consul.says("kv get a/b", "1");
    consul.says("kv get -keys", "a/ c/");
    let export = ["kv", "export"];
    assert_eq!(consul.run(&export), at_voter.run(&export));

    let key = Watch::start(&consul, &folder, "-type=key -key=e/f");
    let prefix = Watch::start(&consul, &folder, "-type=keyprefix -prefix=c/");
    prefix.gives(r#""Key":"c/d""#);
    at_voter.run(&["kv", "put", "e/f", "1"]);
    at_voter.run(&["kv", "put", "c/g", "3"]);
    key.gives(r#""Value":"MQ==""#);
    prefix.gives(r#""Key":"c/g""#);

    snapshots(&consul, &folder);
}

#[test]
fn consul_lock_never_runs_more_holders_than_it_may() {
    let folder = Folder::new("consul-lock");
    let [_voter, agent] = voter_and_partial_agent(63, &folder);
    let Some(consul) = Consul::installed(&agent) else {
        return;
    };
    consul.says("operator raft list-peers", "leader true 3");
    consul.says("members", "alive server");
    consul.fails("exec true", "Thane has no remote execution");
    let lock = |arguments: &[&str]| {
        let mut command = consul.command(&[&["lock", "-child-exit-code"][..], arguments].concat());
        Reaped(command.current_dir(folder.path()).spawn().unwrap())
    };
    // `mkdir` fails while another holder has the directory.
    let mut holders = [(); 4].map(|()| lock(&["one", "mkdir held && sleep 0.1 && rmdir held"]));
    assert_eq!(holders.each_mut().map(Reaped::exit_code), [Some(0); 4]);
    // `consul lock` exits with status 2 for any failure of the child.
    assert_eq!(lock(&["one", "exit 3"]).exit_code(), Some(2));

    // Each holder waits until the other is running too, or until the test has removed the
    // directory.
    let mut both = [("a", "b"), ("b", "a")].map(|(own, other)| {
        let script =
            format!("touch {own}; while [ -e {own} ] && [ ! -e {other} ]; do sleep 0.1; done");
        lock(&["-n=2", "two", &script])
    });
    assert_eq!(both.each_mut().map(Reaped::exit_code), [Some(0); 2]);

    let script =
        "trap 'touch ended; exit' TERM; touch started; while [ -e started ]; do sleep 0.1; done";
    let mut holder = lock(&["lost", script]);
    let wait_for_file = |name: &str| {
        wait_for(name, || {
            if folder.path().join(name).exists() {
                Ok(())
            } else {
                Err("none".to_owned())
            }
        });
    };
    wait_for_file("started");
    assert_eq!(
        lock(&["-timeout=1s", "lost", "touch never"]).exit_code(),
        Some(1)
    );
    assert!(!folder.path().join("never").exists());
    consul.says("kv delete lost/.lock", "Success");
    wait_for_file("ended");
    holder.exit_code();
}
