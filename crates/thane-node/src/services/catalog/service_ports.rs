//! Connects to the ports of lost instances when the core asks for it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Weak;
use std::time::Duration;

use thane_core::Input;
use thane_core::services::PortTestResult;
use thane_core::services::command::ServicesCommand;
use thane_wire::CollectExt;
use thane_wire::gossip::digest;
use tokio::task::JoinSet;

use super::{Catalog, Instance, Subject};
use crate::node::{Inner, Node};
use crate::services::Health;

/// Maximum number of services in a test, and of instances of each.
const SAMPLE: usize = 3;
/// Long enough for the kernel to repeat a lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

impl Catalog {
    /// Like [`Catalog::follow`], but also responds to the core's requests for port tests.
    pub(crate) async fn follow_and_test(self, node: Weak<Inner>, tests_ports: bool) {
        let mut requests = self.0.port_test.subscribe();
        let test_all = async {
            let mut logged = None;
            while requests.changed().await.is_ok() {
                if requests.borrow().is_none() {
                    logged = None;
                    continue;
                }
                let result = if tests_ports {
                    self.test_ports().await
                } else {
                    PortTestResult::Closed
                };
                if tests_ports && logged.replace(result) != Some(result) {
                    let finding = if result == PortTestResult::Open {
                        "accept connections, so lookups keep them"
                    } else {
                        "accept no connections, so lookups prefer the others"
                    };
                    tracing::info!(target: "thane::serf", kind = "port_test", "this node is cut off; the lost instances {finding}");
                }
                if let Some(node) = Node::upgrade(&node) {
                    let report = match result {
                        PortTestResult::Open => ServicesCommand::PortsOpen,
                        PortTestResult::Closed => ServicesCommand::PortsClosed,
                    };
                    // This fails only if the node has stopped.
                    _ = node.submit(Input::Services(report)).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.clone().follow() => {}
            () = test_all => {}
        }
    }

    /// One service is enough, because a firewall may admit only the ports that this host uses.
    async fn test_ports(&self) -> PortTestResult {
        let samples = self.lost_addresses();
        let mut connections = JoinSet::new();
        for (service, addrs) in samples.iter().enumerate() {
            for &addr in addrs {
                let host = self.0.host.clone();
                connections.spawn(async move {
                    let connected = tokio::time::timeout(CONNECT_TIMEOUT, host.connect(addr)).await;
                    matches!(connected, Ok(Ok(_))).then_some(service)
                });
            }
        }

        let mut accepted = [0; SAMPLE];
        while let Some(connected) = connections.join_next().await {
            if let Ok(Some(service)) = connected {
                accepted[service] += 1;
                if accepted[service] * 2 > samples[service].len() {
                    return PortTestResult::Open;
                }
            }
        }
        PortTestResult::Closed
    }

    /// Chooses lost instances on different hosts, for the services that clients are using and
    /// then for the largest.
    fn lost_addresses(&self) -> Vec<Vec<SocketAddr>> {
        let watched = self.waited_for().keys().cloned().collect_set();
        let salt = self.0.host.random::<8>().unwrap_or_default();
        let index = self.read();
        let looked_up = crate::sync::lock(&index.looked_up)
            .iter()
            .map(|name| name.to_lowercase())
            .collect_set();
        let is_lost = |it: &&Instance| {
            index.doubts.silent.contains(&it.node.name)
                || index.doubts.presumed.contains(&it.node.name)
        };

        let mut samples = BTreeMap::new();
        for (name, instances) in index.services() {
            // A shared address, such as a virtual IP, says nothing about the lost hosts.
            let mut hosts = BTreeMap::<_, Vec<_>>::new();
            for instance in instances {
                hosts.entry(endpoint(instance)).or_default().push(instance);
            }
            let lost = hosts
                .iter()
                .filter(|(_, sharers)| sharers.len() == 1 && is_lost(&sharers[0]));
            let shuffled = lost
                .filter_map(|(addr, it)| {
                    Some((
                        digest(&[&salt, it[0].node.name.as_bytes()].concat()),
                        (*addr)?,
                    ))
                })
                .collect_map();
            if !shuffled.is_empty() {
                let rank = Reverse((
                    watched.contains(&Subject::service(name)) || looked_up.contains(&**name),
                    shuffled.len(),
                    name,
                ));
                samples.insert(rank, shuffled.into_values().take(SAMPLE).collect());
            }
        }
        samples.into_values().take(SAMPLE).collect()
    }
}

/// The address at which a healthy instance should accept connections from other hosts.
fn endpoint(instance: &Instance) -> Option<SocketAddr> {
    let service = &instance.service;
    if service.is_agent_api() || Health::worst(&service.checks) == Health::Critical {
        return None;
    }
    let host = instance.node.address.parse::<IpAddr>().ok()?;
    let is_routable = |ip: &IpAddr| match ip.to_canonical() {
        ip if ip.is_loopback() => host.is_loopback(),
        IpAddr::V4(ip) => !(ip.is_link_local() || ip.is_unspecified()),
        IpAddr::V6(ip) => !(ip.is_unicast_link_local() || ip.is_unspecified()),
    };
    let ip = service
        .address
        .parse()
        .ok()
        .filter(is_routable)
        .unwrap_or(host);
    let port = u16::try_from(service.port).ok().filter(|port| *port != 0)?;
    Some(SocketAddr::new(ip, port))
}
