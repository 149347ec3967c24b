//! The live members as a value that stays up to date.

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thane_core::{CommandError, Error, Member, Rejoining};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::driver::events::{Event, Events};
use crate::driver::{Command, Search};
use crate::in_flight::{InFlight, stream_of};
use crate::node::{Inner, Node};
use crate::task::boxed;

/// Minimum interval between two reads of the member list, so that a burst of changes costs the node
/// only a few reads.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);

/// The interval between two reads while the node is cut off. That can end without an event: the voters may
/// change, or a member that was never listed in this run may be removed.
const CUT_OFF_INTERVAL: Duration = Duration::from_secs(1);

/// The error message for a request that fails during [`Node::awaits_first_join`].
#[cfg(feature = "layers")]
pub(crate) const NOT_JOINED: &str =
    "this node has not joined its cluster yet; retry shortly, or check its seeds";

/// `None` until the node has joined its cluster.
type List = Option<Members>;

/// One list of a [`MemberWatch`], which dereferences to the members. Clones are cheap.
#[derive(Debug, Clone, PartialEq)]
pub struct Members {
    live: Arc<[Member]>,
    is_cut_off: bool,
}

impl Members {
    /// Whether this node may be on the losing side of a partition, so that the missing members may still
    /// be running. Do not take over their work while it is.
    ///
    /// The side with a majority of the voters is never cut off. Without voters, a node is cut off once
    /// it has lost more than half of all other members within five minutes, whatever their tags are. That
    /// ends when they return, or are removed with [`Node::force_leave`].
    pub const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }
}

impl Deref for Members {
    type Target = [Member];

    fn deref(&self) -> &[Member] {
        &self.live
    }
}

/// The live members, ordered by name: see [`Node::watch_members`].
///
/// The list changes when a member joins, leaves, fails or [restarts](Member::run), or changes its
/// address or tags, and when this node is [cut off](Members::is_cut_off). A member that is suspected or
/// [unreachable](Event::Unreachable) stays in the list, so that a brief outage does not move work
/// that is assigned by this list. A slow reader skips to the latest list. Clones are cheap, and do not
/// keep the node running. As a stream, it yields the results of [`MemberWatch::changed`].
#[derive(Debug, Clone)]
pub struct MemberWatch {
    list: watch::Receiver<List>,
    in_flight: InFlight<(Self, Result<Members, Error>)>,
}

stream_of!(MemberWatch, Members, |watch| watch.changed().await);

impl Node {
    /// Watches the live members that have all of these tags, including this node. Pass `&[]` to
    /// watch every member.
    ///
    /// A node with [seeds](crate::Builder::seeds) has no list until it has joined through them, so
    /// an empty list means that no member matches. A node that remembers members from its previous
    /// run first tries to reach them. Any other node starts as a cluster of one.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), thane::Error> {
    /// use thane::Node;
    ///
    /// let db = Node::builder().name("db-1").bind("127.0.0.1:0").tag("role", "db").start().await?;
    /// let web = Node::builder().name("web-1").bind("127.0.0.1:0").seeds(db.local_addr()).start().await?;
    /// let mut databases = web.watch_members(&[("role", "db")]);
    /// assert_eq!(&*databases.changed().await?[0].name, "db-1");
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_members(&self, tags: &[(&str, &str)]) -> MemberWatch {
        let tags = tags
            .iter()
            .map(|&(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        let (list, receiver) = watch::channel(None);
        let node = Arc::downgrade(&self.inner);
        self.inner.runtime.spawn(boxed(async move {
            tokio::select! {
                biased;
                () = list.closed() => {}
                _ = follow(node, tags, &list) => {}
            }
        }));
        MemberWatch {
            list: receiver,
            in_flight: InFlight::default(),
        }
    }

    /// Whether this node expects members, but has no member list from a peer. A node that is cut off
    /// still knows its failed peers.
    pub(crate) async fn awaits_first_join(&self) -> bool {
        match self.ask(|reply| Command::Search { reply }).await {
            Some(Search::Alone { .. }) => {
                let is_alone = self.read(|core| {
                    core.counters().push_pulls == 0 || core.members().nth(1).is_none()
                });
                is_alone.await == Some(true)
            }
            Some(Search::Rejoining(progress)) => progress == Rejoining::FirstAttempt,
            _ => false,
        }
    }

    /// Returns the live members that have these tags.
    async fn live_members(&self, tags: &[(String, String)]) -> Option<Members> {
        let voters = cfg_select! {
            feature = "layers" => self.authority().await.ok().flatten().map_or_default(|it| it.voters),
            _ => Vec::new(),
        };
        let read =
            self.read(move |core| (core.members().collect::<Vec<_>>(), core.is_cut_off(&voters)));
        let (mut live, is_cut_off) = read.await?;
        live.retain(|member| is_selected(member, tags));
        Some(Members {
            live: live.into(),
            is_cut_off,
        })
    }
}

impl MemberWatch {
    /// Returns the latest list without waiting.
    ///
    /// # Errors
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the list is not known yet, or the node has
    /// stopped. Use [`MemberWatch::changed`] to wait for the first list, which takes a moment even
    /// on a node that has joined.
    pub fn current(&self) -> Result<Members, Error> {
        self.list
            .has_changed()
            .map_err(|_closed| CommandError::Stopped)?;
        self.list.borrow().clone().ok_or_else(|| {
            Error::unavailable(
                "the members are not known yet; await MemberWatch::changed for the first list",
            )
        })
    }

    /// Waits for a list that this receiver has not waited for yet. The first call returns as soon
    /// as the list is known. Cancel-safe.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn changed(&mut self) -> Result<Members, Error> {
        self.list
            .changed()
            .await
            .map_err(|_closed| CommandError::Stopped)?;
        self.wait_for(|_| true).await
    }

    /// Waits until the list is known and satisfies the condition, and returns it. Cancel-safe.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&Members) -> bool,
    ) -> Result<Members, Error> {
        self.list
            .has_changed()
            .map_err(|_closed| CommandError::Stopped)?;
        let list = self
            .list
            .wait_for(|list| list.as_ref().is_some_and(&mut condition))
            .await;
        Ok(list
            .ok()
            .and_then(|list| list.clone())
            .ok_or(CommandError::Stopped)?)
    }
}

