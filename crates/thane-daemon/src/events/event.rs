//! Events as they are delivered to streams and handlers.

use std::net::IpAddr;
use std::sync::Arc;

use thane::access::{Kind, Principal};
use thane::{
    Cause, Change, CoalescedEvent, Error, Event, IncomingQuery, Member, MemberEventKind,
    RespondError, UserEvent,
};
use thane_wire::rpc::{self, EventName};

use super::filter::EventFilter;
use super::kv::{self, KeyChange};
use super::topics::TopicMessage;

/// An event in Serf's terms.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum AgentEvent {
    /// Something happened to members.
    Members {
        /// The kind of event.
        event: EventName,
        /// One member, or several that had the same event within a short time.
        members: Vec<Member>,
        /// The accuser, for `member-suspect`.
        by: Option<String>,
    },
    /// A user event.
    User(UserEvent),
    /// A query. The first recipient that has a response sends it.
    Query(IncomingQuery),
    /// A message in a topic that a handler subscribes to. It is not sent to event streams, since
    /// clients read topics directly.
    Message(TopicMessage),
    /// A change to a key that a handler watches. It is not sent to event streams, since clients
    /// watch keys directly.
    Key(KeyChange),
}

impl AgentEvent {
    /// Converts an event for Serf's clients. Returns `None` for Thane-specific events that have no
    /// name in Serf's protocol. `own_name` is the accuser if this node's own probe failed.
    pub(crate) fn from_library(event: &Event, own_name: &str) -> Option<Self> {
        let (name, change) = match event {
            Event::Joined(change) => (EventName::MemberJoin, change),
            Event::Left(change) => (EventName::MemberLeave, change),
            Event::Failed(change) => (EventName::MemberFailed, change),
            Event::Updated(change) => (EventName::MemberUpdate, change),
            Event::Reaped(change) => (EventName::MemberReap, change),
            Event::Suspected(change) => (EventName::MemberSuspect, change),
            Event::Unreachable(change) => (EventName::MemberUnreachable, change),
            Event::Reachable(change) => (EventName::MemberReachable, change),
            Event::User(event) => return Some(Self::User(event.clone())),
            Event::Query(query) => return Some(Self::Query(query.clone())),
            _ => return None,
        };
        let by = match name {
            EventName::MemberSuspect => accuser(change, own_name),
            _ => None,
        };
        Some(Self::Members {
            event: name,
            members: vec![change.member.clone()],
            by,
        })
    }

    /// Like [`Self::from_library`], but for a coalesced event.
    pub(crate) fn from_coalesced(event: CoalescedEvent, own_name: &str) -> Option<Self> {
        Some(match event {
            CoalescedEvent::Members { kind, changes } => {
                let event = match kind {
                    MemberEventKind::Join => EventName::MemberJoin,
                    MemberEventKind::Leave => EventName::MemberLeave,
                    MemberEventKind::Failed => EventName::MemberFailed,
                    MemberEventKind::Update => EventName::MemberUpdate,
                    MemberEventKind::Reap => EventName::MemberReap,
                };
                let members = changes.into_iter().map(|change| change.member).collect();
                Self::Members {
                    event,
                    members,
                    by: None,
                }
            }
            CoalescedEvent::User(event) => Self::User(event),
            CoalescedEvent::Pass(event) => return Self::from_library(&event, own_name),
        })
    }

    /// Returns the type used in `SERF_EVENT` and in log lines, such as `member-join` or `user`.
    pub(crate) fn kind(&self) -> &str {
        match self {
            Self::Members { event, .. } => event.name(),
            Self::User(_) => "user",
            Self::Query(_) => "query",
            Self::Message(_) => "topic",
            Self::Key(change) => kv::split(&change.pattern).unwrap_or_default().0,
        }
    }

