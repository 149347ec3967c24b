//! Pins the encoding of the Thane-only RPC with hashes, because clients on other versions and in
//! other languages depend on it.

use std::collections::BTreeMap;

use thane_wire::rpc::{
    Answered, ChangeOrder, Command, CreateTopic, DeleteTopic, DistrustMemberKey, EvidenceRecord,
    Explain, Explanation, KeyEdit, KeyEntry, KeyUpdate, KeyUpdates, KeyValue, MemberKey, Message,
    OrderVoter, Publish, Published, ReadKeys, ReadTopic, Request, RequestHeader, ResponseBody,
    Topic, TopicPart, TrustMemberKey, WatchKeys, WriteKeys, Written,
};

/// The number of values generated for each kind.
const VALUES: usize = 4_000;

/// A deterministic stream of values (`SplitMix64`).
struct Drawn(u64);

impl Drawn {
    fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // Favor small numbers, which take fewer bytes and are the most common.
        (mixed ^ (mixed >> 31)) >> (mixed % 64)
    }

    fn signed(&mut self) -> i64 {
        let number = self.number() as i64;
        if self.flag() {
            number.wrapping_neg()
        } else {
            number
        }
    }

    fn flag(&mut self) -> bool {
        self.number().is_multiple_of(2)
    }

    fn text(&mut self) -> String {
        let count = if self.number().is_multiple_of(50) {
            300
        } else {
            self.number() % 9
        };
        (0..count)
            .map(|_| ['a', 'Z', '0', '-', 'é', '漢'][(self.number() % 6) as usize])
            .collect()
    }

    fn bytes(&mut self) -> Vec<u8> {
        let count = if self.number().is_multiple_of(50) {
            300
        } else {
            self.number() % 9
        };
        (0..count).map(|_| self.number() as u8).collect()
    }

    fn list<T>(&mut self, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.number() % 4).map(|_| one(self)).collect()
    }

    fn option<T>(&mut self, one: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| one(self))
    }

    fn texts(&mut self) -> BTreeMap<String, String> {
        self.list(|drawn| (drawn.text(), drawn.text()))
            .into_iter()
            .collect()
    }

    fn value(&mut self) -> KeyValue {
        match self.number() % 4 {
            0 => KeyValue::Value(self.bytes()),
            1 => KeyValue::Counter(self.signed()),
            2 => KeyValue::Set(self.list(Self::text)),
            _ => KeyValue::Map(
                self.list(|drawn| (drawn.text(), drawn.bytes()))
                    .into_iter()
                    .collect(),
            ),
        }
    }

    fn entry(&mut self) -> KeyEntry {
        KeyEntry {
            key: self.text(),
            value: self.value(),
            others: self.list(Self::value),
            version: self.number(),
            time: self.number(),
            ends: self.number(),
        }
    }

    fn update(&mut self) -> KeyUpdate {
        match self.number() % 4 {
            0 => KeyUpdate::Is(self.entry()),
            1 => KeyUpdate::Gone(self.text()),
            2 => KeyUpdate::Complete,
            _ => KeyUpdate::Again,
        }
    }

    fn edit(&mut self) -> KeyEdit {
        KeyEdit {
            key: self.text(),
            action: self.text(),
            name: self.text(),
            value: self.bytes(),
            by: self.signed(),
            expects: self.option(Self::number),
            is_local: None,
            lasts_ms: self.number(),
        }
    }

    fn topic(&mut self) -> Topic {
        Topic {
            name: self.text(),
            by: self.text(),
            settings: self.texts(),
            messages: self.number(),
            bytes: self.number(),
            waiting: self.number(),
            differs: self.number(),
        }
    }

    fn message(&mut self) -> Message {
        Message {
            member: self.text(),
            life: self.number(),
            number: self.number(),
            time: self.number(),
            payload: self.option(Self::bytes),
            missing: self.number(),
            why: self.text(),
            ordered_by: self.text(),
            cursor: self.text(),
        }
    }

    fn voter(&mut self) -> OrderVoter {
        OrderVoter {
            group: self.number(),
            member: self.text(),
            state: self.text(),
            decided: self.number(),
            behind: self.signed(),
            sync: self.number(),
            slowest: self.number(),
            used: self.number(),
            free: self.number(),
            problem: self.text(),
        }
    }

    fn evidence(&mut self) -> EvidenceRecord {
        EvidenceRecord {
            at_ns: self.signed(),
            state: self.text(),
            incarnation: self.number() as u32,
            health: self.number() as u32,
            kind: self.text(),
            text: self.text(),
            by: self.list(Self::text),
            path: self.text(),
            from: self.text(),
            rtt_ns: self.option(Self::signed),
            timeout_ns: self.option(Self::signed),
            relays: self.list(Self::text),
            nacked: self.list(Self::text),
            tcp: self.text(),
            ltime: self.number(),
        }
    }

    fn answered(&mut self) -> Answered {
        Answered {
            at_ns: self.signed(),
            rtt_ns: self.option(Self::signed),
            way: self.text(),
        }
    }

    fn explanation(&mut self) -> Explanation {
        Explanation {
            agent: self.text(),
            health: self.number() as u32,
            now_ns: self.signed(),
            name: self.text(),
            addr: self.text(),
            reached_at: self.text(),
            network: self.text(),
            status: self.text(),
            state: self.text(),
            since_ns: self.signed(),
            incarnation: self.number() as u32,
            verdict_ns: self.option(Self::signed),
            answered: self.option(Self::answered),
            evidence: self.list(Self::evidence),
            advice: self.list(Self::text),
        }
    }
}

