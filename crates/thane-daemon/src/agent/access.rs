//! The settings of access control, and how a start and a reload apply them.

use std::io;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use thane::Node;
use thane::access::{Authorizer, AuthorizerSettings, Enforcement, Record};
use thane::blocking::spawn_blocking;
use thane_api::client::host_token;
use tokio::time::timeout;

use super::config::Layer;
use super::config::keys::{
    ACL, ACL_ANONYMOUS_POLICY, ACL_DNS_POLICY, AUDIT_LOG, DATA_DIR, OPERATOR_PUBLIC_KEYS,
    OPERATOR_RECORDS,
};
use crate::audit_log::AuditLog;
use crate::operations::agent::HostToken;
use crate::{base64_key, systemd};

/// Maximum time to open the audit log, and to write its last lines at exit.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of access control, apart from `rpc_auth`.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AccessSettings {
    is_enforced: bool,
    anonymous_policy: Option<String>,
    dns_policy: Option<String>,
    pub(super) audit_log: Option<PathBuf>,
    /// The operator records that the agent starts with.
    pub(super) records: Vec<Record>,
}

impl AccessSettings {
    /// Reads the settings from the configuration.
    ///
    /// # Errors
    /// If `acl` is set without the settings that it requires.
    pub(super) fn read(config: &Layer) -> anyhow::Result<Self> {
        let is_enforced = config.bool(ACL);
        let Some(records) = config
            .list(OPERATOR_RECORDS)
            .iter()
            .map(|text| {
                Record::decode(&base64_key::decode(text).ok()?)
                    .ok()
                    .filter(Record::has_valid_signature)
            })
            .collect::<Option<Vec<_>>>()
        else {
            bail!(
                "Invalid operator_records: a record is damaged; copy the file from 'thane init' \
                 again"
            );
        };
        let required = [
            (
                "operator_public_keys",
                !config.list(OPERATOR_PUBLIC_KEYS).is_empty(),
            ),
            ("data_dir", config.text(DATA_DIR).is_some()),
        ];
        let missing: Vec<_> = required
            .into_iter()
            .filter(|(_, is_set)| !is_set)
            .map(|(key, _)| key)
            .collect();
        if is_enforced && !missing.is_empty() {
            bail!(
                "Error: acl requires operator_public_keys and data_dir; set {}",
                missing.join(" and ")
            );
        }
        Ok(Self {
            is_enforced,
            anonymous_policy: config.text(ACL_ANONYMOUS_POLICY).map(str::to_owned),
            dns_policy: config.text(ACL_DNS_POLICY).map(str::to_owned),
            audit_log: config.text(AUDIT_LOG).map(PathBuf::from),
            records,
        })
    }

    pub(super) const fn enforcement(&self) -> Enforcement {
        if self.is_enforced {
            Enforcement::Enforced
        } else {
            Enforcement::Open
        }
    }

    async fn open_audit_log(&self) -> anyhow::Result<Option<Arc<AuditLog>>> {
        let Some(path) = self.audit_log.clone() else {
            return Ok(None);
        };
        let failed = format!("Error opening the audit log {}", path.display());
        match timeout(DISK_TIMEOUT, spawn_blocking(move || AuditLog::open(&path))).await {
            Ok(Ok(Ok(log))) => Ok(Some(Arc::new(log))),
            Ok(Ok(Err(error))) => Err(anyhow!("{failed}: {error}; check audit_log")),
            _ => Err(anyhow!("{failed}: the disk is not responding")),
        }
    }

    fn for_authorizer(
        &self,
        root_token: Option<&str>,
        audit_log: Option<Arc<AuditLog>>,
    ) -> AuthorizerSettings {
        let mut settings = AuthorizerSettings::with_root_token(root_token);
        settings.anonymous_policy.clone_from(&self.anonymous_policy);
        settings.dns_policy.clone_from(&self.dns_policy);
        settings.audit = audit_log.map(|log| log as _);
        settings
    }
}

