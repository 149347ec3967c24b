//! `thane init`: the files that it writes, and clusters that run with them.

#![cfg(unix)]

#[allow(dead_code, reason = "these tests reach their hosts from a shell")]
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::own_host::OwnHost;
use crate::support::manual::{blocks, with_transcripts};
use crate::support::{Answer, Reaped, get, loopback, program, thane, wait_for};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use thane_test_support::skip;

const BINARY: &str = env!("CARGO_BIN_EXE_thane");
const TUTORIAL: &str = include_str!("../../../../../docs/tutorials/production-cluster.md");

/// A temporary directory that is removed on drop.
struct Directory(TempDir);

impl Directory {
    fn new(name: &str) -> Self {
        Self(TempDir::with_prefix(format!("thane-init-{name}-")).unwrap())
    }

    /// The path of a file in the cluster's directory, whose name needs quotes in a shell.
    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join("it's $prod").join(name)
    }

    fn init(&self, flags: &[&str]) -> Answer {
        thane(
            &[&["init", self.file("").to_str().unwrap()], flags].concat(),
            &BTreeMap::new(),
        )
    }

    fn files(&self) -> BTreeMap<String, String> {
        let names = fs::read_dir(self.file("")).into_iter().flatten();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names
            .map(|name| (name.clone(), fs::read_to_string(self.file(&name)).unwrap()))
            .collect()
    }

    /// Checks that `init` fails with this text, and changes nothing.
    fn refuses(&self, flags: &[&str], text: &str) {
        let before = self.files();
        let answer = self.init(flags);
        assert!(
            answer.exit_code == Some(1) && answer.stderr.contains(text),
            "{flags:?}: {answer:?}"
        );
        assert_eq!(self.files(), before, "{flags:?}");
    }

    /// Runs a command in a shell that has loaded the administrator's environment.
    fn as_administrator(&self, command: &str, rpc_addr: &str) -> Result<String, String> {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &format!(". \"$1\" && \"$0\" {command}"), BINARY])
            .arg(self.file("env"));
        shell
            .env_remove("SERF_RPC_ADDR")
            .env("THANE_RPC_ADDR", rpc_addr)
            .env("SERF_RPC_AUTH", "of another cluster");
        let output = shell.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() {
            Ok(text(output.stdout))
        } else {
            Err(text([output.stdout, output.stderr].concat()))
        }
    }

    /// Starts an agent with a host's file, and overrides its addresses and paths with flags.
    fn start(&self, file: &str, host: &str, flags: &[&str]) -> Reaped {
        let mut agent = program();
        agent
            .arg("agent")
            .arg("-config-file")
            .arg(self.file(file))
            .arg("-data-dir")
            .arg(self.0.path().join(host));
        for (flag, port) in [
            ("bind", 7946),
            ("rpc-addr", 7373),
            ("http-addr", 8500),
            ("dns-addr", 8600),
        ] {
            agent.arg(format!("-{flag}={host}:{port}"));
        }
        Reaped(agent.args(flags).stdout(Stdio::null()).spawn().unwrap())
    }
}

/// Runs a script on the operator's machine of `hosts.sh`, and returns its output. Returns `None`
/// without namespaces.
fn on_hosts(name: &str, script: &str) -> Option<String> {
    let Some(machine) = OwnHost::possible() else {
        skip("this machine cannot create namespaces");
        return None;
    };
    let directory = Directory::new(name);
    let read = |file: &str| fs::read_to_string(directory.0.path().join(file)).unwrap_or_default();
    fs::create_dir(directory.0.path().join("bin")).unwrap();
    symlink(BINARY, directory.0.path().join("bin/thane")).unwrap();
    fs::write(
        directory.0.path().join("script"),
        [include_str!("../../init/hosts.sh"), script].concat(),
    )
    .unwrap();
    let log = File::create(directory.0.path().join("log")).unwrap();
    let mut shell = machine.start("", "sh", &["script".to_owned()]);
    shell.current_dir(&directory.0).env_clear();
    shell.env(
        "PATH",
        format!(
            "{}/bin:{}",
            directory.0.path().display(),
            std::env::var("PATH").unwrap()
        ),
    );
    shell.env(
        "PACKAGING",
        Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging"),
    );
    shell
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log);
    // Every wait in the script has a deadline. The hosts and their agents belong to the shell's
    // process group.
    let mut shell = shell.spawn().unwrap();
    let status = shell.wait().unwrap();
    _ = kill_process_group(Pid::from_child(&shell), Signal::KILL);
    let agents = ["a", "b", "c", "d", "e"].map(|host| read(&format!("hosts/{host}/log")));
    assert!(
        status.success(),
        "{}\n\nThe script's output:\n{}",
        agents.join("\n"),
        read("log")
    );
    Some(read("log"))
}

