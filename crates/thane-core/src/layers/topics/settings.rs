//! The settings of a topic: delivery order, authentication and retention.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use thane_wire::CollectExt;

use super::limits::KEEP_BYTES_MAX;
use super::stop::{self, Rule};

/// The delivery order of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    /// No ordering: each message is delivered when it arrives.
    None,
    /// FIFO order: each publisher's messages are delivered in the order in which it sent them.
    #[default]
    Sender,
    /// Causal order: a message is delivered after all messages that its publisher had seen.
    Causal,
    /// Total order: the authority assigns an order that is the same on all members.
    Total,
}

/// Whether publishing to a totally ordered topic requires the authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Authority {
    /// If the authority is unavailable, messages are sent immediately and marked as unordered.
    Preferred,
    /// If the authority is unavailable, publishing fails.
    #[default]
    Required,
}

/// When totally ordered messages start to spread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Start {
    /// Once they are committed.
    #[default]
    Committed,
    /// While the authority is still ordering them. Members hold them back until they are ordered.
    Optimistic,
}

/// How to choose the group that sequences a message. The order is total within each group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Shard {
    /// By topic, so all of the topic's messages are totally ordered.
    #[default]
    Topic,
    /// By publisher.
    Sender,
    /// By a key that the publisher supplies, like a partition key in Kafka.
    Key,
}

/// How members verify a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Token {
    /// No verification.
    None,
    /// A hash, which shows that the message is not corrupt.
    #[default]
    Hash,
    /// An HMAC, which shows that the sender has the gossip key.
    Hmac,
    /// A signature, which shows which member sent the message.
    Ed25519,
}

/// How much history a topic retains. When any limit is reached, the oldest messages are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keep {
    /// Maximum number of messages.
    pub messages: u64,
    /// Maximum total size in bytes.
    pub bytes: u64,
    /// Maximum age, measured from arrival.
    pub age: Duration,
}

impl Default for Keep {
    fn default() -> Self {
        Self {
            messages: 10_000,
            bytes: 16 << 20,
            age: Duration::from_hours(24),
        }
    }
}

/// A topic's settings, which are the same on all members.
///
/// ```
/// # use thane_core::topics::settings::{Order, Settings, Token};
/// let settings = Settings::new(Order::Causal).token(Token::Ed25519);
/// ```
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Settings {
    /// The delivery order.
    pub order: Order,
    /// How messages are verified.
    pub token: Token,
    /// The stopping rule for gossip, or `None` to choose a rule by message size.
    pub stop: Option<&'static dyn Rule>,
    /// How much history is kept.
    pub keep: Keep,
    /// Whether publishing requires the authority. This field and those below apply only to a total
    /// order.
    pub authority: Authority,
    /// When messages spread.
    pub start: Start,
    /// Which messages share a total order.
    pub shard: Shard,
}

/// Rules are compared by their names.
impl PartialEq for Settings {
    fn eq(&self, other: &Self) -> bool {
        self.to_words() == other.to_words()
    }
}

impl Eq for Settings {}

/// Settings as name-value strings, so that members running different releases agree on them.
pub type Words = BTreeMap<String, String>;

/// Yields the [words](Settings::to_words).
impl IntoIterator for Settings {
    type Item = (String, String);
    type IntoIter = <Words as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.to_words().into_iter()
    }
}

impl Settings {
    /// Returns the default settings for this order.
    pub fn new(order: Order) -> Self {
        let token = match order {
            // Otherwise any member with the gossip key could publish in the authority's name.
            Order::Total => Token::Ed25519,
            _ => Token::default(),
        };
        Self {
            order,
            token,
            ..Self::default()
        }
    }

    /// Sets how messages are verified.
    #[must_use]
    pub const fn token(self, token: Token) -> Self {
        Self { token, ..self }
    }

    /// Sets how much history is kept.
    #[must_use]
    pub const fn keep(self, keep: Keep) -> Self {
        Self { keep, ..self }
    }

    /// Sets whether publishing requires the authority. It applies only to a total order.
    #[must_use]
    pub const fn authority(self, authority: Authority) -> Self {
        Self { authority, ..self }
    }

