//! Recovery of user events that other members drop because the sender's Lamport clock was rolled
//! back.
//!
//! A virtual machine that is restored from a memory snapshot reuses Lamport times. Other members
//! drop its next events, either as too old or as duplicates of earlier events with the same time,
//! name and payload. Each event therefore also has a random ID, in a key that Serf ignores. A
//! member that drops an event with an unknown ID returns it to the sender, along with its own
//! clock's time. The sender advances its clock and sends the event once more.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use thane_wire::gossip::digest;
use thane_wire::msgpack::{Reader, Writer};
use thane_wire::serf::UserEvent;
use thane_wire::wire::Wire;

use crate::snapshot::ledger::Serial;
use crate::util::digest::mix;
use crate::util::time::Time;

/// Maximum number of event IDs remembered.
const REMEMBERED_MAX: usize = 512;
/// Maximum age of a returned event. Older events were sent before the machine was suspended.
const RETURN_AGE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of bytes that the ID adds to an event.
pub(super) const ID_BYTES: usize = 12;
/// Maximum number of bytes that the serial adds to an event.
pub(super) const SERIAL_BYTES: usize = 27;

/// Distinguishes events of one sender that have the same time, name and payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SendId {
    /// A hash of the sender's name.
    pub(crate) sender: u32,
    /// A random number, which differs after the machine is rolled back.
    pub(crate) number: u32,
}

/// Hashes a name for use in event IDs.
pub(crate) fn sender(name: &str) -> u32 {
    digest(name.as_bytes()) as u32
}

/// The fields of an event that Serf does not know.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Extra {
    pub(super) id: Option<SendId>,
    /// The clock of the member that dropped the event. Set only when the event is being returned.
    pub(super) clock: Option<u64>,
    pub(super) serial: Option<Serial>,
}

impl Extra {
    /// Decodes the extra fields from a user event, including its type byte.
    pub(super) fn read(message: &[u8]) -> Self {
        let mut extra = Self::default();
        let names = ["LTime", "Name", "Payload", "CC", "ID", "Clock", "SN"];
        let fields = message.get(1..).unwrap_or_default();
        // Malformed fields are ignored.
        _ = Reader::new(fields).fields("user event", &names, |index, r| {
            match index {
                4 => {
                    let id = r.u64("ID")?;
                    extra.id = Some(SendId {
                        sender: (id >> 32) as u32,
                        number: id as u32,
                    });
                }
                5 => extra.clock = Some(r.u64("Clock")?),
                6 => extra.serial = Some(Serial::read(r, "SN")?),
                _ => r.skip()?,
            }
            Ok(())
        });
        extra
    }

    /// Appends the extra fields to an encoded user event, which is a map small enough for a
    /// one-byte header.
    pub(super) fn write(self, message: &mut Vec<u8>) {
        let id = self
            .id
            .map(|id| ("ID", u64::from(id.sender) << 32 | u64::from(id.number)));
        for (key, value) in id
            .into_iter()
            .chain(self.clock.map(|clock| ("Clock", clock)))
        {
            message[1] += 1;
            Writer::gossip(message).str(key).uint(value);
        }
        if let Some(serial) = self.serial {
            message[1] += 1;
            serial.write(Writer::gossip(message).str("SN"));
        }
    }
}

/// A hash of everything that Serf knows of an event.
fn hash_of(event: &UserEvent<'_>) -> u64 {
    mix(mix(event.ltime ^ digest(event.name.as_bytes()))
        ^ digest(event.payload.unwrap_or_default()))
}

/// The state of an event ID.
#[derive(Debug, Clone, Copy)]
struct Known {
    event: u64,
    /// Whether the application has received the event.
    is_delivered: bool,
    /// When this member sent the event. Cleared once the event is returned.
    sent: Option<Time>,
}

/// The IDs of recent events.
#[derive(Debug, Default)]
pub(super) struct Sends {
    known: BTreeMap<SendId, Known>,
    order: VecDeque<SendId>,
}

