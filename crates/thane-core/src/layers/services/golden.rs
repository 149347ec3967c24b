//! Pins the encoding of the catalog's messages and commands with hashes, because other releases and
//! recordings depend on it.

use super::command::{OwnRecord, ServicesCommand};
use super::messages::{Message, Part};
use super::owner::{Change, Dot};
use crate::util::drawn::{Drawn, hash_of};

impl Drawn {
    fn change_dot(&mut self) -> Dot {
        Dot {
            life: 1 + self.below(1 << 55),
            number: self.below(1 << 55),
        }
    }

    fn record_change(&mut self) -> Change {
        Change {
            id: self.name(),
            dot: self.change_dot(),
            record: self.option(Self::bytes),
        }
    }

    fn services_part(&mut self) -> Part {
        let hops = self.number() as u32;
        let owner = self.name();
        let dot = self.change_dot();
        match self.below(14) {
            0 => Part::Update {
                hops,
                owner,
                change: self.record_change(),
            },
            1 => Part::Offer { hops, owner, dot },
            2 => Part::Ask { owner, dot },
            3 => Part::Notice { hops, owner, dot },
            4 => Part::Compare(self.number()),
            5 => Part::Same,
            6 => Part::Differ(self.number()),
            7 => Part::Known {
                seen: dot,
                digest: self.number(),
            },
            8 => Part::Groups {
                after: owner,
                sums: self.list(Self::number),
            },
            9 => Part::Show(owner),
            10 => {
                let digest = self.number();
                let dots = self.list(Self::change_dot);
                Part::Summary {
                    owner,
                    seen: dot,
                    digest,
                    dots,
                }
            }
            11 => Part::Later(owner),
            12 => Part::Want {
                owner,
                dots: self.list(Self::change_dot),
            },
            _ => Part::Record {
                owner,
                change: self.record_change(),
            },
        }
    }

    fn own_record(&mut self) -> OwnRecord {
        OwnRecord {
            id: self.name(),
            record: self.option(Self::bytes),
            private: self.bytes(),
        }
    }
}

#[test]
fn messages_keep_their_bytes() {
    let draw = |drawn: &mut Drawn| {
        (
            drawn.text(),
            vec![drawn.services_part(), drawn.services_part()],
        )
    };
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
    assert_eq!(hash, 0xb1a2_2775_780d_d2b9);
}

#[test]
fn commands_keep_their_bytes() {
    let draw = |drawn: &mut Drawn| match drawn.below(5) {
        0 => ServicesCommand::Begin {
            epoch: drawn.number(),
        },
        1 => ServicesCommand::Restore {
            rows: drawn.list(|drawn| (drawn.bytes(), drawn.bytes())),
        },
        2 => ServicesCommand::Keep,
        3 => ServicesCommand::Status,
        _ => ServicesCommand::Write {
            records: drawn.list(Drawn::own_record),
        },
    };
    assert_eq!(
        hash_of(draw, ServicesCommand::encode, thane_wire::wire::decode),
        0x8e93_6f8d_0dea_e066
    );
}
