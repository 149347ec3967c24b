//! Lookup of hosts by address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::world::HostId;

/// Hosts by address. Most worlds assign consecutive addresses, in which case a host's index can be
/// computed from its address.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    by_host: Vec<SocketAddr>,
    by_addr: BTreeMap<SocketAddr, HostId>,
}

impl Addresses {
    /// Adds the next host. Returns false if another host has the address.
    pub(crate) fn add(&mut self, addr: SocketAddr, host: HostId) -> bool {
        debug_assert_eq!(
            host.index(),
            self.by_host.len(),
            "hosts must be added in index order"
        );
        self.by_host.push(addr);
        self.by_addr.insert(addr, host).is_none()
    }

    /// Changes a host's address. The old address becomes unreachable. Returns false if another host
    /// has the new address.
    pub(crate) fn change(&mut self, host: HostId, addr: SocketAddr) -> bool {
        if self.find(addr).is_some() {
            return false;
        }
        let old = std::mem::replace(&mut self.by_host[host.index()], addr);
        self.by_addr.remove(&old);
        self.by_addr.insert(addr, host);
        true
    }

    pub(crate) fn find(&self, addr: SocketAddr) -> Option<HostId> {
        let likely = self.likely_place(addr);
        match likely.and_then(|place| self.by_host.get(place)) {
            Some(there) if *there == addr => likely.map(HostId::numbered),
            _ => self.by_addr.get(&addr).copied(),
        }
    }

    /// The host's index, assuming that all addresses are consecutive.
    fn likely_place(&self, addr: SocketAddr) -> Option<usize> {
        match (addr.ip(), self.by_host.first()?.ip()) {
            (IpAddr::V4(addr), IpAddr::V4(first)) => {
                Some(addr.to_bits().checked_sub(first.to_bits())? as usize)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_map_to_their_hosts_in_any_order() {
        let mut addresses = Addresses::default();
        let all = [
            "10.0.0.1:1",
            "10.0.0.2:1",
            "10.0.0.4:1",
            "10.0.0.3:1",
            "10.0.0.3:2",
            "[::1]:1",
            "9.0.0.1:1",
        ];
        let all = all.map(|addr| addr.parse().unwrap());
        for (place, addr) in all.into_iter().enumerate() {
            assert!(addresses.add(addr, HostId::numbered(place)));
        }
        for (place, addr) in all.into_iter().enumerate() {
            assert_eq!(
                addresses.find(addr),
                Some(HostId::numbered(place)),
                "{addr}"
            );
        }
        assert_eq!(addresses.find("10.0.0.2:2".parse().unwrap()), None);
        let old = all[1];
        let new = "10.0.0.9:1".parse().unwrap();
        assert!(
            !addresses.change(HostId::numbered(1), all[2]),
            "the address is already in use"
        );
        assert!(addresses.change(HostId::numbered(1), new));
        assert_eq!(
            (addresses.find(old), addresses.find(new)),
            (None, Some(HostId::numbered(1)))
        );
        assert!(
            !addresses.add(all[2], HostId::numbered(7)),
            "the address is already in use"
        );
    }
}
