//! Pins the encoding of the store's messages and commands with hashes, because other releases and
//! recordings depend on it.

use std::time::Duration;

use super::command::{Action, Edit, KvCommand, OnDisk};
use super::hash_tree::HashRange;
use super::lineage::{Ancestor, Lineage};
use super::messages::{Change, ChangeId, Digests, Message, Part, SHORT_HASH_MASK, WriteRef};
use super::version_vector::PARTS;
use super::write::{Dot, Payload, Write};
use crate::migrate::v0_1_1::{Branch, Period, Stamp};
use crate::util::drawn::{Drawn, hash_of};

impl Drawn {
    fn dot(&mut self) -> Dot {
        Dot {
            writer: self.number(),
            number: 1 + self.below(1 << 55),
        }
    }

    fn payload(&mut self) -> Payload {
        match self.below(4) {
            0 => Payload::register(&self.bytes()),
            1 => Payload::counter(self.number() as i64),
            2 => Payload::element(&self.text()),
            _ => Payload::field(&self.text(), &self.bytes()),
        }
    }

    fn write(&mut self) -> Write {
        Write::new(
            self.dot(),
            self.below(1 << 57),
            self.number(),
            self.payload(),
        )
    }

    fn change(&mut self) -> Change {
        let replaces = self.list(Self::dot);
        let has_prints = !replaces.is_empty() && self.flag();
        let fingerprints = replaces
            .iter()
            .filter(|_| has_prints)
            .map(|_| self.number() as u32)
            .collect();
        Change {
            key: self.name(),
            write: self.option(Self::write),
            replaces,
            fingerprints,
        }
    }

    fn change_id(&mut self) -> ChangeId {
        ChangeId {
            dot: self.dot(),
            deletes: self.flag(),
        }
    }

    fn digests(&mut self) -> Digests {
        Digests {
            contents: self.number(),
            seen: self.number(),
        }
    }

    fn refs(&mut self) -> Vec<WriteRef> {
        self.list(|drawn| WriteRef {
            hash: drawn.number(),
            dot: drawn.dot(),
        })
    }

    fn fingerprints(&mut self) -> Vec<(u64, u64)> {
        self.list(|drawn| (drawn.number(), drawn.number()))
    }

    fn sums(&mut self) -> Vec<u64> {
        (0..PARTS)
            .map(|_| self.number() & SHORT_HASH_MASK)
            .collect()
    }

    fn span(&mut self) -> HashRange {
        (0..self.below(11)).fold(HashRange::ALL, |span, _| span.part(self.below(64) as usize))
    }

    fn store_part(&mut self) -> Part {
        match self.below(19) {
            0 => Part::Change {
                hops: self.number() as u32,
                change: self.change(),
            },
            1 => {
                let id = self.change_id();
                let hash = self.option(Self::number);
                Part::Notice {
                    hops: self.number() as u32,
                    id,
                    hash,
                }
            }
            2 => Part::Ask(self.change_id()),
            3 => Part::Compare(self.digests()),
            4 => Part::Same,
            5 => Part::Differ(self.digests()),
            6 => Part::Fingerprints {
                writer: self.number(),
                fingerprints: self.fingerprints(),
            },
            7 => Part::Known {
                writer: self.number(),
                fingerprints: self.fingerprints(),
            },
            8 => Part::VersionVectorHashes(self.sums()),
            9 => Part::VersionVector(self.list(|drawn| (drawn.number(), drawn.intervals()))),
            10 => Part::Hashes {
                span: self.span(),
                sums: self.sums(),
            },
            11 => Part::Dots {
                span: self.span(),
                refs: self.refs(),
            },
            12 => Part::Copy {
                from: self.number(),
                until: self.number(),
            },
            13 => Part::Left {
                from: self.number(),
                until: self.number(),
                keys: self.number(),
            },
            14 => Part::Later(self.span()),
            15 => Part::Want(self.refs()),
            16 => Part::Offer(self.refs()),
            17 => Part::Dead(self.refs()),
            _ => {
                let key = self.name();
                let writes = self.list(Self::write);
                Part::Writes {
                    key,
                    writes,
                    left: self.list(Self::number),
                }
            }
        }
    }

