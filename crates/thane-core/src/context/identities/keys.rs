//! An index of the datagram keys that the driver holds. The keys themselves never reach the core.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::Peer;
use crate::api::output::StreamId;
use crate::util::time::Time;

/// Number of key pairs kept for one name. Each side sends with its newest pair, but the two sides
/// may disagree on which pair is newest.
const PAIRS_RETAINED: usize = 3;

/// The keys from one handshake.
#[derive(Debug)]
pub(crate) struct KeyPair {
    pub(crate) id: StreamId,
    pub(crate) peer: Arc<Peer>,
    /// The address that was dialed, or from which the last packet came.
    pub(crate) seen_at: Option<SocketAddr>,
    pub(crate) since: Time,
    /// Whether the peer is known to have the keys. A dialer may give up before it has read the
    /// acceptor's hello.
    pub(crate) is_confirmed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct DatagramKeys {
    /// Oldest first.
    by_name: BTreeMap<Arc<str>, Vec<KeyPair>>,
    names: BTreeMap<StreamId, Arc<str>>,
}

impl DatagramKeys {
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }

    /// The number of members for which there are keys.
    pub(crate) fn members(&self) -> usize {
        self.by_name.len()
    }

    pub(crate) fn add(&mut self, pair: KeyPair) {
        self.names.insert(pair.id, pair.peer.name.clone());
        self.by_name
            .entry(pair.peer.name.clone())
            .or_default()
            .push(pair);
    }

    pub(crate) fn contains(&self, id: StreamId) -> bool {
        self.names.contains_key(&id)
    }

    pub(crate) fn get_mut(&mut self, id: StreamId) -> Option<&mut KeyPair> {
        self.by_name
            .get_mut(self.names.get(&id)?)?
            .iter_mut()
            .find(|pair| pair.id == id)
    }

    /// Returns the newest usable keys for the machine with this name at one of these addresses.
    pub(crate) fn newest(&self, name: &str, addrs: [SocketAddr; 2]) -> Option<&KeyPair> {
        let is_there = |pair: &KeyPair| {
            addrs
                .iter()
                .any(|addr| pair.peer.addr == *addr || pair.seen_at == Some(*addr))
        };
        self.by_name
            .get(name)?
            .iter()
            .rev()
            .find(|pair| pair.is_confirmed && is_there(pair))
    }

    /// Returns the key pairs for this name that newer pairs have replaced.
    pub(crate) fn surplus(&self, name: &str) -> Vec<StreamId> {
        let confirmed = self.of(name).iter().rev().filter(|pair| pair.is_confirmed);
        confirmed.skip(PAIRS_RETAINED).map(|pair| pair.id).collect()
    }

    pub(crate) fn of(&self, name: &str) -> &[KeyPair] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &KeyPair> {
        self.by_name.values().flatten()
    }

    /// Removes a key pair. Returns whether it was in the index.
    pub(crate) fn remove(&mut self, id: StreamId) -> bool {
        let Some(name) = self.names.remove(&id) else {
            return false;
        };
        if let Some(pairs) = self.by_name.get_mut(&name) {
            pairs.retain(|pair| pair.id != id);
            if pairs.is_empty() {
                self.by_name.remove(&name);
            }
        }
        true
    }
}
