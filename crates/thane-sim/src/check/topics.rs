//! Checks the guarantees of topics: no duplicates, no message before its causes, and no retained
//! message missing.

use std::collections::{BTreeMap, BTreeSet};

use thane_core::topics::settings::{Order, Words};
use thane_core::topics::{Delivery, Sender};
use thane_wire::CollectExt;

/// A message's sender and sequence number.
pub type MessageId = (Sender, u64);

/// A message that was published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// Its ID.
    pub id: MessageId,
    /// Its payload.
    pub payload: Vec<u8>,
    /// The message's causes: the messages that were delivered to the publisher before it published
    /// this message.
    pub seen: Vec<MessageId>,
}

/// Compares deliveries of one topic with the messages published to it. With `complete`, every
/// member must have every message by now.
pub fn topic_kept_its_promises(
    order: Order,
    published: &[Published],
    delivered: &BTreeMap<String, Vec<Delivery>>,
    complete: bool,
) -> Vec<String> {
    let sent = published
        .iter()
        .map(|message| (&message.id, message))
        .collect_map();
    let mut wrong = Vec::new();
    for (member, items) in delivered {
        let mut before: BTreeSet<MessageId> = BTreeSet::new();
        let has_gap = items
            .iter()
            .any(|item| matches!(item, Delivery::Gap { .. }));
        for item in items {
            let Delivery::Message {
                sender,
                number,
                payload,
                ..
            } = item
            else {
                continue;
            };
            let id: MessageId = (sender.clone(), *number);
            let name = format!("message {number} of {}", sender.member);
            let Some(original) = sent.get(&id) else {
                wrong.push(format!("{member} received {name}, which was never sent"));
                continue;
            };
            if original.payload != payload[..] {
                wrong.push(format!("{member} received {name} with a different payload"));
            }
            let follows: Vec<MessageId> = match order {
                Order::None => Vec::new(),
                Order::Sender | Order::Total => earlier(&id),
                Order::Causal => earlier(&id)
                    .into_iter()
                    .chain(original.seen.iter().cloned())
                    .collect(),
            };
            // Messages that were trimmed or lost must have been reported as a gap.
            if let Some(missing) = follows.iter().find(|id| !has_gap && !before.contains(id)) {
                wrong.push(format!(
                    "{member} received {name} before message {} of {}",
                    missing.1, missing.0.member
                ));
            }
            if !before.insert(id) {
                wrong.push(format!("{member} received {name} twice"));
            }
        }
        if complete
            && let Some(missing) = published
                .iter()
                .find(|message| !before.contains(&message.id))
        {
            wrong.push(format!(
                "{member} never received message {} of {}",
                missing.id.1, missing.id.0.member
            ));
        }
    }
    wrong
}

/// Checks that a topic with messages survives when other members create a topic of the same name.
/// The first argument holds the original topic's settings and messages. `have` holds each member's
/// settings and deliveries.
pub fn topic_outlives_others_of_its_name(
    (settings, published): (&Words, &[Published]),
    have: &BTreeMap<String, (Words, Vec<Delivery>)>,
) -> Vec<String> {
    let mut wrong = Vec::new();
    for (member, (theirs, items)) in have {
        if let Some((setting, value)) = settings
            .iter()
            .find(|(name, value)| theirs.get(*name) != Some(value))
        {
            wrong.push(format!(
                "{member} has a different topic definition: {setting} is no longer {value}"
            ));
        }
        let delivered = |message: &&Published| {
            items.iter().any(|item| match item {
                Delivery::Message { sender, number, .. } => {
                    (sender, *number) == (&message.id.0, message.id.1)
                }
                Delivery::Gap { .. } => false,
            })
        };
        let lost = published
            .iter()
            .filter(|message| !delivered(message))
            .count();
        if lost > 0 {
            wrong.push(format!("{member} has lost {lost} messages of the topic"));
        }
    }
    wrong
}

/// The same sender's previous message, if any.
fn earlier((sender, number): &MessageId) -> Vec<MessageId> {
    if *number > 1 {
        vec![(sender.clone(), number - 1)]
    } else {
        Vec::new()
    }
}
