//! The topics layer's notifications: new messages for subscribers, free capacity and completed disk
//! writes for publishers, changes of the member's log, and requests to check the voters.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use thane_core::cluster_log::VoterCheck;
use thane_core::topics::command::{HAS_ROOM, OnDisk, REDEFINED, on_disk};
use tokio::sync::watch;

use super::voter_check;
use crate::driver::LayerHandle;
use crate::node::Inner;
use crate::sync::lock;
use crate::write_pacer::WritePacer;

/// A channel for each topic that has subscribers, by name.
type News = Mutex<BTreeMap<Vec<u8>, watch::Sender<()>>>;

/// The driver's end. It is dropped when the node stops, which wakes everything that waits.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    news: Arc<News>,
    room: watch::Sender<()>,
    redefined: watch::Sender<()>,
    log: watch::Sender<()>,
    persisted: watch::Sender<OnDisk>,
}

/// The callers' end.
#[derive(Debug)]
pub(crate) struct Notifications {
    news: Weak<News>,
    /// Changes when a topic that was busy accepts messages again.
    pub(crate) room: watch::Receiver<()>,
    /// Changes when the route of a topic may have changed, before any caller can observe the cause.
    pub(crate) redefined: watch::Receiver<()>,
    /// Changes with [`Node::log_view`](crate::Node::log_view).
    pub(super) log: watch::Receiver<()>,
    /// `None` on a node without storage.
    pub(crate) persisted: Option<watch::Receiver<OnDisk>>,
    pub(crate) pacer: Arc<WritePacer>,
}

impl Notifications {
    /// Returns a channel that changes when this topic may have new messages, or is deleted.
    pub(crate) fn news(&self, topic: &str) -> watch::Receiver<()> {
        // After the node has stopped, the temporary table closes the channel.
        let news = self.news.upgrade().unwrap_or_default();
        let mut news = lock(&news);
        if !news.contains_key(topic.as_bytes()) {
            news.retain(|_, sender| !sender.is_closed());
        }
        news.entry(topic.into()).or_default().subscribe()
    }
}

impl Notifier {
    pub(crate) fn subscribe(&self, has_storage: bool, pacer: Arc<WritePacer>) -> Notifications {
        Notifications {
            news: Arc::downgrade(&self.news),
            room: self.room.subscribe(),
            redefined: self.redefined.subscribe(),
            log: self.log.subscribe(),
            persisted: has_storage.then(|| self.persisted.subscribe()),
            pacer,
        }
    }
}

impl LayerHandle for Notifier {
    fn notify(&self, notification: &Bytes, node: &Weak<Inner>) {
        match on_disk(notification) {
            Some(progress) => _ = self.persisted.send_replace(progress),
            None if notification == REDEFINED => {
                self.redefined.send_replace(());
                // One definition can also displace a topic with another name, such as an archive.
                for sender in lock(&self.news).values() {
                    sender.send_replace(());
                }
            }
            None if notification == HAS_ROOM => self.room.send_replace(()),
            None if notification == VoterCheck::PREFIX => self.log.send_replace(()),
            None if notification.starts_with(VoterCheck::PREFIX) => {
                voter_check::start(&notification.slice(VoterCheck::PREFIX.len()..), node);
            }
            None => {
                if let Some(sender) = lock(&self.news).get(&notification[..]) {
                    sender.send_replace(());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_wakes_only_the_subscribers_of_its_topic() {
        let notifier = Notifier::default();
        let notifications = notifier.subscribe(false, Arc::default());
        drop(notifications.news("abandoned"));
        let busy = notifications.news("busy");
        let quiet = notifications.news("quiet");
        assert_eq!(lock(&notifier.news).len(), 2);

        notifier.notify(&"busy".into(), &Weak::new());
        notifier.notify(&HAS_ROOM.into(), &Weak::new());
        assert!(busy.has_changed().unwrap());
        assert!(notifications.room.has_changed().unwrap());
        assert!(!quiet.has_changed().unwrap());

        drop(notifier);
        assert!(quiet.has_changed().is_err());
        assert!(notifications.news("late").has_changed().is_err());
    }
}
