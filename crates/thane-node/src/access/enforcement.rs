//! Whether each member enforces ACLs. Members announce this, so every member knows it without
//! sending a request.

use std::collections::BTreeMap;
use std::sync::Arc;

use thane_core::{Capabilities, Config, Status, calls, kv, operator, services};
use thane_wire::CollectExt;

use crate::node::Node;

/// How a member that has the cluster's data treats its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Enforcement {
    /// It checks their tokens against the policies.
    Enforced,
    /// It serves them without regard to the policies.
    Open,
}

impl Enforcement {
    /// Makes a node announce this value. Call it from
    /// [`Builder::configure`](crate::Builder::configure). A node without operator keys need not
    /// announce anything, because it cannot enforce ACLs.
    pub fn announce(self, config: &mut Config) {
        let announced = match self {
            Self::Enforced => Capabilities::ENFORCES_ACL,
            Self::Open => Capabilities::IGNORES_ACL,
        };
        config.abilities = config.abilities | announced;
    }

    /// Returns `None` for a member that has no data to serve, such as a Serf agent.
    fn of(announced: Capabilities) -> Option<Self> {
        let runs = |layer| announced.has(Capabilities::layer(layer));
        if announced.has(Capabilities::ENFORCES_ACL) {
            return Some(Self::Enforced);
        }
        let layers = [
            operator::NUMBER,
            calls::NUMBER,
            kv::NUMBER,
            services::NUMBER,
        ];
        let has_data = layers.into_iter().any(runs) && !announced.is_outdated();
        has_data.then_some(Self::Open)
    }
}

impl Node {
    /// Returns whether each live member enforces ACLs, including this node. Members that replicate
    /// no data are omitted.
    #[doc(hidden)]
    pub async fn acl_enforcement(&self) -> BTreeMap<Arc<str>, Enforcement> {
        self.enforcement_of(|status| status == Status::Alive).await
    }

    /// Like [`Node::acl_enforcement`], but for the members that are not alive. Returns their last
    /// announcements.
    #[doc(hidden)]
    pub async fn acl_enforcement_of_departed(&self) -> BTreeMap<Arc<str>, Enforcement> {
        self.enforcement_of(|status| status != Status::Alive).await
    }

    async fn enforcement_of(
        &self,
        is_wanted: fn(Status) -> bool,
    ) -> BTreeMap<Arc<str>, Enforcement> {
        let members = self.read(move |core| {
            let wanted = core
                .member_capabilities()
                .filter(|(member, _)| is_wanted(member.status));
            wanted
                .filter_map(|(member, announced)| Some((member.name, Enforcement::of(announced)?)))
                .collect_map()
        });
        members.await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_with_data_is_open_unless_it_announces_otherwise() {
        let with_store = Capabilities::CORE | Capabilities::layer(kv::NUMBER);
        let with_policies = with_store | Capabilities::layer(operator::NUMBER);
        for (announced, expected) in [
            (Capabilities::NONE, None),
            (Capabilities::CORE, None),
            (with_store, Some(Enforcement::Open)),
            (with_policies, Some(Enforcement::Open)),
            (
                with_policies | Capabilities::IGNORES_ACL,
                Some(Enforcement::Open),
            ),
            (
                with_policies | Capabilities::ENFORCES_ACL,
                Some(Enforcement::Enforced),
            ),
        ] {
            assert_eq!(Enforcement::of(announced), expected, "{announced:?}");
        }
    }
}