    /// Describes the event for the log. (Serf: `event.go`, the String methods.)
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Members { event, .. } => event.name().to_owned(),
            Self::User(event) => format!("user-event: {}", event.name),
            Self::Query(query) => format!("query: {}", query.name),
            Self::Message(message) => format!("topic: {}", message.topic),
            Self::Key(change) => format!("{}: {}", self.kind(), change.key),
        }
    }

    /// Whether the event matches a filter.
    pub(crate) fn passes(&self, filter: &EventFilter) -> bool {
        match self {
            Self::Members { event, .. } => filter.wants_member_event(event),
            Self::User(event) => filter.wants_user_event(&event.name),
            Self::Query(query) => filter.wants_query(&query.name),
            Self::Message(message) => filter.topic() == Some(&message.topic),
            // Each pattern has a separate watch.
            Self::Key(change) => filter.keys() == Some(&change.pattern),
        }
    }

    /// Returns the part of the event that a client may receive, if any.
    pub(crate) fn visible_to(self: &Arc<Self>, principal: &Principal) -> Option<Arc<Self>> {
        let is_visible = match &**self {
            _ if !principal.is_restricted() => true,
            Self::Members { event, members, by } => {
                let sees = |name: &str| principal.sees(Kind::Node, name);
                let members: Vec<_> = members
                    .iter()
                    .filter(|member| sees(&member.name))
                    .cloned()
                    .collect();
                let event = event.clone();
                let by = by.clone().filter(|accuser| sees(accuser));
                return (!members.is_empty())
                    .then(|| Arc::new(Self::Members { event, members, by }));
            }
            Self::User(event) => principal.sees(Kind::Event, &event.name),
            Self::Query(query) => principal.sees(Kind::MemberQuery, &query.name),
            Self::Message(_) | Self::Key(_) => false,
        };
        is_visible.then(|| Arc::clone(self))
    }

    /// Builds the record that streams send. For a query, `query_id` is the ID that the client uses
    /// to respond.
    pub(crate) fn to_record(&self, query_id: u64) -> rpc::Record {
        match self {
            Self::Members { event, members, by } => rpc::Record::Members(rpc::MemberEvent {
                event: event.clone(),
                members: members.iter().map(rpc_member).collect(),
                by: by.clone(),
            }),
            Self::User(event) => rpc::Record::User(rpc::UserEvent {
                ltime: event.ltime,
                name: event.name.to_string(),
                payload: (!event.payload.is_empty()).then(|| event.payload.to_vec()),
                coalesce: event.coalesce,
            }),
            Self::Query(query) => rpc::Record::Query(rpc::QueryEvent {
                id: query_id,
                ltime: query.ltime,
                name: query.name.to_string(),
                payload: (!query.payload.is_empty()).then(|| query.payload.to_vec()),
            }),
            Self::Message(message) => {
                unreachable!("invariant: no stream asks for {}", message.topic)
            }
            Self::Key(change) => unreachable!("invariant: no stream asks for {}", change.key),
        }
    }
}

/// Responds to a query.
///
/// # Errors
/// Serf's message, which says "key query" for every kind of query.
pub(crate) async fn respond(query: &IncomingQuery, answer: Vec<u8>) -> Result<(), Error> {
    query.respond(answer).await.map_err(|refusal| {
        let refusal = match refusal {
            // The node knew this query, and forgets queries only after their deadline.
            RespondError::Unknown => RespondError::Late,
            other => other,
        };
        let message = format!("failed to respond to key query: {refusal}");
        Error::from(refusal).with_message(message)
    })
}

/// Returns Serf's log line for an event, without the level. Scripts match these lines. (Serf:
/// `serf.go`, handleNodeJoin and related functions.)
pub(crate) fn log_line(event: &Event, own_name: &str) -> Option<String> {
    let line = |word: &str, change: &Change| {
        format!("{word}: {} {}", change.member.name, change.member.addr.ip())
    };
    Some(match event {
        Event::Joined(change) => line("EventMemberJoin", change),
        // A voluntary leave is announced by the member itself. A leave caused by an intent means
        // that a failed member was forced out.
        Event::Left(change) if matches!(change.cause, Cause::LeaveIntent { .. }) => {
            line("EventMemberLeave (forced)", change)
        }
        Event::Left(change) => line("EventMemberLeave", change),
        Event::Failed(change) => line("EventMemberFailed", change),
        Event::Updated(change) => format!("EventMemberUpdate: {}", change.member.name),
        Event::Reaped(change) if change.cause == Cause::Pruned => {
            line("EventMemberReap (forced)", change)
        }
        Event::Reaped(change) => format!("EventMemberReap: {}", change.member.name),
        Event::Suspected(change) => {
            let by = accuser(change, own_name).unwrap_or_else(|| "unknown".to_owned());
            format!("{} by {by}", line("EventMemberSuspect", change))
        }
        Event::Refuted(change) => line("EventMemberRefute", change),
        Event::Unreachable(change) => line("EventMemberUnreachable", change),
        Event::Reachable(change) => line("EventMemberReachable", change),
        _ => return None,
    })
}

