//! The topics layer's notifications: new messages for subscribers, and completed disk writes for
//! publishers.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use thane_core::topics::command::{OnDisk, REDEFINED, on_disk};
use tokio::sync::watch;

use crate::driver::LayerHandle;
use crate::node::Inner;
use crate::write_pacer::WritePacer;

/// The driver's end. It is dropped when the node stops, which wakes everything that waits.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    news: watch::Sender<()>,
    redefined: watch::Sender<()>,
    persisted: watch::Sender<OnDisk>,
}

/// The callers' end.
#[derive(Debug)]
pub(crate) struct Notifications {
    /// Changes when topics have new messages to read.
    pub(crate) news: watch::Receiver<()>,
    /// Changes when the route of a topic may have changed, before any caller can observe the cause.
    pub(crate) redefined: watch::Receiver<()>,
    /// `None` on a node without storage.
    pub(crate) persisted: Option<watch::Receiver<OnDisk>>,
    pub(crate) pacer: Arc<WritePacer>,
}

impl Notifier {
    pub(crate) fn subscribe(&self, has_storage: bool, pacer: Arc<WritePacer>) -> Notifications {
        Notifications {
            news: self.news.subscribe(),
            redefined: self.redefined.subscribe(),
            persisted: has_storage.then(|| self.persisted.subscribe()),
            pacer,
        }
    }
}

impl LayerHandle for Notifier {
    fn notify(&self, notification: &Bytes, _node: &Weak<Inner>) {
        match on_disk(notification) {
            Some(progress) => _ = self.persisted.send_replace(progress),
            None if notification == REDEFINED => self.redefined.send_replace(()),
            None => self.news.send_replace(()),
        }
    }
}
