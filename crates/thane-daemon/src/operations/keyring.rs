//! The gossip keys of all members. (Serf: `agent.go`, `InstallKey` and related functions, and
//! `keymanager.go`.)

use std::sync::atomic::Ordering;

use thane::access::{Kind, Level, Need};
use thane::{
    CollectExt, Error, ErrorCode, Freshness, Key, KeyCommand, KeyReport, MemberFilter, Node,
};
use thane_term::format::some_of;
use thane_wire::rpc::{CheckKeyChange, KeyReply};
use thane_wire::serf_errors::is_empty_keyring;
use tracing::{info, warn};

use super::{Agent, Context, Operation, View, members};
use crate::base64_key;

/// The response to a key change from a member that has encryption disabled.
const NOTHING_TO_CHANGE: &str = "No keyring to modify (encryption not enabled)";
/// Replaces that response, and its equivalent for a listing, if identities are required.
const USES_IDENTITIES: &str = "No gossip key (member identities encrypt all traffic)";
/// Maximum number of absent members that an error names.
const ABSENT_NAMED_MAX: usize = 20;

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
        let bytes = base64_key::decode(text)
            .map_err(|reason| Error::coded(ErrorCode::InvalidGossipKey, reason.to_string()))?;
        Ok(Key::new(&bytes).map(command).map_err(|_length| bytes.len()))
    }

    async fn send(self, node: &Node) -> Result<KeyOutcome, Error> {
        info!(target: "agent", "{}", self.log_line());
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
            Err(message) if !has_valid_length => {
                Some(Error::coded(ErrorCode::InvalidGossipKey, message))
            }
            Err(message) if report.errors == 0 => {
                Some(Error::coded(ErrorCode::KeyringIncomplete, message))
            }
            Err(message) => Some(Error::conflict(message)),
        };
        let mut reply = to_reply(report, self);
        for message in reply
            .messages
            .values_mut()
            .filter(|_| node.requires_identities())
        {
            if message == NOTHING_TO_CHANGE || is_empty_keyring(message) {
                USES_IDENTITIES.clone_into(message);
            }
        }
        Ok(KeyOutcome { reply, error })
    }
}

/// The members' responses to a [`KeyRequest`].
#[derive(Debug)]
pub(crate) struct KeyOutcome {
    pub(crate) reply: KeyReply,
    /// Set unless the request succeeded on every live member.
    pub(crate) error: Option<Error>,
}

impl KeyOutcome {
    /// Returns the reply, or an error that includes the members' messages.
    pub(crate) fn into_result(self) -> Result<KeyReply, Error> {
        let Some(error) = self.error else {
            return Ok(self.reply);
        };
        let details = self
            .reply
            .messages
            .iter()
            .map(|(member, message)| format!("; {member}: {message}"));
        let message = format!("{error}{}", details.collect::<String>());
        Err(error.with_message(message))
    }
}

impl Operation for CheckKeyChange {
    type Output = ();
    const VIEW: View = View::Cluster;
    const PERMISSION: Option<(Kind, Level)> = Some((Kind::Keyring, Level::Write));

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let absent = absent(&cx).await;
        if absent.is_empty() {
            return Ok(());
        }
        let message = format!(
            "these members are down, and could be locked out when they return: {}; nothing was \
             changed. Start them, or remove them with 'thane force-leave -prune'",
            describe(&absent)
        );
        Err(Error::coded(ErrorCode::MembersAbsent, message))
    }
}

impl Operation for KeyRequest<'_> {
    type Output = KeyOutcome;
    const VIEW: View = View::Cluster;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::new(
            Kind::Keyring,
            "",
            if *self == Self::List {
                Level::Read
            } else {
                Level::Write
            },
        )]
    }

    async fn run(self, cx: Context<'_>) -> Result<KeyOutcome, Error> {
        let node = cx.node();
        if self != Self::List && self.command()?.is_ok() && node.stats().await.encrypted {
            ensure_joined(cx.agent()).await?;
        }
        let mut outcome = self.send(node).await?;
        if matches!(self, Self::Use(_) | Self::Remove(_)) && outcome.error.is_none() {
            let absent = absent(&cx).await;
            if !absent.is_empty() {
                warn!(target: "agent", "these members have missed the key change, and could be locked out when they \
                     return: {}", describe(&absent));
            }
            let warnings = absent
                .into_iter()
                .map(|(name, status)| (name, format!("missed the change ({status})")));
            outcome.reply.messages.extend(warnings);
        }
        Ok(outcome)
    }
}