fn accuser(change: &Change, own_name: &str) -> Option<String> {
    match &change.cause {
        Cause::Accused { by, .. } => Some(by.to_string()),
        Cause::ProbeFailed(_) => Some(own_name.to_owned()),
        _ => None,
    }
}

/// Converts a member to its RPC form.
pub(crate) fn rpc_member(member: &Member) -> rpc::Member {
    let addr = match member.addr.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    rpc::Member {
        name: member.name.to_string(),
        addr: Some(addr),
        port: member.addr.port(),
        tags: member.tags(),
        status: member.status.to_string(),
        versions: member.versions.to_bytes(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::time::Duration;

    use thane::{Path, State, Status, Time, Versions};
    use thane_wire::tags;

    use super::*;

    /// A member for tests.
    pub(crate) fn member(name: &str, ip: &str, own_tags: &[(&str, &str)]) -> Member {
        let own_tags = own_tags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        Member {
            name: name.into(),
            addr: format!("{ip}:7946").parse().unwrap(),
            meta: tags::encode(&own_tags).into(),
            status: Status::Alive,
            state: State::Alive,
            state_since: Time::ZERO,
            incarnation: 1,
            status_ltime: 1,
            versions: Versions {
                protocol_min: 1,
                protocol_max: 5,
                protocol_current: 2,
                delegate_min: 2,
                delegate_max: 5,
                delegate_current: 5,
            },
            route: None,
        }
    }

    fn change(cause: Cause) -> Change {
        Change {
            member: member("beta", "10.0.0.2", &[]),
            cause,
        }
    }

    #[test]
    fn log_lines_match_what_scripts_expect() {
        let via = Path::Local;
        for (event, expected) in [
            (
                Event::Joined(change(Cause::Started)),
                "EventMemberJoin: beta 10.0.0.2",
            ),
            (
                Event::Left(change(Cause::SaidGoodbye { via })),
                "EventMemberLeave: beta 10.0.0.2",
            ),
            (
                Event::Left(change(Cause::LeaveIntent { ltime: 3, via })),
                "EventMemberLeave (forced): beta 10.0.0.2",
            ),
            (
                Event::Updated(change(Cause::Announced {
                    incarnation: 2,
                    via,
                })),
                "EventMemberUpdate: beta",
            ),
            (
                Event::Unreachable(change(Cause::Silent {
                    observers: Vec::new(),
                    via,
                })),
                "EventMemberUnreachable: beta 10.0.0.2",
            ),
            (
                Event::Reachable(change(Cause::MarkExpired)),
                "EventMemberReachable: beta 10.0.0.2",
            ),
            (
                Event::Reaped(change(Cause::Pruned)),
                "EventMemberReap (forced): beta 10.0.0.2",
            ),
            (
                Event::Reaped(change(Cause::TimedOut {
                    after: Duration::from_secs(9),
                })),
                "EventMemberReap: beta",
            ),
        ] {
            assert_eq!(log_line(&event, "alpha").unwrap(), expected);
        }
    }

    #[test]
    fn a_suspicion_names_the_accuser() {
        let via = Path::Local;
        let accused = Event::Suspected(change(Cause::Accused {
            by: "gamma".into(),
            incarnation: 1,
            via,
        }));
        let event = AgentEvent::from_library(&accused, "alpha").unwrap();
        let AgentEvent::Members { event, by, .. } = event else {
            panic!("{event:?}")
        };
        assert_eq!(
            (event, by.as_deref()),
            (EventName::MemberSuspect, Some("gamma"))
        );
        assert_eq!(
            log_line(&accused, "alpha").unwrap(),
            "EventMemberSuspect: beta 10.0.0.2 by gamma"
        );
    }

    #[test]
    fn members_have_four_or_sixteen_address_bytes() {
        let four = rpc_member(&member("a", "127.0.0.1", &[("role", "web")]));
        assert_eq!(
            (four.addr, four.port, four.status.as_str()),
            (Some(vec![127, 0, 0, 1]), 7946, "alive")
        );
        assert_eq!(four.versions, [1, 5, 2, 2, 5, 5]);
        let sixteen = rpc_member(&member("a", "[::1]", &[]));
        assert_eq!(sixteen.addr.map(|addr| addr.len()), Some(16));
    }
}
