//! Convergence: once faults have stopped and the cluster has had time to heal, all views agree and
//! are correct.

use std::collections::BTreeMap;

use thane_core::{Key, Keyring, Member, State, Status};
use thane_wire::CollectExt;

use super::Delivered;
use crate::world::{Ending, ProcessId};

/// The true state of a member.
#[derive(Debug, Clone, PartialEq)]
pub enum Truth {
    /// The member is running. This is its own record of itself.
    Runs(ProcessId, Member),
    /// The member's last process has exited.
    Ended {
        /// How the process exited.
        ending: Ending,
        /// Whether the member ever left or was force-left. If so, its failure may be listed as a
        /// leave.
        ever_left: bool,
        /// Whether the network was healthy throughout the leave, so that every member must know
        /// about the leave.
        leave_was_heard: bool,
    },
}

/// Compares the views of all running processes with the true state and with each other. Returns the
/// violations of these rules:
///
/// * A running member is alive in every view, in both the memberlist and the Serf layer, with its
///   current incarnation, tags and address.
/// * A member that crashed and never restarted is failed in every view that lists it. If it left or
///   was forced to leave in a previous run, stale gossip may turn the failure into a leave (Serf:
///   serf.md, left lists of push/pull).
/// * A member that left is listed as left in every view that lists it. If the leave may not have
///   reached any member, because of a partition or heavy loss, it may be listed as failed instead.
/// * No two views disagree about a member that is gone. A view may omit it, since newcomers do not
///   learn of dead members.
/// * No view lists a name that never existed.
pub fn disagreements(
    truth: &BTreeMap<String, Truth>,
    views: &BTreeMap<String, Vec<Member>>,
) -> Vec<String> {
    let mut wrong = Vec::new();
    for (holder, view) in views {
        let listed = view
            .iter()
            .map(|member| (&*member.name, member))
            .collect_map();
        for (name, real) in truth {
            match (real, listed.get(name.as_str())) {
                (Truth::Runs(..), None) => {
                    wrong.push(format!("{holder} does not know {name}, which is running"));
                }
                (Truth::Runs(_, own), Some(seen)) => {
                    if let Some(difference) = differs_from_itself(own, seen) {
                        wrong.push(format!(
                            "{holder} is wrong about {name}, which is running: {difference}"
                        ));
                    }
                }
                (
                    Truth::Ended {
                        ending,
                        ever_left,
                        leave_was_heard,
                    },
                    Some(seen),
                ) => {
                    let may_fail = !(*ending == Ending::Left && *leave_was_heard);
                    let may_leave = *ending == Ending::Left || *ever_left;
                    let fine = match seen.status {
                        Status::Failed => may_fail,
                        Status::Left => may_leave,
                        Status::Alive | Status::Leaving => false,
                    };
                    if !fine {
                        wrong.push(format!(
                            "{holder} lists {name} as {} / {}, but it has stopped: {ending:?}",
                            seen.status, seen.state
                        ));
                    }
                }
                (Truth::Ended { .. }, None) => {}
            }
        }
        for name in listed.keys().filter(|name| !truth.contains_key(**name)) {
            wrong.push(format!("{holder} lists {name}, which never existed"));
        }
    }
    wrong.extend(two_opinions(truth, views));
    wrong
}

fn differs_from_itself(own: &Member, seen: &Member) -> Option<String> {
    if seen.status != Status::Alive || seen.state != State::Alive {
        return Some(format!(
            "{} / {} since {}, ltime {}, but its actual ltime is {}",
            seen.status, seen.state, seen.state_since, seen.status_ltime, own.status_ltime
        ));
    }
    if seen.incarnation != own.incarnation {
        return Some(format!(
            "incarnation {}, but its actual incarnation is {}",
            seen.incarnation, own.incarnation
        ));
    }
    if seen.meta != own.meta {
        return Some("tags are outdated".into());
    }
    (seen.addr != own.addr)
        .then(|| format!("at {}, but its actual address is {}", seen.addr, own.addr))
}