/// One request for each Thane-only command that has a body.
fn requests(it: &mut Drawn) -> Vec<Request> {
    vec![
        Request::from(Explain { node: it.text() }),
        Request::from(CreateTopic {
            name: it.text(),
            settings: it.texts(),
        }),
        Request::from(DeleteTopic { name: it.text() }),
        Request::from(Publish {
            topic: it.text(),
            messages: it.list(Drawn::bytes),
            key: if it.flag() { it.bytes() } else { Vec::new() },
        }),
        Request::from(ReadTopic {
            topic: it.text(),
            from: it.text(),
            count: it.number(),
            wait_ns: it.number(),
            catches_up: it.flag(),
            ..ReadTopic::default()
        }),
        Request::from(TrustMemberKey {
            member: it.text(),
            key: it.text(),
        }),
        Request::from(DistrustMemberKey {
            member: it.text(),
            key: it.text(),
        }),
        Request::from(ChangeOrder {
            change: it.text(),
            member: it.text(),
        }),
        Request::from(ReadKeys {
            prefix: it.text(),
            is_whole: it.flag(),
            after: it.text(),
            count: it.number(),
        }),
        Request::from(WriteKeys {
            edits: it.list(Drawn::edit),
        }),
        Request::from(WatchKeys {
            prefix: it.text(),
            watch: it.number(),
            wait_ns: it.number(),
        }),
    ]
}

/// One response of each Thane-only kind.
fn answers(it: &mut Drawn) -> Vec<(Command, ResponseBody)> {
    let published = Published {
        member: it.text(),
        life: it.number(),
        first: it.number(),
        ordered_by: it.text(),
        ..Published::default()
    };
    let note = if it.flag() { it.text() } else { String::new() };
    let part = TopicPart {
        messages: it.list(Drawn::message),
        cursor: it.text(),
        note,
    };
    let key = |drawn: &mut Drawn| MemberKey {
        member: drawn.text(),
        key: drawn.text(),
        made: drawn.number(),
        trust: drawn.text(),
    };
    vec![
        (
            Command::Explain,
            ResponseBody::Explanation(Box::new(it.explanation())),
        ),
        (
            Command::ListTopics,
            ResponseBody::Topics(it.list(Drawn::topic)),
        ),
        (Command::Publish, ResponseBody::Published(published)),
        (Command::ReadTopic, ResponseBody::TopicPart(part)),
        (Command::MemberKeys, ResponseBody::MemberKeys(it.list(key))),
        (
            Command::OrderStatus,
            ResponseBody::OrderVoters(it.list(Drawn::voter)),
        ),
        (
            Command::ReadKeys,
            ResponseBody::KeyEntries(it.list(Drawn::entry)),
        ),
        (
            Command::WriteKeys,
            ResponseBody::KeysWritten(Written {
                sums: it.list(Drawn::signed),
            }),
        ),
        (
            Command::WatchKeys,
            ResponseBody::KeyUpdates(KeyUpdates {
                watch: it.number(),
                updates: it.list(Drawn::update),
            }),
        ),
        (Command::KeysStatus, ResponseBody::KeysStatus(it.texts())),
    ]
}