/// Keeps `list` up to date until the node stops. Events only trigger a new read, so missing some
/// does no harm.
async fn follow(
    node: Weak<Inner>,
    tags: Vec<(String, String)>,
    list: &watch::Sender<List>,
) -> Option<()> {
    while Node::upgrade(&node)?.awaits_first_join().await {
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
    loop {
        // Subscribe before reading, so that no change falls in between.
        let events = Node::upgrade(&node)?.events();
        let members = Node::upgrade(&node)?.live_members(&tags).await?;
        let is_cut_off = members.is_cut_off;
        let is_known = |known: &Members| {
            known.is_cut_off == is_cut_off && identities(known).eq(identities(&members))
        };
        if !list.borrow().as_ref().is_some_and(is_known) {
            list.send_replace(Some(members));
        }
        let interval = if is_cut_off {
            CUT_OFF_INTERVAL
        } else {
            Duration::MAX
        };
        timeout(interval, next_change(events))
            .await
            .unwrap_or(Some(()))?;
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

fn is_selected(member: &Member, wanted: &[(String, String)]) -> bool {
    member.status.is_live()
        && wanted
            .iter()
            .all(|(key, value)| member.tags().get(key) == Some(value))
}

/// The fields whose change makes a new list.
fn identities(members: &[Member]) -> impl Iterator<Item = impl PartialEq> {
    members
        .iter()
        .map(|member| (&member.name, member.addr, &member.meta))
}

/// Waits until the list may have changed. Returns `None` if the node has stopped.
async fn next_change(mut events: Events) -> Option<()> {
    use Event::{Query, Reachable, Refuted, Suspected, Told, Unreachable, User};
    while let User(_) | Query(_) | Told(_) | Suspected(_) | Refuted(_) | Unreachable(_)
    | Reachable(_) = events.next().await?
    {}
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EVENT_QUEUE_MAX;
    use crate::layer::Notification;

    #[tokio::test]
    async fn missed_events_count_as_a_change() {
        let node = Node::builder()
            .name("a")
            .bind("127.0.0.1:0")
            .start()
            .await
            .unwrap();
        let events = node.events();
        for _ in 0..=EVENT_QUEUE_MAX {
            node.inner.hub.publish(Event::Told(Notification {
                layer: 40,
                what: "unrelated".into(),
            }));
        }
        assert_eq!(
            timeout(Duration::from_secs(60), next_change(events)).await,
            Ok(Some(()))
        );
    }
}
