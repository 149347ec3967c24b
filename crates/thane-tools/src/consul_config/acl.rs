//! ACLs. In Consul, the servers decide who may read the cluster's data, so a client's files never
//! prove that it is open. In Thane, each agent decides that for its own clients.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use thane_config::document::folder::{self, FILE_BYTES_MAX};
use thane_term::hostport::error_text;

use super::{InvalidInput, Outcome, Translation};

// Each list has the names of one setting, in the order of Consul's precedence.
const ACL_ENABLED: &[&str] = &["acl.enabled", "acl_datacenter"];
const DEFAULT_POLICY: &[&str] = &["acl.default_policy", "acl_default_policy"];
const DEFAULT_TOKEN: &[&str] = &["acl.tokens.default", "acl_token"];
const AGENT_TOKEN: &[&str] = &["acl.tokens.agent", "acl_agent_token"];
/// The agent's recovery token is no substitute for these, because it gives no access to the
/// cluster's data.
const MANAGEMENT_TOKEN: &[&str] = &[
    "acl.tokens.initial_management",
    "acl.tokens.master",
    "acl_master_token",
];
const DNS_TOKEN: &str = "acl.tokens.dns";
const PERSISTENCE: &str = "acl.enable_token_persistence";
/// The name under which the operator accepts anonymous clients without certificates.
/// `verify_incoming` will not do: the operator may have accepted that name for the traffic between
/// agents.
const HTTPS_CERTIFICATES: &str = "tls.https.verify_incoming";

/// The tokens from `consul acl set-agent-token`, by their types. (Consul:
/// `agent/token/persistence.go`.)
type StoredTokens = BTreeMap<String, String>;

