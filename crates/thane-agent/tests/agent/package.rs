//! The files that `cargo deb` packages with the binary: the agent starts with them, systemd accepts
//! them, and none is missing.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tempfile::{TempDir, tempdir};
use thane_test_support::TempDirExt as _;
use thane_test_support::skip;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::support::commands::try_command;
use crate::support::{Agent, DEADLINE};

/// Maximum exposure score from `systemd-analyze security`, in tenths. An unrestricted service
/// scores 96.
const EXPOSURE_MAX: u8 = 20;

/// A key in the format that `thane keygen` prints.
const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

fn packaged(name: &str) -> String {
    fs::read_to_string(Path::new("packaging").join(name)).unwrap()
}

/// Returns the example configuration, with its data paths moved into the test's directory.
fn configuration(directory: &TempDir) -> String {
    let text = packaged("thane.toml");
    assert!(text.contains("\"/var/lib/thane/"), "{text}");
    text.replace("/var/lib/thane", directory.path().to_str().unwrap())
}

#[test]
fn an_agent_starts_with_the_example_configuration_and_tells_systemd_when_it_listens() {
    let directory = tempdir().unwrap();
    let file = directory.write("thane.toml", &configuration(&directory));
    let socket = directory.path().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(DEADLINE)).unwrap();
    // Nothing responds at this address, so startup would be slow if the agent waited for the join.
    let mut command = Agent::command(&[&format!("-config-file={file}"), "-retry-join=127.0.0.1:1"]);
    let agent = Agent::run({
        command.env("NOTIFY_SOCKET", &socket);
        command
    });
    let mut told = [0; 64];
    let length = manager.recv(&mut told).unwrap();
    assert_eq!(
        String::from_utf8_lossy(&told[..length]).trim_end(),
        "READY=1"
    );
    // Once the agent reports that it is ready, it must accept clients.
    agent.client();
    assert!(directory.path().join("snapshot").is_file());
    // This is how the unit restarts the agent. Serf's status 1 would mark the service as failed.
    agent.wait_for("Log data will now stream in");
    agent.signal("TERM");
    assert_eq!(agent.wait().0.code(), Some(0));
}

#[test]
fn every_setting_in_the_example_exists() {
    let directory = tempdir().unwrap();
    let is_setting =
        |line: &&str| line.starts_with('#') && !line.starts_with("# ") && line.len() > 1;
    let text = configuration(&directory);
    assert!(text.lines().filter(is_setting).count() > 5, "{text}");
    let all: Vec<&str> = text
        .lines()
        .map(|line| if is_setting(&line) { &line[1..] } else { line })
        .collect();
    let file = directory.write(
        "thane.toml",
        &all.join("\n")
            .replace("10.0.0.0/8", "127.0.0.0/8")
            .replace("what thane keygen prints", KEY),
    );
    let agent = Agent::spawn(&[&format!("-config-file={file}")]);
    let printed = agent.wait_for("Log data will now stream in");
    for shown in ["Node name: 'web-1'", "Encrypted: true", "Snapshot: true"] {
        assert!(printed.contains(shown), "{shown}: {printed}");
    }
}

/// Runs a `systemd-analyze` command on the unit. Skips the test if systemd is not installed.
fn analyze(arguments: &[&str]) {
    let directory = tempdir().unwrap();
    // The binary need not be installed.
    let unit = packaged("thane.service").replace("/usr/bin/thane", env!("CARGO_BIN_EXE_thane"));
    let file = directory.write("thane.service", &unit);
    let Ok(output) = Command::new("systemd-analyze")
        .args(arguments)
        .arg(&file)
        .output()
    else {
        return skip("`systemd-analyze` is not installed");
    };
    let complaints = String::from_utf8_lossy(&output.stderr);
    // Ignore messages about this machine's other units.
    let is_ours = complaints
        .lines()
        .any(|line| line.contains("thane.service:"));
    assert!(
        output.status.success() && !is_ours,
        "{complaints}{}",
        String::from_utf8_lossy(&output.stdout)
    );
}

#[test]
fn systemd_understands_the_unit() {
    analyze(&["verify", "--man=no", "--recursive-errors=no"]);
}

#[test]
fn the_unit_lays_little_open() {
    analyze(&[
        "security",
        "--offline=true",
        "--no-pager",
        &format!("--threshold={EXPOSURE_MAX}"),
    ]);
}

