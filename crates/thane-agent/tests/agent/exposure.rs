//! Warnings about an agent that others can reach, and the renewal of its certificate.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use crate::support::Agent;
use crate::support::commands::try_command;
use crate::voters::Folders;

fn set_mode(path: &str, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn a_key_file_is_reported_for_as_long_as_others_can_read_it() {
    // Unlike the user's own temporary directory on some systems, everyone can enter this one.
    let directory = format!("/tmp/thane-exposure-{}", std::process::id());
    let keyring = format!("{directory}/keyring.json");
    fs::create_dir_all(&directory).unwrap();
    fs::write(&keyring, r#"["cg8StVXbQJ0gPvMd9o7yrg=="]"#).unwrap();
    set_mode(&directory, 0o755);
    set_mode(&keyring, 0o644);
    let agent = Agent::start(&[&format!("-keyring-file={keyring}")]);
    agent.wait_for("keyring.json contains a secret");
    for (directory_mode, file_mode, is_reported) in [
        (0o755, 0o644, true),
        (0o750, 0o644, false),
        (0o755, 0o640, false),
    ] {
        set_mode(&directory, directory_mode);
        set_mode(&keyring, file_mode);
        let (_, report) = try_command(&agent, &["doctor", "-format=json"]);
        assert_eq!(
            report.contains("secret-readable"),
            is_reported,
            "{directory_mode:o} {file_mode:o}: {report}"
        );
    }
    fs::remove_dir_all(directory).unwrap();
}

#[test]
fn a_reload_reads_the_certificate_again_and_reports_a_broken_one() {
    let folders = Folders::new();
    let [certificate, key, config] =
        ["certificate.pem", "key.pem", "a.json"].map(|name| folders.of(name));
    let valid = include_str!("../../../thane-http/tests/tls/certificate.pem");
    fs::write(&certificate, valid).unwrap();
    fs::write(&key, include_str!("../../../thane-http/tests/tls/key.pem")).unwrap();
    fs::write(
        &config,
        format!(r#"{{"http_cert_file": {certificate:?}, "http_key_file": {key:?}}}"#),
    )
    .unwrap();
    let agent = Agent::start(&["-http-addr=127.0.0.1:0", &format!("-config-file={config}")]);

    fs::write(&certificate, &valid[..valid.len() / 2]).unwrap();
    agent.signal("HUP");
    agent.wait_for("the previous certificate stays in use");
    fs::write(&config, "{}").unwrap();
    agent.signal("HUP");
    agent.wait_for("restart the agent to apply changes to http_cert_file");
}
