//! Messages that peers have stored, but that no valid identity has endorsed.
//!
//! Members keep the messages of a publisher that is later revoked, and anti-entropy offers them to
//! new members. The receiver must reject them, because a compromised peer could have forged them
//! with the revoked key. It must also stop waiting for them: peers send the oldest messages first,
//! so they would otherwise hold up the rest of the topic.
//!
//! An endorsement may simply be late, so a member gives up only after several attempts, and asks
//! the publisher too.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::Topics;
use super::anti_entropy::fetch;
use super::authority::is_authority;
use super::batch::{MessageBatch, Sender};
use super::limits::{FRUITLESS_GAP, SENDERS_MAX};
use super::messages::MessageRange;
use super::settings::Token;
use crate::api::notice::Level;
use crate::layer::LayerContext;
use crate::util::time::Time;

/// Minimum number of attempts, and minimum time since the first, before a member gives up. The time
/// is shorter than the wait for lost messages, so that a message that depends on a skipped one does
/// not report a second gap.
const ATTEMPTS_MIN: u32 = 3;
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);
/// Time without an attempt after which the count starts over. Attempts are rare if few members have
/// the messages.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// The failed attempts to fetch each publisher's messages, by topic.
#[derive(Debug, Default)]
pub(super) struct Unendorsed(BTreeMap<(u64, Sender), Attempts>);

#[derive(Debug)]
struct Attempts {
    count: u32,
    first: Time,
    last: Time,
    has_given_up: bool,
}

/// What to do after an attempt.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Retry { is_first: bool },
    GiveUp { is_first: bool },
}

impl Unendorsed {
    fn count(&mut self, key: (u64, Sender), now: Time) -> Step {
        let Some(attempts) = self.0.get_mut(&key) else {
            if self.0.len() >= SENDERS_MAX {
                return Step::Wait;
            }
            self.0.insert(
                key,
                Attempts {
                    count: 1,
                    first: now,
                    last: now,
                    has_given_up: false,
                },
            );
            return Step::Retry { is_first: true };
        };
        if attempts.has_given_up {
            // The rest of a long history is skipped without further delay.
            return Step::GiveUp { is_first: false };
        }
        if now.since(attempts.last) < FRUITLESS_GAP {
            return Step::Wait;
        }
        attempts.count += 1;
        attempts.last = now;
        attempts.has_given_up =
            attempts.count >= ATTEMPTS_MIN && now.since(attempts.first) >= GIVE_UP_AFTER;
        if attempts.has_given_up {
            Step::GiveUp { is_first: true }
        } else {
            Step::Retry { is_first: false }
        }
    }

    /// Starts the count over for a publisher that has a new endorsement.
    pub(super) fn forget(&mut self, publisher: &str) {
        self.0.retain(|(_, sender), _| *sender.member != *publisher);
    }
}

impl Topics {
    /// Handles fetched batches that could not be verified. Returns whether it gave up on any of
    /// them.
    pub(super) fn skip_unendorsed<'a>(
        &mut self,
        cx: &mut LayerContext<'_>,
        batches: impl Iterator<Item = &'a MessageBatch>,
    ) -> bool {
        let now = cx.now();
        self.unendorsed
            .0
            .retain(|_, attempts| now.since(attempts.last) < FORGOTTEN_AFTER);
        let mut spans = BTreeMap::<_, Range<u64>>::new();
        // Any voter can endorse the authority's keys again, so totally ordered messages are worth
        // waiting for.
        for batch in batches.filter(|batch| !is_authority(&batch.id.sender.member)) {
            let topic = self.by_id.get(&batch.id.topic);
            let numbers = batch.numbers();
            let signed =
                topic.filter(|topic| topic.settings.token == Token::Ed25519 && !topic.is_archived);
            if signed.is_some_and(|topic| !topic.log.has(&batch.id.sender, &numbers)) {
                let span = spans
                    .entry((batch.id.topic, batch.id.sender.clone()))
                    .or_insert(numbers.clone());
                *span = span.start.min(numbers.start)..span.end.max(numbers.end);
            }
        }
        let mut has_given_up = false;
        for ((topic, sender), numbers) in spans {
            self.schedule.extend(cx);
            match self.unendorsed.count((topic, sender.clone()), now) {
                Step::Wait => {}
                Step::Retry { is_first } => {
                    let publisher = &sender.member;
                    if is_first {
                        cx.notice(Level::Info, "topic_key_unendorsed", || {
                            format!(
                                "cannot verify messages from {publisher} yet: no valid \
                                     identity is known to have signed its key"
                            )
                        });
                    }
                    fetch(cx, publisher, MessageRange::new(topic, &sender, numbers));
                }
                Step::GiveUp { is_first } => {
                    has_given_up |= self.give_up_unendorsed(cx, topic, &sender, numbers, is_first);
                }
            }
        }
        has_given_up
    }

    fn give_up_unendorsed(
        &mut self,
        cx: &mut LayerContext<'_>,
        id: u64,
        sender: &Sender,
        numbers: Range<u64>,
        is_first: bool,
    ) -> bool {
        let Some(topic) = self.by_id.get_mut(&id) else {
            return false;
        };
        if !topic.log.reject(sender, numbers, cx.now()) {
            return false;
        }
        if is_first {
            let name = &topic.name;
            let publisher = &sender.member;
            cx.counters().topic_gaps += 1;
            cx.notice(Level::Warn, "topic_messages_lost", || {
                format!(
                    "skipped messages from {publisher} to topic {name:?}: no valid identity \
                         has signed its key, as when a member is revoked; subscribers see a gap"
                )
            });
        }
        let expires_in = topic.log.expires_in(cx.now());
        self.schedule_trim(cx, expires_in);
        self.notify_subscribers(id);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(member: &str) -> (u64, Sender) {
        (
            1,
            Sender {
                member: member.into(),
                life: 1,
            },
        )
    }

    #[test]
    fn a_member_gives_up_only_after_enough_attempts_and_enough_time() {
        let mut unendorsed = Unendorsed::default();
        let mut now = Time::ZERO;
        while now.since_start() < GIVE_UP_AFTER {
            assert_eq!(
                unendorsed.count(key("ada"), now),
                Step::Retry {
                    is_first: now == Time::ZERO
                }
            );
            assert_eq!(
                unendorsed.count(key("ada"), now + FRUITLESS_GAP / 2),
                Step::Wait
            );
            now += FRUITLESS_GAP;
        }
        assert_eq!(
            unendorsed.count(key("ada"), now),
            Step::GiveUp { is_first: true }
        );
        assert_eq!(
            unendorsed.count(key("ada"), now),
            Step::GiveUp { is_first: false }
        );
        assert_eq!(
            unendorsed.count(key("ben"), now),
            Step::Retry { is_first: true }
        );
        unendorsed.forget("ada");
        assert_eq!(
            unendorsed.count(key("ada"), now),
            Step::Retry { is_first: true }
        );
        assert_eq!(
            unendorsed.count(key("ben"), now + GIVE_UP_AFTER),
            Step::Retry { is_first: false }
        );
    }
}
