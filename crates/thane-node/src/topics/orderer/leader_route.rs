//! The state machine that finds the leader of a group, and routes around voters that do not
//! respond.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use thane_core::Error;
use thane_core::consistent::SessionId;
use tokio::time::Instant;

use crate::Backoff;
use crate::calls::CallError;
use crate::driver::events::Marks;
use crate::topics::authority::last_write::LastWrite;
use crate::topics::authority::{Answer, Hints, Question, WriteMark};

/// How long an unreachable voter is avoided. If it is the leader, another voter relays this
/// member's requests meanwhile. The time grows, because each futile attempt can stall this member's
/// writes until the call times out.
const AVOID_FOR: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(600));
/// How long after the end of that time a failure still extends the next one.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// One member's route to the leader of a group. It has one request in flight at a time.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderRoute {
    /// The voter that last handled a request, or that another voter named as the leader.
    leader: Option<String>,
    /// The last leader that was [suggested](Self::suggest).
    suggested: Option<String>,
    /// The position of the last voter that was tried without a hint.
    rotation: usize,
    /// The voter that has just named the leader. It can probably relay if the leader does not
    /// respond.
    referrer: Option<String>,
    /// The voters that recently did not respond.
    silent: BTreeMap<String, Silence>,
    /// The one of them that requests report as unreachable, and that the rotation skips.
    unreachable: Option<String>,
    /// The members that the failure detector has marked as unreachable.
    marks: Marks,
    /// The last report that there is no quorum, and the number of voters that were tried since the
    /// first.
    no_quorum: Option<(Answer, usize)>,
    /// See [`Hints::sessions`].
    sessions: Vec<SessionId>,
    last_write: LastWrite,
    /// The write that the last request has reported.
    reported: Option<WriteMark>,
    /// See [`Hints::wants_outcomes`].
    pub(super) wants_outcomes: bool,
}

#[derive(Debug, Clone)]
struct Silence {
    avoided_until: Instant,
    next: Backoff,
}

/// Why a request to a voter failed.
#[derive(Debug)]
pub(super) enum Failed {
    Refused(Error),
    /// No usable response arrived.
    Silent {
        problem: String,
        may_have_arrived: bool,
    },
}

impl LeaderRoute {
    /// Handles a voter whose successful response has arrived after the timeout. The line was slow, so
    /// there is no reason to avoid that voter.
    pub(super) fn responded_late(&mut self, voter: &str) {
        self.silent.remove(voter);
        self.leader = Some(voter.to_owned());
    }

    /// Makes the requests report the member's last write, and the responses update it.
    pub(super) fn share_last_write(&mut self, last_write: LastWrite) {
        self.last_write = last_write;
    }

    /// Replaces the members that are marked as unreachable.
    pub(super) fn set_marks(&mut self, marks: Marks) {
        self.marks = marks;
    }

    /// Tries this voter next, if no leader is known or the suggestion has changed. After an election,
    /// thousands of members would otherwise connect to a voter that only redirects them.
    pub(super) fn suggest(&mut self, leader: String, now: Instant) {
        let has_changed = self.suggested.as_ref() != Some(&leader);
        if (has_changed || self.leader.is_none()) && !self.avoids(&leader, now) {
            self.leader = Some(leader.clone());
        }
        self.suggested = Some(leader);
    }

    /// Makes the next requests ask for a report on these sessions.
    pub(super) fn ask_about(&mut self, sessions: Vec<SessionId>) {
        self.sessions = sessions;
    }

    /// Returns the leader, or a voter that may know it, and the request to send there.
    pub(super) fn request(
        &mut self,
        now: Instant,
        voters: &[String],
        question: &Question,
        highest_revision: u64,
    ) -> (String, Bytes) {
        self.reported = self.last_write.get();
        let voter = self.choose(voters, now);
        let unreachable = self.unreachable.clone();
        (voter, self.encode(question, unreachable, highest_revision))
    }

    /// Encodes a request. A voter that receives it relays it to `unreachable`, if that is the leader.
    pub(super) fn encode(
        &self,
        question: &Question,
        unreachable: Option<String>,
        highest_revision: u64,
    ) -> Bytes {
        let hints = Hints {
            highest_revision,
            unreachable,
            sessions: self.sessions.clone(),
            last_write: self.reported,
            wants_outcomes: self.wants_outcomes,
            ..Hints::default()
        };
        hints.after(question)
    }

