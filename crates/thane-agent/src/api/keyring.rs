//! The gossip keys of all members. (Serf: `agent.go`, `InstallKey` and related functions, and `keymanager.go`.)

mod json;

use std::collections::BTreeMap;

use thane::access::{Kind, Level, Need};
use thane::{Error, ErrorCode, Key, KeyCommand, KeyReport, Node, Status};
use thane_wire::legacy_errors::is_empty_keyring;
use thane_wire::rpc::KeyReply;
use tracing::info;

pub(crate) use self::json::KeyringReport;
use super::{Agent, Context, Operation, View};
use crate::base64_key;

/// The response to a key change from a member that has encryption disabled.
const NOTHING_TO_CHANGE: &str = "No keyring to modify (encryption not enabled)";

/// A client's request. Keys are in base64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyRequest<'a> {
    Install(&'a str),
    Use(&'a str),
    Remove(&'a str),
    List,
}

impl KeyRequest<'_> {
    /// Returns the log line for this request, which never includes the key.
    fn log_line(&self) -> &'static str {
        match self {
            Self::Install(_) => "Initiating key installation",
            Self::Use(_) => "Initiating primary key change",
            Self::Remove(_) => "Initiating key removal",
            Self::List => "Initiating key listing",
        }
    }

    /// Builds the query for the members, or returns the key's length if that is invalid.
    fn command(&self) -> Result<Result<KeyCommand, usize>, Error> {
        let (text, command): (_, fn(Key) -> KeyCommand) = match self {
            Self::List => return Ok(Ok(KeyCommand::List)),
            Self::Install(text) => (text, KeyCommand::Install),
            Self::Use(text) => (text, KeyCommand::Use),
            Self::Remove(text) => (text, KeyCommand::Remove),
        };
        let bytes =
            base64_key::decode(text).map_err(|reason| Error::coded(ErrorCode::InvalidGossipKey, reason))?;
        Ok(Key::new(&bytes).map(command).map_err(|_length| bytes.len()))
    }
}

/// The members' responses to a [`KeyRequest`].
#[derive(Debug)]
pub(crate) struct KeyOutcome {
    pub(crate) reply: KeyReply,
    /// Set unless the request succeeded on every live member.
    pub(crate) error: Option<Error>,
}

impl Operation for KeyRequest<'_> {
    type Output = KeyOutcome;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::new(Kind::Keyring, "", if *self == Self::List { Level::Read } else { Level::Write })]
    }

    async fn run(self, cx: Context<'_>) -> Result<KeyOutcome, Error> {
        info!(target: "agent", "{}", self.log_line());
        let node = cx.node();
        if self != Self::List {
            node.ensure_admitted()?;
        }
        let command = self.command()?;
        let has_valid_length = command.is_ok();
        let report = match command {
            Err(_length) => refuse_for_all(node, self).await,
            Ok(command) if node.cells().own().is_some() => node.cells().keys(&command).await?,
            Ok(command) => node.keys(command, 0).await?,
        };
        let error = match report.result() {
            Ok(()) => None,
            Err(message) if !node.stats().await.encrypted => Some(Error::disabled(message)),
            Err(message) if !has_valid_length => Some(Error::coded(ErrorCode::InvalidGossipKey, message)),
            Err(message) if report.errors == 0 => Some(Error::coded(ErrorCode::KeyringIncomplete, message)),
            Err(message) => Some(Error::conflict(message)),
        };
        Ok(KeyOutcome { reply: to_reply(report, self), error })
    }
}

/// Synthesizes the members' responses to a key of invalid length. The core cannot represent such a key, so no query is
/// sent.
async fn refuse_for_all(node: &Node, request: KeyRequest<'_>) -> KeyReport {
    let is_encrypted = node.stats().await.encrypted;
    let complaint = match request {
        _ if !is_encrypted => Some(NOTHING_TO_CHANGE),
        KeyRequest::Install(_) => Some("key size must be 16, 24 or 32 bytes"),
        KeyRequest::Use(_) => Some("requested key is not in the keyring"),
        // No member has the key, so the removal trivially succeeds.
        KeyRequest::Remove(_) | KeyRequest::List => None,
    };
    let live: Vec<String> = node
        .members()
        .await
        .into_iter()
        .filter(|member| matches!(member.status, Status::Alive | Status::Leaving))
        .map(|member| member.name.to_string())
        .collect();
    let nodes = live.len();
    let messages: BTreeMap<String, String> = complaint
        .iter()
        .flat_map(|text| live.iter().map(|name| (name.clone(), (*text).to_owned())))
        .collect();
    KeyReport { nodes, responses: nodes, errors: messages.len(), messages, ..KeyReport::default() }
}

fn to_reply(mut report: KeyReport, request: KeyRequest<'_>) -> KeyReply {
    if request != KeyRequest::List {
        // A change starts by listing keys, so members without encryption have responded to the listing instead.
        for message in report.messages.values_mut().filter(|message| is_empty_keyring(message)) {
            NOTHING_TO_CHANGE.clone_into(message);
        }
    }
    let count = |count: usize| count as u64;
    let keys = report.keys.iter().map(|(key, holders)| (key.clone(), count(*holders))).collect();
    KeyReply {
        keys: (request == KeyRequest::List).then_some(keys),
        messages: report.messages,
        nodes: count(report.nodes),
        responses: count(report.responses),
        errors: count(report.errors),
    }
}
