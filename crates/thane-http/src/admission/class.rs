//! The classes that routes and commands declare, and the lane of each.

/// The kind of a request, which decides what it waits for. Each route and each RPC command declares
/// its class next to its permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Class {
    /// It writes consistent keys.
    Voters,
    /// It opens or ends a session, or acquires or releases a lock. It takes its place among the
    /// writes to the voters, but does not compete with them for memory.
    Session,
    /// It writes to a store.
    Store,
    /// It publishes to a topic. In an HTTP route, the topic is the first segment that the `*` of the
    /// declared path matches.
    Topic,
    /// It writes to Consul's `/v1/kv`, whose backend is a [setting](crate::KeysFrom).
    ConsulKey,
    /// It uploads a backup, which has separate limits.
    Restore,
    /// It does none of these. Renewals of sessions are in this class, so they never wait.
    Other,
}

/// The space that a request waits for, so that a lost quorum or a blocked topic delays nothing else.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Voters,
    Store,
    Topic(String),
    Other,
}

impl Class {
    /// Whether requests of this class may write to the voters, and so need a place in their order.
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::Voters | Self::Session)
    }

    /// Whether the memory limit bounds the number of concurrent requests of this class.
    pub(crate) const fn is_bulk(self) -> bool {
        matches!(self, Self::Voters | Self::Store | Self::Topic)
    }

    pub(super) fn lane(self, topic: &str) -> Lane {
        match self {
            Self::Voters => Lane::Voters,
            Self::Store => Lane::Store,
            Self::Topic => Lane::Topic(topic.to_owned()),
            Self::Session | Self::ConsulKey | Self::Restore | Self::Other => Lane::Other,
        }
    }
}
