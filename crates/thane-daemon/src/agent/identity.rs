//! The settings of member identities, and how a start and a reload apply them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{anyhow, bail};
use thane::access::OperatorPublicKey;
use thane::identity::{Grant, JoinToken, Mode, Refusal, Role, Standing};
use thane::{Builder, Node};
use thane_config::document::folder::{FILE_BYTES_MAX, contents};
use thane_term::format::some_of;
use thane_term::hostport::error_text;
use tracing::info;

use super::config::Layer;
use super::config::keys::{DATA_DIR, IDENTITY, JOIN_TOKEN, JOIN_TOKEN_FILE, OPERATOR_PUBLIC_KEYS};
use super::home;
use super::operator_keys::{NAMED_MAX, RESIGN_FIRST, read_token_record};
use super::settings::Settings;
use crate::replicas::voter_names;

/// The name of the identity file in the data directory.
const FILE: &str = "identity";
/// The name of the file with a copy of the join token's current record.
const TOKEN_RECORD_FILE: &str = "join-token.record";

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct IdentitySettings {
    mode: Mode,
    file: PathBuf,
    token_file: Option<PathBuf>,
    /// The token from the configuration, which applies if there is no `token_file`.
    token_text: Option<String>,
}

impl IdentitySettings {
    /// Reads the settings from the configuration.
    ///
    /// # Errors
    /// If `identity` is invalid, or is on without the settings that it requires.
    pub(super) fn read(
        config: &Layer,
        data_dir: Option<&Path>,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Self> {
        let mode = config.text(IDENTITY).map_or(Ok(Mode::Off), str::parse);
        let mode = mode.map_err(|reason| anyhow!("Invalid identity: {reason}"))?;
        let token_file = config.text(JOIN_TOKEN_FILE).map(home::expand).transpose()?;
        let token_text = config.text(JOIN_TOKEN).map(str::to_owned);
        if mode == Mode::Off {
            let unused = [JOIN_TOKEN_FILE, JOIN_TOKEN]
                .into_iter()
                .filter(|key| config.text(*key).is_some());
            warnings.extend(
                unused.map(|key| {
                    format!("Warning: {} has no effect while identity is off", key.name)
                }),
            );
            return Ok(Self::default());
        }
        let missing = match data_dir {
            _ if config.list(OPERATOR_PUBLIC_KEYS).is_empty() => "set operator_public_keys",
            Some(directory) => {
                return Ok(Self {
                    mode,
                    file: directory.join(FILE),
                    token_file,
                    token_text,
                });
            }
            None if config.text(DATA_DIR).is_some() => {
                "remove disable_topics, which turns off data_dir and the check that keeps this \
                 member out of a copy of its cluster"
            }
            None => "set data_dir",
        };
        Err(anyhow!(
            "Error: identity requires operator_public_keys and data_dir; {missing}"
        ))
    }

    /// The files that contain private keys.
    pub(super) fn secret_files(&self) -> impl Iterator<Item = &Path> {
        (self.mode != Mode::Off)
            .then_some(self.file.as_path())
            .into_iter()
            .chain(self.token_file.as_deref())
    }

    /// Applies the settings to `builder`.
    ///
    /// # Errors
    /// If the token file is unusable. The file may be missing once the agent has an identity.
    pub(super) fn apply(&self, builder: Builder) -> anyhow::Result<Builder> {
        let builder = builder.identity(self.mode, &self.file);
        Ok(match self.token()? {
            Some(token) => builder.join_token(token),
            None => builder,
        })
    }

    /// Checks that an agent with this name has an identity, or can create one.
    pub(super) fn check(&self, name: &str) -> anyhow::Result<()> {
        match self.token()? {
            Some(token) if !token.grant().covers(name) => Err(anyhow!(
                "the join token covers {:?}, but this agent is named {name:?}",
                token.grant().names()
            )),
            None if self.mode != Mode::Off && !self.file.exists() => Err(anyhow!(
                "there is no identity in {} yet; set join_token_file",
                self.file.display()
            )),
            _ => Ok(()),
        }
    }

    /// Fails if the join token is not for voters, but the settings give this name to a voter. The
    /// other members would refuse the agent.
    pub(super) fn ensure_not_a_voters_name(
        &self,
        name: &str,
        settings: &Settings,
    ) -> anyhow::Result<()> {
        let reserved: Vec<_> = settings
            .access
            .records
            .iter()
            .filter_map(Grant::of)
            .collect();
        let mut voters = reserved
            .iter()
            .map(Grant::names)
            .chain(settings.order.0.iter().map(String::as_str));
        if self
            .token()
            .ok()
            .flatten()
            .is_some_and(|token| token.grant().excludes_voters())
            && voters.any(|voter| voter.eq_ignore_ascii_case(name))
        {
            bail!(
                "this agent is named {name:?}, like a voter, but its join token is for other \
                 members; use that voter's file from 'thane init', or choose another name with \
                 -node"
            );
        }
        Ok(())
    }

    pub(super) fn token_record_file(&self) -> Option<PathBuf> {
        (self.mode != Mode::Off).then(|| self.file.with_file_name(TOKEN_RECORD_FILE))
    }

    /// Checks that one of these operator keys has signed the agent's join token.
    pub(super) fn check_signer(
        &self,
        keys: &[OperatorPublicKey],
        warnings: &mut Vec<String>,
        errors: &mut Vec<String>,
    ) {
        let token = self.token().ok().flatten();
        let mut record = self
            .token_record_file()
            .and_then(|path| read_token_record(&path));
        // With another token, the agent would create a new identity, unless its data may be from
        // another cluster.
        let replaced =
            record.take_if(|record| token.as_ref().is_some_and(|it| record.id()[..] != it.id()));
        let former = replaced.map(|record| OperatorPublicKey(*record.signer()));
        if let Some(key) = former.filter(|key| !keys.contains(key)) {
            warnings.push(format!(
                "Warning: the data directory was written under the operator key {key}, which is \
                 not in operator_public_keys, so only its own cluster admits this agent; to join \
                 another cluster, move the data directory aside"
            ));
        }
        match (
            record.map(|record| OperatorPublicKey(*record.signer())),
            token.map(|token| token.signer()),
        ) {
            (Some(key), _) if !keys.contains(&key) => errors.push(format!(
                "Error: this agent's identity depends on the operator key {key}, which is not in \
                 operator_public_keys. {RESIGN_FIRST}"
            )),
            (None, Some(key)) if !keys.contains(&key) => warnings.push(format!(
                "Warning: the join token was created with the operator key {key}, which is not in \
                 operator_public_keys; it is refused unless 'thane operator resign' has signed it \
                 again"
            )),
            _ => {}
        }
    }

    fn token(&self) -> anyhow::Result<Option<JoinToken>> {
        let Some(path) = &self.token_file else {
            let token = self.token_text.as_deref().map(str::parse).transpose();
            return token.map_err(|error| anyhow!("cannot use join_token: {error}"));
        };
        let unusable = |reason: String| {
            anyhow!(
                "cannot use the join token file {}: {reason}",
                path.display()
            )
        };
        let bytes = match contents(path, FILE_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound && self.file.exists() => {
                return Ok(None);
            }
            read => read.map_err(|error| unusable(error_text(&error)))?,
        };
        let text = thane_wire::text::decode(&bytes).map_err(|error| unusable(error.to_string()))?;
        text.parse::<JoinToken>()
            .map(Some)
            .map_err(|error| unusable(error.to_string()))
    }

    /// Fails if switching a node that was started with `running` to this mode would admit strangers
    /// or shut members out.
    pub(super) async fn check_reload(&self, node: &Node, running: &Settings) -> anyhow::Result<()> {
        let Some(identities) = node.identities().filter(|it| it.mode() != self.mode) else {
            return Ok(());
        };
        if self.mode == Mode::Optional && !running.is_encrypted() {
            bail!(
                "Error: this agent runs without a gossip key, so identity = \"optional\" would let \
                 any host join the cluster, and read and change its data. Nothing was changed. \
                 First restart every agent with a gossip key. To open the cluster regardless, \
                 restart the agent"
            );
        }
        if self.mode != Mode::Required {
            return Ok(());
        }
        let voters = voter_names(node).await;
        let mut shut_out = Vec::new();
        let mut demoted = Vec::new();
        for member in identities.report().await?.members {
            let name = member.name.to_string();
            match member.standing {
                Standing::Valid { role, .. } if role < Role::Voter && voters.contains(&name) => {
                    demoted.push(name);
                }
                Standing::Missing => shut_out.push(name),
                Standing::Refused { reason, .. }
                    if !matches!(reason, Refusal::Revoked | Refusal::TokenClosed) =>
                {
                    shut_out.push(name);
                }
                _ => {}
            }
        }
        let (effect, remedy) = if !shut_out.is_empty() {
            let names = some_of(&shut_out, NAMED_MAX);
            (
                format!("shut out these members, which have no valid identity: {names}"),
                "Restart each with a join token, or run 'thane force-leave -prune' for any that is \
                 permanently gone",
            )
        } else if !demoted.is_empty() {
            let names = some_of(&demoted, NAMED_MAX);
            (
                format!("stop these voters, which do not have the role voter: {names}"),
                "Restart each with a join token that has -role=voter",
            )
        } else {
            return Ok(());
        };
        bail!(
            "Error: identity = \"required\" would {effect}. Nothing was changed. {remedy}. To \
             require identities regardless, restart the agent"
        )
    }

    /// Switches a running node to this mode. Returns the setting's name if the change requires a
    /// restart. Turning identities on or off requires one.
    pub(super) async fn reload(&self, node: &Node) -> Option<&'static str> {
        let identities = node.identities();
        if identities
            .as_ref()
            .map_or(Mode::Off, thane::identity::Identities::mode)
            == self.mode
        {
            return None;
        }
        match identities {
            Some(identities) if identities.set_mode(self.mode).await.is_ok() => {
                info!(target: "agent", "identities are now {}", self.mode);
                None
            }
            _ => Some("identity"),
        }
    }
}
