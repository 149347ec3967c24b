//! Turns the steps of a replay into readable lines. Most steps produce none.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use thane::kv::{Action, Edit};
use thane::recording::{
    Happening, Input, KvCommand, MemberChange, Node, Output, Passage, Step, TopicCommand,
};
use thane::{Change, CollectExt, Evidence, Level, Path, State, Time};
use thane_cli::explain::sentence;
use thane_daemon::operations::explain::{MemberNames, record};
use thane_daemon::page::played::View;
use thane_term::format::counted;
use thane_term::terminal::Style;

use super::moment::Clocks;

/// Selects the lines to show.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) member: Option<String>,
    pub(super) from: Option<Time>,
    pub(super) to: Option<Time>,
    pub(super) all: bool,
}

impl Filter {
    fn wants(&self, name: &str) -> bool {
        self.member.as_ref().is_none_or(|member| member == name)
    }

    fn shows(&self, line: &Line) -> bool {
        let is_meant = match (&self.member, &line.member) {
            (None, _) => true,
            (Some(wanted), Some(member)) => wanted == member,
            // Always show pauses, because they cast doubt on the node's view of other members.
            (Some(_), None) => line.kind == "paused",
        };
        let is_due =
            self.from.is_none_or(|from| line.at >= from) && self.to.is_none_or(|to| line.at <= to);
        is_meant && is_due && (self.all || !line.is_ordinary)
    }
}

/// A line of the timeline.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) at: Time,
    /// One word of a fixed set, or the kind of a notice.
    pub(super) kind: Cow<'static, str>,
    pub(super) member: Option<String>,
    pub(super) text: String,
    /// Whether the line is shown only with `-all`.
    is_ordinary: bool,
}

impl Line {
    /// Returns the terminal style for the line's timestamp.
    pub(super) fn style(&self) -> Option<Style> {
        Style::of_status(match &*self.kind {
            "failed" => "failed",
            "suspected" | "accused" | "unreachable" => "leaving",
            "joined" | "refuted" | "reachable" => "alive",
            _ => return None,
        })
    }
}

/// A component of a step, other than its input.
enum Part<'a> {
    Happened(Happening),
    Traffic(&'a Output),
}

/// Follows the members through a recording.
#[derive(Debug)]
pub(super) struct Timeline<'a> {
    own: String,
    filter: &'a Filter,
    clocks: &'a Clocks,
    /// The detector's state for each member, used to tell a first announcement from a refutation.
    states: BTreeMap<String, State>,
    /// The current suspects, each with the last piece of evidence shown. Additional accusations do
    /// not produce events.
    suspects: BTreeMap<String, Option<Evidence>>,
    /// Every member mentioned so far.
    names: BTreeSet<String>,
}

impl<'a> Timeline<'a> {
    /// Creates the timeline for the node named `own`.
    pub(super) fn new(own: &str, filter: &'a Filter, clocks: &'a Clocks) -> Self {
        Self {
            own: own.to_owned(),
            filter,
            clocks,
            states: BTreeMap::new(),
            suspects: BTreeMap::new(),
            names: BTreeSet::new(),
        }
    }

    /// Returns the names of all past and current members.
    pub(super) fn names(&self, view: &dyn View) -> BTreeSet<String> {
        let known = view
            .members()
            .into_iter()
            .map(|member| member.name.to_string());
        self.names
            .iter()
            .cloned()
            .chain(known)
            .chain([self.own.clone()])
            .collect_set()
    }

    /// Returns the lines for a replayed step. `node` is the state after the step.
    pub(super) fn of_step(&mut self, step: &Step, node: &Node) -> Vec<Line> {
        let parts = step
            .outputs
            .iter()
            .map(|output| match Happening::of(output) {
                Some(happening) => Part::Happened(happening),
                None => Part::Traffic(output),
            });
        self.lines(step.at, step.input.as_ref(), parts.collect(), node)
    }

    /// Returns the lines for a passage that is shown as recorded, without being replayed.
    pub(super) fn of_passage(&mut self, passage: &Passage, view: &dyn View) -> Vec<Line> {
        let parts = passage
            .happened
            .iter()
            .cloned()
            .map(Part::Happened)
            .collect();
        self.lines(passage.at, passage.input.as_ref(), parts, view)
    }