#[test]
fn the_unit_gives_only_a_file_from_init_to_its_user() {
    let directory = tempdir().unwrap();
    for (name, text, mode) in [
        ("a.toml", "join_token = \"x\"\n", 0o600),
        ("for-the-group.toml", "join_token = \"x\"\n", 0o640),
        ("other.toml", "rpc_auth = \"x\"\n", 0o600),
    ] {
        fs::set_permissions(directory.write(name, text), PermissionsExt::from_mode(mode)).unwrap();
    }
    let unit = packaged("thane.service").replace("\\\n", " ");
    let command = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStartPre=-+"))
        .unwrap();
    // Only root can give a file away. systemd expands no wildcards.
    let command = command
        .replace("/etc/thane.d", directory.path().to_str().unwrap())
        .replace("chown", "echo");
    let output = Command::new("sh").args(["-fc", &command]).output().unwrap();
    let expected = format!(
        "-h --reference=/var/lib/thane {}/a.toml\n",
        directory.path().display()
    );
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
}

/// Runs the commands of one of the unit's settings until one fails, as systemd does. Paths below `/etc`
/// and `/run` are moved into `root`.
fn run_unit(setting: &str, root: &TempDir, main_pid: &str) -> Output {
    let unit = packaged("thane.service").replace("\\\n", " ");
    let commands = unit
        .lines()
        .filter_map(|line| line.strip_prefix(setting)?.strip_prefix('='));
    let root = root.path().display();
    let script = commands
        .collect::<Vec<_>>()
        .join(" && ")
        .replace("kill", "echo")
        .replace("/etc/", &format!("{root}/etc/"))
        .replace("/run/", &format!("{root}/run/"))
        .replace("/usr/bin/thane", env!("CARGO_BIN_EXE_thane"));
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &script])
        .env("MAINPID", main_pid)
        .output()
        .unwrap()
}

