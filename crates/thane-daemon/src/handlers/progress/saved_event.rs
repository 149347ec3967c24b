//! An event in the form in which it waits on disk: only the parts that a script receives.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane::{Member, State, Status, Time, UserEvent, Versions};
use thane_wire::gossip::digest;
use thane_wire::rpc::EventName;

use crate::events::event::AgentEvent;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum SavedEvent {
    User {
        ltime: u64,
        name: Arc<str>,
        #[serde(with = "as_base64")]
        payload: Bytes,
    },
    Members {
        event: String,
        members: Arc<[SavedMember]>,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedMember {
    name: Arc<str>,
    addr: SocketAddr,
    #[serde(with = "as_base64")]
    tags: Bytes,
}

impl SavedEvent {
    /// Returns the part of an event that is still true after a restart of the agent `own_name`.
    pub(super) fn of(event: &AgentEvent, own_name: &str) -> Option<Self> {
        match event {
            AgentEvent::User(event) => Some(Self::of_user(event)),
            AgentEvent::Members { event, members, .. } => {
                // These marks end with the process, so no event would undo a late run.
                if matches!(
                    event,
                    EventName::MemberSuspect | EventName::MemberUnreachable
                ) {
                    return None;
                }
                // A handler must not take an agent that has just returned out of service.
                let is_own_leave =
                    |member: &Member| *event == EventName::MemberLeave && &*member.name == own_name;
                let members: Arc<[_]> = members
                    .iter()
                    .filter(|member| !is_own_leave(member))
                    .map(SavedMember::of)
                    .collect();
                (!members.is_empty()).then(|| Self::Members {
                    event: event.name().to_owned(),
                    members,
                })
            }
            // A query's sender has stopped waiting by then. Topics and keys have their own storage.
            AgentEvent::Query(_) | AgentEvent::Message(_) | AgentEvent::Key(_) => None,
        }
    }

    pub(super) fn of_user(event: &UserEvent) -> Self {
        Self::User {
            ltime: event.ltime,
            name: Arc::clone(&event.name),
            payload: event.payload.clone(),
        }
    }

    /// Returns a user event's Lamport time and [`content_digest`], which identify it.
    pub(super) fn identity(&self) -> Option<(u64, u64)> {
        match self {
            Self::User {
                ltime,
                name,
                payload,
            } => Some((*ltime, content_digest(name, payload))),
            Self::Members { .. } => None,
        }
    }

    pub(super) fn restore(&self) -> AgentEvent {
        match self {
            Self::User {
                ltime,
                name,
                payload,
            } => AgentEvent::User(UserEvent {
                ltime: *ltime,
                name: Arc::clone(name),
                payload: payload.clone(),
                coalesce: false,
            }),
            Self::Members { event, members } => AgentEvent::Members {
                event: EventName::from_name(event),
                members: members.iter().map(SavedMember::restore).collect(),
                by: None,
            },
        }
    }
}

pub(super) fn content_digest(name: &str, payload: &[u8]) -> u64 {
    digest(&[&digest(name.as_bytes()).to_le_bytes(), payload].concat())
}

impl SavedMember {
    fn of(member: &Member) -> Self {
        Self {
            name: Arc::clone(&member.name),
            addr: member.addr,
            tags: member.meta.clone(),
        }
    }

    /// The fields that were not saved never reach a script.
    fn restore(&self) -> Member {
        Member {
            name: Arc::clone(&self.name),
            addr: self.addr,
            meta: self.tags.clone(),
            status: Status::Alive,
            state: State::Alive,
            state_since: Time::ZERO,
            incarnation: 0,
            status_ltime: 0,
            versions: Versions::default(),
            route: None,
        }
    }
}

mod as_base64 {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(from)?);
        bytes.map(Bytes::from).map_err(D::Error::custom)
    }
}
