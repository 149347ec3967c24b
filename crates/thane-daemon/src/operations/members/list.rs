//! A cached member list for clients, valid until the node's state changes.

use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use thane::access::{Kind, Level, Need, Principal};
use thane::sync::lock;
use thane::{Member, Node};
use thane_wire::rpc;

use crate::events::event::rpc_member;

/// The most recently requested list.
#[derive(Debug, Default)]
pub(crate) struct MemberList {
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    list: Option<Arc<Listed>>,
    /// Whether the list was requested since the last call to `tidy`.
    is_wanted: bool,
}

/// All members at one moment.
#[derive(Debug)]
pub(crate) struct Listed {
    /// The [`Node::revision`], read before the list was built.
    revision: u64,
    pub(crate) members: Vec<Member>,
    /// The names of the unreachable members, in order.
    unreachable: Vec<Arc<str>>,
    /// The encoded response that lists all members.
    body: OnceLock<Bytes>,
}

impl MemberList {
    /// Returns the current members. Queries the node only if its state may have changed.
    pub(crate) async fn now(&self, node: &Node) -> Arc<Listed> {
        let revision = node.revision();
        let before = {
            let mut cache = lock(&self.cache);
            cache.is_wanted = true;
            cache.list.clone()
        };
        if let Some(listed) = before.as_ref().filter(|listed| listed.revision == revision) {
            return Arc::clone(listed);
        }
        let (members, unreachable) = tokio::join!(node.members(), node.unreachable_members());
        // Most state changes leave the list as it was, and encoding a large cluster is slow.
        let body = match before {
            Some(before)
                if looks_same(&before.members, &members) && before.unreachable == unreachable =>
            {
                before.body.clone()
            }
            _ => OnceLock::new(),
        };
        let listed = Arc::new(Listed {
            revision,
            members,
            unreachable,
            body,
        });
        lock(&self.cache).list = Some(Arc::clone(&listed));
        listed
    }

    /// Frees the list if it was not requested since the last call.
    pub(in crate::operations) fn tidy(&self) {
        let mut cache = lock(&self.cache);
        if !std::mem::take(&mut cache.is_wanted) {
            cache.list = None;
        }
    }
}

impl Listed {
    /// Returns the members that a client may read.
    pub(super) fn visible_to(self: Arc<Self>, principal: &Principal) -> Arc<Self> {
        if principal.meets(&Need::prefix(Kind::Node, "", Level::Read)) {
            return self;
        }
        let visible = self
            .members
            .iter()
            .filter(|member| principal.sees(Kind::Node, &member.name));
        let members = visible.cloned().collect();
        Arc::new(Self {
            revision: self.revision,
            members,
            unreachable: self.unreachable.clone(),
            body: OnceLock::new(),
        })
    }

    /// Returns the RPC form of the members that match.
    pub(super) fn select(&self, matches: impl Fn(&Member) -> bool) -> rpc::MemberList {
        let mut list = rpc::MemberList::default();
        for member in self.members.iter().filter(|member| matches(member)) {
            list.push(
                rpc_member(member),
                self.unreachable.binary_search(&member.name).is_ok(),
            );
        }
        list
    }

    /// Returns the encoded response that lists all members.
    pub(crate) fn body(&self) -> Bytes {
        let encoded = || {
            let mut bytes: Vec<u8> = Vec::new();
            self.select(|_| true).encode(&mut bytes);
            bytes.into()
        };
        self.body.get_or_init(encoded).clone()
    }
}

/// Whether the two lists look identical to clients.
fn looks_same(before: &[Member], now: &[Member]) -> bool {
    let looks = |member: &Member| (member.addr, member.status, member.versions);
    before.len() == now.len()
        && before.iter().zip(now).all(|(before, now)| {
            looks(before) == looks(now) && before.name == now.name && before.meta == now.meta
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changes_are_listed_immediately_and_an_unchanged_list_is_encoded_once() {
        let node = Node::builder()
            .name("a")
            .bind("127.0.0.1:0")
            .start()
            .await
            .unwrap();
        let list = MemberList::default();
        let first: Bytes = list.now(&node).await.body();
        // An event changes the node's state but not the list.
        node.user_event("e", "", thane::Coalesce::No).await.unwrap();
        assert_eq!(list.now(&node).await.body().as_ptr(), first.as_ptr());
        node.set_tags([("role".to_owned(), "web".to_owned())].into())
            .await
            .unwrap();
        let listed: Arc<Listed> = list.now(&node).await;
        assert_eq!(listed.members[0].tags()["role"], "web");
        assert_ne!(listed.body(), first);
        list.tidy();
        assert!(
            lock(&list.cache).list.is_some(),
            "the list was requested since the last cleanup"
        );
        list.tidy();
        assert!(lock(&list.cache).list.is_none());
    }
}
