//! What the members of an aging cluster write, and the checks that all of it arrives exactly once
//! and stays deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use thane_core::kv::Value;
use thane_core::kv::command::Action;
use thane_core::services::command::OwnRecord;
use thane_core::topics::authority::{Batch, Card, Origin, Reply, Request, Route};
use thane_core::topics::command::{StartAt, TopicAnswer, TopicCommand};
use thane_core::topics::{self, Delivery};

use super::{Aging, VOTERS, Violation};
use crate::HostId;
use crate::kv::edit;
use crate::topics::read_all;

/// Each topic, with its order and token.
const TOPICS: [(&str, &str, &str); 3] = [
    (PLAIN, "sender", "hash"),
    (SIGNED, "causal", "ed25519"),
    (ORDERED, "total", "ed25519"),
];
const PLAIN: &str = "log";
const SIGNED: &str = "audit";
const ORDERED: &str = "orders";
/// One member in this many also publishes to the signed topic and the ordered topic.
const SIGNING: u64 = 10;
const COUNTER: &str = "jobs";
const KEY_PREFIX: &str = "result/";
/// The number of keys that stay in the store. Older keys are deleted.
const KEYS: usize = 100;
/// The first byte of the rows that hold topic definitions.
const DEFINITION_ROW: u8 = b'd';

/// The state that every member must end up with.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The subscribers' positions on the first resident.
    cursors: [StartAt; TOPICS.len()],
    /// Acknowledged messages that the subscribers have not read yet.
    unread: BTreeSet<Bytes>,
    /// The last message of each topic that the subscribers have read.
    latest: [Option<Bytes>; TOPICS.len()],
    /// The number of ordered messages.
    ordered: u64,
    /// The value of the counter.
    count: i64,
    keys: VecDeque<String>,
    /// The members that were killed before they could pass on their last message, increment and
    /// key.
    stranded: BTreeMap<String, Bytes>,
}

impl Ledger {
    fn note(&mut self, message: Bytes, key: String) {
        self.unread.insert(message);
        self.count += 1;
        self.keys.push_back(key);
    }

    /// Expects the writes that a returning member took with it.
    pub(super) fn expect_return(&mut self, member: &str) {
        if let Some(message) = self.stranded.remove(member) {
            self.note(message, format!("{KEY_PREFIX}{member}/alone"));
        }
    }
}

impl Aging {
    fn ask(&mut self, host: HostId, command: TopicCommand) -> Result<TopicAnswer, Violation> {
        let answer = self
            .world
            .command(host, |node, now| node.command_topics(now, command));
        self.accepted(host, answer)
    }

    /// Treats a command that fails, or that finds no process, as a violation.
    pub(super) fn accepted<T>(
        &self,
        host: HostId,
        answer: Option<Result<T, impl ToString>>,
    ) -> Result<T, Violation> {
        let answer = answer.map(|answer| answer.map_err(|error| error.to_string()));
        let answer = answer.unwrap_or_else(|| Err("it has stopped".to_owned()));
        answer.map_err(|reason| {
            self.violation(format!(
                "a command failed on {}: {reason}",
                self.world.name(host)
            ))
        })
    }

    pub(super) fn create_topics(&mut self) -> Result<(), Violation> {
        let first = self.residents[0];
        for (name, order, token) in TOPICS {
            let settings = [("order", order), ("token", token)]
                .map(|(key, value)| (key.into(), value.into()))
                .into();
            self.ask(
                first,
                TopicCommand::Create {
                    name: name.to_owned(),
                    settings,
                },
            )?;
        }
        let voters = self.residents[..VOTERS].to_vec();
        let card = Card {
            voters: voters
                .iter()
                .map(|host| self.world.name(*host).to_owned())
                .collect(),
            groups: 1,
        };
        self.ask(first, TopicCommand::Authority(Request::Announce(card)))?;
        voters
            .into_iter()
            .try_for_each(|host| self.make_voter(host))?;
        self.world.run_for(super::SETTLING);
        Ok(())
    }

    pub(super) fn make_voter(&mut self, host: HostId) -> Result<(), Violation> {
        self.ask(
            host,
            TopicCommand::Authority(Request::Keys {
                group: 0,
                keys: vec![([7; 32], 0)],
            }),
        )
        .map(drop)
    }

