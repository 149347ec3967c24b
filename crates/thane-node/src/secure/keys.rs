//! The datagram keys that the core has chosen to keep, indexed by the stream whose handshake
//! exported them. The core limits their number.

use std::collections::{BTreeMap, BTreeSet};

use thane_core::StreamId;
use thane_core::identity::PacketFault;

use super::datagram::{Datagram, KeyId, Session};

#[derive(Debug, Default)]
pub(crate) struct Keys {
    sessions: BTreeMap<StreamId, Box<Session>>,
    /// A peer can repeat handshakes until it gets a particular key ID, so several sessions may
    /// share an ID.
    by_receiving_id: BTreeSet<(KeyId, StreamId)>,
    /// The keys of the handshake that the core is deciding on.
    offered: Option<(StreamId, Session)>,
}

impl Keys {
    /// Holds a handshake's keys until the core's outputs for it have been handled.
    pub(crate) fn offer(&mut self, stream: StreamId, session: Session) {
        self.offered = Some((stream, session));
    }

    pub(crate) fn withdraw_offer(&mut self) {
        self.offered = None;
    }

    /// Keeps the keys that were offered for this stream.
    pub(crate) fn keep(&mut self, stream: StreamId) {
        if let Some((_, session)) = self.offered.take_if(|(offered, _)| *offered == stream) {
            self.by_receiving_id
                .insert((session.receiving_id(), stream));
            self.sessions.insert(stream, Box::new(session));
        }
    }

    pub(crate) fn forget(&mut self, keys: StreamId) {
        if let Some(session) = self.sessions.remove(&keys) {
            self.by_receiving_id.remove(&(session.receiving_id(), keys));
        }
    }

    /// Returns `None` if there are no such keys.
    pub(crate) fn seal(&mut self, keys: StreamId, packet: &[u8]) -> Option<Vec<u8>> {
        self.sessions.get_mut(&keys)?.seal(packet)
    }

    /// Decrypts a datagram. Returns the stream whose keys decrypted it, and the plaintext.
    pub(crate) fn open(&mut self, bytes: &[u8]) -> Result<(StreamId, Vec<u8>), PacketFault> {
        let datagram = Datagram::decode(bytes)?;
        let id = datagram.key_id();
        let mut fault = PacketFault::UnknownKey;
        for (_, keys) in self
            .by_receiving_id
            .range((id, StreamId(0))..=(id, StreamId(u64::MAX)))
        {
            match self
                .sessions
                .get_mut(keys)
                .map(|session| session.open(datagram))
            {
                Some(Ok(packet)) => return Ok((*keys, packet)),
                Some(Err(PacketFault::Replayed)) => return Err(PacketFault::Replayed),
                _ => fault = PacketFault::Forged,
            }
        }
        Err(fault)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::datagram::Side;
    use super::*;

    /// Every second session has the same key ID.
    fn session(number: u8, side: Side) -> Session {
        let mut material = [[number; 36], [!number; 36]];
        material[0][32..].fill(number % 2);
        Session::new(&material, side)
    }

    #[test]
    fn keys_are_kept_only_for_the_stream_that_offered_them() {
        let mut keys = Keys::default();
        keys.offer(StreamId(1), session(1, Side::Dialer));
        keys.keep(StreamId(2));
        keys.withdraw_offer();
        keys.keep(StreamId(1));
        assert_eq!(
            [1, 2].map(|stream| keys.seal(StreamId(stream), b"ping")),
            [None, None]
        );
    }

    proptest! {
        #[test]
        fn a_datagram_opens_once_under_its_own_keys_while_they_are_kept(
            steps in proptest::collection::vec((0_u8..6, 0_u8..4), 0..60),
        ) {
            let mut keys = Keys::default();
            let mut kept = BTreeSet::new();
            let mut peers: Vec<_> = (0..6).map(|number| session(number, Side::Dialer)).collect();
            for (number, action) in steps {
                let stream = StreamId(number.into());
                if action == 0 {
                    keys.forget(stream);
                    kept.remove(&number);
                } else if action == 1 && kept.insert(number) {
                    keys.offer(stream, session(number, Side::Acceptor));
                    keys.keep(stream);
                }
                let datagram = peers[usize::from(number)].seal(b"ping").unwrap();
                if kept.contains(&number) {
                    prop_assert_eq!(keys.open(&datagram), Ok((stream, b"ping".to_vec())));
                    prop_assert_eq!(keys.open(&datagram), Err(PacketFault::Replayed));
                } else {
                    let is_shared = kept.iter().any(|other| other % 2 == number % 2);
                    let fault = if is_shared { PacketFault::Forged } else { PacketFault::UnknownKey };
                    prop_assert_eq!(keys.open(&datagram), Err(fault));
                }
                prop_assert_eq!(keys.by_receiving_id.len(), kept.len());
            }
        }
    }
}
