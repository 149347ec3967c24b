//! The requests that write and read each kind of item. An item's number is the end of its key, or
//! its payload.

use crate::{flood::incompressible, link::Link};
use anyhow::{Result, bail};
use std::{collections::BTreeSet, fmt};
use thane_wire::rpc::{
    ConsistentEdit, CreateTopic, EditAction, KeyEdit, ReadConsistentKeys, ReadKeys, Request,
    WriteConsistentKeys, WriteKeys,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    StoreKey,
    Message,
    Event,
    ConsistentKey,
    OrderedMessage,
}

impl Kind {
    pub const ALL: [Self; 5] = [
        Self::StoreKey,
        Self::Message,
        Self::Event,
        Self::ConsistentKey,
        Self::OrderedMessage,
    ];
    /// The kinds that an agent acknowledges before any other has them.
    pub const LOCAL: &[Self] = &[Self::StoreKey, Self::Message, Self::Event];
    /// The kinds that the voters commit.
    pub const COMMITTED: &[Self] = &[Self::ConsistentKey, Self::OrderedMessage];
    pub const KEYS: &[Self] = &[Self::StoreKey, Self::ConsistentKey];

    fn topic(self, prefix: &str) -> String {
        format!("{prefix}-{self:?}").to_lowercase()
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::StoreKey => "store keys",
            Self::Message => "topic messages",
            Self::Event => "events",
            Self::ConsistentKey => "consistent keys",
            Self::OrderedMessage => "totally ordered messages",
        })
    }
}

pub(super) async fn create_topics(link: &mut Link, prefix: &str) -> Result<()> {
    for (kind, order) in [(Kind::Message, "sender"), (Kind::OrderedMessage, "total")] {
        let create = Request::from(CreateTopic {
            name: kind.topic(prefix),
            settings: [("order".to_owned(), order.to_owned())].into(),
        });
        link.ask(&create).await?;
    }
    Ok(())
}

/// `bytes` is the size of a key's value.
pub(super) async fn write(
    link: &mut Link,
    prefix: &str,
    kind: Kind,
    item: usize,
    bytes: usize,
) -> Result<()> {
    let key = format!("{prefix}/{item}");
    let payload = item.to_string().into_bytes();
    match kind {
        Kind::StoreKey => {
            let edits = vec![KeyEdit {
                value: incompressible(bytes),
                ..KeyEdit::new(key, EditAction::Put)
            }];
            link.call(&WriteKeys { edits }).await.map(drop)
        }
        Kind::ConsistentKey => {
            let edits = vec![ConsistentEdit {
                key,
                action: "put".to_owned(),
                value: incompressible(bytes),
                ..Default::default()
            }];
            link.call(&WriteConsistentKeys { edits }).await.map(drop)
        }
        Kind::Message | Kind::OrderedMessage => {
            let topic = kind.topic(prefix);
            link.publish_to(&topic, vec![payload]).await.map(drop)
        }
        Kind::Event => {
            let event = Request::Event {
                name: prefix.to_owned(),
                payload: Some(payload),
                coalesce: false,
            };
            link.ask(&event).await.map(drop)
        }
    }
}

/// The items that an agent has.
pub(super) async fn read(link: &mut Link, prefix: &str, kind: Kind) -> Result<BTreeSet<usize>> {
    match kind {
        Kind::StoreKey | Kind::ConsistentKey => read_keys(link, &format!("{prefix}/"), kind).await,
        Kind::Message | Kind::OrderedMessage => {
            let messages = link.read_all_of(&kind.topic(prefix)).await?;
            let payloads = messages.into_iter().filter_map(|message| message.payload);
            payloads.map(|payload| number(&payload)).collect()
        }
        Kind::Event => bail!("an agent does not store events"),
    }
}

async fn read_keys(link: &mut Link, prefix: &str, kind: Kind) -> Result<BTreeSet<usize>> {
    let mut items = BTreeSet::new();
    let mut after = String::new();
    loop {
        let mut page: Vec<_> = if kind == Kind::StoreKey {
            let read = ReadKeys {
                prefix: prefix.to_owned(),
                after,
                ..Default::default()
            };
            let entries = link.call(&read).await?;
            entries.into_iter().map(|entry| entry.key).collect()
        } else {
            let read = ReadConsistentKeys {
                prefix: prefix.to_owned(),
                after,
                ..Default::default()
            };
            let entries = link.call(&read).await?;
            entries.into_iter().map(|entry| entry.key).collect()
        };
        for key in &page {
            items.insert(key[prefix.len()..].parse()?);
        }
        let Some(last) = page.pop() else {
            return Ok(items);
        };
        after = last;
    }
}

pub(super) fn number(payload: &[u8]) -> Result<usize> {
    Ok(str::from_utf8(payload)?.parse()?)
}
