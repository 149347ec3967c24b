//! The replicated state machine, which assigns sequence numbers and timestamps to messages and
//! detects retries.
//!
//! Every voter applies the same commands in the same order, so it must be deterministic and cannot
//! use clocks or randomness. The messages themselves are not part of its state: they go to the
//! topics on all members.

use std::collections::BTreeMap;

use bytes::Bytes;
use thane::CollectExt;
use thane::topics::Sender;
use thane::topics::authority::{Batch, Item, KEYS_TOPIC, Origin};
use thane::topics::limits::{JUMP_UNIT, NUMBER_MAX};
use thane_wire::DecodeError;
use thane_wire::wire::{Form as _, Reader, Unbounded, Wire as _, Writer, wire};

use crate::forms::Unchecked;
use crate::types::{KeySeed, LogCommand, Proposal};

/// Maximum number of sessions tracked. Beyond that, the least recently used session is evicted.
const SESSIONS_MAX: usize = 2048;
/// Maximum number of topics whose next number is tracked. A cluster has at most 1,024 topics at a
/// time, so most of the rest have been deleted.
const TOPICS_MAX: usize = 8192;
/// Maximum revision to which a leader may jump based on its clock. JavaScript loses precision above
/// twice this value.
pub(crate) const REVISION_JUMP_MAX: u64 = 1 << 52;
/// Maximum number of topics in one proposal.
pub(crate) const PROPOSAL_TOPICS_MAX: usize = 8;

/// The result of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The timestamp of the messages, and the first sequence number of each item.
    Ordered { time: u64, firsts: Vec<u64> },
    /// The proposal is a retry whose original result was evicted.
    Forgotten,
}

/// A sender's last proposal and its result, which prevent a retry from being applied twice (section
/// 6.3 of Ongaro's dissertation).
#[derive(Debug, Clone, PartialEq, Eq)]
struct Session {
    number: u64,
    time: u64,
    /// The first sequence number in each topic. The topic's other messages are numbered
    /// consecutively.
    firsts: Vec<(u64, u64)>,
    /// The log index of its entry, for eviction.
    entry: u64,
}