#[test]
fn the_tutorial_works_as_printed() {
    assert!(TUTORIAL.split_whitespace().count() <= 500);
    // On a busy machine, the cluster can take longer than a reader does between commands.
    let steps = blocks(&with_transcripts(TUTORIAL.lines()), "sh")
        .concat()
        .replace(
            "thane doctor\n",
            "eventually prints 'no problems found' thane doctor\nthane doctor\n",
        )
        .replace(
            "thane members\n",
            "eventually prints '^d .* alive' thane members\nthane members\n",
        );
    let before = "restart a\neventually prints \"see 'thane init -h'\" cat hosts/a/log\n";
    let after = "eventually prints '^d .* left' on b thane members\n\
                 deploy prod/member.toml e\n\
                 eventually prints 'closed' cat hosts/e/log\n\
                 rm hosts/e/etc/member.toml\n\
                 deploy prod/member2.toml e\n\
                 eventually prints '^e .* alive' thane members\n";
    let Some(log) = on_hosts("tutorial", &[before, &steps, after].concat()) else {
        return;
    };
    let is_stable = |line: &&str| {
        !line.starts_with("$ ") && !line.contains(" GiB") && !line.starts_with("voter ")
    };
    for printed in blocks(TUTORIAL, "console")
        .concat()
        .lines()
        .filter(is_stable)
    {
        assert!(
            log.lines().any(|line| line.trim_end() == printed),
            "{printed:?} is missing from {log}"
        );
    }
    for shown in [
        "no problems found",
        " leader ",
        "\nconsistent  1 key",
        "of member 'd'.",
    ] {
        assert!(log.contains(shown), "{shown:?} is missing from {log}");
    }
}

#[test]
fn the_readme_has_the_first_commands_of_the_tutorial() {
    let readme = blocks(include_str!("../../../../../README.md"), "sh");
    let commands = readme
        .iter()
        .find(|block| block.starts_with("thane init"))
        .unwrap();
    assert_eq!(commands.lines().count(), 6);
    for command in commands.lines().flat_map(|line| line.split(" && ")) {
        assert!(TUTORIAL.contains(command), "{command}");
    }
}

#[test]
fn members_stay_out_of_the_voters_while_hosts_are_added_and_wiped() {
    on_hosts("changes", include_str!("../../init/changes.sh"));
}

#[test]
fn a_cluster_lives_through_two_years_of_absences_losses_and_replacements() {
    on_hosts("years", include_str!("../../init/years.sh"));
}

#[test]
fn eight_raft_groups_keep_their_order_while_voters_are_lost() {
    on_hosts("groups", include_str!("../../init/raft_groups.sh"));
}

#[test]
fn a_voter_that_knew_of_a_lost_commit_stops_and_reports_it() {
    on_hosts("reverted", include_str!("../../init/reverted_disk.sh"));
}

#[test]
fn the_files_are_private_and_only_env_has_the_administrators_token() {
    let directory = Directory::new("files");
    let answer = directory.init(&["-voters=a,b", "-voters=c"]);
    assert!(
        answer.exit_code == Some(0) && answer.stdout.contains("root@c:/etc/thane.d/"),
        "{answer:?}"
    );
    let files = directory.files();
    assert_eq!(
        files.keys().collect::<Vec<_>>(),
        [
            "a.toml",
            "b.toml",
            "c.toml",
            "env",
            "member.toml",
            "operator.key"
        ]
    );
    let token = files["env"]
        .lines()
        .find_map(|line| line.strip_prefix("export THANE_TOKEN="))
        .unwrap();
    for (name, text) in &files {
        assert_eq!(
            fs::metadata(directory.file(name))
                .unwrap()
                .permissions()
                .mode()
                & 0o777,
            0o600,
            "{name}"
        );
        assert_eq!(text.contains(token), name == "env", "{name}");
    }
    assert!(
        !answer.stdout.contains(token) && files["member.toml"].contains("\nkv = \"consistent\"\n")
    );
    let validated = thane(
        &["validate", directory.file("a.toml").to_str().unwrap()],
        &BTreeMap::new(),
    );
    assert_eq!(validated.stdout, "The configuration is valid.\n");
}

