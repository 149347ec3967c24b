//! Checks total order: each message appears once, at the same position everywhere, and no
//! acknowledged message is lost.

use std::collections::BTreeMap;
use thane_wire::CollectExt;

/// A message that a client tried to publish. Payloads are unique, and all times come from the same
/// clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// Its payload.
    pub text: String,
    /// When it was submitted to the authority.
    pub since: u64,
    /// The time of the acknowledgement, and the sequence number in it. `None` if the outcome is
    /// unknown.
    pub acknowledged: Option<(u64, u64)>,
}

/// A message as delivered on a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heard {
    /// Its position in the order.
    pub number: u64,
    /// The timestamp that the authority assigned to it.
    pub time: u64,
    /// Its payload.
    pub text: String,
}

/// Maximum number of violations in a report. A single fault can cause many.
const REPORTED_MAX: usize = 20;

/// Compares the members' copies of one topic with the messages that were published. Returns the
/// violations as sentences.
pub fn one_order(wanted: &[Wanted], members: &BTreeMap<String, Vec<Heard>>) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut order: BTreeMap<u64, (&Heard, &str)> = BTreeMap::new();
    for (member, heard) in members {
        for message in heard {
            match order.get(&message.number) {
                Some((other, by)) if *other != message => wrong.push(format!(
                    "{member} has {:?} as number {}, but {by} has {:?}",
                    message.text, message.number, other.text
                )),
                Some(_) => {}
                None => _ = order.insert(message.number, (message, member)),
            }
        }
        for pair in heard
            .windows(2)
            .filter(|pair| pair[0].number >= pair[1].number)
        {
            wrong.push(format!(
                "{member} received number {} before {}",
                pair[0].number, pair[1].number
            ));
        }
    }
    let mut places: BTreeMap<&str, u64> = BTreeMap::new();
    let mut expected: u64 = 1;
    let mut time: u64 = 0;
    for (number, (Heard { time: at, text, .. }, _)) in &order {
        if *number != expected {
            wrong.push(format!(
                "no member has number {expected}, although number {number} was delivered"
            ));
        }
        if *at < time {
            wrong.push(format!(
                "the timestamp decreases from {time} to {at} at number {number}"
            ));
        }
        if let Some(first) = places.insert(text, *number) {
            wrong.push(format!(
                "{text:?} appears twice, as numbers {first} and {number}"
            ));
        }
        expected = number + 1;
        time = *at;
    }
    let mut acknowledged: Vec<(&Wanted, u64, u64)> = Vec::new();
    for it in wanted {
        let place = places.get(it.text.as_str());
        if let Some((at, number)) = it.acknowledged {
            acknowledged.push((it, at, number));
            match place {
                None => wrong.push(format!(
                    "{:?} was acknowledged as number {number}, but is lost",
                    it.text
                )),
                Some(place) if *place != number => wrong.push(format!(
                    "{:?} was acknowledged as number {number}, but is number {place}",
                    it.text
                )),
                Some(_) => {}
            }
        }
    }
    let texts = wanted.iter().map(|it| it.text.as_str()).collect_set();
    for text in places.keys().filter(|text| !texts.contains(**text)) {
        wrong.push(format!("{text:?} was delivered, but never published"));
    }
    wrong.extend(overtaken(&mut acknowledged));
    wrong.truncate(REPORTED_MAX);
    wrong
}

/// Real-time order: a message that was acknowledged before another was sent comes before it.
fn overtaken(acknowledged: &mut [(&Wanted, u64, u64)]) -> Vec<String> {
    let mut ended: Vec<_> = acknowledged
        .iter()
        .map(|(message, at, number)| (*at, *number, message.text.as_str()))
        .collect();
    ended.sort_unstable();
    acknowledged.sort_unstable_by_key(|(it, ..)| it.since);
    let mut next: usize = 0;
    let mut highest: (u64, &str) = (0, "");
    let mut wrong = Vec::new();
    for (it, _, number) in acknowledged {
        while let Some((at, ended, text)) = ended.get(next)
            && *at < it.since
        {
            highest = highest.max((*ended, text));
            next += 1;
        }
        if highest.0 > *number {
            wrong.push(format!(
                "{:?} was submitted after {:?} was acknowledged as number {}, but is number \
                 {number}",
                it.text, highest.1, highest.0
            ));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(text: &str, since: u64, acknowledged: Option<(u64, u64)>) -> Wanted {
        Wanted {
            text: text.into(),
            since,
            acknowledged,
        }
    }

    fn heard(messages: &[(u64, u64, &str)]) -> Vec<Heard> {
        let heard = |(number, time, text): &(u64, u64, &str)| Heard {
            number: *number,
            time: *time,
            text: (*text).into(),
        };
        messages.iter().map(heard).collect()
    }

    fn problems(wanted: &[Wanted], members: &[Vec<Heard>]) -> String {
        let members: BTreeMap<String, Vec<Heard>> = members
            .iter()
            .zip(["a", "b"])
            .map(|(heard, name)| (name.to_owned(), heard.clone()))
            .collect();
        one_order(wanted, &members).join("; ")
    }

    #[test]
    fn each_violated_guarantee_is_reported() {
        let all: [Wanted; 3] = [
            wanted("x", 1, Some((2, 1))),
            wanted("y", 3, Some((4, 2))),
            wanted("z", 3, None),
        ];
        let good: Vec<Heard> = heard(&[(1, 5, "x"), (2, 5, "y")]);
        assert_eq!(problems(&all, &[good.clone(), good[1..].to_vec()]), "");
        assert_eq!(
            problems(&all, &[heard(&[(1, 5, "x"), (2, 5, "y"), (3, 6, "z")])]),
            ""
        );
        for (members, problem) in [
            (
                vec![good.clone(), heard(&[(2, 5, "z")])],
                "b has \"z\" as number 2, but a has \"y\"",
            ),
            (
                vec![heard(&[(1, 5, "x")])],
                "\"y\" was acknowledged as number 2, but is lost",
            ),
            (
                vec![heard(&[(1, 5, "x"), (2, 4, "y")])],
                "the timestamp decreases from 5 to 4 at number 2",
            ),
            (
                vec![heard(&[(1, 5, "x"), (2, 5, "y"), (4, 5, "z")])],
                "no member has number 3",
            ),
            (
                vec![heard(&[(1, 5, "x"), (2, 5, "y"), (3, 5, "y")])],
                "\"y\" appears twice",
            ),
            (
                vec![heard(&[(2, 5, "y"), (1, 5, "x")])],
                "a received number 2 before 1",
            ),
            (
                vec![heard(&[(1, 5, "x"), (2, 5, "y"), (3, 5, "q")])],
                "never published",
            ),
        ] {
            let told: String = problems(&all, &members);
            assert!(told.contains(problem), "{told}");
        }
        let late: [Wanted; 2] = [wanted("x", 1, Some((2, 2))), wanted("y", 3, Some((4, 1)))];
        assert!(
            problems(&late, &[heard(&[(1, 5, "y"), (2, 5, "x")])]).contains("was submitted after")
        );
    }
}