fn write_below(root: &TempDir, path: &str, text: &str) {
    let path = root.path().join(path);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
fn a_new_installation_starts_only_once_it_is_configured() {
    const MARKER: &str = "etc/thane.d/.installed";
    const DROP_IN: &str = "etc/systemd/system/thane.service.d/override.conf";
    let defaults = packaged("thane.toml");
    for (file, text, starts) in [
        ("etc/thane.d/thane.toml", &*defaults, false),
        ("etc/thane.d/thane.toml~", "an editor's backup", false),
        (DROP_IN, "MemoryHigh=1G", false),
        ("etc/thane.d/thane.toml", "# Edited", true),
        ("etc/thane.d/member.toml", "", true),
        ("etc/thane.d/a b.json", "{}", true),
        (DROP_IN, "ExecStart=\nExecStart=thane agent", true),
    ] {
        let root = tempdir().unwrap();
        write_below(&root, "etc/thane.d/thane.toml", &defaults);
        assert!(
            run_unit("ExecCondition", &root, "").status.success(),
            "an earlier installation"
        );

        write_below(&root, MARKER, &defaults);
        write_below(&root, file, text);
        assert_eq!(
            run_unit("ExecCondition", &root, "").status.success(),
            starts,
            "{file}: {text}"
        );
    }
}

#[test]
fn the_unit_restarts_the_agent_after_a_kill_but_not_after_a_leave() {
    for is_killed in [true, false] {
        let root = tempdir().unwrap();
        write_below(&root, "run/thane/terminated", "left by the previous run");
        let mut command = Agent::command(&[]);
        command.env("NOTIFY_SOCKET", root.path().join("notify"));
        command.env("RUNTIME_DIRECTORY", root.path().join("run/thane"));
        let agent = Agent::run(command);
        agent.wait_for("Log data will now stream in");
        if is_killed {
            agent.signal("TERM");
        } else {
            assert!(try_command(&agent, &["leave"]).0);
        }
        assert_eq!(agent.wait().0.code(), Some(0));

        // A failure of this command makes systemd restart the service.
        assert_eq!(run_unit("ExecStop", &root, "").status.success(), !is_killed);
        assert!(
            run_unit("ExecStop", &root, "7").status.success(),
            "systemd's own stop"
        );
    }
}

#[test]
fn a_reload_fails_if_the_next_start_would() {
    let root = tempdir().unwrap();
    let path = root.path().display();
    write_below(&root, "etc/thane.d/thane.toml", "");
    let data_dir = format!("-data-dir={path}/data");
    let agent = Agent::start(&[
        &format!("-config-dir={path}/etc/thane.d"),
        &data_dir,
        "-node=a",
        "-services",
    ]);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = agent.address("RPC addr");

    for (text, problem) in [
        ("log_level = 'warn'".to_owned(), ""),
        // A flag supplies the directory that a voter needs.
        ("voters = ['a']".to_owned(), ""),
        (format!("audit_log = '{path}/audit.log'"), ""),
        (format!("metrics_addr = '{own_port}'"), ""),
        ("log_level = 'loud'".to_owned(), "Invalid log level"),
        (
            format!("audit_log = '{path}/missing/audit.log'"),
            "Invalid audit_log",
        ),
        (format!("snapshot_path = '{path}'"), "Invalid snapshot_path"),
        (
            format!("http_addr = 'unix://{path}/missing/http'"),
            "Invalid http-addr",
        ),
        (
            format!("metrics_addr = '{}'", taken.local_addr().unwrap()),
            "address already in use",
        ),
        (
            format!("http_addr = 'unix://{path}/etc/thane.d/thane.toml'"),
            "Invalid http-addr",
        ),
        (
            "dns_addr = '127.0.0.1:8653'\nrecursors = ['127.0.0.1:8653']".to_owned(),
            "is this server itself",
        ),
        (
            "dns_addr = '192.0.2.1:8600'".to_owned(),
            "cannot listen on 192.0.2.1:8600",
        ),
    ] {
        write_below(&root, "etc/thane.d/thane.toml", &text);
        let output = run_unit("ExecReload", &root, &agent.id().to_string());
        let by_unit = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(
            by_unit.contains("-HUP"),
            problem.is_empty(),
            "{text}: {by_unit}"
        );

        for (has_succeeded, output) in [
            (output.status.success(), by_unit),
            try_command(&agent, &["reload"]),
        ] {
            assert_eq!(has_succeeded, problem.is_empty(), "{text}: {output}");
            assert!(output.contains(problem), "{text}: {output}");
        }
    }

    // The main process may be a wrapper script, whose flags are unknown.
    for (text, is_valid) in [
        ("voters = ['a']\nnode_name = 'a'", true),
        ("log_level =", false),
    ] {
        write_below(&root, "etc/thane.d/thane.toml", text);
        let output = run_unit("ExecReload", &root, &std::process::id().to_string());
        assert_eq!(output.status.success(), is_valid, "{text}: {output:?}");
    }
}

#[test]
fn dpkg_upgrades_without_a_prompt_and_keeps_the_configuration() {
    if Command::new("dpkg").arg("--version").output().is_err() {
        return skip("`dpkg` is not installed");
    }
    let directory = tempdir().unwrap();
    let mut script = Command::new("sh");
    script.arg("tests/agent/upgrade.sh").arg(directory.path());
    for (source, destination) in assets() {
        if destination.starts_with("etc/") || source == "packaging/thane.toml" {
            script.args([source, destination]);
        }
    }
    let output = script.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Returns the package's assets as pairs of source and destination.
fn assets() -> Vec<(String, String)> {
    let manifest = fs::read_to_string("Cargo.toml").unwrap();
    let mut found = DeValue::Table(DeTable::parse(&manifest).unwrap().into_inner());
    for key in ["package", "metadata", "deb", "assets"] {
        found = found.get(key).unwrap().get_ref().clone();
    }
    let text = |asset: &DeValue<'_>, at: usize| asset[at].get_ref().as_str().unwrap().to_owned();
    let assets = found.as_array().unwrap().iter().map(Spanned::get_ref);
    assets
        .map(|asset| (text(asset, 0), text(asset, 1)))
        .collect()
}

#[test]
fn every_packaging_file_is_packaged() {
    let assets = assets();
    let mut folders = vec![PathBuf::from("packaging")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let file = path.to_str().unwrap();
            let name = path.file_name().unwrap().to_str().unwrap();
            // `cargo deb` finds these by their names.
            let by_itself = ["thane.service", "postinst", "postrm"].contains(&name);
            let is_listed = assets
                .iter()
                .any(|(source, _)| match source.split_once('*') {
                    Some((before, after)) => file.starts_with(before) && file.ends_with(after),
                    None => source == file,
                });
            assert!(
                by_itself || is_listed,
                "{file} is not listed in the assets of Cargo.toml"
            );
        }
    }
    for (source, _) in assets
        .iter()
        .filter(|(source, _)| !source.contains('*') && !source.starts_with("target/"))
    {
        assert!(Path::new(source).is_file(), "{source} does not exist");
    }
}

#[test]
fn files_that_the_unit_and_the_example_name_are_packed() {
    let places: Vec<String> = assets()
        .into_iter()
        .map(|(source, place)| match place.strip_suffix('/') {
            Some(folder) => format!("/{folder}/{}", source.rsplit('/').next().unwrap()),
            None => format!("/{place}"),
        })
        .collect();
    let mut named = 0;
    for text in [packaged("thane.service"), packaged("thane.toml")] {
        for word in text
            .split([' ', '\n', '=', '"', '`', ':', ','])
            .filter(|word| word.starts_with("/usr/"))
        {
            if word.starts_with("/usr/local/") {
                continue;
            }
            named += 1;
            assert!(
                places.iter().any(|place| place == word),
                "{word} is not packaged: {places:?}"
            );
        }
    }
    assert!(named > 1, "the unit must at least name the binary");
}