    fn edit(&mut self) -> Edit {
        let action = match self.below(7) {
            0 => Action::Put(self.bytes()),
            1 => Action::Delete,
            2 => Action::Count(self.number() as i64),
            3 => Action::Insert(self.text()),
            4 => Action::Remove(self.text()),
            5 => Action::PutField(self.text(), self.bytes()),
            _ => Action::RemoveField(self.text()),
        };
        let expects = self.option(Self::number);
        let lasts = self.option(Self::number);
        Edit {
            key: self.text(),
            action,
            expects,
            lasts: lasts.map(Duration::from_millis),
        }
    }
}

#[test]
fn messages_keep_their_bytes() {
    let draw = |drawn: &mut Drawn| (drawn.text(), vec![drawn.store_part(), drawn.store_part()]);
    let write = |(by, parts): &(String, Vec<Part>)| {
        let mut message = Message::by(by);
        for part in parts {
            message.push(part);
        }
        message.into_bytes().into()
    };
    let hash = hash_of(draw, write, |bytes| {
        Message::read(bytes).map(|(by, parts)| (by.to_owned(), parts))
    });
    assert_eq!(hash, 0xd242_f025_ce37_5bbd);
}

#[test]
fn later_parts_keep_their_bytes() {
    let dot = Dot {
        writer: 1,
        number: 2,
    };
    let stamp = Stamp { branch: 5, time: 6 };
    let write = Write {
        stamp,
        period: Period { bits: 9 },
        ..Write::new(dot, 3, 4, Payload::register(b""))
    };
    let lineage = Lineage {
        continued_at: 7,
        ancestors: vec![Ancestor {
            dot,
            fingerprint: 8,
        }],
    };
    let descendant = Write {
        lineage,
        ..Write::new(dot, 3, 4, Payload::register(b""))
    };
    let branches = vec![(
        5,
        Branch {
            complete: 7,
            age: 8,
        },
    )];
    for (part, bytes) in [
        (Part::Timeline { now: stamp, branches }, &b"\x93\x15\x92\x05\x06\x92\x05\x92\x07\x08"[..]),
        (
            Part::Writes { key: "k".into(), writes: vec![descendant], left: vec![] },
            b"\x93\x10\xa1k\x91\x95\x01\x02\x03\x04\xc4\x01\0\x92\x1d\x91\x92\x07\x91\x93\x01\x02\x08",
        ),
        (Part::KeyCount(7), b"\x92\x19\x07"),
        (Part::Overflow { writer: 1, numbers: std::iter::once(2..4).collect() }, b"\x93\x1b\x01\x92\x02\x04"),
        (Part::OverflowFrom(dot), b"\x93\x1c\x01\x02"),
        (Part::Bulk { after: "k".into(), keys: 7 }, b"\x93\x1a\xa1k\x07"),
        (
            Part::Writes { key: "k".into(), writes: vec![write], left: vec![] },
            b"\x93\x10\xa1k\x91\x95\x01\x02\x03\x04\xc4\x01\0\x92\x17\x92\x92\x05\x06\x09",
        ),
    ] {
        let mut message = Message::by("");
        message.push(&part);
        let message = message.into_bytes();
        assert_eq!(message[1..], *bytes, "{part:?}");
        assert_eq!(Message::read(&message), Ok(("", vec![part])));
    }
}

#[test]
fn commands_keep_their_bytes() {
    let draw = |drawn: &mut Drawn| match drawn.below(5) {
        0 => KvCommand::Begin {
            epoch: drawn.number(),
        },
        1 => KvCommand::Restore {
            rows: drawn.list(|drawn| (drawn.bytes(), drawn.bytes())),
        },
        2 => KvCommand::Keep,
        3 => KvCommand::Status,
        _ => KvCommand::Write {
            now: drawn.number(),
            edits: drawn.list(Drawn::edit),
        },
    };
    assert_eq!(
        hash_of(draw, KvCommand::encode, KvCommand::decode),
        0x7c0b_23de_d732_db93
    );
    let draw = |drawn: &mut Drawn| OnDisk {
        number: drawn.number(),
        failed: drawn.number(),
        reason: drawn.text(),
    };
    let hash = hash_of(
        draw,
        |on_disk| on_disk.encode().into(),
        |bytes| OnDisk::decode(bytes),
    );
    assert_eq!(hash, 0x8c0e_818b_c8fc_308c);
}