    fn lines(
        &mut self,
        at: Time,
        handled: Option<&Input>,
        parts: Vec<Part<'_>>,
        view: &dyn View,
    ) -> Vec<Line> {
        let mut lines = Vec::new();
        let filter = self.filter;
        let mut names = std::mem::take(&mut self.names);
        let mut line = |kind: Cow<'static, str>, member: Option<&str>, text, is_ordinary| {
            if let Some(name) = member.filter(|name| !names.contains(*name)) {
                names.insert(name.to_owned());
            }
            let line = Line {
                at,
                kind,
                member: member.map(str::to_owned),
                text,
                is_ordinary,
            };
            if filter.shows(&line) {
                lines.push(line);
            }
        };
        if let Some((kind, member, text, is_ordinary)) = handled.and_then(input) {
            line(kind.into(), member, text, is_ordinary);
        }
        for part in parts {
            match part {
                Part::Happened(Happening::Member { what, change }) => {
                    let text = self.change(at, &change, view);
                    if what == MemberChange::Reaped {
                        self.states.remove(&*change.member.name);
                    } else {
                        self.states
                            .insert(change.member.name.to_string(), change.member.state);
                    }
                    line(word(what).into(), Some(&change.member.name), text, false);
                }
                Part::Happened(Happening::Reachability {
                    is_reachable,
                    change,
                }) => {
                    let kind = if is_reachable {
                        "reachable"
                    } else {
                        "unreachable"
                    };
                    line(
                        kind.into(),
                        Some(&change.member.name),
                        self.change(at, &change, view),
                        false,
                    );
                }
                Part::Happened(Happening::Notice {
                    level,
                    kind,
                    member,
                    text,
                }) => {
                    line(
                        kind.to_string().into(),
                        member.as_deref(),
                        text,
                        level < Level::Warn,
                    );
                }
                Part::Happened(happening) => {
                    if let Some((kind, member, text)) = of_others(&happening) {
                        line(kind.into(), member, text, false);
                    }
                }
                Part::Traffic(output) => {
                    if let Some((kind, text)) = traffic(output) {
                        line(kind.into(), None, text, true);
                    }
                }
            }
        }
        for (member, text) in self.further_accusers(view) {
            line("accused".into(), Some(&member), text, false);
        }
        self.names = names;
        lines
    }

    fn change(&mut self, at: Time, Change { member, cause }: &Change, view: &dyn View) -> String {
        let evidence = Evidence {
            at,
            state: member.state,
            incarnation: member.incarnation,
            cause: cause.clone(),
            health: view.health(),
            rtt: None,
        };
        let name = member.name.to_string();
        let text = if self.filter.wants(&name) {
            self.sentence(&name, &evidence, view)
        } else {
            String::new()
        };
        if member.state == State::Suspect {
            self.suspects
                .insert(name.clone(), view.evidence(&name).pop());
        } else {
            self.suspects.remove(&name);
        }
        text
    }

    /// Describes any new accusations against existing suspects.
    fn further_accusers(&mut self, view: &dyn View) -> Vec<(String, String)> {
        let mut found = Vec::new();
        for (name, shown) in &self.suspects {
            let evidence = view.evidence(name);
            if evidence.last() == shown.as_ref() {
                continue;
            }
            let from = shown
                .as_ref()
                .and_then(|shown| evidence.iter().rposition(|piece| piece == shown));
            for piece in &evidence[from.map_or(0, |at| at + 1)..] {
                found.push((name.clone(), self.sentence(name, piece, view)));
            }
        }
        for (name, _text) in &found {
            self.suspects
                .insert(name.clone(), view.evidence(name).pop());
        }
        found
    }

    fn sentence(&self, name: &str, evidence: &Evidence, view: &dyn View) -> String {
        let members = view.members();
        let member_names = MemberNames::new(&self.own, &members);
        let clock = self.clocks.clock(evidence.at);
        sentence(&record(
            evidence,
            self.states.get(name).copied(),
            &member_names,
            &clock,
        ))
    }
}

/// A line's kind, member and text, and whether it is routine.
type Description<'a> = (&'static str, Option<&'a str>, String, bool);

