//! The topics' section of a backup.
//!
//! A message is numbered and signed by its publisher, so only that process could restore it
//! unchanged. A restore therefore republishes the payloads in their original order. Deliveries
//! cannot be undone, so a restore never removes or repeats a message.

use bytes::Bytes;
use thane::topics::{Delivery, ORIGINAL_NAME, Order, Settings, Summary, Topic, Words};
use thane::{Error, ErrorCode, Freshness, Node};
use thane_api::backup::{Message, RESTORE_WARNING, TopicHistory};
use thane_term::local_time::unix_ms;
use thane_wire::rpc::RestoreReport;

use super::has_voters;
use super::restore::unsupported;
use crate::operations::Consistency;

/// Maximum number of messages that are published together, and their approximate maximum size.
const BATCH_MESSAGES_MAX: usize = 1024;
const BATCH_BYTES: usize = 256 << 10;
/// Topics are read after a backup gets its time. A message that is newer by more than this comes
/// from a wrong clock.
const SAVE_MS_MAX: u64 = 10_000;

pub(super) async fn saved(
    node: &Node,
    consistency: Consistency,
) -> Result<Vec<TopicHistory>, Error> {
    let mut saved = Vec::new();
    for Summary { name, settings, .. } in node.topics().await? {
        match history(node, &name, consistency).await {
            Ok(messages) => saved.push(TopicHistory {
                name,
                settings,
                messages,
            }),
            // The topic was deleted after it was listed.
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => {}
            Err(error) => return Err(error),
        }
    }
    // This comes last, because messages can be evicted while other topics are read.
    if consistency == Consistency::Linearizable {
        require_complete(node, &saved, "or accept an incomplete backup with -stale").await?;
    }
    Ok(saved)
}

/// Fails if this agent has evicted messages of these topics that other members may still have.
async fn require_complete(
    node: &Node,
    topics: &[TopicHistory],
    alternative: &str,
) -> Result<(), Error> {
    let evicted = node
        .topic_pressure()
        .await
        .unwrap_or_default()
        .evicted_topics;
    match topics.iter().find(|topic| evicted.contains(&topic.name)) {
        Some(topic) => Err(Error::conflict(format!(
            "this agent has evicted messages of the topic {:?}; use an agent with more \
             topic_memory, {alternative}",
            topic.name
        ))),
        None => Ok(()),
    }
}

async fn history(node: &Node, name: &str, consistency: Consistency) -> Result<Vec<Message>, Error> {
    let topic = node.topic(name);
    if consistency == Consistency::Linearizable && has_voters(node).await? {
        topic.catch_up().await?;
    }
    let count = summary(node, name)
        .await?
        .map_or(0, |summary| summary.messages);
    let message = |delivery| match delivery {
        Delivery::Message {
            sender,
            number,
            time,
            payload,
            ..
        } => Some(Message {
            publisher: sender.member,
            number,
            time,
            payload,
        }),
        Delivery::Gap { .. } => None,
    };
    Ok(topic
        .history(count as usize)
        .await?
        .into_iter()
        .filter_map(message)
        .collect())
}

async fn summary(node: &Node, name: &str) -> Result<Option<Summary>, Error> {
    Ok(node
        .topics()
        .await?
        .into_iter()
        .find(|summary| summary.name == name))
}

/// The settings to restore. One member's archive becomes a topic that all members share.
fn words(topic: &TopicHistory) -> Words {
    let mut words = topic.settings.clone();
    words.remove(ORIGINAL_NAME);
    words
}

fn settings(topic: &TopicHistory) -> Result<Settings, Error> {
    Settings::from_words(&words(topic))
        .map_err(|reason| unsupported(&format!("the topic {:?}", topic.name), &reason))
}

/// Fails if this cluster does not support one of the topics, or this agent cannot restore it.
pub(super) async fn check(node: &Node, topics: &[TopicHistory]) -> Result<(), Error> {
    for topic in topics {
        if settings(topic)?.order != Order::Total {
            node.ensure_accepts_replicated_writes()?;
        }
        if settings(topic)?.order == Order::Total
            && !topic.messages.is_empty()
            && !has_voters(node).await?
        {
            let contents = format!("the totally ordered topic {:?}", topic.name);
            return Err(unsupported(
                &contents,
                "this agent knows of no voters (-voters)",
            ));
        }
    }
    // The restore would take evicted messages for missing ones, and publish them again.
    require_complete(node, topics, "or leave out the topics with -only").await
}

