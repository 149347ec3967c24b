//! Pins the encoding of topic messages and commands by hash, since other releases and recordings
//! depend on it.

use bytes::Bytes;
use thane_wire::{Keyring, wire};

use super::authority::{Batch, Card, Origin, Request};
use super::batch::{BatchHeader, BatchId, Content, MessageBatch, Proof, Sender};
use super::command::{Cursor, StartAt, TopicCommand};
use super::keys::{Claim, OwnKey};
use super::log::KnownMessages;
use super::messages::{KeyVerdict, MessageRange, Packet, Part, SyncMessage, Trailer};
use super::registry::Definition;
use super::settings::{Token, Words};
use super::version_vector::PortableCursor;
use crate::util::drawn::{Drawn, hash_of};

impl Drawn {
    fn sender(&mut self) -> Sender {
        Sender {
            member: self.name(),
            life: self.number() as u32,
        }
    }

    fn range(&mut self) -> MessageRange {
        let start = self.below(1 << 55);
        let topic = self.number();
        let sender = self.number() as u32;
        MessageRange {
            topic,
            sender,
            numbers: start..start + self.below(99),
        }
    }

    fn words(&mut self) -> Words {
        self.list(|drawn| (drawn.text(), drawn.text()))
            .into_iter()
            .collect()
    }

    fn definition(&mut self) -> Definition {
        let version = self.below(1 << 31) as u32;
        let is_deleted = self.flag();
        let name = self.text().chars().take(30).collect();
        let settings = [("order".to_owned(), self.below(99).to_string())].into();
        Definition {
            name,
            version,
            by: self.text(),
            is_deleted,
            settings,
        }
    }

    fn claim(&mut self) -> Claim {
        let member = self.name();
        let seeds = [self.array(), self.array()];
        let before = OwnKey::new(seeds[0], &member, self.number(), None).unwrap();
        let is_first = self.flag();
        OwnKey::new(
            seeds[1],
            &member,
            self.number(),
            (!is_first).then_some(&before),
        )
        .unwrap()
        .claim
    }

    fn origin(&mut self) -> Origin {
        Origin {
            sender: self.sender(),
            count: 1 + self.below(9) as u32,
            ahead: 1 + self.number() / 2,
        }
    }

    fn header(&mut self) -> BatchHeader {
        let sender = Sender::authority(self.below(8) as u32);
        let id = BatchId {
            topic: self.number(),
            sender,
            first: 1 + self.below(1 << 55),
        };
        let previous_digest = self
            .option(|drawn| drawn.array::<32>().to_vec())
            .unwrap_or_default()
            .into();
        let origins = vec![self.origin(), self.origin()];
        let content = Content {
            payloads: vec![self.bytes()],
            previous_digest,
            origins,
            ..Content::default()
        };
        let proof = Proof {
            token: Token::Hash,
            keyring: &Keyring::default(),
            own_key: None,
        };
        MessageBatch::write(id, self.number(), content, proof)
            .unwrap()
            .header()
            .unwrap()
    }

    fn part(&mut self) -> Part {
        match self.below(7) {
            0 => Part::Batch {
                hops: self.number() as u32,
                whole: self.bytes(),
                age: 0,
            },
            1 => {
                let id = BatchId {
                    topic: self.number(),
                    sender: self.sender(),
                    first: self.number(),
                };
                let [hops, count, size] = std::array::from_fn(|_| self.number() as u32);
                Part::Offer {
                    hops,
                    id,
                    count,
                    size,
                }
            }
            2 => Part::Release {
                hops: self.number() as u32,
                header: self.header(),
            },
            3 => Part::Ask(self.range()),
            4 => Part::Compare(std::array::from_fn(|_| self.number())),
            5 => Part::Same,
            _ => {
                let verdict = self.one_of(&[
                    KeyVerdict::Requested,
                    KeyVerdict::Doubted,
                    KeyVerdict::Trusted,
                ]);
                Part::Key {
                    verdict,
                    key: self.array(),
                }
            }
        }
    }

    fn known(&mut self) -> KnownMessages {
        KnownMessages {
            sender: self.sender(),
            numbers: self.intervals(),
            retained_from: self.number(),
        }
    }

    fn sync_message(&mut self) -> SyncMessage {
        SyncMessage {
            digests: self.option(|drawn| std::array::from_fn(|_| drawn.number())),
            definitions: self.list(Self::definition),
            topics: self.option(|drawn| drawn.list(|drawn| (drawn.number(), drawn.number()))),
            known: self.list(|drawn| (drawn.number(), drawn.list(Self::known))),
            wanted: self.list(Self::range),
            batches: self.list(Self::bytes),
            has_more: self.flag(),
            known_claims: self.option(|drawn| drawn.list(Self::number)),
            claims: self
                .list(|drawn| (drawn.claim(), drawn.flag()))
                .into_iter()
                .map(|(claim, is_trusted)| (is_trusted, claim))
                .collect(),
            trailer: Trailer::default(),
        }
    }

    fn cursor(&mut self) -> Cursor {
        Cursor {
            log: self.number() as u32,
            position: self.number(),
            time: self.number(),
        }
    }