/// Describes an input from the network or from an operator.
fn input(input: &Input) -> Option<Description<'_>> {
    let notable = |kind, text: String| Some((kind, None, text, false));
    let command = |text: String| notable("command", text);
    let ordinary = |kind, text: String| Some((kind, None, text, true));
    match input {
        Input::ExpectJoin { timeout_ms } => {
            ordinary("command", format!("expect a join within {timeout_ms} ms"))
        }
        Input::StreamProgress { stream } => {
            ordinary("command", format!("stream {} is still sending", stream.0))
        }
        Input::AllowCallers { connections } => {
            ordinary("command", format!("allow {connections} more callers"))
        }
        Input::SkipEarlierEvents => ordinary(
            "command",
            "skip the events from before the first join".to_owned(),
        ),
        Input::RestoreEventLedger { .. } => {
            ordinary("command", "restore the ledger of user events".to_owned())
        }
        Input::Log(command) => ordinary("command", format!("Raft log: {command:?}")),
        Input::LimitTopicMemory { bytes } => {
            ordinary("command", format!("limit topics to {bytes} bytes"))
        }
        Input::Timeout
        | Input::Entropy(_)
        | Input::StreamConnected { .. }
        | Input::StreamEnded { .. }
        | Input::VisitSeeds
        | Input::SeedsChanged { count: 0 } => None,
        Input::Packet { from, packet } => {
            ordinary("received", format!("{} bytes from {from}", packet.len()))
        }
        Input::SendFailed { to, error } => notable(
            "unsent",
            format!("failed to send a packet to {to}: {error}"),
        ),
        Input::StreamAccepted { from } => ordinary("accepted", format!("a stream from {from}")),
        Input::StreamData { stream, bytes } => ordinary(
            "received",
            format!("{} bytes on stream {}", bytes.len(), stream.0),
        ),
        Input::StreamFailed { stream, failure } => {
            ordinary("stream-failed", format!("stream {}: {failure:?}", stream.0))
        }
        Input::KeyringPersisted { result, .. } => match result {
            Ok(()) => ordinary("keyring", "the keyring was written".to_owned()),
            Err(error) => notable("keyring", format!("failed to write the keyring: {error}")),
        },
        Input::SeedsLookedUp { addrs } => ordinary(
            "seeds",
            format!("the seeds resolved to {} addresses", addrs.len()),
        ),
        Input::SeedsChanged { count } => {
            ordinary("seeds", format!("there are {count} seeds to join"))
        }
        Input::Restore(restored) => {
            let alive = restored.alive.len();
            let failed = restored.failed.len();
            notable(
                "snapshot",
                format!("restored {alive} live and {failed} failed members from the previous run"),
            )
        }
        Input::Join { addrs, .. } => {
            let addrs: Vec<_> = addrs.iter().map(ToString::to_string).collect();
            command(format!("join {}", addrs.join(" ")))
        }
        Input::Leave => command("leave".to_owned()),
        Input::ForceLeave { name, prune } => {
            let prune = if *prune == thane::Prune::Erase {
                " -prune"
            } else {
                ""
            };
            Some((
                "command",
                Some(name),
                format!("force-leave{prune} {name}"),
                false,
            ))
        }
        Input::UserEvent { name, payload, .. } => command(format!(
            "event {name} with {} bytes of payload",
            payload.len()
        )),
        Input::SetTags(tags) => command(format!("tags {tags:?}")),
        Input::Query { name, .. } => command(format!("query {name}")),
        Input::CancelQuery(_) => ordinary("command", "cancel a query".to_owned()),
        Input::Respond { payload, .. } => ordinary(
            "command",
            format!("respond to a query with {} bytes", payload.len()),
        ),
        Input::Keys {
            command: wanted, ..
        } => command(format!("keys {wanted:?}")),
        Input::Kept { layer, result, .. } => match result {
            Ok(()) => ordinary("layer", format!("a record of layer {layer} was written")),
            Err(error) => notable(
                "layer",
                format!("failed to write a record of layer {layer}: {error}"),
            ),
        },
        Input::Kv(KvCommand::Write { edits, .. }) => command(store_write(edits)?),
        Input::Topics(TopicCommand::Create { name, .. }) => {
            command(format!("create topic {name:?}"))
        }
        Input::Topics(TopicCommand::Delete { name }) => command(format!("delete topic {name:?}")),
        Input::Topics(
            TopicCommand::Publish {
                topic, payloads, ..
            }
            | TopicCommand::PublishUnordered {
                topic, payloads, ..
            },
        ) => command(format!(
            "publish {} to topic {topic:?}",
            counted(payloads.len(), "message", "messages")
        )),
        // The rest is routine and frequent: reads, status polls, and calls between members, which
        // carry Raft.
        Input::Layer { .. }
        | Input::Topics(_)
        | Input::Kv(_)
        | Input::Services(_)
        | Input::Call(_) => {
            let (layer, encoded) = input.layer_command()?;
            let purpose = match input {
                Input::Topics(_) => "topics".to_owned(),
                Input::Kv(_) => "the store".to_owned(),
                Input::Services(_) => "services".to_owned(),
                Input::Call(_) => "a call between members".to_owned(),
                _ => format!("layer {layer}"),
            };
            ordinary("command", format!("{} bytes for {purpose}", encoded.len()))
        }
        Input::Identity(input) => ordinary("identity", input.describe()),
        Input::SendsHeld => notable("unsent", "sending packets is paused".to_owned()),
        Input::Stopping => notable("stop", "the agent is shutting down".to_owned()),
        Input::SendsResumed => notable("unsent", "sending packets has resumed".to_owned()),
        Input::AddressChanged { addr } => {
            ordinary("command", format!("advertise the new address {addr}"))
        }
    }
}