/// Protects the cluster's topics from members that still have the data of the backup's cluster.
/// Returns a warning if that comes too late for some topics.
pub(super) async fn begin_rebuild(
    node: &Node,
    saved: &[TopicHistory],
    backup_time: u64,
) -> Result<Option<String>, Error> {
    // An agent that is cut off may not know all topics, and would have the others archived.
    let problem = if node.topics_freshness() == Freshness::Current {
        let names = saved.iter().map(|topic| topic.name.clone()).collect();
        let messages = saved.iter().flat_map(|topic| &topic.messages);
        let saved_until = messages
            .map(|message| message.time)
            .filter(|time| *time < backup_time + SAVE_MS_MAX)
            .fold(backup_time, u64::max);
        let unprotected = node.begin_rebuild(saved_until, names).await?;
        // Without voters, every backup seems to be of another cluster.
        if unprotected.is_empty() || !has_voters(node).await? {
            return Ok(None);
        }
        let names = unprotected.join(", ");
        format!("these topics were in use before the restore: {names}")
    } else {
        "this agent is cut off from other members".to_owned()
    };
    Ok(Some(rebuild_warning(&problem)))
}

pub(super) fn rebuild_warning(problem: &str) -> String {
    format!(
        "{RESTORE_WARNING}{problem}. If you have emptied all data directories to rebuild this \
         cluster, a member that returns with older data can replace its topics, or mix with them. \
         Move the data directories of such members aside before they return."
    )
}

pub(super) async fn restore(
    node: &Node,
    topics: &[TopicHistory],
    report: &mut RestoreReport,
    show: &(dyn Fn(String) + Sync),
) -> Result<(), Error> {
    let mut restored = 0;
    let mut published = 0;
    for (number, topic) in (1..).zip(topics) {
        show(format!("Restoring topic {number} of {}", topics.len()));
        let missing = match summary(node, &topic.name).await? {
            None => {
                node.create_topic(&topic.name, words(topic)).await?;
                Some(&topic.messages[..])
            }
            Some(existing) if existing.settings == words(topic) => {
                let present = history(node, &topic.name, Consistency::Linearizable).await?;
                let expired_before =
                    unix_ms().saturating_sub(settings(topic)?.keep.age.as_millis() as u64);
                missing_messages(&topic.messages, &present, expired_before)
            }
            Some(_) => None,
        };
        if let Some(missing) = missing {
            publish(&node.topic(&topic.name), missing).await?;
            restored += 1;
            published += missing.len() as u64;
        } else {
            report.kept_topics.push(topic.name.clone());
        }
    }
    report.topics = Some(restored);
    report.messages = Some(published);
    Ok(())
}

/// Returns the saved messages to append to an existing topic, or `None` if the topic has changed
/// since the backup.
fn missing_messages<'a>(
    saved: &'a [Message],
    present: &[Message],
    expired_before: u64,
) -> Option<&'a [Message]> {
    // The topic may be empty because the saved messages were already delivered and have since
    // expired.
    if present.is_empty()
        && !saved.is_empty()
        && saved.iter().all(|message| message.time < expired_before)
    {
        return None;
    }
    let (start, rest) = saved.split_at_checked(present.len())?;
    // Without a total order, each member interleaves the publishers differently.
    let sorted = |messages: &[Message]| {
        let mut payloads: Vec<_> = messages
            .iter()
            .map(|message| message.payload.clone())
            .collect();
        payloads.sort_unstable();
        payloads
    };
    (sorted(start) == sorted(present)).then_some(rest)
}

async fn publish(topic: &Topic, messages: &[Message]) -> Result<(), Error> {
    let mut messages = messages.iter().peekable();
    while messages.peek().is_some() {
        let mut batch = Vec::<Bytes>::new();
        let mut bytes = 0;
        while let Some(message) =
            messages.next_if(|_| batch.len() < BATCH_MESSAGES_MAX && bytes < BATCH_BYTES)
        {
            bytes += message.payload.len();
            batch.push(message.payload.clone());
        }
        topic.publish_all(batch).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(payloads: &str) -> Vec<Message> {
        let message = |byte| Message {
            publisher: "a".into(),
            number: 1,
            time: 100,
            payload: vec![byte].into(),
        };
        payloads.bytes().map(message).collect()
    }

    #[test]
    fn an_existing_topic_gets_only_the_messages_that_it_never_had() {
        for (name, present, expired_before, missing) in [
            ("created again", "", 0, Some("abc")),
            ("an interrupted restore", "a", 0, Some("bc")),
            (
                "an interrupted restore of an old backup",
                "a",
                200,
                Some("bc"),
            ),
            ("unchanged", "abc", 0, Some("")),
            ("another member's interleaving", "bac", 0, Some("")),
            ("has newer messages", "abcd", 0, None),
            ("has other messages", "x", 0, None),
            ("partly expired", "bc", 0, None),
            ("expired", "", 200, None),
        ] {
            let saved = messages("abc");
            let missing = missing.map(messages);
            assert_eq!(
                missing_messages(&saved, &messages(present), expired_before),
                missing.as_deref(),
                "{name}"
            );
        }
    }
}