    /// Gives a visitor the topics' definitions, which it would otherwise learn by anti-entropy.
    pub(super) fn copy_definitions(&mut self, host: HostId) -> Result<(), Violation> {
        let bounds =
            Bytes::from_static(&[DEFINITION_ROW])..Bytes::from_static(&[DEFINITION_ROW + 1]);
        let rows = self
            .world
            .rows(self.residents[0])
            .of(topics::NUMBER)
            .range(bounds);
        let rows = rows
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        self.ask(host, TopicCommand::Restore { rows }).map(drop)
    }

    // ---- writing ----

    /// Makes a member publish, count, write a key and register a service.
    pub(super) fn work(&mut self, host: HostId) -> Result<(), Violation> {
        let name = self.world.name(host).to_owned();
        let key = format!("{KEY_PREFIX}{name}");
        let message = self.write(host, &key)?;
        self.ledger.note(message, key);
        if self.members.is_multiple_of(SIGNING) {
            let signed = self.publish(host, SIGNED, format!("{name} signed"))?;
            self.ledger.unread.insert(signed);
            self.publish_ordered(host, format!("{name} ordered").into())?;
        }
        let service = OwnRecord {
            id: "worker".into(),
            record: Some(name.into()),
            private: Bytes::new(),
        };
        let answer = self.world.write_services(host, vec![service]);
        self.accepted(host, answer).map(drop)
    }

    /// Like [`Aging::work`], but for a member that is cut off.
    pub(super) fn work_alone(&mut self, host: HostId) -> Result<(), Violation> {
        let name = self.world.name(host).to_owned();
        let message = self.write(host, &format!("{KEY_PREFIX}{name}/alone"))?;
        self.ledger.stranded.insert(name, message);
        Ok(())
    }

    fn write(&mut self, host: HostId, key: &str) -> Result<Bytes, Violation> {
        let edits = vec![
            edit(COUNTER, Action::Count(1)),
            edit(key, Action::Put("done".into())),
        ];
        let answer = self.world.write_store(host, edits);
        self.accepted(host, answer)?;
        self.publish(host, PLAIN, format!("wrote {key}"))
    }

    fn publish(&mut self, host: HostId, topic: &str, text: String) -> Result<Bytes, Violation> {
        let payload = Bytes::from(text);
        let time = self.world.wall_clock(host);
        self.ask(
            host,
            TopicCommand::Publish {
                topic: topic.to_owned(),
                time,
                payloads: vec![payload.clone()],
            },
        )?;
        Ok(payload)
    }

    fn publish_ordered(&mut self, host: HostId, payload: Bytes) -> Result<(), Violation> {
        let answer = self.ask(
            host,
            TopicCommand::Authority(Request::Routes(vec![ORDERED.to_owned()])),
        )?;
        let TopicAnswer::Authority(Reply::Routes { sender, routes, .. }) = answer else {
            return Ok(());
        };
        let [Route::Ordered { topic, .. }] = routes[..] else {
            return Err(
                self.violation(format!("{} does not know the ordered topic", sender.member))
            );
        };
        self.ledger.ordered += 1;
        self.ledger.unread.insert(payload.clone());
        let first = self.ledger.ordered;
        let time = self.world.wall_clock(self.residents[0]);
        let origins = vec![Origin {
            sender,
            count: 1,
            ahead: 0,
        }];
        let batch = Batch {
            group: 0,
            topic,
            first,
            time,
            origins,
            payloads: vec![payload],
        };
        for index in 0..VOTERS {
            let release = Request::Release {
                batches: vec![batch.clone()],
                spreads: index == 0,
            };
            self.ask(self.residents[index], TopicCommand::Authority(release))?;
        }
        Ok(())
    }

    /// Deletes the oldest keys, and lets the operator forget old tokens.
    pub(super) fn tidy_up(&mut self) -> Result<(), Violation> {
        let surplus = self.ledger.keys.len().saturating_sub(KEYS);
        let edits: Vec<_> = self
            .ledger
            .keys
            .drain(..surplus)
            .map(|key| edit(&key, Action::Delete))
            .collect();
        if !edits.is_empty() {
            let answer = self.world.write_store(self.residents[0], edits);
            self.accepted(self.residents[0], answer)?;
        }
        self.sign_checkpoint_if_due()?;
        self.residents
            .clone()
            .into_iter()
            .try_for_each(|host| self.settle(|aging| Ok(aging.store_problem(host))))
    }