#[test]
fn invalid_arguments_write_nothing() {
    let directory = Directory::new("invalid");
    for name in [
        "",
        "a,,b",
        "../a",
        "a/b",
        "-a",
        ".a",
        "a*",
        "a b",
        "a\"\nacl = false",
        "a:7946",
        &"a".repeat(129),
    ] {
        directory.refuses(&[&format!("-voters={name}")], "Invalid name of the voter");
        directory.refuses(&[&format!("-group={name}")], "Invalid name of the group");
    }
    for flags in [
        &["-voters=a,a"][..],
        &["-voters=a,A"],
        &["-voters=member"],
        &["-voters=web", "-group=web"],
    ] {
        directory.refuses(flags, "has the name of");
    }
    for seed in [
        "",
        "a,",
        "http://a",
        "a:port",
        "a b",
        "provider=aws",
        "exec=",
    ] {
        directory.refuses(&[&format!("-seeds={seed}")], "Invalid seed");
    }
    directory.refuses(&["-voters=a,b,c,d,e,f,g,h,i,j"], "the maximum is 9");
    assert!(!directory.file("").exists());
    assert!(
        directory
            .init(&["-voters=a,b"])
            .stderr
            .contains("use an odd number")
    );
}

#[test]
fn a_file_that_is_in_the_way_is_kept_and_the_others_are_removed() {
    let directory = Directory::new("in-the-way");
    fs::create_dir(directory.file("")).unwrap();
    fs::write(directory.file("b.toml"), "log_level = \"WARN\"\n").unwrap();
    directory.refuses(&["-voters=a,b,c"], "b.toml: file exists");
}

#[test]
fn another_run_only_adds_files() {
    let directory = Directory::new("again");
    directory.init(&[
        "-voters=a,b,c",
        "-seeds=10.0.0.1,[::1]:7000",
        "-seeds=exec=echo \"a,b\"",
    ]);
    let first = directory.files();
    let repeated = directory.init(&["-voters=a,b,c"]);
    assert!(
        repeated.exit_code == Some(0) && repeated.stdout.starts_with("Nothing was written"),
        "{repeated:?}"
    );
    directory.refuses(&["-seeds=10.0.0.9"], "edit retry_join");
    directory.refuses(&["-group=a"], "has the name of the voter 'a'");

    let added = directory.init(&["-voters=a,b,c,d", "-group=web"]);
    assert!(
        added.stdout.starts_with("Wrote d.toml, web.toml to ")
            && added.stdout.contains("thane voters add d\n"),
        "{added:?}"
    );
    let files = directory.files();
    assert!(first.iter().all(|(name, text)| files[name] == *text));
    let shared = |name: &str| {
        let is_own = |line: &str| {
            ["#", "node_name", "join_token"]
                .iter()
                .any(|start| line.starts_with(start))
        };
        files[name]
            .lines()
            .filter(|line| !is_own(line))
            .collect::<Vec<_>>()
    };
    assert!(
        shared("d.toml") == shared("a.toml") && shared("web.toml") == shared("member.toml"),
        "{files:#?}"
    );
    assert!(files["web.toml"].contains("\nkeep_prefixes = []\n"));
    assert!(!files["d.toml"].contains("keep_prefixes"));

    for name in ["member.toml", "web.toml"] {
        let older = files[name].replace("keep_prefixes = []", "");
        fs::write(directory.file(name), older).unwrap();
    }
    directory.init(&["-group=db"]);
    assert!(!directory.files()["db.toml"].contains("keep_prefixes"));

    let other = Directory::new("other");
    other.init(&[]);
    fs::remove_file(directory.file("operator.key")).unwrap();
    directory.refuses(&["-voters=e"], "operator.key is missing");
    fs::copy(other.file("operator.key"), directory.file("operator.key")).unwrap();
    directory.refuses(&["-voters=e"], "does not trust this key");
    fs::remove_file(other.file("member.toml")).unwrap();
    other.refuses(&[], "has no hosts' files");
}

#[test]
fn a_cluster_without_voters_is_secured_and_can_get_voters_later() {
    let directory = Directory::new("no-voters");
    let [first, second] = [1, 2].map(crate::support::manual::own_host);
    let run = |command: &str| directory.as_administrator(command, &format!("{first}:7373"));
    assert!(directory.init(&[]).stdout.contains("no seeds"));
    let _member = directory.start("member.toml", &first, &["-node=m"]);
    wait_for("a healthy agent", || run("doctor"));
    run("kv put color blue").unwrap();
    assert!(run("voters").unwrap_err().contains("no voters"));
    assert_eq!(
        get(&format!("{first}:8500"), "", "/v1/kv/color").unwrap().0,
        403
    );
    assert_eq!(get(&format!("{first}:8500"), "", "/ui/").unwrap().0, 200);
    let token = run("acl token create -policy=discovery web").unwrap();
    let as_web = |command: &str| run(&format!("{command} -rpc-auth={}", token.trim()));
    assert!(as_web("members").is_ok() && as_web("kv get color").is_err());

    directory.init(&["-voters=v", &format!("-seeds={first}")]);
    let _voter = directory.start("v.toml", &second, &[]);
    wait_for("a lock on the member", || run("lock job -- true"));
    let color = wait_for("the store's key", || {
        directory.as_administrator("kv get color", &format!("{second}:7373"))
    });
    assert_eq!(color.trim(), "blue");
}