    fn portable(&mut self) -> PortableCursor {
        let cursor = self.cursor();
        let bounds = [
            2 + self.below(99),
            200 + self.below(99),
            300 + self.below(99),
        ];
        let order = self.one_of(&['o', 'u']);
        let text =
            format!("{cursor}_{order}{}_{:x}.", self.number(), self.number()).replace("v1.", "v2.");
        let read = |text: &str| text.parse::<PortableCursor>().unwrap().read;
        let text = text.replace(".new", "") + &bounds.map(|bound| bound.to_string()).join(".");
        PortableCursor {
            cursor,
            read: self.option(|_| read(&text)).flatten(),
        }
    }

    fn batch(&mut self) -> Batch {
        let group = self.number() as u32;
        let payloads = self.list(Self::bytes);
        let [topic, first, time] = std::array::from_fn(|_| self.number());
        Batch {
            group,
            topic,
            first,
            time,
            origins: self.list(Self::origin),
            payloads,
        }
    }

    fn request(&mut self) -> Request {
        match self.below(11) {
            0 => Request::Routes(self.list(Self::text)),
            1 => Request::Release {
                batches: self.list(Self::batch),
                spreads: self.flag(),
            },
            2 => Request::Ahead {
                topic: self.number(),
                payloads: self.list(Self::bytes),
            },
            3 => Request::Announce(Card {
                voters: self.list(Self::text),
                groups: self.number() as u32,
            }),
            4 => Request::Keys {
                group: self.number() as u32,
                keys: self.list(|drawn| (drawn.array(), drawn.number())),
            },
            5 => Request::Progress(self.list(|drawn| (drawn.number() as u32, drawn.number()))),
            6 => Request::Past(self.number() as u32),
            7 => Request::Renew {
                before: self.number() as u32,
                life: self.number() as u32,
            },
            8 | 9 => Request::Prove(self.text()),
            _ => Request::Check {
                by: self.text(),
                proof: self.bytes(),
            },
        }
    }

    fn command(&mut self) -> TopicCommand {
        let topic = self.text();
        let time = self.number();
        let [count, bytes] = std::array::from_fn(|_| self.number() as u32);
        match self.below(17) {
            0 => TopicCommand::Create {
                name: topic,
                settings: self.words(),
            },
            1 => TopicCommand::Delete { name: topic },
            2 => TopicCommand::List,
            3 => TopicCommand::Publish {
                topic,
                time,
                payloads: self.list(Self::bytes),
            },
            4 => TopicCommand::Keys,
            5 => TopicCommand::Trust {
                member: topic,
                key: self.option(Self::array),
            },
            6 => TopicCommand::Distrust {
                member: topic,
                key: self.array(),
            },
            7 => TopicCommand::Begin { epoch: time },
            8 => TopicCommand::Restore {
                rows: self.list(|drawn| (drawn.bytes(), drawn.bytes())),
            },
            9 => TopicCommand::Keep,
            10 => TopicCommand::Key {
                seed: self.array(),
                made: time,
                renews: self.flag(),
            },
            11 => {
                let cursor = StartAt::Cursor(self.cursor());
                let from = self.one_of(&[StartAt::Now, StartAt::Oldest, StartAt::Fresh, cursor]);
                TopicCommand::Read {
                    topic,
                    from,
                    count,
                    bytes,
                }
            }
            12 => TopicCommand::PublishUnordered {
                topic,
                time,
                payloads: self.list(Self::bytes),
            },
            13 => TopicCommand::Authority(self.request()),
            14 => TopicCommand::Locate {
                topic,
                cursor: self.cursor(),
            },
            15 => TopicCommand::Doubters {
                topic: self.option(Self::text),
            },
            _ => TopicCommand::Resume {
                topic,
                from: self.portable(),
                count,
                bytes,
            },
        }
    }
}

#[test]
fn packets_keep_their_bytes() {
    let draw = |drawn: &mut Drawn| match drawn.below(20) {
        0 => Packet::Claim(drawn.claim(), None),
        1..4 => Packet::Definition(drawn.definition()),
        _ => Packet::Bundle {
            by: drawn.text(),
            parts: vec![drawn.part(), drawn.part()],
        },
    };
    let write = |packet: &Packet| match packet {
        Packet::Claim(claim, _) => Packet::claim(claim).into(),
        Packet::Definition(definition) => Packet::definition(definition).into(),
        Packet::Bundle { by, parts } => {
            let mut out = Packet::bundle(by);
            for part in parts {
                wire::write_part(part, &mut out);
            }
            Bytes::from(out)
        }
    };
    assert_eq!(hash_of(draw, write, Packet::read), 0xbbc9_8e78_b116_bd9b);
}

#[test]
fn messages_of_anti_entropy_keep_their_bytes() {
    assert_eq!(
        hash_of(
            Drawn::sync_message,
            |message| message.encode().into(),
            SyncMessage::decode
        ),
        0x946d_8991_992d_7046
    );
}

#[test]
fn commands_keep_their_bytes() {
    assert_eq!(
        hash_of(Drawn::command, TopicCommand::encode, TopicCommand::decode),
        0xf03a_1156_f39f_18b6
    );
}