/// FNV-1a.
fn hash(sum: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(sum, |sum, byte| {
        (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[test]
fn requests_keep_their_bytes() {
    let mut drawn = Drawn(1);
    let mut sums = BTreeMap::new();
    for request in (0..VALUES).flat_map(|_| requests(&mut drawn)) {
        let command = request.command();
        let mut bytes = Vec::new();
        let mut header = Vec::new();
        request.encode(7, &mut bytes);
        RequestHeader {
            command: command.clone(),
            seq: 7,
        }
        .encode(&mut header);
        let sum = sums
            .entry(command.name().to_owned())
            .or_insert(0xcbf2_9ce4_8422_2325);
        *sum = hash(*sum, &bytes);
        assert_eq!(
            Request::decode(&command, &bytes[header.len()..]),
            Ok(request)
        );
    }
    let expected = [
        ("change-order", 0xa83c_4478_ecc8_9f65),
        ("create-topic", 0xbf7e_73fa_ebfb_3b97),
        ("delete-topic", 0xe8fe_4e36_6e2d_f699),
        ("distrust-member-key", 0xa7a2_c2df_bc11_1676),
        ("explain", 0x9162_dd17_e6d8_f083),
        ("kv-read", 0x3e19_1c71_80d5_a564),
        ("kv-watch", 0x88e3_436c_1d66_4e28),
        ("kv-write", 0xa136_3597_9e1f_8ff6),
        ("publish", 0xc6e8_2f2f_5084_7891),
        ("read-topic", 0x03d5_ad87_e9cf_be2a),
        ("trust-member-key", 0xe56a_abcd_e9a7_f470),
    ];
    assert_eq!(
        sums,
        expected.map(|(name, sum)| (name.to_owned(), sum)).into()
    );
}

#[test]
fn answers_keep_their_bytes() {
    let mut drawn = Drawn(2);
    let mut sums = BTreeMap::new();
    for (command, body) in (0..VALUES).flat_map(|_| answers(&mut drawn)) {
        let mut bytes = Vec::new();
        body.encode(&mut bytes);
        let sum = sums
            .entry(command.name().to_owned())
            .or_insert(0xcbf2_9ce4_8422_2325);
        *sum = hash(*sum, &bytes);
        assert_eq!(ResponseBody::decode(&command, &bytes), Ok(body));
    }
    let expected = [
        ("explain", 0xa2dc_7dbb_6215_f30b),
        ("kv-read", 0xeb7e_0434_3757_e06c),
        ("kv-status", 0xcb8c_90e0_4d62_4b7e),
        ("kv-watch", 0x675a_b59a_46be_d8e6),
        ("kv-write", 0xd469_b51f_4519_3404),
        ("list-topics", 0xdcf7_6605_cf16_52dd),
        ("member-keys", 0xb2ab_83a3_099f_3e7c),
        ("order-status", 0xf5b9_9867_3403_46b4),
        ("publish", 0x3fd4_bf8d_49e7_29f2),
        ("read-topic", 0x3002_839f_973d_7554),
    ];
    assert_eq!(
        sums,
        expected.map(|(name, sum)| (name.to_owned(), sum)).into()
    );
}