    // ---- checking ----

    /// Waits until the first resident has everything that these members have written.
    pub(super) fn wait_until_delivered(&mut self, writers: &[HostId]) -> Result<(), Violation> {
        let first = self.residents[0];
        self.settle(|aging| {
            let services = aging.world.services(first).view();
            let names = writers.iter().map(|host| aging.world.name(*host));
            let missing = names.filter(|name| services.of(name).is_empty()).min();
            let missing = missing.map(|name| format!("the service of {name} is lost"));
            Ok(aging
                .read_messages()?
                .or(missing)
                .or_else(|| aging.store_problem(first)))
        })
    }

    /// Waits until a member has the same messages, keys and tokens as the residents must have.
    pub(super) fn wait_until_complete(&mut self, host: HostId) -> Result<(), Violation> {
        self.wait_until_delivered(&[])?;
        self.settle(|aging| {
            let problem = aging
                .store_problem(host)
                .or_else(|| aging.token_problem(host));
            Ok(problem.or_else(|| aging.topic_problem(host)))
        })?;
        // The member may have brought something back.
        self.wait_until_delivered(&[])
    }

    /// Reads the new messages on the first resident. Returns a problem if some have not arrived
    /// yet.
    fn read_messages(&mut self) -> Result<Option<String>, Violation> {
        for (index, (topic, ..)) in TOPICS.into_iter().enumerate() {
            let (payloads, next) =
                self.read(self.residents[0], topic, self.ledger.cursors[index])?;
            self.ledger.cursors[index] = next;
            for payload in payloads {
                if !self.ledger.unread.remove(&payload) {
                    return Err(
                        self.violation(format!("the message {payload:?} was delivered twice"))
                    );
                }
                self.ledger.latest[index] = Some(payload);
            }
        }
        Ok(self
            .ledger
            .unread
            .first()
            .map(|payload| format!("the acknowledged message {payload:?} is lost")))
    }

    fn read(
        &mut self,
        host: HostId,
        topic: &str,
        from: StartAt,
    ) -> Result<(Vec<Bytes>, StartAt), Violation> {
        let read = read_all(topic, from);
        let TopicAnswer::Read { items, next } = self.ask(host, read)? else {
            return Ok((Vec::new(), from));
        };
        let payload = |item| {
            if let Delivery::Message { payload, .. } = item {
                Some(payload)
            } else {
                None
            }
        };
        Ok((
            items.into_iter().filter_map(payload).collect(),
            StartAt::Cursor(next),
        ))
    }

    /// Checks that a member has the latest message of each topic, unless that has expired on the
    /// first resident.
    fn topic_problem(&mut self, host: HostId) -> Option<String> {
        let mut latest = TOPICS.into_iter().zip(self.ledger.latest.clone());
        let ((topic, ..), _) = latest.find(|((topic, ..), latest)| {
            let [expected, is_there] = [self.residents[0], host].map(|host| {
                let retained = self.read(host, topic, StartAt::Oldest);
                retained.is_ok_and(|(payloads, _)| {
                    latest
                        .as_ref()
                        .is_some_and(|latest| payloads.contains(latest))
                })
            });
            expected && !is_there
        })?;
        Some(format!(
            "{} does not receive the messages of the topic {topic:?}",
            self.world.name(host)
        ))
    }

    fn store_problem(&self, host: HostId) -> Option<String> {
        let name = self.world.name(host);
        let store = self.world.store(host)?;
        let count = store
            .get(COUNTER)
            .map_or(Value::Counter(0), |entry| entry.value);
        if count != Value::Counter(self.ledger.count) {
            return Some(format!(
                "{name} has {count:?} after {} increments",
                self.ledger.count
            ));
        }
        if let Some(key) = self.ledger.keys.iter().find(|key| store.get(key).is_none()) {
            return Some(format!("{name} has lost the key {key:?}"));
        }
        let deleted = store.len().saturating_sub(self.ledger.keys.len() + 1);
        (deleted > 0).then(|| format!("{name} has {deleted} deleted keys"))
    }
}