/// Writes a new host token to the data directory, for the RPC server at this address.
///
/// The operator needs the token most when that disk is full. The previous run's token then stays
/// valid, or the new one goes to the service's runtime directory, which is in memory.
pub(super) async fn issue_host_token(data_dir: &Path, rpc_addr: &str) -> anyhow::Result<HostToken> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|error| anyhow!("{error}"))?;
    let secret = thane::identity::format_key(&bytes);
    let path = path::absolute(data_dir.join(host_token::FILE))?;
    let rpc_addr = rpc_addr.to_owned();
    let (secret, path) = spawn_blocking(move || save_host_token(secret, path, &rpc_addr)).await??;
    let file = path.display().to_string();
    Ok(HostToken { secret, file })
}

/// Returns the secret that is in effect, and the file that has it.
fn save_host_token(secret: String, path: PathBuf, rpc_addr: &str) -> io::Result<(String, PathBuf)> {
    let text = host_token::render(rpc_addr, &secret);
    let Err(error) = thane::files::replace(&path, text.as_bytes()) else {
        return Ok((secret, path));
    };
    if let Some(previous) = host_token::read_own(&path, rpc_addr) {
        return Ok((previous, path));
    }
    let path = systemd::runtime_directory()
        .ok_or(error)?
        .join(host_token::FILE);
    thane::files::replace(&path, text.as_bytes())?;
    Ok((secret, path))
}

/// The access control of a running agent.
#[derive(Debug)]
pub(super) struct AccessControl {
    pub(super) authorizer: Authorizer,
    audit_log: Option<Arc<AuditLog>>,
}

impl AccessControl {
    /// # Errors
    /// If the audit log cannot be opened.
    pub(super) async fn start(
        settings: &AccessSettings,
        root_token: Option<&str>,
        node: &Node,
    ) -> anyhow::Result<Self> {
        let access = settings.is_enforced.then(|| {
            node.access()
                .ok_or_else(|| anyhow!("Error: acl requires operator_public_keys"))
        });
        if let Some(access) = node.access() {
            // After the operator key has been replaced, the cluster has these records with a new
            // signature.
            let known = access.snapshot();
            let trusted: Vec<_> = settings
                .records
                .iter()
                .filter(|record| known.trusts(record))
                .cloned()
                .collect();
            access.preload(&trusted).await?;
        }
        let audit_log = settings.open_audit_log().await?;
        let authorizer = Authorizer::new(
            access.transpose()?,
            settings.for_authorizer(root_token, audit_log.clone()),
        );
        node.services()
            .prepared_queries()
            .set_authorizer(&authorizer);
        Ok(Self {
            authorizer,
            audit_log,
        })
    }

    /// Applies new settings and reopens the audit log. Adds a message for each setting that
    /// keeps its old value.
    pub(super) async fn reload(
        &mut self,
        settings: &AccessSettings,
        root_token: Option<&str>,
        warnings: &mut Vec<String>,
        errors: &mut Vec<String>,
    ) {
        match settings.open_audit_log().await {
            Ok(audit_log) => self.audit_log = audit_log,
            Err(reason) => errors.push(format!("{reason}. The audit log is unchanged")),
        }
        // The listeners were allowed to start only because a token protects them. Keep the old
        // token, so that a missing configuration file cannot open them to everyone.
        let current = self.authorizer.settings();
        if root_token.is_none() && current.root_token.is_some() {
            warnings.push(
                "Warning: rpc_auth is no longer set; the old token stays in use until a restart"
                    .to_owned(),
            );
        }
        let root_token = root_token.or(current.root_token.as_deref());
        self.authorizer
            .reconfigure(settings.for_authorizer(root_token, self.audit_log.clone()));
    }

    /// Writes the last lines of the audit log.
    pub(super) async fn stop(self) {
        if let Some(audit_log) = self.audit_log {
            audit_log.flush(DISK_TIMEOUT).await;
        }
    }
}
