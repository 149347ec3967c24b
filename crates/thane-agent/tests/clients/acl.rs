//! An agent that enforces ACLs, for clients that run with the policies in the manual.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::fixtures::{Agent, Folder, block, get};
use crate::support::manual::own_host;
use crate::support::{thane, wait_for};

const ROOT: &str = "the-root-token";

/// Runs `thane init` in a directory, and returns the administrator's token.
pub(crate) fn init(folder: &Folder, voters: &[&str], seeds: &[String]) -> String {
    let voters = format!("-voters={}", voters.join(","));
    let seeds = format!("-seeds={}", seeds.join(","));
    let directory = folder.path().to_str().unwrap();
    let answer = thane(&["init", &voters, &seeds, directory], &[].into());
    assert_eq!(answer.exit_code, Some(0), "{answer:?}");
    let env = std::fs::read_to_string(folder.path().join("env")).unwrap();
    let mut lines = env.lines();
    let token = lines.find_map(|line| line.strip_prefix("export THANE_TOKEN="));
    token.unwrap().to_owned()
}

/// An agent with ACLs and an audit log.
pub(crate) struct Enforcing<'a> {
    pub(crate) agent: Agent,
    folder: &'a Folder,
}

impl<'a> Enforcing<'a> {
    pub(crate) fn start(last: u8, folder: &'a Folder) -> Self {
        Self::start_with(last, folder, &[])
    }

    pub(crate) fn start_with(last: u8, folder: &'a Folder, flags: &[&str]) -> Self {
        let key = folder.path().join("operator.key");
        let public_key = thane(&["operator", "keygen", key.to_str().unwrap()], &[].into()).stdout;
        let settings = json!({
            "node_name": "a",
            "acl": true,
            "rpc_auth": ROOT,
            "operator_public_keys": [public_key.trim()],
            "data_dir": folder.path().join("data"),
            "audit_log": folder.path().join("audit.log"),
            "voters": ["a"],
            "http_kv": "order",
        });
        let flag = format!(
            "-config-file={}",
            folder.write("agent.json", &settings.to_string())
        );
        let mut agent = Agent::start_with_token(last, &[&[&*flag], flags].concat(), ROOT);
        ROOT.clone_into(&mut agent.token);
        Self { agent, folder }.when_ready()
    }

    /// Starts the only voter of a cluster from `thane init`.
    pub(crate) fn from_init(last: u8, folder: &'a Folder) -> Self {
        let token = init(folder, &["a"], &[own_host(last)]);
        Self::with_file("a", last, folder, &token).when_ready()
    }

    /// Starts an agent with its file from [`init`]. The name `member` starts a partial non-voter.
    pub(crate) fn with_file(name: &str, last: u8, folder: &'a Folder, token: &str) -> Self {
        let directory = folder.path().display();
        let flags = [
            format!("-config-file={directory}/{name}.toml"),
            format!("-data-dir={directory}/{name}"),
            format!("-audit-log={directory}/audit.log"),
        ];
        let mut agent = Agent::start_with_token(last, &flags.each_ref().map(String::as_str), token);
        token.clone_into(&mut agent.token);
        Self { agent, folder }
    }

    /// Waits until the voters have a leader.
    pub(crate) fn when_ready(self) -> Self {
        wait_for("a leader", || {
            match self.status(&self.agent.token, "kv/none") {
                404 => Ok(()),
                status => Err(status.to_string()),
            }
        });
        self
    }

    /// Runs the commands with which a page creates its token, and returns the token.
    ///
    /// If the commands read a policy file, it gets the page's first policy.
    pub(crate) fn token_as_printed(&self, page: &str) -> String {
        let commands = block(page, "sh", "thane acl token create");
        if let Some(file) = commands
            .split_whitespace()
            .find(|word| word.contains(".hcl"))
        {
            self.folder.write(file, &block(page, "hcl", "policy = "));
        }
        let programs = Path::new(env!("CARGO_BIN_EXE_thane")).parent().unwrap();
        let output = Command::new("/bin/sh")
            .args(["-ec", &format!(". ./env\n{commands}")])
            .current_dir(self.folder.path())
            .env("PATH", programs)
            .envs(self.agent.env())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let printed = String::from_utf8(output.stdout).unwrap();
        printed.lines().last().unwrap().to_owned()
    }

    /// Creates a token with these rules, and optionally a built-in policy.
    pub(crate) fn token(&self, rules: &str, built_in: &str) -> String {
        let key = format!(
            "-operator-key={}",
            self.folder.path().join("operator.key").display()
        );
        let run = |arguments: &[&str]| {
            let answer = thane(arguments, &self.agent.env());
            assert_eq!(answer.exit_code, Some(0), "{answer:?}");
            answer.stdout
        };
        run(&[
            "acl",
            "policy",
            "set",
            &key,
            "client",
            &self.folder.write("policy.hcl", rules),
        ]);
        let policies = format!("-policy=client,{built_in}");
        run(&[
            "acl",
            "token",
            "create",
            &key,
            policies.trim_end_matches(','),
            "client",
        ])
        .trim()
        .to_owned()
    }

    /// The status of a `GET` below `/v1/`.
    pub(crate) fn status(&self, token: &str, path: &str) -> u16 {
        get(&self.agent.http(), "", &format!("/v1/{path}?token={token}"))
            .map_or(0, |(status, _)| status)
    }

    /// The permissions that were refused so far, such as `key read other/a`.
    pub(crate) fn refusals(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.folder.path().join("audit.log")).unwrap();
        let entries = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let refused = entries.filter(|entry| entry["allowed"] == false);
        refused
            .map(|entry| format!("{} {}", entry["action"], entry["resource"]).replace('"', ""))
            .collect()
    }
}