impl Translation<'_> {
    /// Returns whether the agent must enforce ACLs, and reports a problem if there is no way to
    /// know.
    pub(super) fn has_acls(&mut self) -> Result<bool, InvalidInput> {
        let source = self.source;
        let options = self.options;
        let is_enabled = source
            .bool("acl.enabled")?
            .unwrap_or_else(|| source.is_on("acl_datacenter"));
        if is_enabled || options.acl == Some(true) {
            return Ok(true);
        }
        let names_policy =
            options.acl_anonymous_policy.is_some() || options.acl_dns_policy.is_some();
        if !source.is_on("server") {
            let has_tokens = DEFAULT_TOKEN
                .iter()
                .chain(AGENT_TOKEN)
                .any(|name| source.is_on(name));
            if has_tokens || names_policy && options.acl.is_none() {
                return Ok(true);
            }
            if options.acl.is_none() {
                self.report.require(
                    "A client's files do not show whether Consul's servers enforce ACLs, and a \
                     Thane agent without ACLs serves all data. Pass -acl if the servers enforce \
                     ACLs, or -acl=false if they do not.",
                );
            }
        }
        if names_policy {
            self.report.warn(
                "The agent does not enforce ACLs, so the policy flags have no effect. To enforce \
                 ACLs, pass -acl.",
            );
        }
        Ok(false)
    }

    /// `client_certificates` is the setting that makes HTTPS require them, if there is one.
    pub(super) fn acls(&mut self, client_certificates: Option<&str>) -> Result<(), InvalidInput> {
        let options = self.options;
        self.set("acl", true, ACL_ENABLED);
        self.require_operator_key("An agent with ACLs", "policies and tokens");
        if let (None, Some((name, token))) =
            (&options.root_token, self.first_text(MANAGEMENT_TOKEN)?)
        {
            self.set_secret("rpc_auth", token.to_owned(), &[name]);
        }
        self.generate_root_token();

        let stored = self.stored_tokens()?;
        let configured = self.first_text(DEFAULT_TOKEN)?.map(|(name, _secret)| name);
        let default_token =
            configured.or(stored.contains_key("default").then_some(DEFAULT_TOKEN[0]));
        let allows =
            self.allows_by_default(client_certificates.is_some() || default_token.is_some())?;
        match (&options.acl_anonymous_policy, default_token) {
            (Some(policy), _) => {
                if let Some(name) = client_certificates {
                    let consequence = format!(
                        "Consul's HTTPS refuses clients without a certificate ({name}), but \
                         -acl-anonymous-policy would give them the policy '{policy}'."
                    );
                    self.lose(
                        HTTPS_CERTIFICATES,
                        &consequence,
                        "Omit that flag, and give every client a token.",
                    );
                }
                self.set(
                    "acl_anonymous_policy",
                    policy.as_str(),
                    default_token.as_slice(),
                );
            }
            (None, Some(name)) => {
                let place = if stored.contains_key("default") {
                    "acl-tokens.json"
                } else {
                    name
                };
                let consequence = format!(
                    "Consul has a default token ({place}) for requests that carry none, and Thane \
                     does not."
                );
                let remedy = match client_certificates {
                    Some(_) => "Give that token to the clients that rely on it.",
                    None => "Pass the policy of that token as -acl-anonymous-policy=NAME.",
                };
                self.lose(name, &consequence, remedy);
            }
            (None, None) if allows && client_certificates.is_none() => {
                self.set("acl_anonymous_policy", "admin", DEFAULT_POLICY);
                self.report.warn(
                    "Requests without a token get the policy admin, which includes backups and \
                     ignores the rules of Consul's anonymous token. After copying the data, set \
                     acl_anonymous_policy to \"consul:anonymous\".",
                );
            }
            (None, None) => {}
        }
        self.explain(
            DEFAULT_POLICY,
            Outcome::Translated,
            "Whatever no policy allows is denied.",
        );

        // Without a token of its own, Consul's DNS uses the default token.
        let has_dns_token =
            self.source.is_on(DNS_TOKEN) || stored.contains_key("dns") || default_token.is_some();
        if let Some(policy) = &options.acl_dns_policy {
            self.set("acl_dns_policy", policy.as_str(), &[DNS_TOKEN]);
        } else if self.settings.contains_key("dns_addr") && (!allows || has_dns_token) {
            self.report.require(
                "Consul's DNS serves only what its token may read, and the files do not say what \
                 that is. Pass the token's policy as -acl-dns-policy=NAME, or \
                 -acl-dns-policy=discovery to serve all services and nodes.",
            );
        }
        Ok(())
    }

    /// Returns whether the cluster is known to allow requests that match no rule.
    /// `identifies_clients` says whether every request had a certificate or a token, so that the
    /// default policy never applied to anonymous clients.
    fn allows_by_default(&mut self, identifies_clients: bool) -> Result<bool, InvalidInput> {
        let is_server = self.source.is_on("server");
        let needs_policy = !identifies_clients && self.options.acl_anonymous_policy.is_none();
        let remedy = "If the servers allow them, pass -acl-anonymous-policy=admin.";
        let allows = match self.first_text(DEFAULT_POLICY)? {
            Some((_, "deny")) => false,
            Some((_, "allow")) if is_server => true,
            Some((name, "allow")) => {
                if needs_policy {
                    let consequence = "A client's default policy does not apply to the cluster's data, so \
                         requests without a token will be refused.";
                    self.lose(name, consequence, remedy);
                }
                false
            }
            Some((name, _)) => return Err(self.source.invalid(name, "expected allow or deny")),
            None if is_server && self.options.acl != Some(true) => true,
            None => {
                if needs_policy {
                    self.report.warn(format!(
                        "The files have no default policy, so requests without a token are \
                         refused. {remedy}"
                    ));
                }
                false
            }
        };
        if allows {
            self.report.warn(
                "A token grants only what its policies allow, although Consul's default policy \
                 allowed everything else.",
            );
        }
        Ok(allows)
    }

    /// Reads the tokens that Consul uses in place of those in its configuration.
    fn stored_tokens(&mut self) -> Result<StoredTokens, InvalidInput> {
        let is_replaced = self.options.acl_anonymous_policy.is_some();
        if self.source.bool(PERSISTENCE)? != Some(true) {
            if !is_replaced {
                self.report.warn(
                    "If a script runs 'consul acl set-agent-token default' on this host, clients \
                     without a token will lose that token's access.",
                );
            }
            return Ok(StoredTokens::new());
        }
        let problem = match self
            .source
            .text("data_dir")?
            .map(|it| Path::new(it).join("acl-tokens.json"))
        {
            None => "the files do not name its data directory. Add a file that sets data_dir."
                .to_owned(),
            Some(path) => match read_tokens(&path) {
                Ok(tokens) => return Ok(tokens),
                Err(error) => format!(
                    "{} cannot be read: {}. Run this command as root.",
                    path.display(),
                    error_text(&error)
                ),
            },
        };
        if !is_replaced {
            self.lose(
                PERSISTENCE,
                &format!("Consul may have stored a default token, but {problem}"),
                "",
            );
        }
        Ok(StoredTokens::new())
    }
}

fn read_tokens(path: &Path) -> std::io::Result<StoredTokens> {
    let bytes = match folder::contents(path, FILE_BYTES_MAX) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(StoredTokens::new()),
        read => read?,
    };
    // The decoder's own message could quote a secret.
    let mut tokens: StoredTokens =
        serde_json::from_slice(&bytes).or(Err(ErrorKind::InvalidData))?;
    tokens.retain(|_, secret| !secret.is_empty());
    Ok(tokens)
}
