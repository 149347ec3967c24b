//! The socket path and the locality of a service.
//!
//! Applications construct [`Service`] with struct literals, so it cannot gain fields. These values
//! are kept in [`Service::tagged_addresses`] instead, under names that a definition cannot contain.
//! A record has a separate part for them, which earlier releases skip.

use std::collections::BTreeMap;

use super::record::{Service, ServiceAddress};

/// The first character of every reserved name.
const RESERVED: char = '\0';
const SOCKET_PATH: &str = "\0socket_path";
const REGION: &str = "\0region";
const ZONE: &str = "\0zone";

/// Where an instance runs, in the terms of its cloud provider. Either value may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Locality<'a> {
    /// The region, such as `eu-west-1`.
    pub region: &'a str,
    /// The zone within the region, such as `eu-west-1a`.
    pub zone: &'a str,
}

impl Service {
    /// The path of the Unix socket that the service listens on, or an empty string.
    pub fn socket_path(&self) -> &str {
        self.reserved(SOCKET_PATH)
    }

    /// Sets the path of the service's Unix socket. An empty path removes it.
    pub fn set_socket_path(&mut self, path: &str) {
        self.set_reserved(SOCKET_PATH, path);
    }

    /// The region and zone of the instance, if it has either.
    pub fn locality(&self) -> Option<Locality<'_>> {
        let locality = Locality {
            region: self.reserved(REGION),
            zone: self.reserved(ZONE),
        };
        (locality != Locality::default()).then_some(locality)
    }

    /// Sets the region and zone of the instance. The default locality removes them.
    pub fn set_locality(&mut self, Locality { region, zone }: Locality<'_>) {
        self.set_reserved(REGION, region);
        self.set_reserved(ZONE, zone);
    }

    /// The tagged addresses, without the entries that hold the socket path and the locality.
    pub fn named_addresses(&self) -> impl Iterator<Item = (&str, &ServiceAddress)> {
        let all = self
            .tagged_addresses
            .iter()
            .map(|(name, address)| (name.as_str(), address));
        all.filter(|(name, _)| !name.starts_with(RESERVED))
    }

    /// Removes the reserved entries and returns them.
    pub(super) fn take_placement(&mut self) -> BTreeMap<String, ServiceAddress> {
        let all = std::mem::take(&mut self.tagged_addresses).into_iter();
        let (reserved, named) = all.partition(|(name, _)| name.starts_with(RESERVED));
        self.tagged_addresses = named;
        reserved
    }

    fn reserved(&self, name: &str) -> &str {
        self.tagged_addresses
            .get(name)
            .map_or("", |entry| &entry.address)
    }

    fn set_reserved(&mut self, name: &str, value: &str) {
        if value.is_empty() {
            self.tagged_addresses.remove(name);
        } else {
            self.tagged_addresses.insert(
                name.to_owned(),
                ServiceAddress {
                    address: value.to_owned(),
                    port: 0,
                },
            );
        }
    }
}
