//! Reports messages that peers have, but that this member cannot accept. The publisher sees no
//! error in that case, so only the receiver can notice.

use std::time::Duration;

use super::batch::{BatchId, MessageBatch};
use super::{Topic, Topics};
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// How long a batch must keep failing. Its key may be on its way, and a revoked publisher is
/// reported as a gap instead.
const REPORTED_AFTER: Duration = Duration::from_secs(10);
/// The interval between reports about one batch, which peers offer several times a second.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Time without another failure after which the batch is assumed to have expired on the peers.
const EXPIRED_AFTER: Duration = Duration::from_secs(300);

/// Why a batch cannot be accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rejection {
    UnknownKey,
    UntrustedKey,
    TooManyPublishers,
}

/// A batch that could not be accepted. Peers send the oldest batches first, so one for each topic
/// is enough.
#[derive(Debug)]
pub(super) struct Stall {
    id: BatchId,
    report_at: Time,
    last: Time,
}

impl Topic {
    /// Counts a failure, and returns whether a report about the batch is due.
    fn is_stalled_by(&mut self, id: &BatchId, now: Time) -> bool {
        self.stall.take_if(|Stall { id, last, .. }| {
            self.log.has(&id.sender, &(id.first..id.first + 1)) || now.since(*last) > EXPIRED_AFTER
        });
        let stall = self.stall.get_or_insert_with(|| Stall {
            id: id.clone(),
            report_at: now + REPORTED_AFTER,
            last: now,
        });
        if stall.id != *id {
            return false;
        }
        stall.last = now;
        let is_due = now >= stall.report_at;
        if is_due {
            stall.report_at = now + REPORT_INTERVAL;
        }
        is_due
    }
}

impl Topics {
    pub(super) fn report_rejection(
        &mut self,
        cx: &mut LayerContext<'_>,
        batch: &MessageBatch,
        why: Rejection,
    ) {
        let Some(topic) = self.by_id.get_mut(&batch.id.topic) else {
            return;
        };
        if !topic.is_stalled_by(&batch.id, cx.now()) {
            return;
        }
        let publisher = &batch.id.sender.member;
        let reason = match why {
            Rejection::UnknownKey if cx.requires_identities() => {
                "no valid identity has signed its key"
            }
            Rejection::UnknownKey => "no member has supplied its signing key",
            Rejection::UntrustedKey => {
                "its signing key is not trusted here; see 'thane topics keys'"
            }
            Rejection::TooManyPublishers => "the topic has too many publishers",
        };
        cx.counters().topic_posts_undelivered += 1;
        cx.notice(Level::Warn, "topic_undelivered", || {
            format!(
                "cannot deliver messages from {publisher} to topic {:?}: {reason}",
                topic.name
            )
        });
    }
}
