//! Human-readable descriptions of why a member's state changed, for operators.

use std::fmt;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use regex::Regex;

use crate::api::event::{Cause, Path, ProbeFailure, Relay, TcpProbe};
use crate::api::member::State;
use crate::util::time::Time;

/// Whether `c` is visible, by the rule of Go's `unicode.IsPrint`.
///
/// `escape_debug` is no substitute: it escapes combining marks, which many scripts need.
#[doc(hidden)]
pub fn is_printable(c: char) -> bool {
    static VISIBLE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[\pL\pM\pN\pP\pS]").expect("the pattern is valid"));
    if c.is_ascii() {
        return !c.is_ascii_control();
    }
    VISIBLE.is_match(c.encode_utf8(&mut [0; char::MAX_LEN_UTF8]))
}

/// The context in which [`Cause::sentence`] describes a [`Cause`]. `Display` uses the default
/// context.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct Telling<'a> {
    /// The name of the node whose view this is.
    pub own: &'a str,
    /// The noun that the sentence uses for this node: `node` or `agent`.
    pub kind: &'a str,
    /// The member's state before the change; `None` if it was unknown.
    pub before: Option<State>,
    /// When the change happened.
    pub at: Option<Time>,
    /// The member's incarnation after the change.
    pub incarnation: Option<u32>,
    /// Returns the name of the member at an address.
    pub who: &'a dyn Fn(SocketAddr) -> String,
}

impl Default for Telling<'_> {
    fn default() -> Self {
        Self {
            own: "this node",
            kind: "node",
            before: Some(State::Alive),
            at: None,
            incarnation: None,
            who: &|addr| addr.to_string(),
        }
    }
}

impl fmt::Debug for Telling<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Telling")
            .field("own", &self.own)
            .field("before", &self.before)
            .finish_non_exhaustive()
    }
}

/// Describes the cause, for example `it did not refute within 4.2s, so this node declared it
/// failed; accused by web-1, web-3`.
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(&Telling::default()))
    }
}

impl Cause {
    /// Describes the cause in a sentence without a final period, referring to the member as "it".
    /// `Display` does the same without context.
    pub fn sentence(&self, told: &Telling<'_>) -> String {
        let Telling { own, kind, .. } = told;
        match self {
            Self::Started => format!("the {kind} started"),
            Self::Announced { incarnation, via } => told.announced(*incarnation, *via),
            Self::Refuted {
                by,
                incarnation,
                via,
            } => {
                let heard = told.heard(*via);
                let refuted = match told.incarnation {
                    Some(ours) => format!("it refuted with incarnation {ours}"),
                    None => "it refuted".to_owned(),
                };
                match by {
                    Some(by) => format!(
                        "{by} accused it (this {kind}) with incarnation {incarnation}, received \
                         {heard}; {refuted}"
                    ),
                    None => format!(
                        "an incorrect announcement described it (this {kind}) with incarnation \
                         {incarnation}, received {heard}; {refuted}"
                    ),
                }
            }
            Self::ProbeFailed(failure) => probe_failed(failure, own),
            Self::Accused {
                by,
                incarnation,
                via,
            } => {
                let verb = if told.before == Some(State::Suspect) {
                    "confirms the suspicion"
                } else {
                    "accuses it"
                };
                format!(
                    "{by} {verb} (incarnation {incarnation}), received {}",
                    told.heard(*via)
                )
            }
            Self::SuspicionExpired {
                accusers, timeout, ..
            } => format!(
                "it did not refute within {}, so {own} declared it failed; accused by {}",
                span(*timeout),
                accusers.join(", ")
            ),
            Self::Refused {
                refusals,
                since,
                accusers,
            } => {
                let within = told
                    .at
                    .map_or_default(|at| format!(" within {}", span(at.since(*since))));
                let noun = if *refusals == 1 {
                    "connection"
                } else {
                    "connections"
                };
                format!(
                    "it refused {refusals} {noun}{within} and did not respond to pings, so {own} \
                     declared it failed; accused by {}",
                    accusers.join(", ")
                )
            }
            Self::Unsteady { by } => {
                format!(
                    "it responds to few pings, so {own} considers it failed; reported by {}",
                    by.join(", ")
                )
            }
            Self::Steady { after } => {
                format!(
                    "it responds reliably again, after {} of intermittent responses",
                    span(*after)
                )
            }
            Self::Rerouted { silent, to } => {
                format!("it responds at {to} but not at {silent}, so {own} now uses {to}")
            }
            Self::DeclaredDead {
                by,
                incarnation,
                via,
            } => {
                format!(
                    "{by} declared it failed (incarnation {incarnation}), received {}",
                    told.heard(*via)
                )
            }
            Self::Crashed {
                by,
                incarnation,
                via,
            } => format!(
                "{by} declared it failed (incarnation {incarnation}) because its port refuses \
                 connections, received {}",
                told.heard(*via)
            ),
            Self::Silent {
                observers,
                via: Path::Local,
            } => {
                format!(
                    "its host did not respond to pings or connections from {}",
                    observers.join(", ")
                )
            }
            Self::Silent { observers, via } => format!(
                "{} reports that its host does not respond, received {}",
                observers.join(", "),
                told.heard(*via)
            ),
            Self::FailedEarlier { source, reason, .. } => format!(
                "{reason} (according to {})",
                source.as_deref().unwrap_or("the previous run")
            ),
            Self::Stopping => "it announced its shutdown, and no longer responds".to_owned(),
            Self::MarkExpired => {
                "its unreachable mark expired, because no member suspects it".to_owned()
            }
            Self::SaidGoodbye { via } => {
                format!("it announced that it left, received {}", told.heard(*via))
            }
            Self::LeaveIntent { ltime, via } => told.leave_intent(*ltime, *via),
            Self::Missed => "the events that explain this change were missed".to_owned(),
            Self::JoinIntent { ltime, via } => {
                format!(
                    "it announced that it joined or rejoined (Lamport time {ltime}), received {}",
                    told.heard(*via)
                )
            }
            Self::Revoked => "the operator revoked its identity".to_owned(),
            Self::Pruned => "force-left with -prune: forgotten immediately".to_owned(),
            Self::TimedOut { after } => format!("forgotten after {}", span(*after)),
        }
    }
}

