//! The streams that other members have opened for their calls.
//!
//! A voter serves thousands of members, and a new stream costs it a TLS handshake, so streams stay
//! open up to a limit. Callers beyond that limit must leave room for voters and for probes.

use std::collections::BTreeMap;

use crate::api::output::StreamId;

/// Maximum number of streams that stay open, without the [additional
/// ones](crate::Input::AllowCallers).
pub(super) const KEPT_MAX: usize = 256;
/// Maximum number of further streams, which are closed after one response. With [`KEPT_MAX`], it
/// leaves a quarter of a node's inbound streams to probes and state exchanges.
const GUESTS_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Kept,
    Guest,
    /// A voter's stream stays open regardless of the limit.
    Voter,
}

#[derive(Debug)]
struct Caller {
    /// The caller's name, once it has been authenticated.
    name: Option<String>,
    standing: Standing,
}

#[derive(Debug, Default)]
pub(super) struct Inbound {
    streams: BTreeMap<StreamId, Caller>,
    kept: usize,
    guests: usize,
}

impl Inbound {
    /// The authenticated caller on a stream.
    pub(super) fn caller(&self, stream: StreamId) -> Option<&str> {
        self.streams.get(&stream)?.name.as_deref()
    }

    pub(super) fn set_caller(&mut self, stream: StreamId, name: &str) {
        if let Some(caller) = self.streams.get_mut(&stream) {
            caller.name.get_or_insert_with(|| name.to_owned());
        }
    }

    /// Returns whether a call on this stream may be served.
    pub(super) fn admit(
        &mut self,
        stream: StreamId,
        kept_max: usize,
        is_voter: impl FnOnce() -> bool,
    ) -> bool {
        if self.streams.contains_key(&stream) {
            return true;
        }
        let standing = if self.kept < kept_max {
            self.kept += 1;
            Standing::Kept
        } else if is_voter() {
            Standing::Voter
        } else if self.guests < GUESTS_MAX {
            self.guests += 1;
            Standing::Guest
        } else {
            return false;
        };
        let name = None;
        self.streams.insert(stream, Caller { name, standing });
        true
    }

    /// The number of streams that stay open beyond [`KEPT_MAX`].
    pub(super) const fn extra(&self) -> usize {
        self.kept.saturating_sub(KEPT_MAX)
    }

    /// Whether a stream must be closed after its response.
    pub(super) fn is_over_limit(&self, stream: StreamId, kept_max: usize) -> bool {
        match self.streams.get(&stream).map(|caller| caller.standing) {
            Some(Standing::Guest) => true,
            Some(Standing::Kept) => self.kept > kept_max,
            Some(Standing::Voter) | None => false,
        }
    }

    pub(super) fn remove(&mut self, stream: StreamId) {
        match self.streams.remove(&stream).map(|caller| caller.standing) {
            Some(Standing::Kept) => self.kept -= 1,
            Some(Standing::Guest) => self.guests -= 1,
            Some(Standing::Voter) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_beyond_the_limit_never_crowd_out_a_voter() {
        let mut inbound = Inbound::default();
        let members = (0..1000).filter(|n| inbound.admit(StreamId(*n), 300, || false));
        assert_eq!(members.count(), 300 + GUESTS_MAX);
        assert!(!inbound.is_over_limit(StreamId(299), 300));
        assert!(inbound.is_over_limit(StreamId(300), 300));

        assert!(inbound.admit(StreamId(1000), 300, || true));
        assert!(!inbound.is_over_limit(StreamId(1000), 300));

        inbound.remove(StreamId(0));
        assert!(inbound.admit(StreamId(1001), 300, || false));
        let is_over_limit = inbound.is_over_limit(StreamId(1001), 300);
        assert!(!is_over_limit, "it gets the free place");
    }

    #[test]
    fn a_lower_limit_closes_only_the_excess() {
        let mut inbound = Inbound::default();
        assert!((0..300).all(|n| inbound.admit(StreamId(n), 300, || false)));
        assert!(inbound.is_over_limit(StreamId(0), 299));
        inbound.remove(StreamId(0));
        assert!(!inbound.is_over_limit(StreamId(1), 299));
    }
}