wire! {
    struct Session { number, time, entry, firsts: Unbounded }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sequencer {
    /// The Unix time of the last messages, in milliseconds. It never decreases, regardless of the
    /// leaders' clocks.
    time: u64,
    /// The next number of each topic, and the log index of its last message.
    topics: BTreeMap<u64, (u64, u64)>,
    sessions: BTreeMap<Sender, Session>,
    /// All signing keys, with the current key last.
    keys: Vec<(KeySeed, u64)>,
    /// Numbers up to this one may have been assigned before a disaster, and are never reused,
    /// because fencing tokens must not decrease.
    reserved: u64,
    /// The multiple of [`JUMP_UNIT`] above which all topics continue since the last recovery, or 0.
    jump: u64,
}

/// The version of the encoding.
const VERSION: u8 = 1;
/// The encoding version with reserved numbers. A voter that ignored them would reuse them, so
/// earlier versions must reject it.
const VERSION_WITH_RESERVED: u8 = 2;
/// The same for a jump. The numbers in between are versions of a whole group's state.
const VERSION_WITH_JUMP: u8 = 7;

impl Sequencer {
    /// Creates an empty state that assigns only numbers above `reserved`.
    pub(crate) fn above(reserved: u64) -> Self {
        Self {
            reserved,
            ..Self::default()
        }
    }

    pub(crate) fn keys(&self) -> &[(KeySeed, u64)] {
        &self.keys
    }

    /// Whether no number has been assigned or reserved.
    pub(crate) fn is_unused(&self) -> bool {
        self.topics.is_empty() && self.reserved == 0
    }

    /// The highest number that may have been issued before a disaster.
    pub(crate) const fn reserved(&self) -> u64 {
        self.reserved
    }

    pub(crate) fn next_number(&self, topic: u64) -> u64 {
        match self.topics.get(&topic) {
            Some((next, _)) if topic == KEYS_TOPIC || *next > self.jump => *next,
            None if topic == KEYS_TOPIC => self.reserved + 1,
            // Only a topic's very first message directly follows a jump.
            Some((next, _)) => self.jump + (next % JUMP_UNIT).max(2),
            None => self.reserved.max(self.jump) + 1,
        }
    }

    pub(crate) const fn has_jumped(&self) -> bool {
        self.jump > 0
    }

    /// The highest number that a topic has reached, or would continue above.
    fn highest(&self) -> u64 {
        let topics = self.topics.iter().filter(|(id, _)| **id != KEYS_TOPIC);
        let nexts = topics.map(|(_, (next, _))| *next);
        nexts.fold(self.reserved.max(self.jump), u64::max)
    }

    /// Whether only a jump can explain that a member has this number.
    pub(crate) fn is_overtaken_by(&self, number: u64) -> bool {
        number <= REVISION_JUMP_MAX && number / JUMP_UNIT > self.highest() / JUMP_UNIT
    }

    /// Skips at least one [`JUMP_UNIT`], for the numbers that a lost log may have assigned.
    fn jump(&mut self, above: u64) {
        let highest = self.highest().max(above.min(REVISION_JUMP_MAX));
        self.jump = (highest / JUMP_UNIT + 2) * JUMP_UNIT;
    }

    /// The number that follows a topic's last message. Reserved numbers do not count, because a
    /// reader would wait for messages that a new topic never had.
    pub(crate) fn end(&self, topic: u64) -> u64 {
        self.topics.get(&topic).map_or(1, |(next, _)| *next)
    }

    /// The result of a proposal, if it is its sender's latest and was already applied.
    pub(crate) fn known_outcome(&self, proposal: &Proposal) -> Option<Outcome> {
        self.sessions
            .get(&proposal.sender)
            .filter(|session| session.number == proposal.number)
            .map(|session| session.again(proposal))
    }

    /// Applies the command of an entry. Returns the results of its proposals, and the numbered
    /// messages by topic.
    pub(crate) fn apply(
        &mut self,
        group: u32,
        entry: u64,
        command: &LogCommand,
    ) -> (Vec<Outcome>, Vec<Batch>) {
        let mut batches = BTreeMap::new();
        match command {
            LogCommand::Key { seed, made } => {
                self.keys.push((*seed, *made));
                return (Vec::new(), Vec::new());
            }
            LogCommand::Jump { above } => {
                self.jump(*above);
                return (Vec::new(), Vec::new());
            }
            LogCommand::Restore { .. } => return (Vec::new(), Vec::new()),
            LogCommand::Order { time, .. }
            | LogCommand::DecideLarge { time, .. }
            | LogCommand::DecideSkipping { time, .. } => {
                self.time = self.time.max(*time);
            }
            LogCommand::Resize { time, own, above } => {
                self.time = self.time.max(*time);
                batches.insert(
                    KEYS_TOPIC,
                    self.decide(group, entry, std::slice::from_ref(own), *above),
                );
            }
            LogCommand::Decide {
                time, own, above, ..
            } => {
                self.time = self.time.max(*time);
                if !own.is_empty() {
                    batches.insert(KEYS_TOPIC, self.decide(group, entry, own, *above));
                }
            }
        }
        let outcomes = command
            .proposals()
            .iter()
            .map(|proposal| self.apply_proposal(group, entry, proposal, &mut batches))
            .collect();
        self.evict();
        (outcomes, batches.into_values().collect())
    }

    /// Assigns revisions to the leader's own commands.
    fn decide(&mut self, group: u32, entry: u64, own: &[Bytes], above: u64) -> Batch {
        let (next, last_entry) = self.topics.entry(KEYS_TOPIC).or_insert((1, entry));
        let first = (*next).max(above.min(REVISION_JUMP_MAX) + 1);
        *next = first + own.len() as u64;
        *last_entry = entry;
        Batch {
            group,
            topic: KEYS_TOPIC,
            first,
            time: self.time,
            origins: Vec::new(),
            payloads: own.to_vec(),
        }
    }

    /// Records that the log entry `entry` has used this revision, which must not be below the next
    /// one.
    pub(crate) fn skip_to(&mut self, revision: u64, entry: u64) {
        self.topics.insert(KEYS_TOPIC, (revision + 1, entry));
    }

    fn apply_proposal(
        &mut self,
        group: u32,
        entry: u64,
        proposal: &Proposal,
        batches: &mut BTreeMap<u64, Batch>,
    ) -> Outcome {
        let last = self.sessions.get_mut(&proposal.sender);
        match last {
            Some(last) if last.number == proposal.number => {
                last.entry = entry;
                return last.again(proposal);
            }
            Some(last) if last.number > proposal.number => return Outcome::Forgotten,
            None if proposal.is_again && proposal.number > 1 => return Outcome::Forgotten,
            _ => {}
        }
        let mut first_of = BTreeMap::new();
        let mut firsts = Vec::new();
        for Item {
            topic,
            ahead,
            payloads,
        } in &proposal.items
        {
            let first = self.next_number(*topic);
            let next = first + payloads.len() as u64;
            self.topics.insert(*topic, (next, entry));
            first_of.entry(*topic).or_insert(first);
            firsts.push(first);
            let batch = batches.entry(*topic).or_insert_with(|| Batch {
                group,
                topic: *topic,
                first,
                time: self.time,
                origins: Vec::new(),
                payloads: Vec::new(),
            });
            let count = payloads.len() as u32;
            match batch.origins.last_mut() {
                Some(origin)
                    if *ahead == 0 && origin.ahead == 0 && origin.sender == proposal.sender =>
                {
                    origin.count += count;
                }
                _ => batch.origins.push(Origin {
                    sender: proposal.sender.clone(),
                    count,
                    ahead: *ahead,
                }),
            }
            batch.payloads.extend_from_slice(payloads);
        }
        let last = Session {
            number: proposal.number,
            time: self.time,
            firsts: first_of.into_iter().collect(),
            entry,
        };
        self.sessions.insert(proposal.sender.clone(), last);
        Outcome::Ordered {
            time: self.time,
            firsts,
        }
    }

    /// Evicts the least recently used sessions and topics.
    fn evict(&mut self) {
        while self.sessions.len() > SESSIONS_MAX {
            let oldest = self.sessions.iter().min_by_key(|(_, last)| last.entry);
            let Some(oldest) = oldest.map(|(sender, _)| sender.clone()) else {
                return;
            };
            self.sessions.remove(&oldest);
        }
        while self.topics.len() > TOPICS_MAX {
            let topics = self
                .topics
                .iter()
                .filter(|(topic, _)| **topic != KEYS_TOPIC);
            let oldest = topics.min_by_key(|(_, (_, entry))| *entry);
            let Some((oldest, next)) = oldest.map(|(topic, (next, _))| (*topic, *next)) else {
                return;
            };
            self.topics.remove(&oldest);
            // The topic may still be in use, and members drop messages with numbers that they have
            // already seen.
            self.reserved = self.reserved.max(next - 1);
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let Self {
            time,
            topics,
            sessions,
            keys,
            reserved,
            jump,
        } = self;
        let mut out = Vec::new();
        let mut w = Writer::rpc(&mut out);
        let version = match (*jump, *reserved) {
            (0, 0) => VERSION,
            (0, _) => VERSION_WITH_RESERVED,
            _ => VERSION_WITH_JUMP,
        };
        w.uint(version).uint(*time).array(topics.len());
        for (topic, (next, entry)) in topics {
            w.uint(*topic).uint(*next).uint(*entry);
        }
        w.array(sessions.len());
        for (sender, session) in sessions {
            Unchecked::write(sender, &mut w);
            session.write(&mut w);
        }
        <Unbounded>::write(keys, &mut w);
        if version >= VERSION_WITH_RESERVED {
            w.uint(*reserved);
        }
        if version >= VERSION_WITH_JUMP {
            w.uint(*jump);
        }
        out.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let r = &mut Reader::new(bytes);
        let version = r.u8("version")?;
        if ![VERSION, VERSION_WITH_RESERVED, VERSION_WITH_JUMP].contains(&version) {
            return Err(DecodeError::Malformed(
                "the data was written by a later version of thane",
            ));
        }
        let time = r.u64("time")?;
        let topics = r.list(|r| Ok((r.u64("topic")?, (r.u64("next")?, r.u64("entry")?))))?;
        let sessions =
            r.list(|r| Ok((Unchecked::read(r, "sender")?, Session::read(r, "session")?)))?;
        let keys = <Unbounded>::read(r, "keys")?;
        let reserved = if version == VERSION {
            0
        } else {
            r.u64("taken")?.min(NUMBER_MAX)
        };
        let jump = if version == VERSION_WITH_JUMP {
            r.u64("jump")?.clamp(JUMP_UNIT, NUMBER_MAX)
        } else {
            0
        };
        let topics = topics.into_iter().collect_map();
        let sessions = sessions.into_iter().collect_map();
        Ok(Self {
            time,
            topics,
            sessions,
            keys,
            reserved,
            jump,
        })
    }
}

impl Session {
    /// The result of the original attempt.
    fn again(&self, proposal: &Proposal) -> Outcome {
        let mut next = self.firsts.iter().copied().collect_map();
        let mut firsts = Vec::new();
        for Item {
            topic, payloads, ..
        } in &proposal.items
        {
            let Some(next) = next.get_mut(topic) else {
                return Outcome::Forgotten;
            };
            firsts.push(*next);
            *next += payloads.len() as u64;
        }
        Outcome::Ordered {
            time: self.time,
            firsts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(sender: &str, number: u64, items: &[(u64, usize)]) -> Proposal {
        let item = |(topic, count): &(u64, usize)| Item {
            topic: *topic,
            ahead: 0,
            payloads: vec![Bytes::from(format!("{sender} {number}")); *count],
        };
        let sender = Sender {
            member: sender.into(),
            life: 1,
        };
        Proposal {
            sender,
            number,
            is_again: false,
            items: items.iter().map(item).collect(),
        }
    }

    fn apply(
        sequencer: &mut Sequencer,
        entry: u64,
        time: u64,
        proposals: Vec<Proposal>,
    ) -> (Vec<Outcome>, Vec<Batch>) {
        sequencer.apply(0, entry, &LogCommand::Order { time, proposals })
    }

    #[test]
    fn numbers_are_dense_in_each_topic_and_time_never_falls() {
        let mut sequencer = Sequencer::default();
        let (outcomes, batches) = apply(
            &mut sequencer,
            1,
            100,
            vec![
                proposal("a", 1, &[(7, 2), (8, 1), (7, 1)]),
                proposal("b", 1, &[(7, 1)]),
            ],
        );
        let firsts = |time: u64, firsts: &[u64]| Outcome::Ordered {
            time,
            firsts: firsts.to_vec(),
        };
        assert_eq!(outcomes, [firsts(100, &[1, 1, 3]), firsts(100, &[4])]);
        let seven = &batches[0];
        assert_eq!(
            (seven.first, seven.payloads.len(), seven.origins.len()),
            (1, 4, 2)
        );
        let (outcomes, batches) = apply(&mut sequencer, 2, 50, vec![proposal("b", 2, &[(7, 1)])]);
        assert_eq!(
            (&outcomes[..], batches[0].time),
            (&[firsts(100, &[5])][..], 100)
        );
        assert_eq!(
            (
                sequencer.next_number(7),
                sequencer.next_number(8),
                sequencer.next_number(9)
            ),
            (6, 2, 1)
        );
    }

    #[test]
    fn a_retry_gets_the_original_result_and_is_ordered_once() {
        let mut sequencer = Sequencer::default();
        let again = Proposal {
            is_again: true,
            ..proposal("a", 1, &[(7, 2), (8, 1), (7, 1)])
        };
        let (first, _) = apply(
            &mut sequencer,
            1,
            100,
            vec![proposal("a", 1, &[(7, 2), (8, 1), (7, 1)])],
        );
        apply(&mut sequencer, 2, 101, vec![proposal("b", 1, &[(7, 1)])]);
        let mut restored = Sequencer::decode(&sequencer.encode()).unwrap();
        assert_eq!(restored, sequencer);
        let (second, batches) = apply(&mut restored, 3, 102, vec![again]);
        assert_eq!((&second, batches.len()), (&first, 0));
        // A retry of an earlier proposal is too late, and a retry from an evicted sender may
        // already have been applied.
        apply(&mut restored, 4, 103, vec![proposal("a", 2, &[(7, 1)])]);
        let late = vec![
            proposal("a", 1, &[(7, 1)]),
            Proposal {
                is_again: true,
                ..proposal("stranger", 2, &[(7, 1)])
            },
        ];
        assert_eq!(
            apply(&mut restored, 5, 104, late).0,
            [Outcome::Forgotten, Outcome::Forgotten]
        );
        assert_eq!(restored.next_number(7), 6);
    }

    #[test]
    fn numbering_continues_above_the_reserved_numbers() {
        let mut sequencer = Sequencer::decode(&Sequencer::above(1000).encode()).unwrap();
        let (outcomes, _) = apply(&mut sequencer, 1, 100, vec![proposal("a", 1, &[(7, 2)])]);
        assert_eq!(
            outcomes,
            [Outcome::Ordered {
                time: 100,
                firsts: vec![1001]
            }]
        );
        assert_eq!(
            (sequencer.next_number(7), sequencer.next_number(8)),
            (1003, 1001)
        );
        assert_eq!((sequencer.end(7), sequencer.end(8)), (1003, 1));
        assert_eq!(Sequencer::decode(&sequencer.encode()), Ok(sequencer));
    }

    #[test]
    fn after_a_jump_no_topic_repeats_a_number_that_a_lost_log_may_have_used() {
        let mut sequencer = Sequencer::default();
        apply(&mut sequencer, 1, 100, vec![proposal("a", 1, &[(7, 2)])]);
        let above = 3 * JUMP_UNIT;
        assert!(sequencer.is_overtaken_by(above) && !sequencer.is_overtaken_by(1000));
        sequencer.apply(0, 2, &LogCommand::Jump { above });
        assert!(!sequencer.is_overtaken_by(above));
        let jump = 5 * JUMP_UNIT;
        let nexts = [7, 8, KEYS_TOPIC].map(|topic| sequencer.next_number(topic));
        assert_eq!(nexts, [jump + 3, jump + 1, 1]);
        assert_eq!(sequencer.end(7), 3, "no reader waits for skipped numbers");

        // A clock that is behind does not matter.
        apply(&mut sequencer, 3, 100, vec![proposal("a", 2, &[(7, 1)])]);
        sequencer.apply(0, 4, &LogCommand::Jump { above: 0 });
        assert_eq!(sequencer.next_number(7), 7 * JUMP_UNIT + 4);
    }

    #[test]
    fn the_first_state_with_a_jump_opens() {
        const FIRST: &[u8] = b"\x07\x00\x90\x90\x90\x00\xce\x77\x35\x94\x00";
        let mut sequencer = Sequencer::default();
        sequencer.apply(0, 1, &LogCommand::Jump { above: 0 });
        assert_eq!(sequencer.encode(), FIRST);
        let state = crate::group_state::GroupState::decode(FIRST).unwrap();
        assert_eq!(state.sequencer, sequencer);
    }

    #[test]
    #[cfg_attr(debug_assertions, ignore = "long")]
    fn the_state_is_bounded_and_fits_in_one_call() {
        let mut sequencer = Sequencer::default();
        for entry in 0..SESSIONS_MAX as u64 + 10 {
            let name = format!("{entry:0>255}");
            let items: Vec<(u64, usize)> = (0..PROPOSAL_TOPICS_MAX as u64)
                .map(|index| ((entry * 8 + index) << 40, 1))
                .collect();
            apply(
                &mut sequencer,
                entry,
                1 << 40,
                vec![proposal(&name, 1, &items)],
            );
        }
        assert_eq!(
            (sequencer.sessions.len(), sequencer.topics.len()),
            (SESSIONS_MAX, TOPICS_MAX)
        );
        assert!(!sequencer.sessions.contains_key(&Sender {
            member: format!("{:0>255}", 3).into(),
            life: 1
        }));
        let size = sequencer.encode().len();
        assert!(size < thane::calls::BODY_BYTES_MAX, "{size}");
    }

    #[test]
    fn a_topic_that_was_not_used_for_long_gets_no_number_twice() {
        let mut sequencer = Sequencer::default();
        apply(&mut sequencer, 1, 100, vec![proposal("a", 1, &[(1, 5)])]);
        for entry in 2..TOPICS_MAX as u64 + 10 {
            apply(
                &mut sequencer,
                entry,
                100,
                vec![proposal("a", entry, &[(entry, 1)])],
            );
        }
        assert!(sequencer.next_number(1) > 5, "{}", sequencer.next_number(1));
    }
}
