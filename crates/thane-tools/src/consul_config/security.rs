//! Encryption, TLS and the root token. The result is never less protected than the original, unless
//! the operator accepts that.

use std::io::ErrorKind;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use thane::Key;
use thane_config::document::folder::{self, FILE_BYTES_MAX};
use thane_daemon::base64_key;
use thane_term::hostport::error_text;

use super::network::Http;
use super::{InvalidInput, Outcome, Translation};

// Each list has the names of one setting, in the order of Consul's precedence.
const CERTIFICATE: &[&str] = &["tls.https.cert_file", "tls.defaults.cert_file", "cert_file"];
const PRIVATE_KEY: &[&str] = &["tls.https.key_file", "tls.defaults.key_file", "key_file"];
const TLS_VERSION: &[&str] = &[
    "tls.https.tls_min_version",
    "tls.defaults.tls_min_version",
    "tls_min_version",
];
const VERIFY_OUTGOING: &[&str] = &[
    "tls.internal_rpc.verify_outgoing",
    "tls.defaults.verify_outgoing",
    "verify_outgoing",
    "tls.internal_rpc.verify_server_hostname",
    "tls.defaults.verify_server_hostname",
    "verify_server_hostname",
    "auto_encrypt.tls",
    "auto_encrypt.allow_tls",
];

impl<'a> Translation<'a> {
    pub(super) fn security(&mut self, http: &Http) -> Result<(), InvalidInput> {
        let has_acls = self.has_acls()?;
        self.gossip_key(has_acls)?;
        self.certificate(http)?;
        self.certificates_for_checks()?;
        let client_certificates = self
            .verifies_incoming("tls.https.verify_incoming", "verify_incoming_https")?
            .filter(|_| http.uses_tls);
        if let Some(token) = &self.options.root_token {
            self.set_secret("rpc_auth", token.clone(), &[]);
        }
        if has_acls {
            self.acls(client_certificates)?;
        } else if !http.is_served {
            // The Consul agent served no HTTP API, so an RPC without a token would give clients
            // access that they did not have before.
            self.generate_root_token();
        }
        let has_token = self.secrets.contains_key("rpc_auth");
        if let Some(name) = client_certificates {
            let note =
                "HTTPS cannot require client certificates, so every client needs a token instead.";
            self.explain(&[name], Outcome::Unsupported, note);
            if has_token {
                self.report.warn(note);
            } else {
                self.report.require(format!(
                    "{note} Create one with 'thane keygen > FILE', and pass -token-file=FILE."
                ));
            }
        } else if http.is_exposed && !has_token {
            self.set("http_trusted_network", true, &[]);
            self.report.warn(
                "Like Consul, the agent serves HTTP beyond loopback without a token \
                 (http_trusted_network), so any host that reaches it has full control. To require \
                 a token, pass -token-file=FILE.",
            );
        }
        let admits_anonymous = !has_token || self.settings.contains_key("acl_anonymous_policy");
        if http.is_exposed && admits_anonymous {
            self.report.warn(
                "If clients without a token reach the agent by a public DNS name, add that name to \
                 http_hosts.",
            );
        }
        self.socket_mode()
    }