    /// Sets when messages spread. It applies only to a total order.
    #[must_use]
    pub const fn start(self, start: Start) -> Self {
        Self { start, ..self }
    }

    /// Sets which messages share a total order.
    #[must_use]
    pub const fn shard(self, shard: Shard) -> Self {
        Self { shard, ..self }
    }

    /// Parses settings. Omitted settings take their defaults.
    ///
    /// # Errors
    /// Returns a message that names the invalid setting and its allowed values.
    pub fn from_words(words: &Words) -> Result<Self, String> {
        let is_total = words.get("order").is_some_and(|order| order == "total");
        let mut settings = Self::new(if is_total {
            Order::Total
        } else {
            Order::default()
        });
        for (name, value) in words {
            let parsed = match name.as_str() {
                "order" => one_of(value, &ORDERS).map(|order| settings.order = order),
                "token" => one_of(value, &TOKENS).map(|token| settings.token = token),
                "stop" if value == AUTO => {
                    settings.stop = None;
                    Ok(())
                }
                "stop" => stop::named(value)
                    .map(|rule| settings.stop = Some(rule))
                    .ok_or_else(|| {
                        Expected::OneOf(
                            [AUTO]
                                .into_iter()
                                .chain(stop::RULES.iter().map(|rule| rule.name()))
                                .collect(),
                        )
                    }),
                "keep" => number(value, u64::MAX).map(|messages| settings.keep.messages = messages),
                "keep-bytes" => {
                    number(value, KEEP_BYTES_MAX).map(|bytes| settings.keep.bytes = bytes)
                }
                "keep-seconds" => number(value, u64::from(u32::MAX))
                    .map(|seconds| settings.keep.age = Duration::from_secs(seconds)),
                "authority" if value == "off" && !is_total => Ok(()),
                "authority" | "start" | "shard" if !is_total => {
                    return Err(format!("{name} applies only to topics with order=total"));
                }
                "authority" if value == "off" => {
                    return Err(
                        "order=total requires the authority; set authority to required or \
                         preferred"
                            .into(),
                    );
                }
                "authority" => {
                    one_of(value, &AUTHORITIES).map(|authority| settings.authority = authority)
                }
                "start" => one_of(value, &STARTS).map(|start| settings.start = start),
                "shard" => one_of(value, &SHARDS).map(|shard| settings.shard = shard),
                MARK => Ok(()),
                _ => return Err(format!("unknown topic setting {name:?}")),
            };
            parsed.map_err(|what| format!("{name} is {value:?}, but it must be {what}"))?;
        }
        Ok(settings)
    }

    /// Returns all settings as strings, including defaults.
    pub fn to_words(self) -> Words {
        let Self {
            order,
            token,
            stop,
            keep:
                Keep {
                    messages,
                    bytes,
                    age,
                },
            authority,
            start,
            shard,
        } = self;
        let of_total = [
            ("authority", name_of(&authority, &AUTHORITIES)),
            ("start", name_of(&start, &STARTS)),
            ("shard", name_of(&shard, &SHARDS)),
        ];
        // These settings mean nothing for other topics.
        let of_total = of_total.into_iter().filter(|_| order == Order::Total);
        let words = [
            ("order", order.to_string()),
            ("token", token.to_string()),
            ("stop", stop.map_or(AUTO, |rule| rule.name()).to_owned()),
            ("keep", messages.to_string()),
            ("keep-bytes", bytes.to_string()),
            ("keep-seconds", age.as_secs().to_string()),
        ];
        let of_total = of_total.map(|(name, value)| (name, value.to_owned()));
        words
            .into_iter()
            .chain(of_total)
            .map(|(name, value)| (name.to_owned(), value))
            .collect_map()
    }
}

/// The value of `stop` that chooses the rule by message size.
pub const AUTO: &str = "auto";
/// The word that [tells a topic from a deleted one](super::deletions). It is not a setting.
pub(super) const MARK: &str = "mark";
const ORDERS: [(&str, Order); 4] = [
    ("none", Order::None),
    ("sender", Order::Sender),
    ("causal", Order::Causal),
    ("total", Order::Total),
];
const AUTHORITIES: [(&str, Authority); 2] = [
    ("required", Authority::Required),
    ("preferred", Authority::Preferred),
];
const STARTS: [(&str, Start); 2] = [
    ("committed", Start::Committed),
    ("optimistic", Start::Optimistic),
];
const SHARDS: [(&str, Shard); 3] = [
    ("topic", Shard::Topic),
    ("sender", Shard::Sender),
    ("key", Shard::Key),
];
const TOKENS: [(&str, Token); 4] = [
    ("none", Token::None),
    ("hash", Token::Hash),
    ("hmac", Token::Hmac),
    ("ed25519", Token::Ed25519),
];