impl Telling<'_> {
    fn announced(&self, incarnation: u32, via: Path) -> String {
        let what = match self.before {
            None => "joined",
            Some(State::Suspect) => "refuted the suspicion",
            Some(State::Alive) => "announced itself",
            Some(State::Dead | State::Left | State::Forgotten) => "came back",
        };
        format!(
            "{what} with incarnation {incarnation}, received {}",
            self.heard(via)
        )
    }

    fn heard(&self, via: Path) -> String {
        match via {
            Path::Packet(from) => format!("in a packet from {}", (self.who)(from)),
            Path::PushPull(with) => format!("in a state exchange with {}", (self.who)(with)),
            Path::Local => format!("from {} itself", self.own),
        }
    }

    fn leave_intent(&self, ltime: u64, via: Path) -> String {
        let heard = self.heard(via);
        // A failed member is unlikely to have sent the intent itself.
        if matches!(self.before, Some(State::Dead | State::Forgotten)) {
            format!(
                "it was force-left (Lamport time {ltime}; the message does not identify the \
                 sender), received {heard}"
            )
        } else {
            format!(
                "it is leaving or was force-left (Lamport time {ltime}; the message does not say \
                 which), received {heard}"
            )
        }
    }
}

fn probe_failed(failure: &ProbeFailure, own: &str) -> String {
    let (asked, unasked): (Vec<_>, Vec<_>) = failure
        .relays
        .iter()
        .partition(|relay| relay.asked_to_nack || relay.nacked);
    let (nacked, silent): (Vec<_>, Vec<_>) = asked.into_iter().partition(|relay| relay.nacked);
    let mut relays = match (&nacked[..], &silent[..]) {
        ([], []) if unasked.is_empty() => "no other member was available to probe it".to_owned(),
        ([], []) => String::new(),
        ([], silent) => format!(
            "{} did not respond to the request for an indirect probe",
            names(silent)
        ),
        (nacked, []) => format!(
            "{} got no response to an indirect probe either",
            names(nacked)
        ),
        (nacked, silent) => format!(
            "{} got no response to an indirect probe either, and {} did not respond to the request",
            names(nacked),
            names(silent)
        ),
    };
    if !unasked.is_empty() {
        let and = if relays.is_empty() { "" } else { ", and " };
        relays = format!("{relays}{and}no response through {}", names(&unasked));
    }
    let tcp = match failure.tcp {
        TcpProbe::NotTried => "TCP was not tried",
        TcpProbe::Refused => "TCP was refused",
        TcpProbe::NoAnswer => "no response over TCP",
    };
    let health = match failure.health {
        0 => String::new(),
        score => format!("; {own}'s health score was {score} at the time"),
    };
    format!("{own}'s probe failed: no response to a UDP ping; {relays}; {tcp}{health}")
}

/// `b`, `b and c`, `b, c and d`.
fn names(relays: &[&Relay]) -> String {
    let names: Vec<_> = relays.iter().map(|relay| &*relay.name).collect();
    match &names[..] {
        [] => "nobody".to_owned(),
        [name] => (*name).to_owned(),
        [names @ .., last] => format!("{} and {last}", names.join(", ")),
    }
}

/// Formats a duration for display: `0.4ms`, `850ms`, `4.2s`, `12s`, `3m`, `5h`, `2d`.
pub fn span(span: Duration) -> String {
    let millis = span.as_secs_f64() * 1e3;
    let secs = span.as_secs();
    match secs {
        0 if millis < 9.95 => format!("{millis:.1}ms"),
        0 => format!("{millis:.0}ms"),
        1..10 => format!("{:.1}s", span.as_secs_f64()),
        10..120 => format!("{secs}s"),
        120..7200 => format!("{}m", secs / 60),
        7200..172_800 => format!("{}h", secs / 3600),
        _ => format!("{}d", secs / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_described_as_sentences() {
        let via = Path::Packet(SocketAddr::from(([10, 0, 0, 2], 7946)));
        for (cause, text) in [
            (Cause::Started, "the node started"),
            (
                Cause::Announced {
                    incarnation: 1,
                    via,
                },
                "announced itself with incarnation 1, received in a packet from 10.0.0.2:7946",
            ),
            (
                Cause::SuspicionExpired {
                    accusers: vec!["a".into(), "b".into()],
                    since: Time::ZERO,
                    timeout: Duration::from_millis(4200),
                },
                "it did not refute within 4.2s, so this node declared it failed; accused by a, b",
            ),
            (
                Cause::Refused {
                    refusals: 2,
                    since: Time::ZERO,
                    accusers: vec!["a".into()],
                },
                "it refused 2 connections and did not respond to pings, so this node declared it \
                 failed; accused by a",
            ),
            (
                Cause::Refuted {
                    by: None,
                    incarnation: 3,
                    via: Path::Local,
                },
                "an incorrect announcement described it (this node) with incarnation 3, received \
                 from this node itself; it refuted",
            ),
        ] {
            assert_eq!(cause.to_string(), text);
        }
    }
}
