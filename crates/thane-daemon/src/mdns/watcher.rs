//! Listens for queries on interfaces as they come and go, since many machines start the agent
//! before the network.

use thane::task::boxed;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};

use super::Pace;
use super::records::Identity;
use super::responder;
use super::sockets::{self, Interface};

/// The responders and their interfaces.
#[derive(Debug)]
pub(super) struct Watcher {
    pace: Pace,
    /// The only interface to use.
    wanted: Option<String>,
    /// `None` if this node cannot be found.
    identity: Option<Identity>,
    responders: JoinSet<()>,
    /// Publishes the interfaces for queries.
    interfaces: watch::Sender<Vec<Interface>>,
    /// Whether listening failed, and must be retried even if the interfaces have not changed.
    failed: bool,
}

impl Watcher {
    /// Starts responding on `listeners`, which belong to `interfaces`.
    pub(super) fn new(
        pace: Pace,
        wanted: Option<String>,
        identity: Option<Identity>,
        interfaces: Vec<Interface>,
        listeners: Vec<UdpSocket>,
    ) -> Self {
        let responders = JoinSet::new();
        let interfaces = watch::Sender::new(interfaces);
        let mut watcher = Self {
            pace,
            wanted,
            identity,
            responders,
            interfaces,
            failed: false,
        };
        watcher.answer_on(listeners);
        watcher
    }

    /// Subscribes to the current interfaces and their changes.
    pub(super) fn interfaces(&self) -> watch::Receiver<Vec<Interface>> {
        self.interfaces.subscribe()
    }

    /// Polls the interfaces until the task is aborted.
    pub(super) async fn run(mut self) {
        let mut looks = interval(self.pace.look_interval);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            looks.tick().await;
            // If the interfaces cannot be listed, try again on the next tick.
            let Ok(found) = sockets::interfaces(self.wanted.as_deref()) else {
                continue;
            };
            if self.failed || *self.interfaces.borrow() != found {
                self.listen_again(&found);
                self.interfaces.send_replace(found);
            }
        }
    }

    /// Replaces all sockets. A socket keeps its group membership on an interface that has gone, and
    /// the number of memberships per socket is limited.
    fn listen_again(&mut self, found: &[Interface]) {
        self.responders.abort_all();
        if self.identity.is_none() {
            return;
        }
        let names: Vec<_> = found
            .iter()
            .map(|interface| interface.name.as_str())
            .collect();
        let names = if names.is_empty() {
            "no interface".to_owned()
        } else {
            names.join(", ")
        };
        match sockets::listen(found, self.pace.port) {
            Ok(listeners) => {
                info!(target: "agent.mdns", "Interfaces have changed: listening for mDNS queries on {names}");
                self.failed = false;
                self.answer_on(listeners);
            }
            Err(error) => {
                if !self.failed {
                    warn!(target: "agent.mdns", "Peers cannot find this node by mDNS: cannot listen on {names}: {error}; \
                         retrying");
                }
                self.failed = true;
            }
        }
    }

    fn answer_on(&mut self, listeners: Vec<UdpSocket>) {
        while self.responders.try_join_next().is_some() {}
        if let Some(identity) = &self.identity {
            for socket in listeners {
                self.responders
                    .spawn(boxed(responder::run(socket, identity.clone())));
            }
        }
    }
}
