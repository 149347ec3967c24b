//! Command names, and which commands have bodies.

use std::fmt;

#[cfg(doc)]
use super::RpcCommand;
use super::error_text::{AUTH_REQUIRED, HANDSHAKE_REQUIRED, UNSUPPORTED_COMMAND};
use super::thane::{ROWS, Row};

/// Defines [`Command`] from a list of names and descriptions.
macro_rules! names {
    ($($name:literal $command:ident $(: $about:literal)?,)+) => {
        /// An RPC command.
        #[derive(Debug, Clone, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Command {
            $(#[doc = concat!("`", $name, "`" $(, ": ", $about)?, ".")] $command,)+
            /// Any other Thane-only command, identified by its [`RpcCommand::NAME`].
            Thane(&'static str),
            /// Any other name. The agent responds with "Unsupported command".
            Unknown(String),
        }

        const NAMES: &[(&str, Command)] = &[$(($name, Command::$command)),+];
    };
}

names! {
    "handshake" Handshake: "the first command of every connection",
    "auth" Auth,
    "event" Event: "send a user event",
    "force-leave" ForceLeave,
    "join" Join,
    "members" Members,
    "members-filtered" MembersFiltered,
    "stream" Stream: "events as they happen",
    "monitor" Monitor: "log lines as they are written",
    "stop" Stop: "end a stream or monitor",
    "leave" Leave: "leave the cluster and stop the agent",
    "install-key" InstallKey,
    "use-key" UseKey,
    "remove-key" RemoveKey,
    "list-keys" ListKeys,
    "tags" Tags: "change the agent's tags",
    "query" Query: "start a query",
    "respond" Respond: "respond to a query that a stream delivered",
    "stats" Stats,
    "get-coordinate" GetCoordinate,
    // These are Thane-only. Newer commands use `Command::Thane`, and need no variant.
    "explain" Explain: "why a member is in its current state",
    "diagnose" Diagnose: "counters and settings of the agent, beyond `stats`",
    "create-topic" CreateTopic: "define a topic on all members",
    "delete-topic" DeleteTopic,
    "list-topics" ListTopics,
    "publish" Publish: "send messages to a topic",
    "read-topic" ReadTopic: "messages of a topic",
    "member-keys" MemberKeys: "the keys that members sign messages with",
    "trust-member-key" TrustMemberKey,
    "distrust-member-key" DistrustMemberKey,
    "renew-member-key" RenewMemberKey,
    "order-status" OrderStatus: "the status of the voters",
    "change-order" ChangeOrder: "change the set of voters",
    "kv-read" ReadKeys: "keys of the store with their values",
    "kv-write" WriteKeys: "change keys",
    "kv-watch" WatchKeys: "keys, and then each change to them",
    "kv-status" KeysStatus: "the status of the store",
}

impl Command {
    /// Looks up a command by its case-sensitive name.
    pub fn from_name(name: &str) -> Self {
        let serfs = NAMES
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, command)| command.clone());
        let command = serfs.or_else(|| row(name).map(|row| Self::Thane(row.name)));
        command.unwrap_or_else(|| Self::Unknown(name.to_owned()))
    }

    /// Every command that this release knows: Serf's, and then Thane's own.
    pub fn known() -> impl Iterator<Item = Self> {
        let serfs = NAMES
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| row(name).is_none());
        serfs
            .chain(ROWS.iter().map(|row| row.name))
            .map(Self::from_name)
    }

    /// The command's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Unknown(name) => name,
            Self::Thane(name) => name,
            _ => NAMES
                .iter()
                .find(|(_, command)| command == self)
                .map_or("", |(name, _)| *name),
        }
    }

    /// Whether the request has a body. An unknown command has none, so whatever follows is read as
    /// the next header.
    pub fn has_body(&self) -> bool {
        match self {
            Self::Members | Self::Leave | Self::ListKeys | Self::Stats | Self::Unknown(_) => false,
            _ => row(self.name()).is_none_or(|row| row.has_body),
        }
    }

    /// Whether the agent serves this command without a token, over RPC and over HTTP.
    pub fn is_public(&self) -> bool {
        row(self.name()).is_some_and(|row| row.is_public)
    }

    /// Whether a response with this error (empty for success) has a body.
    ///
    /// A Serf command with a response body sends it even on failure, because Serf clients always
    /// read one. There is never a body if the agent rejected the request before dispatching it.
    pub fn has_response_body(&self, error: &str) -> bool {
        match self {
            Self::Join
            | Self::InstallKey
            | Self::UseKey
            | Self::RemoveKey
            | Self::ListKeys
            | Self::Members
            | Self::MembersFiltered
            // A client that decodes the body as a `MemberList` expects the command in this form.
            | Self::Thane("members-filtered")
            | Self::Stats
            | Self::GetCoordinate => {
                !matches!(error, AUTH_REQUIRED | HANDSHAKE_REQUIRED | UNSUPPORTED_COMMAND)
            }
            // No Serf client reads these.
            _ => error.is_empty() && row(self.name()).is_some_and(|row| row.has_answer),
        }
    }
}

fn row(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|row| row.name == name)
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_its_name() {
        for (name, command) in NAMES {
            assert_eq!(Command::from_name(name), *command);
            assert_eq!(command.name(), *name);
        }
        assert_eq!(
            Command::from_name("Members"),
            Command::Unknown("Members".to_owned())
        );
        assert_eq!(Command::from_name("Members").name(), "Members");
    }

    #[test]
    fn refusals_have_no_body() {
        assert!(Command::Join.has_response_body("Failed to join"));
        assert!(Command::ListKeys.has_response_body("1/3 nodes reported success"));
        assert!(Command::MembersFiltered.has_response_body("Failed to compile regex"));
        assert!(!Command::Join.has_response_body("Authentication required"));
        assert!(!Command::Stats.has_response_body("Authentication required"));
        assert!(!Command::Event.has_response_body(""));
        assert!(Command::Explain.has_response_body(""));
        assert!(!Command::Explain.has_response_body("no such member"));
    }
}