fn two_opinions(
    truth: &BTreeMap<String, Truth>,
    views: &BTreeMap<String, Vec<Member>>,
) -> Vec<String> {
    let mut opinions: BTreeMap<&str, BTreeMap<Status, Vec<&str>>> = BTreeMap::new();
    for (holder, view) in views {
        for member in view
            .iter()
            .filter(|member| matches!(truth.get(&*member.name), Some(Truth::Ended { .. })))
        {
            opinions
                .entry(&member.name)
                .or_default()
                .entry(member.status)
                .or_default()
                .push(holder);
        }
    }
    opinions
        .into_iter()
        .filter(|(_, held)| held.len() > 1)
        .map(|(name, held)| format!("views of {name} differ: {held:?}"))
        .collect()
}

/// Checks that all running processes have the same keys and the same primary key, as they must
/// after a rotation.
pub fn keyrings_agree(rings: &BTreeMap<String, Keyring>) -> Vec<String> {
    let Some((first, expected)) = rings.first_key_value() else {
        return Vec::new();
    };
    let sorted = |ring: &Keyring| {
        let mut keys: Vec<_> = ring.keys().iter().map(Key::to_base64).collect();
        keys.sort_unstable();
        keys
    };
    let mut wrong = Vec::new();
    for (name, ring) in rings {
        if ring.primary() != expected.primary() {
            wrong.push(format!("{name} has a different primary key from {first}"));
        }
        if sorted(ring) != sorted(expected) {
            wrong.push(format!(
                "{name} holds {:?}, but {first} holds {:?}",
                sorted(ring),
                sorted(expected)
            ));
        }
    }
    wrong
}

/// Compares the user events that processes delivered. If one process that was running the whole
/// time delivered an event, all such processes must have delivered it. Anti-entropy repairs what
/// gossip loses, within the 512 Lamport times that nodes remember.
///
/// An event can have several Lamport times, because a sender whose clock was behind sends it again.
/// Delivery with any of these times counts.
///
/// `listening` maps each running process to the first Lamport time from which it must have every
/// event. A join that ignores old events skips the earlier times.
pub fn events_agree(delivered: &Delivered, listening: &BTreeMap<ProcessId, u64>) -> Vec<String> {
    let mut wrong = Vec::new();
    for ((name, _), (ltime, by)) in delivered.by_contents() {
        if !by.iter().any(|process| listening.contains_key(process)) {
            continue;
        }
        for (process, from) in listening {
            if ltime >= *from && !by.contains(process) {
                wrong.push(format!(
                    "{process} missed user event {name:?} with Lamport time {ltime} (it must \
                     deliver all from {from})"
                ));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use thane_core::{Event, UserEvent};

    use super::*;
    use crate::check::Observation;
    use crate::world::HostId;

    #[test]
    fn an_event_that_was_sent_again_with_a_new_time_is_one_event() {
        let [sender, late, deaf] = [0, 1, 2].map(|host| ProcessId {
            host: HostId(host),
            life: 1,
        });
        let mut delivered = Delivered::default();
        for (process, ltime) in [(sender, 3), (late, 900)] {
            let payload = Bytes::from_static(b"v42");
            let event = UserEvent {
                ltime,
                name: "deploy".into(),
                payload,
                coalesce: false,
            };
            delivered.see(process, &Observation::Told(Event::User(event)));
        }
        let listening =
            |from, processes: &[ProcessId]| processes.iter().map(|id| (*id, from)).collect();
        assert_eq!(
            events_agree(&delivered, &listening(900, &[sender, late])),
            [""; 0]
        );
        assert_eq!(
            events_agree(&delivered, &listening(900, &[sender, late, deaf])).len(),
            1
        );
        assert_eq!(
            events_agree(&delivered, &listening(901, &[sender, late, deaf])),
            [""; 0]
        );
    }
}