/// The values that a setting accepts.
#[derive(Debug, thiserror::Error)]
enum Expected {
    #[error("{}", .0.join(", "))]
    OneOf(Vec<&'static str>),
    #[error("a number of at least 1")]
    Positive,
    #[error("a number from 1 to {0}")]
    UpTo(u64),
}

/// Looks up a value by name. The error lists all valid names.
fn one_of<T: Copy>(name: &str, all: &[(&'static str, T)]) -> Result<T, Expected> {
    let found = all.iter().find(|(known, _)| *known == name);
    found
        .map(|(_, value)| *value)
        .ok_or_else(|| Expected::OneOf(all.iter().map(|(name, _)| *name).collect()))
}

fn name_of<T: PartialEq>(value: &T, all: &[(&'static str, T)]) -> &'static str {
    all.iter()
        .find(|(_, other)| other == value)
        .map_or("", |(name, _)| name)
}

fn number(text: &str, max: u64) -> Result<u64, Expected> {
    let number = text
        .parse()
        .ok()
        .filter(|number| (1..=max).contains(number));
    number.ok_or(if max == u64::MAX {
        Expected::Positive
    } else {
        Expected::UpTo(max)
    })
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(self, &ORDERS))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(self, &TOKENS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(pairs: &[(&str, &str)]) -> Words {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    }

    #[test]
    fn settings_are_read_as_they_are_written() {
        let given = words(&[
            ("order", "causal"),
            ("token", "hmac"),
            ("keep", "7"),
            ("stop", "saturation"),
        ]);
        let settings = Settings::from_words(&given).unwrap();
        assert_eq!(
            (settings.order, settings.token, settings.keep.messages),
            (Order::Causal, Token::Hmac, 7)
        );
        assert_eq!(Settings::from_words(&settings.to_words()), Ok(settings));
        assert_eq!(
            Settings::from_words(&Words::new()).unwrap().to_words()["stop"],
            "auto"
        );
    }

    #[test]
    fn total_order_requires_the_authority() {
        let total = |name: &str, value: &str| {
            Settings::from_words(&words(&[("order", "total"), (name, value)]))
        };
        let settings = total("authority", "preferred").unwrap();
        assert_eq!(
            (settings.authority, settings.token),
            (Authority::Preferred, Token::Ed25519)
        );
        assert_eq!(Settings::from_words(&settings.to_words()), Ok(settings));
        assert_eq!(total("token", "hash").unwrap().token, Token::Hash);
        assert!(
            total("authority", "off")
                .unwrap_err()
                .contains("requires the authority")
        );
        assert!(Settings::from_words(&words(&[("order", "causal"), ("authority", "off")])).is_ok());
    }

    #[test]
    fn an_invalid_setting_is_reported_with_its_valid_values() {
        for (name, value, problem) in [
            (
                "order",
                "any",
                r#"order is "any", but it must be none, sender, causal, total"#,
            ),
            (
                "authority",
                "required",
                "authority applies only to topics with order=total",
            ),
            (
                "start",
                "optimistic",
                "start applies only to topics with order=total",
            ),
            (
                "keep",
                "0",
                r#"keep is "0", but it must be a number of at least 1"#,
            ),
            (
                "keep-bytes",
                "1e9",
                r#"keep-bytes is "1e9", but it must be a number from 1 to 1073741824"#,
            ),
            ("colour", "blue", r#"unknown topic setting "colour""#),
        ] {
            assert_eq!(
                Settings::from_words(&words(&[(name, value)])).unwrap_err(),
                problem
            );
        }
        assert!(
            Settings::from_words(&words(&[("stop", "never")]))
                .unwrap_err()
                .contains("auto, saturation")
        );
    }
}
