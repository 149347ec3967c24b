//! A topic that members publish to while faults are active.

use std::collections::BTreeMap;

use bytes::Bytes;
use thane_core::Freshness;
use thane_core::topics::Delivery;
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::keys::{MemberKey, Trust};
use thane_core::topics::settings::{Order, Token, Words};
use thane_wire::CollectExt;

use super::run::Run;
use super::{Action, FailureCause, Scenario};
use crate::bounds::event_spread_bound;
use crate::check::{MessageId, Published, topic_kept_its_promises};
use crate::topics::read_all;
use crate::world::HostId;

const TOPIC: &str = "plan";

impl Scenario {
    /// Whether the scenario uses topics.
    pub(super) fn has_topics(&self) -> bool {
        self.plan
            .iter()
            .any(|planned| matches!(planned.action, Action::Publish(_)))
    }

    /// The topic's ordering.
    fn order(&self) -> Order {
        [Order::None, Order::Sender, Order::Causal][(self.parameters.seed % 3) as usize]
    }

    /// The topic's authentication.
    fn token(&self) -> Token {
        match (self.parameters.seed / 3 % 2, self.parameters.encrypted) {
            (0, _) => Token::Ed25519,
            (_, true) => Token::Hmac,
            (_, false) => Token::Hash,
        }
    }
}

impl Run<'_> {
    /// Acts as an operator, and makes all members trust the new keys of processes that restarted
    /// without their files.
    fn trust_all_keys(&mut self) {
        for host in self.running() {
            let Some(TopicAnswer::Keys(keys)) = self.ask_topics(host, TopicCommand::Keys) else {
                continue;
            };
            for MemberKey { member, key, .. } in
                keys.into_iter().filter(|key| key.trust != Trust::Trusted)
            {
                self.ask_topics(
                    host,
                    TopicCommand::Trust {
                        member,
                        key: Some(key),
                    },
                );
            }
        }
    }

    fn ask_topics(&mut self, host: HostId, command: TopicCommand) -> Option<TopicAnswer> {
        self.world
            .command(host, |node, now| node.command_topics(now, command))?
            .ok()
    }

    /// The messages that a member has delivered. `None` if it does not know the topic, or is
    /// paused.
    fn delivered(&mut self, host: HostId) -> Option<Vec<Delivery>> {
        let read = read_all(TOPIC, StartAt::Oldest);
        match self.ask_topics(host, read)? {
            TopicAnswer::Read { items, .. } => Some(items),
            _ => None,
        }
    }

    /// Publishes a message, first creating the topic if this member does not have it. Every member
    /// uses the same definition.
    pub(super) fn publish(&mut self, host: HostId) {
        let order = self.scenario.order();
        let token = self.scenario.token();
        let settings: Words = [
            ("order".to_owned(), order.to_string()),
            ("token".to_owned(), token.to_string()),
        ]
        .into();
        self.ask_topics(
            host,
            TopicCommand::Create {
                name: TOPIC.to_owned(),
                settings,
            },
        );
        let seen = self
            .delivered(host)
            .map_or_default(|delivered| ids(&delivered));
        // Some messages are too large for a packet.
        let length = if self.published.len() % 8 == 7 {
            3000
        } else {
            20
        };
        let payload: Bytes = format!("{:length$}", self.published.len()).into();
        let time = self.world.now().since_start().as_millis() as u64;
        let publish = TopicCommand::Publish {
            topic: TOPIC.to_owned(),
            time,
            payloads: vec![payload.clone()],
        };
        if let Some(TopicAnswer::Published { sender, first }) = self.ask_topics(host, publish) {
            self.published.push(Published {
                id: (sender, first),
                payload: payload.to_vec(),
                seen,
            });
        }
    }

    /// Describes each member whose list of topics is loading or stale, although most of the
    /// members that it knows are alive.
    fn outdated_topic_lists(&mut self) -> Vec<String> {
        let mut outdated = Vec::new();
        for host in self.running() {
            self.world.command(host, |node, now| {
                let freshness = node.topics_view().freshness(now);
                let stats = node.stats();
                let has_majority = stats.live > stats.failed.max(1);
                if has_majority && freshness != Freshness::Current {
                    outdated.push(format!(
                        "the topics of {} are {freshness:?}",
                        node.config().name
                    ));
                }
            });
        }
        outdated
    }

    /// Waits until all members are current and have the same messages, except for reported gaps.
    /// The ordering guarantee must hold throughout the wait.
    pub(super) fn topics_agree(&mut self) -> Result<(), FailureCause> {
        let bound = event_spread_bound(self.config(), self.running().len());
        let deadline = self.world.now() + bound;
        loop {
            self.trust_all_keys();
            let mut delivered: BTreeMap<_, Vec<_>> = BTreeMap::new();
            for host in self.running() {
                delivered.insert(
                    self.world.name(host).to_owned(),
                    self.delivered(host).unwrap_or_default(),
                );
            }
            let broken =
                topic_kept_its_promises(self.scenario.order(), &self.published, &delivered, false);
            let mut missing = missing(&delivered);
            missing.extend(self.outdated_topic_lists());
            if broken.is_empty() && missing.is_empty() {
                return Ok(());
            }
            if !broken.is_empty() || self.world.now() >= deadline {
                let differences: Vec<_> = broken.into_iter().chain(missing).collect();
                return Err(FailureCause::Disagreement {
                    bound,
                    about: "a topic",
                    differences,
                });
            }
            self.run_for(std::time::Duration::from_secs(1))?;
        }
    }
}

fn ids(items: &[Delivery]) -> Vec<MessageId> {
    items
        .iter()
        .filter_map(|item| match item {
            Delivery::Message { sender, number, .. } => Some((sender.clone(), *number)),
            Delivery::Gap { .. } => None,
        })
        .collect()
}

/// Finds messages that one member has, but that another member is missing without having reported a
/// gap.
fn missing(delivered: &BTreeMap<String, Vec<Delivery>>) -> Vec<String> {
    let all = delivered
        .values()
        .flat_map(|items| ids(items))
        .collect_set();
    let mut missing = Vec::new();
    for (member, items) in delivered {
        let has_gap = items
            .iter()
            .any(|item| matches!(item, Delivery::Gap { .. }));
        let own = ids(items).into_iter().collect_set();
        for (sender, number) in all.difference(&own).filter(|_| !has_gap) {
            missing.push(format!(
                "{member} is missing message {number} from {} (process {})",
                sender.member, sender.life
            ));
        }
    }
    missing
}