/// Describes a write to the store by its first key, or returns `None` if it has no edits. Values
/// are omitted, because they may be secrets.
fn store_write(edits: &[Edit]) -> Option<String> {
    let (first, rest) = edits.split_first()?;
    let verb = if matches!(first.action, Action::Delete) {
        "delete"
    } else {
        "write"
    };
    Some(match rest.len() {
        0 => format!("{verb} key {:?}", first.key),
        more => format!(
            "{verb} key {:?}, and {more} more in the same batch",
            first.key
        ),
    })
}

fn word(what: MemberChange) -> &'static str {
    match what {
        MemberChange::Joined => "joined",
        MemberChange::Left => "left",
        MemberChange::Failed => "failed",
        MemberChange::Updated => "updated",
        MemberChange::Reaped => "reaped",
        MemberChange::Suspected => "suspected",
        MemberChange::Refuted => "refuted",
    }
}

/// Returns the kind, member and text of an event that can be described without the member list.
fn of_others(happening: &Happening) -> Option<(&'static str, Option<&str>, String)> {
    Some(match happening {
        Happening::UserEvent {
            name,
            ltime,
            payload_bytes,
        } => {
            let text =
                format!("{name} with {payload_bytes} bytes of payload (Lamport time {ltime})");
            ("user-event", None, text)
        }
        Happening::Query { name, source } => {
            ("query", None, format!("received {name} from {source}"))
        }
        Happening::Done(text) => ("done", None, text.clone()),
        Happening::Stop(text) => ("stop", None, text.clone()),
        Happening::Heard {
            via,
            member,
            state,
            incarnation,
            by,
            ..
        } => {
            let from = match via {
                Path::Packet(from) => format!("in a packet from {from}"),
                _ => "in a state exchange".to_owned(),
            };
            let by = by
                .as_ref()
                .map_or_default(|by| format!(", according to {by}"));
            (
                "heard",
                Some(member),
                format!("it is {state} (incarnation {incarnation}){by}, {from}"),
            )
        }
        _ => return None,
    })
}

/// Describes an output.
fn traffic(output: &Output) -> Option<(&'static str, String)> {
    Some(match output {
        Output::Send { to, packet } | Output::SendSecure { to, packet, .. } => {
            ("sent", format!("{} bytes to {to}", packet.len()))
        }
        Output::Dial { stream, to, .. } | Output::DialSecure { stream, to, .. } => {
            ("dial", format!("stream {} to {to}", stream.0))
        }
        Output::Write { stream, bytes } => (
            "sent",
            format!("{} bytes on stream {}", bytes.len(), stream.0),
        ),
        Output::Close { stream } => ("close", format!("stream {}", stream.0)),
        Output::PersistKeyring { .. } => ("keyring", "writing the keyring".to_owned()),
        Output::LookUpSeeds => ("seeds", "resolving the seeds".to_owned()),
        _ => return None,
    })
}