#[test]
fn a_restore_does_not_reserve_the_name_of_a_member() {
    let directory = Directory::new("reserved");
    let [first, second] = [3, 4].map(crate::support::manual::own_host);
    let backup = r#""${1%/env}/saved.backup""#;
    directory.init(&[]);
    directory.init(&["-voters=v", &format!("-seeds={first}")]);
    let voter = directory.start("v.toml", &first, &[]);
    wait_for("a backup", || {
        directory.as_administrator(&format!("backup save {backup}"), &format!("{first}:7373"))
    });
    drop(voter);

    let _member = directory.start("member.toml", &second, &["-node=v"]);
    let run = |command: &str| directory.as_administrator(command, &format!("{second}:7373"));
    wait_for("a healthy agent", || run("doctor"));
    let refusal = run(&format!("backup restore -only=operator {backup}")).unwrap_err();
    assert!(refusal.contains("reserves the name v"), "{refusal}");
}

#[test]
fn a_directory_of_the_first_version_is_still_extended_and_started() {
    let directory = Directory::new("first-version");
    fs::create_dir(directory.file("")).unwrap();
    for name in ["operator.key", "env", "member.toml"] {
        fs::copy(
            Path::new("tests/init/version-1").join(name),
            directory.file(name),
        )
        .unwrap();
    }
    let host = loopback::fresh_host();
    assert_eq!(directory.init(&["-group=web"]).exit_code, Some(0));
    for file in ["member.toml", "web.toml"] {
        let _agent = directory.start(file, &host, &["-node=m"]);
        // Its seeds are not running, so it accepts the token only for Serf's commands.
        let members = wait_for("the agent", || {
            directory.as_administrator("members", &format!("{host}:7373"))
        });
        assert!(members.starts_with("m "), "{members}");
    }
}

#[test]
fn a_reformatted_directory_is_updated_and_an_unusable_one_changes_nothing() {
    let directory = Directory::new("reformatted");
    assert_eq!(directory.init(&["-voters=a"]).exit_code, Some(0));
    let files = directory.files();
    let aligned = files["a.toml"].replace(" = ", "    =    ") + "# Rack 7\n";
    fs::write(directory.file("a.toml"), &aligned).unwrap();
    let key = format!("\u{feff}{}", files["operator.key"]);
    fs::write(directory.file("operator.key"), key).unwrap();
    let host = loopback::fresh_host();
    let _agent = directory.start("a.toml", &host, &[]);
    let run = |command| directory.as_administrator(command, &format!("{host}:7373"));
    let tokens = wait_for("the agent", || run("acl list"));

    for (name, text) in [
        ("b.toml", "voters = ["),
        ("b.json", r#"{"join_token": "x"}"#),
    ] {
        fs::write(directory.file(name), text).unwrap();
        for command in ["acl token rotate admin", "voters remove a"] {
            let refusal = run(command).unwrap_err();
            assert!(refusal.contains(name), "{refusal}");
        }
        fs::remove_file(directory.file(name)).unwrap();
    }
    assert_eq!(
        run("acl list").unwrap().lines().count(),
        tokens.lines().count()
    );
    assert_eq!(directory.files()["env"], files["env"]);

    run("acl token rotate admin").unwrap();
    run("acl list").unwrap();
    let updated = directory.files();
    assert_ne!(updated["env"], files["env"]);
    let (before, after) = updated["a.toml"].split_once("operator_records").unwrap();
    assert!(aligned.starts_with(before) && after.ends_with("# Rack 7\n"));
    assert!(!aligned.ends_with(after), "{after}");
}

#[test]
fn the_environment_follows_a_copy_of_its_directory() {
    let directory = Directory::new("copy");
    directory.init(&["-voters=a"]);
    for shell in ["sh", "bash"] {
        let script = r#"cp -r "$1" "$0" && . "./$0/env" && printenv THANE_OPERATOR_KEY"#;
        let output = Command::new(shell)
            .args(["-c", script, shell])
            .arg(directory.file(""))
            .current_dir(&directory.0)
            .output()
            .unwrap();
        assert!(
            output
                .stdout
                .ends_with(format!("/{shell}/operator.key\n").as_bytes()),
            "{output:?}"
        );
    }
}