    /// Interprets the response to the last request. Returns `None` if the question must be sent
    /// again immediately.
    ///
    /// A voter without a quorum may be the only one that is cut off, or may have been removed while
    /// it was down. That response is therefore accepted only after all other voters have been
    /// tried.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        voters: &[String],
        voter: String,
        response: Result<Bytes, CallError>,
    ) -> Option<Result<Answer, Failed>> {
        let is_listed = voters.contains(&voter);
        let mark = response.as_ref().ok().and_then(WriteMark::after::<Answer>);
        let result = self.decode(now, voter, response);
        if let (Ok(Answer::Published { .. }), Some(mark)) = (&result, mark) {
            self.last_write.learn(self.reported, mark);
        }
        if matches!(result, Err(Failed::Refused(_))) && !is_listed {
            // A voter that has yielded to the cluster's voters rejects everything.
            self.leader = None;
        }
        let (result, tried) = match (result, self.no_quorum.take()) {
            (
                Err(Failed::Silent {
                    may_have_arrived: false,
                    ..
                }),
                Some((report, tried)),
            ) => (Ok(report), tried + 1),
            (result, earlier) => (result, earlier.map_or(1, |(_, tried)| tried + 1)),
        };
        match result {
            Ok(report @ Answer::NoQuorum { .. }) if tried < voters.len() => {
                self.no_quorum = Some((report, tried));
                None
            }
            result => Some(result),
        }
    }

    fn decode(
        &mut self,
        now: Instant,
        voter: String,
        response: Result<Bytes, CallError>,
    ) -> Result<Answer, Failed> {
        let referrer = self.referrer.take();
        let unknown = |problem| Failed::Silent {
            problem,
            may_have_arrived: true,
        };
        let answer = match response {
            Ok(bytes) if bytes == Answer::UNKNOWN => {
                return Err(unknown(format!(
                    "{voter} does not know whether the request was committed"
                )));
            }
            Ok(bytes) => Answer::decode_or_refusal(&bytes)
                .map_err(|error| unknown(format!("{voter}: {error}")))?,
            Err(CallError::Busy(_)) => return Ok(Answer::Busy),
            Err(error) => {
                let first = Silence {
                    avoided_until: now,
                    next: AVOID_FOR,
                };
                let silence = self.silent.entry(voter.clone()).or_insert(first);
                if silence.avoided_until <= now {
                    silence.avoided_until = now + silence.next.advance();
                }
                self.unreachable = Some(voter);
                self.leader = referrer;
                return Err(Failed::Silent {
                    problem: error.to_string(),
                    may_have_arrived: !error.is_certain(),
                });
            }
        };
        self.responded(now, voter, answer.as_ref().ok());
        answer.map_err(Failed::Refused)
    }

    fn choose(&mut self, voters: &[String], now: Instant) -> String {
        self.silent
            .retain(|_, silence| now < silence.avoided_until + REMEMBERED_FOR);
        self.unreachable = self
            .unreachable
            .take()
            .filter(|voter| self.avoids(voter, now));
        let has_choice = voters.iter().any(|voter| !self.avoids(voter, now));
        let is_marked = |voter: &String| has_choice && self.marks.contains(voter.as_str());
        // Another voter relays to a marked leader or names its successor. If it declines to relay,
        // the leader is tried.
        if self.leader.as_ref().is_some_and(is_marked) && self.leader != self.unreachable {
            self.unreachable = self.leader.take();
        }
        self.leader.take().unwrap_or_else(|| {
            // If the avoided voter is the leader and has recovered, the others relay to it or name
            // it.
            let is_usable = |step: &usize| {
                let voter = &voters[(self.rotation + step) % voters.len()];
                self.unreachable.as_ref() != Some(voter) && !is_marked(voter)
            };
            self.rotation += (1..=voters.len()).find(is_usable).unwrap_or(1);
            voters[self.rotation % voters.len()].clone()
        })
    }

    /// Whether this voter is marked as unreachable, or has recently failed to respond.
    pub(super) fn avoids(&self, voter: &str, now: Instant) -> bool {
        self.marks.contains(voter)
            || self
                .silent
                .get(voter)
                .is_some_and(|silence| now < silence.avoided_until)
    }

    fn responded(&mut self, now: Instant, voter: String, answer: Option<&Answer>) {
        self.silent.remove(&voter);
        match answer {
            // A failed relay has displaced the leader from the request, so this voter did not know
            // that it should relay.
            Some(Answer::Led(Some(leader)))
                if self.avoids(leader, now) && self.unreachable.as_ref() != Some(leader) =>
            {
                self.unreachable = Some(leader.clone());
                self.leader = Some(voter);
            }
            Some(Answer::Led(Some(leader))) => {
                self.referrer = (!self.avoids(leader, now)).then_some(voter);
                self.leader = Some(leader.clone());
            }
            Some(Answer::Led(None) | Answer::NoQuorum { .. }) => {}
            _ => self.leader = Some(voter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_that_hangs_is_only_tried_again_after_a_hint_or_a_while() {
        let voters = ["a", "b", "c"].map(str::to_owned);
        let now = Instant::now();
        let mut route = LeaderRoute::default();
        route.receive(
            now,
            &voters,
            "b".into(),
            Err(CallError::NoAnswer("b".into())),
        );
        assert_eq!(
            [(); 4].map(|()| route.choose(&voters, now)),
            ["c", "a", "c", "a"]
        );
        route.responded(now, "a".into(), Some(&Answer::Led(Some("b".into()))));
        assert_eq!(route.choose(&voters, now), "b");
        assert_eq!(route.choose(&voters, now + 2 * AVOID_FOR.delay()), "b");
        route.receive(
            now,
            &voters,
            "a".into(),
            Err(CallError::NoAnswer("a".into())),
        );
        assert_eq!(
            route.choose(&voters[..1], now),
            "a",
            "a single voter has no substitute"
        );
    }

    #[test]
    fn a_new_suggestion_replaces_the_known_leader_and_a_repeated_one_does_not() {
        let voters = ["a", "b", "c"].map(str::to_owned);
        let now = Instant::now();
        let mut route = LeaderRoute::default();
        route.suggest("a".into(), now);
        route.responded(now, "b".into(), Some(&Answer::Done));
        route.suggest("a".into(), now);
        assert_eq!(route.choose(&voters, now), "b");

        route.responded(now, "b".into(), Some(&Answer::Done));
        route.suggest("c".into(), now);
        assert_eq!(route.choose(&voters, now), "c");
    }

    #[test]
    fn a_leader_behind_a_firewall_is_tried_less_and_less_often_until_it_responds() {
        let voters = ["a", "b", "c"].map(str::to_owned);
        let start = Instant::now();
        let mut route = LeaderRoute::default();
        let mut failures = Vec::new();
        for second in 0..3000 {
            let now = start + Duration::from_secs(second);
            let voter = route.choose(&voters, now);
            let is_open = (2000..2500).contains(&second);
            let response = match (voter.as_str(), route.unreachable.as_deref()) {
                ("a", _) if !is_open => {
                    failures.push(second);
                    Err(CallError::NoAnswer(voter.clone()))
                }
                ("a", _) | (_, Some("a")) => Ok(Answer::Done.encode()),
                _ => Ok(Answer::Led(Some("a".into())).encode()),
            };
            route.receive(now, &voters, voter, response);
        }
        let gaps: Vec<u64> = failures.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(gaps[..6], [31, 61, 121, 241, 481, 601]);
        assert_eq!(gaps[7..9], [31, 61], "a response resets the delay");
    }

    #[test]
    fn a_former_voter_that_rejects_a_request_is_not_asked_again() {
        let voters = ["a".to_owned()];
        let now = Instant::now();
        let mut route = LeaderRoute::default();
        route.receive(
            now,
            &voters,
            "stranger".into(),
            Ok(Answer::Refused("stopped".into()).encode()),
        );
        assert_eq!(route.choose(&voters, now), "a");
    }

    #[test]
    fn a_lost_quorum_is_reported_only_after_every_voter_was_tried() {
        let voters = ["a", "b", "c"].map(str::to_owned);
        let now = Instant::now();
        let mut route = LeaderRoute::default();
        let mut receive = |response| route.receive(now, &voters, "a".into(), response);
        let no_quorum = || {
            Ok(Answer::NoQuorum {
                reached: 1,
                voters: 3,
            }
            .encode())
        };
        let down = || Err(CallError::NotSent("down".into()));
        assert!(receive(no_quorum()).is_none() && receive(down()).is_none());
        assert!(matches!(receive(down()), Some(Ok(Answer::NoQuorum { .. }))));
        assert!(receive(no_quorum()).is_none());
        let timeout = receive(Err(CallError::NoAnswer("b".into())));
        assert!(matches!(
            timeout,
            Some(Err(Failed::Silent {
                may_have_arrived: true,
                ..
            }))
        ));
    }

    fn marks(names: &[&str]) -> Marks {
        Marks::new(names.iter().map(|name| (*name).into()).collect())
    }

    #[test]
    fn a_marked_voter_is_skipped_only_while_another_is_available() {
        let voters = ["a", "b", "c"].map(str::to_owned);
        let now = Instant::now();
        let mut route = LeaderRoute::default();
        route.set_marks(marks(&["a", "b"]));
        assert_eq!([(); 2].map(|()| route.choose(&voters, now)), ["c", "c"]);
        route.receive(
            now,
            &voters,
            "c".into(),
            Err(CallError::NoAnswer("c".into())),
        );
        assert_eq!(
            [(); 3].map(|()| route.choose(&voters, now)),
            ["a", "b", "a"]
        );
    }

    #[test]
    fn a_marked_leader_is_reached_through_another_voter_until_the_mark_is_lifted() {
        let voters = ["a", "b", "c"].map(str::to_owned);
        let now = Instant::now();
        let mut route = LeaderRoute::default();
        route.responded(now, "b".into(), Some(&Answer::Done));
        route.set_marks(marks(&["b"]));
        assert_eq!(route.choose(&voters, now), "c");
        assert_eq!(route.unreachable.as_deref(), Some("b"));
        route.responded(now, "c".into(), Some(&Answer::Led(Some("b".into()))));
        assert_eq!(route.choose(&voters, now), "b", "c has declined to relay");
        route.set_marks(marks(&[]));
        route.choose(&voters, now);
        assert_eq!(route.unreachable, None);
    }
}
