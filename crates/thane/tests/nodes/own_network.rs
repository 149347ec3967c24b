//! A private network for one test, with its own interfaces, routes and `/etc/resolv.conf`.
//!
//! The test runs its binary again in new Linux namespaces, selecting only itself. Root can create
//! namespaces, and on many machines so can any user. If they cannot be created, the test is
//! skipped.

use std::process::Command;

use thane_test_support::{forward_skips, skip};

/// Marks the child process as running in the new network.
const MARK: &str = "THANE_TEST_IN_OWN_NETWORK";

/// The ways to create the namespaces: as root, or as the owner of a user namespace.
const WAYS: [&[&str]; 2] = [
    &["--net", "--mount"],
    &["--map-root-user", "--net", "--mount"],
];

/// Returns true if the test is now in its private network, which has only loopback. Otherwise the
/// test has already run there, or cannot run, and must return. The arguments are `module_path!()`
/// and the test's name.
pub(crate) fn entered(module: &str, test: &str) -> bool {
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let unshare = |way: &[&str], program: &[&str]| {
        let mut command = Command::new("unshare");
        command
            .args(way)
            .args(["--", "sh", "-c", "ip link set lo up && exec \"$@\"", "sh"])
            .args(program);
        command.env(MARK, "1").output()
    };
    let works = |way: &&&[&str]| unshare(way, &["true"]).is_ok_and(|made| made.status.success());
    let Some(way) = WAYS.iter().find(works) else {
        skip("this machine cannot create namespaces");
        return false;
    };
    // The first segment is the crate, which test names omit.
    let name = format!(
        "{}::{test}",
        module.split_once("::").map_or("", |(_crate, path)| path)
    );
    let program = std::env::current_exe().unwrap();
    let ran = unshare(
        way,
        &[program.to_str().unwrap(), "--exact", &name, "--nocapture"],
    )
    .unwrap();
    let said = [ran.stdout, ran.stderr]
        .map(|text| String::from_utf8_lossy(&text).into_owned())
        .concat();
    assert!(
        ran.status.success() && said.contains("1 passed"),
        "{name} in its private network:\n{said}"
    );
    forward_skips(&said);
    false
}

/// Runs a command that must succeed, such as `ip link add …`.
pub(crate) fn run(command: &str) {
    let done = Command::new("sh").args(["-c", command]).output().unwrap();
    assert!(
        done.status.success(),
        "{command}: {}",
        String::from_utf8_lossy(&done.stderr)
    );
}

/// Gives this network its own `/etc/resolv.conf`.
pub(crate) fn set_resolv_conf(text: &str) {
    // The mount keeps the contents alive after the file is removed.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    run(&format!(
        "mount --bind {} /etc/resolv.conf",
        file.path().display()
    ));
}