impl Sends {
    fn remember(&mut self, id: SendId, known: Known) {
        if self.known.insert(id, known).is_none() {
            self.order.push_back(id);
        }
        if self.order.len() > REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }

    /// Records an event that this member sent.
    pub(super) fn sent(&mut self, id: SendId, event: &UserEvent<'_>, now: Time) {
        self.remember(
            id,
            Known {
                event: hash_of(event),
                is_delivered: true,
                sent: Some(now),
            },
        );
    }

    /// Records an incoming event, whether it was delivered or dropped.
    pub(super) fn heard(&mut self, id: SendId, event: &UserEvent<'_>, is_delivered: bool) {
        let is_delivered = is_delivered || self.is_delivered(id);
        let sent = self.known.get(&id).and_then(|known| known.sent);
        self.remember(
            id,
            Known {
                event: hash_of(event),
                is_delivered,
                sent,
            },
        );
    }

    pub(super) fn is_known(&self, id: SendId) -> bool {
        self.known.contains_key(&id)
    }

    /// Returns whether the application has received the event, possibly under a different time.
    pub(super) fn is_delivered(&self, id: SendId) -> bool {
        self.known.get(&id).is_some_and(|known| known.is_delivered)
    }

    /// Returns whether the sender has sent another event with the same time, name and payload,
    /// which only happens if its clock was rolled back.
    pub(super) fn has_duplicate(&self, id: SendId, event: &UserEvent<'_>) -> bool {
        let hash = hash_of(event);
        let of_sender = SendId { number: 0, ..id }..=SendId {
            number: u32::MAX,
            ..id
        };
        self.known
            .range(of_sender)
            .any(|(other, known)| *other != id && known.event == hash)
    }

    /// Returns whether this member sent the returned event recently. Returns true only once per
    /// event.
    pub(super) fn returned(&mut self, id: SendId, event: &UserEvent<'_>, now: Time) -> bool {
        let known = self
            .known
            .get_mut(&id)
            .filter(|known| known.event == hash_of(event));
        let sent = known.and_then(|known| known.sent.take());
        sent.is_some_and(|sent| now.since(sent) <= RETURN_AGE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use thane_wire::serf::SerfMessage;

    use super::*;
    use crate::snapshot::ledger::Origin;

    #[test]
    fn serfs_fields_are_read_as_before() {
        let event = UserEvent {
            ltime: 7,
            name: "deploy",
            payload: Some(b"v42"),
            coalesce: true,
        };
        let mut message = Vec::new();
        SerfMessage::UserEvent(event).encode(&mut message);
        assert_eq!(Extra::read(&message), Extra::default());
        let id = SendId {
            sender: u32::MAX,
            number: 1,
        };
        let before = message.len();
        for extra in [
            Extra {
                id: Some(id),
                ..Extra::default()
            },
            Extra {
                id: Some(id),
                clock: Some(u64::MAX),
                serial: Some(Serial {
                    origin: Origin { since: 7, run: 9 },
                    number: 1,
                }),
            },
        ] {
            let mut message = message.clone();
            extra.write(&mut message);
            assert_eq!(
                SerfMessage::decode(&message),
                Ok(SerfMessage::UserEvent(event))
            );
            assert_eq!(Extra::read(&message), extra);
            assert!(extra.clock.is_some() || message.len() <= before + ID_BYTES);
        }
        assert_eq!(Extra::read(b""), Extra::default());
    }

    #[test]
    fn few_identities_are_remembered() {
        let mut sends = Sends::default();
        let event = UserEvent {
            ltime: 7,
            name: "deploy",
            payload: None,
            coalesce: false,
        };
        let id = |number| SendId { sender: 1, number };
        for number in 0..=REMEMBERED_MAX as u32 {
            sends.heard(id(number), &event, true);
        }
        assert!(
            !sends.is_known(id(0))
                && sends.is_delivered(id(1))
                && sends.has_duplicate(id(1), &event)
        );
        assert_eq!(
            (sends.known.len(), sends.order.len()),
            (REMEMBERED_MAX, REMEMBERED_MAX)
        );
    }
}
