//! An agent that enforces ACLs, for clients that run with the policies in the manual.

use serde_json::{Value, json};

use crate::served::{Agent, Folder, block, get};
use crate::support::{thane, wait_for};

const PAGE: &str = include_str!("../../../../docs/operations/access-control.md");
const ROOT: &str = "the-root-token";

/// A single voter with ACLs and an audit log.
pub(crate) struct Enforcing<'a> {
    pub(crate) agent: Agent,
    folder: &'a Folder,
}

impl<'a> Enforcing<'a> {
    pub(crate) fn start(last: u8, folder: &'a Folder) -> Self {
        let key = folder.path().join("operator.key");
        let public_key = thane(&["operator", "keygen", key.to_str().unwrap()], &[].into()).stdout;
        let settings = json!({
            "node_name": "a",
            "acl": true,
            "rpc_auth": ROOT,
            "operator_public_keys": [public_key.trim()],
            "data_dir": folder.path().join("data"),
            "audit_log": folder.path().join("audit.log"),
            "order_voters": ["a"],
            "http_kv": "order",
        });
        let flag = format!(
            "-config-file={}",
            folder.write("agent.json", &settings.to_string())
        );
        let mut agent = Agent::start_with_token(last, &[&flag], ROOT);
        ROOT.clone_into(&mut agent.token);
        let this = Self { agent, folder };
        wait_for("a leader", || {
            if this.status(ROOT, "kv/none") == 404 {
                Ok(())
            } else {
                Err(String::new())
            }
        });
        this
    }

    /// Creates a token with the manual's policy that contains `text`, and these additional rules.
    pub(crate) fn token_from_manual(&self, text: &str, more_rules: &str) -> String {
        self.token(&(block(PAGE, "hcl", text) + more_rules), "")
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