    /// Returns the setting that makes an interface require client certificates, if there is one.
    /// `own` and `legacy` are the interface's settings in the `tls` block and in the flat form of
    /// Consul 1.11 and earlier.
    fn verifies_incoming(
        &self,
        own: &'static str,
        legacy: &'static str,
    ) -> Result<Option<&'static str>, InvalidInput> {
        // In the flat form, either setting is enough.
        let names = match self.source.first_of(&[own, "tls.defaults.verify_incoming"]) {
            Some(name) => vec![name],
            None => vec![legacy, "verify_incoming"],
        };
        for name in names {
            if self.source.bool(name)? == Some(true) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    fn gossip_key(&mut self, has_acls: bool) -> Result<(), InvalidInput> {
        let source = self.source;
        let configured = source.text("encrypt")?;
        if configured
            .is_some_and(|key| !base64_key::decode(key).is_ok_and(|key| Key::new(&key).is_ok()))
        {
            return Err(source.invalid("encrypt", "expected 16, 24 or 32 bytes in base64"));
        }
        let key = match &self.options.gossip_key {
            Some(key) => Some(key.clone()),
            None => self.key_in_use(configured)?,
        };
        let certificates =
            self.verifies_incoming("tls.internal_rpc.verify_incoming", "verify_incoming_rpc")?;
        let uses_tls =
            certificates.is_some() || VERIFY_OUTGOING.iter().any(|name| source.is_on(name));
        if let Some(token_file) = &self.options.join_token_file {
            // Identities authenticate and encrypt all traffic between members, so the gossip key
            // protects nothing more.
            self.explain(
                &["encrypt"],
                Outcome::NotNeeded,
                "Member identities replace the gossip key.",
            );
            self.set("identity", "required", certificates.as_slice());
            self.set("join_token_file", token_file.clone(), &[]);
            self.require_operator_key("An agent with an identity", "join tokens");
            return Ok(());
        }
        let remedy = "Create a key with 'thane keygen > FILE', and pass the same \
                      -encrypt-file=FILE on every host.";
        if let Some(key) = key {
            self.set_secret("encrypt_key", key, &["encrypt"]);
            if has_acls {
                self.report.warn(
                    "ACLs restrict clients, not members. Any host with the gossip key can read and \
                     change all data.",
                );
            }
        } else if uses_tls {
            self.lose(
                "encrypt",
                "Consul uses TLS between agents, but Thane needs a gossip key to encrypt that \
                 traffic.",
                remedy,
            );
        } else if has_acls {
            self.lose(
                "encrypt",
                "Without a gossip key, any host that reaches the gossip port can bypass the ACLs.",
                remedy,
            );
        } else if source.is_on("auto_config") {
            self.lose(
                "encrypt",
                "With auto_config, the gossip key is not in the files.",
                remedy,
            );
        }
        if let Some(name) = certificates {
            let consequence = "Consul requires a certificate from every agent, but in Thane the gossip key is \
                 enough to join.";
            let remedy = "Create a token for each host with 'thane identity token', and pass \
                          -join-token-file=FILE.";
            self.lose(name, consequence, remedy);
        }
        Ok(())
    }

    /// Returns the primary key of Consul's keyring, which replaces `encrypt` after the first start.
    fn key_in_use(&mut self, configured: Option<&str>) -> Result<Option<String>, InvalidInput> {
        let directory = self
            .source
            .text("data_dir")?
            .filter(|_| !self.source.is_on("disable_keyring_file"));
        let Some(keyring) =
            directory.map(|directory| Path::new(directory).join("serf/local.keyring"))
        else {
            return Ok(configured.map(str::to_owned));
        };
        let shown = keyring.display();
        let primary = match folder::contents(&keyring, FILE_BYTES_MAX) {
            Ok(bytes) => serde_json::from_slice::<Vec<String>>(&bytes)
                .ok()
                .and_then(|keys| keys.into_iter().next())
                .ok_or_else(|| "it is not a list of keys".to_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(configured.map(str::to_owned));
            }
            Err(error) => Err(error_text(&error)),
        };
        match primary {
            Ok(primary) => {
                if configured != Some(&primary) {
                    self.report.warn(format!(
                        "The gossip key comes from {shown}, which Consul uses in place of \
                         'encrypt'."
                    ));
                }
                Ok(Some(primary))
            }
            Err(reason) => {
                let problem = format!(
                    "Consul's current gossip key may be in {shown}, which cannot be read: {reason}."
                );
                let remedy = "Run this command as root, or pass -encrypt-file=FILE.";
                if configured.is_some() {
                    self.report.warn(format!(
                        "{problem} Check that 'encrypt' is the same on every host."
                    ));
                } else {
                    self.lose("encrypt", &problem, remedy);
                }
                Ok(configured.map(str::to_owned))
            }
        }
    }

    fn certificate(&mut self, http: &Http) -> Result<(), InvalidInput> {
        let options = self.options;
        if !http.uses_tls {
            return Ok(());
        }
        for (key, given, names) in [
            ("http_cert_file", &options.cert_file, CERTIFICATE),
            ("http_key_file", &options.key_file, PRIVATE_KEY),
        ] {
            let (name, configured) = self.first_text(names)?.unzip();
            let Some(path) = given.as_deref().or(configured) else {
                self.report.require(
                    "Consul serves HTTPS, but the files name no certificate. Pass -cert-file=FILE \
                     and -key-file=FILE.",
                );
                continue;
            };
            self.set(key, path, name.as_slice());
        }
        self.report.warn(
            "The certificate and its key were not copied. Keep them in place, and let the agent's \
             user read them.",
        );
        if let Some((name, "tls13" | "TLSv1_3")) = self.first_text(TLS_VERSION)? {
            self.lose(name, "HTTPS also accepts TLS 1.2.", "");
        }
        Ok(())
    }

    fn certificates_for_checks(&mut self) -> Result<(), InvalidInput> {
        const NAME: &str = "enable_agent_tls_for_checks";
        if self.source.bool(NAME)? != Some(true) {
            self.explain(
                &[NAME],
                Outcome::NotNeeded,
                "Checks present no client certificate by default.",
            );
            return Ok(());
        }
        for (key, names) in [
            (
                "check_cert_file",
                [
                    "tls.internal_rpc.cert_file",
                    "tls.defaults.cert_file",
                    "cert_file",
                ],
            ),
            (
                "check_key_file",
                [
                    "tls.internal_rpc.key_file",
                    "tls.defaults.key_file",
                    "key_file",
                ],
            ),
            (
                "check_ca_file",
                [
                    "tls.internal_rpc.ca_file",
                    "tls.defaults.ca_file",
                    "ca_file",
                ],
            ),
        ] {
            match self.first_text(&names)? {
                Some((name, path)) => self.set(key, path, &[NAME, name]),
                None => self.report.warn(format!(
                    "The files name no {} for checks. If checks need one, set {key}.",
                    names[2]
                )),
            }
        }
        Ok(())
    }

    /// Trusts the operator's key, and makes sure that the agent can store the records signed with
    /// that key.
    pub(super) fn require_operator_key(&mut self, agent: &str, records: &str) {
        if self.settings.contains_key("operator_public_keys") {
            return;
        }
        self.require_data_dir(agent);
        let keys = self.options.operator_public_keys.clone();
        if keys.is_empty() {
            self.report.require(format!(
                "{agent} needs the key that signs {records}. Run 'thane operator keygen \
                 operator.key' once, and pass the public key that it prints as \
                 -operator-public-key=KEY on every host."
            ));
        }
        self.set("operator_public_keys", keys, &[]);
    }

    /// Gives the agent a random root token, unless it has one.
    pub(super) fn generate_root_token(&mut self) {
        if self.secrets.contains_key("rpc_auth") {
            return;
        }
        let mut token = [0; 32];
        match getrandom::fill(&mut token) {
            Ok(()) => {
                self.set_secret("rpc_auth", URL_SAFE_NO_PAD.encode(token), &[]);
                self.report.warn(
                    "The agent has a new root token: rpc_auth in secrets.json. To choose it \
                     yourself, pass -token-file=FILE.",
                );
            }
            Err(error) => {
                self.report.require(format!(
                    "A token cannot be generated: {error}. Pass -token-file=FILE."
                ));
            }
        }
    }

    fn socket_mode(&mut self) -> Result<(), InvalidInput> {
        const NAME: &str = "unix_sockets.mode";
        const GROUP_WRITE: u32 = 0o020;
        let addresses = self
            .settings
            .get("http_addr")
            .and_then(serde_json::Value::as_str);
        let has_socket = addresses.is_some_and(|addresses| addresses.contains("unix://"));
        let mode = self
            .source
            .text(NAME)?
            .and_then(|mode| u32::from_str_radix(mode, 8).ok());
        if has_socket && mode.is_some_and(|mode| mode & GROUP_WRITE == 0) {
            let remedy = "Restrict the permissions of its directory.";
            self.lose(
                NAME,
                "The agent's group can connect to a Unix socket.",
                remedy,
            );
        }
        Ok(())
    }

    /// Returns the first of these settings that is not empty, with its value.
    pub(super) fn first_text(
        &self,
        names: &[&'static str],
    ) -> Result<Option<(&'static str, &'a str)>, InvalidInput> {
        for name in names {
            if let Some(text) = self.source.text(name)? {
                return Ok(Some((name, text)));
            }
        }
        Ok(None)
    }
}
