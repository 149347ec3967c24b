//! The operations for fast topics, which work on whole batches.

use bytes::Bytes;
use thane::access::{Kind, Level, Need};
use thane::topics::Delivery;
use thane::topics::batches::{Batch, Batches};
use thane::{CommandError, Error};
use thane_http::admission::Class;
use thane_wire::rpc::{Payloads, ReadPayloads};

use super::parse_from;
use crate::operations::{Agent, Context, Operation, View, doubtful_if_stopped};

/// Only checks the caller's access to a topic.
pub(crate) struct CheckAccess<'a> {
    pub(crate) topic: &'a str,
    pub(crate) level: Level,
}

impl Operation for CheckAccess<'_> {
    type Output = ();
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::new(Kind::Topic, self.topic, self.level)]
    }

    async fn run(self, _cx: Context<'_>) -> Result<(), Error> {
        Ok(())
    }
}

/// Starts a subscription, and returns its first batch and the source of the others. The caller must
/// [check its access](CheckAccess) again whenever its principal changes.
pub(crate) struct Subscribe<'a> {
    pub(crate) topic: &'a str,
    pub(crate) from: &'a str,
}

impl Operation for Subscribe<'_> {
    type Output = (Batch, Batches);
    const VIEW: View = View::Topics;
    const WAITS: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Topic, self.topic)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Self::Output, Error> {
        let topic = cx.node().topic(self.topic);
        let from = match parse_from(self.from)? {
            Ok(start) => topic.reader(start).cursor().await?.into(),
            Err(cursor) => cursor,
        };
        let mut batches = topic.batches(from);
        let first = batches.recv().await.ok_or(CommandError::Stopped)??;
        Ok((first, batches))
    }
}

impl Operation for ReadPayloads {
    type Output = Payloads;
    const VIEW: View = View::Topics;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::read(Kind::Topic, &self.topic)]
    }

    async fn run(self, cx: Context<'_>) -> Result<Payloads, Error> {
        let subscribe = Subscribe {
            topic: &self.topic,
            from: &self.from,
        };
        let (batch, _) = subscribe.run(cx).await?;
        let most = usize::try_from(self.count)
            .ok()
            .filter(|count| *count > 0)
            .unwrap_or(usize::MAX);
        let mut cursor = batch.start;
        let mut read = Payloads::default();
        for mut run in batch.runs {
            let Delivery::Message { payload, .. } = &run.first else {
                break;
            };
            if batch.moved.is_some() || read.payloads.len() == most {
                break;
            }
            read.payloads.push(payload.to_vec());
            run.rest.truncate(most - read.payloads.len());
            cursor.advance(&run.first, run.cursor);
            cursor.advance_by(run.rest.len() as u64);
            read.payloads.extend(run.rest.into_iter().map(Vec::from));
        }
        read.cursor = if read.payloads.is_empty() {
            self.from
        } else {
            cursor.to_string()
        };
        Ok(read)
    }
}

/// Publishes messages, without a receipt.
pub(crate) struct PublishBatch<'a> {
    pub(crate) topic: &'a str,
    pub(crate) key: Option<Bytes>,
    pub(crate) payloads: &'a [Bytes],
}

impl Operation for PublishBatch<'_> {
    type Output = ();
    const VIEW: View = View::Topics;
    const CLASS: Class = Class::Topic;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::write(Kind::Topic, self.topic)]
    }

    async fn run(self, cx: Context<'_>) -> Result<(), Error> {
        let topic = cx.topic(self.topic);
        let published = topic
            .publish_with_key(self.key, self.payloads.to_vec())
            .await;
        published.map(drop).map_err(doubtful_if_stopped)
    }
}
