//! Two Vault servers keep their secrets and their leader lock in a cluster from `thane init`,
//! configured as `docs/how-to/vault.md` describes. Their agent is a partial non-voter.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::acl::Enforcing;
use crate::fixtures::{Folder, block, wait_for_address};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{Reaped, wait_for};

const PAGE: &str = include_str!("../../../../docs/how-to/vault.md");
/// The directory of a self-signed certificate, which clients must not verify.
const TLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../thane-http/tests/tls");

/// The status codes of `/v1/sys/health`.
const ACTIVE: u16 = 200;
const STANDBY: u16 = 429;
const NOT_INITIALIZED: u16 = 501;
const SEALED: u16 = 503;

struct Vault {
    program: PathBuf,
    host: String,
    settings: String,
    process: Reaped,
}

impl Vault {
    fn start(program: &Path, host: String, settings: &str, folder: &Folder) -> Self {
        let settings = format!("{settings}disable_mlock = true\n")
            .replace("10.0.0.1", &host)
            .replace("/etc/vault.d/cert.pem", &format!("{TLS}/certificate.pem"))
            .replace("/etc/vault.d", TLS);
        let settings = folder.write(&format!("{host}.hcl"), &settings);
        let process = serve(program, &settings);
        Self {
            program: program.to_owned(),
            host,
            settings,
            process,
        }
    }

    fn start_again(&mut self) {
        self.process = serve(&self.program, &self.settings);
        self.wait_until(SEALED);
    }

    fn wait_until(&self, wanted: u16) {
        let url = format!("https://{}:8200/v1/sys/health", self.host);
        wait_for("Vault's state", || {
            let mut curl = Command::new("curl");
            curl.args(["-ks", "--noproxy", "*", "-w", "\n%{http_code}", &url]);
            let response = String::from_utf8(curl.output().unwrap().stdout).unwrap();
            if response.ends_with(&format!("\n{wanted}")) {
                Ok(())
            } else {
                Err(format!("{wanted} is wanted: {response}"))
            }
        });
    }

    /// Runs a command that must succeed, and returns its output.
    fn run(&self, token: &str, arguments: &[&str]) -> String {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("VAULT_SKIP_VERIFY", "true")
            .env("VAULT_ADDR", format!("https://{}:8200", self.host));
        let output = command.env("VAULT_TOKEN", token).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

fn serve(program: &Path, settings: &str) -> Reaped {
    let mut command = Command::new(program);
    command
        .args(["server", "-log-level=error", "-config", settings])
        .stdout(Stdio::null());
    Reaped(command.spawn().unwrap())
}

/// Stops the active Vault server with a signal, and checks that the standby takes over with the
/// same secrets.
fn check_takeover(last: u8, signal: &str) {
    let Some(programs) = installed("vault") else {
        return;
    };
    let program = programs.join("bin/vault");
    let folder = Folder::new(&format!("vault-{last}"));
    let voter = Enforcing::from_init(last, &folder);
    let acl = Enforcing::with_file("member", last + 20, &folder, &voter.agent.token).when_ready();
    // 10 s is the shortest TTL that a session can have.
    let settings = block(PAGE, "hcl", "storage ")
        .replace("127.0.0.1", &acl.agent.host)
        .replace("TOKEN", &acl.token_as_printed(PAGE))
        .replace("  token ", "  session_ttl = \"10s\"\n  token ");
    let start = |last| Vault::start(&program, own_host(last), &settings, &folder);
    let mut first = start(last + 1);
    let second = start(last + 2);
    first.wait_until(NOT_INITIALIZED);
    let keys = first.run(
        "",
        &[
            "operator",
            "init",
            "-key-shares=1",
            "-key-threshold=1",
            "-format=json",
        ],
    );
    let keys: Value = serde_json::from_str(&keys).unwrap();
    let key = keys["unseal_keys_b64"][0].as_str().unwrap();
    let token = keys["root_token"].as_str().unwrap();
    first.run("", &["operator", "unseal", key]);
    first.wait_until(ACTIVE);
    second.wait_until(SEALED);
    second.run("", &["operator", "unseal", key]);
    second.wait_until(STANDBY);
    first.run(token, &["secrets", "enable", "-path=secret", "kv"]);
    first.run(token, &["kv", "put", "secret/db", "password=swordfish"]);

    let process = first.process.0.id().to_string();
    assert!(
        Command::new("kill")
            .args([signal, &process])
            .status()
            .unwrap()
            .success()
    );
    first.process.exit_code();
    second.wait_until(ACTIVE);
    wait_for_address(
        &acl.agent.dns(),
        "active.vault.service.consul",
        &second.host,
    );
    let read = ["kv", "get", "-field=password", "secret/db"];
    assert_eq!(second.run(token, &read).trim(), "swordfish");
    second.run(token, &["kv", "put", "secret/db", "password=marlin"]);

    first.start_again();
    first.run("", &["operator", "unseal", key]);
    first.wait_until(STANDBY);
    assert_eq!(first.run(token, &read).trim(), "marlin");
    assert_eq!(acl.refusals(), [""; 0]);

    drop(first);
    let settings = settings.replace("\"vault/\"", "\"other/\"");
    let _elsewhere = Vault::start(&program, own_host(last + 1), &settings, &folder);
    wait_for("a refusal outside the policy", || {
        let refusals = acl.refusals();
        refusals
            .iter()
            .any(|refusal| refusal.starts_with("key read other/"))
            .then_some(())
            .ok_or(format!("{refusals:?}"))
    });
}

#[test]
fn the_standby_takes_over_when_vault_stops() {
    check_takeover(95, "-TERM");
}

/// The killed server's session expires after twice its TTL, and its lock becomes available 15 s
/// later.
#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn the_standby_takes_over_when_vault_is_killed() {
    check_takeover(98, "-KILL");
}