/// Fails if the agent has not found its cluster. A change would then succeed on this agent alone,
/// and separate it from members that no warning could name.
async fn ensure_joined(agent: &Agent) -> Result<(), Error> {
    let node = &agent.node;
    node.ensure_admitted()?;
    let stats = node.stats().await;
    if stats.members > 1 {
        return Ok(());
    }
    // The store knows whether other members are expected. Without it, only the progress of the join
    // is known.
    let is_connected = if node.config().await.is_some_and(|config| config.kv) {
        node.kv().loaded().await.is_ok() && node.kv().freshness() == Freshness::Current
    } else {
        !agent.is_joining.load(Ordering::Relaxed)
    };
    if is_connected {
        return Ok(());
    }
    Err(Error::unavailable(
        "this agent has not reached its cluster, so the change would lock it out; nothing was \
         changed. Use another agent",
    ))
}

/// Returns the name and status of the members in all cells that are down but may return.
async fn absent(cx: &Context<'_>) -> Vec<(String, String)> {
    let cells = cx.node().cells();
    let mut absent = Vec::new();
    let mut add = |prefix: &str, member: &thane::Member| {
        let name = if cx.principal.may(Kind::Node, &member.name, Level::Read) {
            &*member.name
        } else {
            "a member"
        };
        absent.push((format!("{prefix}{name}"), member.status.to_string()));
    };
    let own = cells.own().map_or_default(|cell| format!("{}/", cell.name));
    members::absent(cx.node())
        .await
        .iter()
        .for_each(|member| add(&own, member));
    let others = cells
        .list()
        .into_iter()
        .filter(|cell| cells.own().is_some_and(|own| own.name != cell.name));
    let (silent, others): (Vec<_>, Vec<_>) = others.partition(thane::cells::Listing::is_silent);
    let mut silent: Vec<_> = silent.into_iter().map(|cell| cell.name).collect();
    let filter = MemberFilter {
        status: "failed|leaving|left".to_owned(),
        ..MemberFilter::default()
    };
    let mut lists = cells.members(others.into_iter().map(|cell| cell.name), &filter);
    while let Some((cell, members)) = lists.next().await {
        match members {
            Ok(members) => members
                .iter()
                .for_each(|member| add(&format!("{cell}/"), member)),
            Err(_unreachable) => silent.push(cell),
        }
    }
    absent.extend(
        silent
            .into_iter()
            .map(|cell| (format!("cell {cell}"), "silent".to_owned())),
    );
    absent
}

fn describe(absent: &[(String, String)]) -> String {
    let described: Vec<_> = absent
        .iter()
        .map(|(name, status)| format!("{name} ({status})"))
        .collect();
    some_of(&described, ABSENT_NAMED_MAX)
}

/// Synthesizes the members' responses to a key of invalid length. The core cannot represent such a
/// key, so no query is sent.
async fn refuse_for_all(node: &Node, request: KeyRequest<'_>) -> KeyReport {
    let is_encrypted = node.stats().await.encrypted;
    let complaint = match request {
        _ if !is_encrypted => Some(NOTHING_TO_CHANGE),
        KeyRequest::Install(_) => Some("key size must be 16, 24 or 32 bytes"),
        KeyRequest::Use(_) => Some("requested key is not in the keyring"),
        // No member has the key, so the removal trivially succeeds.
        KeyRequest::Remove(_) | KeyRequest::List => None,
    };
    let live: Vec<_> = node
        .members()
        .await
        .into_iter()
        .filter(|member| member.status.is_live())
        .map(|member| member.name.to_string())
        .collect();
    let nodes = live.len();
    let messages = complaint
        .iter()
        .flat_map(|text| live.iter().map(|name| (name.clone(), (*text).to_owned())))
        .collect_map();
    KeyReport {
        nodes,
        responses: nodes,
        errors: messages.len(),
        messages,
        ..KeyReport::default()
    }
}

fn to_reply(mut report: KeyReport, request: KeyRequest<'_>) -> KeyReply {
    if request != KeyRequest::List {
        // A change starts by listing keys, so members without encryption have responded to the
        // listing instead.
        for message in report
            .messages
            .values_mut()
            .filter(|message| is_empty_keyring(message))
        {
            NOTHING_TO_CHANGE.clone_into(message);
        }
    }
    let count = |count: usize| count as u64;
    let keys = report
        .keys
        .iter()
        .map(|(key, holders)| (key.clone(), count(*holders)))
        .collect_map();
    KeyReply {
        keys: (request == KeyRequest::List).then_some(keys),
        messages: report.messages,
        nodes: count(report.nodes),
        responses: count(report.responses),
        errors: count(report.errors),
    }
}
