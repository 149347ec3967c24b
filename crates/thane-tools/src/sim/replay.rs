//! `thane sim replay`: replays a recording of an agent.

mod ledger;
mod moment;
mod timeline;

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use serde::Serialize;
use thane::recording::{End, Happening, Header, Replay, ReplayError, Story};
use thane::{State, Time};
use thane_api::documents::explain::{ExplanationDocument, utc};
use thane_cli::encoding::{Format, with_format};
use thane_cli::explain::{self, width};
use thane_daemon::page::played::{self, View};
use thane_term::format::{some_of, span, table, wrap};
use thane_term::goflags::{Flag, FlagSet, Parsed, nearest};
use thane_term::local_time;
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::Style;
use thane_wire::rpc::Explanation;

use self::ledger::Ledger;
use self::moment::Clocks;
use self::timeline::{Filter, Line, Timeline};
use super::ui;

thane_term::flags! {
    MEMBER: str = "member",
    FROM: str = "from",
    TO: str = "to",
    UNTIL: str = "until",
    UI: bool = "ui",
    ALL: bool = "all",
}

/// Maximum size of a recording, which is read into memory. No sensible recording limit produces a
/// larger file.
const FILE_BYTES_MAX: u64 = 4 << 30;
/// Maximum number of names listed. This many fit on a line or two.
const NAMES_SHOWN: usize = 8;

pub(super) fn flags() -> FlagSet {
    let flags = FlagSet::new(
        "sim replay [flags] FILE",
        "Replay an agent's recording and explain its decisions",
        "Replays a file recorded with 'thane agent -record FILE', and explains the agent's \
         decisions. The timeline shows each\n\
         member change with its evidence, the commands that the agent received, and warnings. The \
         last line reports whether\n\
         the replay made the same decisions as the agent. If this version diverges, the recorded \
         outcomes are shown instead.\n\
         \n\
         A time can be a local time of day (03:14:05), a date and time (2026-03-01 03:14:05, or \
         RFC 3339 with a zone), or a\n\
         duration since the agent started (90s, 2h5m). You can also use any time that the timeline \
         prints.",
    )
    .flag(MEMBER, "Show only lines about this member.")
    .flag(FROM, "Show only lines at or after this time.")
    .flag(TO, "Show only lines at or before this time.")
    .flag(
        UNTIL,
        "Stop at this time and print the member list. With -member, print what 'thane explain' \
         would have shown.",
    )
    .flag(UI, "Show the recording in the web UI, with a time slider.")
    .flag(
        ALL,
        "Also show routine activity: notices of all levels, internal commands, and all packets and \
         streams.",
    );
    with_format(flags)
        .example("thane sim replay -member web-3 agent.rec")
        .example("thane sim replay -member web-3 -until 03:14:05 agent.rec")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [path] = parsed.args() else {
        return Err(Failure::Usage("Specify exactly one recording."));
    };
    let format = Format::of(parsed)?;
    let file = read(path)?;
    let story = Story::open(&file).map_err(|error| unplayable(path, &error.into()))?;
    let clocks = Clocks::of(story.header().started_unix_ns, local_time::zone());
    let selection = Selection::of(parsed, &clocks, &|| length(&file))?;
    let recording = Recording {
        path,
        file: &file,
        header: story.header(),
        clocks,
        selection,
    };
    if parsed[UI] {
        return on_page(&recording, output);
    }
    match format {
        Format::Text => as_text(&recording, output),
        Format::Json => as_document(&recording, output),
    }
}

/// A recording, and the part of it to show.
struct Recording<'a> {
    path: &'a str,
    file: &'a [u8],
    header: &'a Header,
    clocks: Clocks,
    selection: Selection,
}

/// The parsed flags.
struct Selection {
    filter: Filter,
    until: Option<Time>,
}

impl Selection {
    fn of(
        parsed: &Parsed,
        clocks: &Clocks,
        length: &dyn Fn() -> Duration,
    ) -> Result<Self, Failure> {
        let no_moment = |flag: Flag<str>, problem: &str| {
            Failure::with_hint(
                format!("Invalid time -{flag}={}: {problem}", &parsed[flag]),
                "Use a time such as 03:14:05 or \"2026-03-01 03:14:05\", or a duration since the \
                 start such as 2h5m.",
            )
        };
        let moment = |flag: Flag<str>| match &parsed[flag] {
            "" => Ok(None),
            text => moment::read(text, clocks, length)
                .map(Some)
                .map_err(|problem| no_moment(flag, &problem.to_string())),
        };
        let last = |flag: Flag<str>| match moment(flag)? {
            None => Ok(None),
            Some(Some(at)) => Ok(Some(moment::until_next(&parsed[flag], at))),
            Some(None) => {
                let start = clocks.full(Time::ZERO);
                Err(no_moment(
                    flag,
                    &format!("it is before the agent started at {start}"),
                ))
            }
        };
        let member = parsed.non_empty(MEMBER).map(str::to_owned);
        // A time before the start of the recording imposes no lower bound.
        let from = moment(FROM)?.flatten();
        let filter = Filter {
            member,
            from,
            to: last(TO)?,
            all: parsed[ALL],
        };
        Ok(Self {
            filter,
            until: last(UNTIL)?,
        })
    }
}

/// Returns the duration of the readable part of a recording.
fn length(file: &[u8]) -> Duration {
    let Ok(mut story) = Story::open(file) else {
        return Duration::ZERO;
    };
    let mut last = Time::ZERO;
    while let Ok(Some(passage)) = story.next_passage() {
        last = passage.at;
    }
    last.since_start()
}

/// Rejects a member name that is unknown at that point in the recording.
fn check_member(selection: &Selection, timeline: &Timeline<'_>, view: &dyn View) -> CommandResult {
    let Some(name) = &selection.filter.member else {
        return Ok(());
    };
    let names = timeline.names(view);
    if names.contains(name) {
        return Ok(());
    }
    let near = names
        .iter()
        .find(|known| known.to_lowercase() == name.to_lowercase())
        .map(String::as_str);
    let near = near.or_else(|| nearest(name, names.iter().map(String::as_str)));
    let meant = near.map_or_default(|near| format!("; did you mean '{near}'?"));
    Err(Failure::with_hint(
        format!("There is no member '{name}' in the replayed part of the recording{meant}"),
        format!(
            "Known members: {}.",
            some_of(&Vec::from_iter(names), NAMES_SHOWN)
        ),
    ))
}

fn read(path: &str) -> Result<Vec<u8>, Failure> {
    let failed =
        |error: &io::Error| Failure::new(format!("Cannot read the recording {path}: {error}"));
    let file = File::open(path).map_err(|error| failed(&error))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| failed(&error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Failure::new(format!(
            "{path} is larger than 4 GiB, which is too large for a recording"
        )));
    }
    Ok(bytes)
}

fn unplayable(path: &str, error: &ReplayError) -> Failure {
    Failure::new(format!("{path}: {error}"))
}

/// The end of the replayed part.
#[derive(Clone, Copy)]
struct Reached {
    at: Time,
    /// Whether this is the end of the recording. The requested time may be later.
    is_all: bool,
}

/// An item of output from a recording.
enum Shown<'a> {
    /// For the web UI.
    Happened(Time, &'a Happening),
    /// For a terminal.
    Line(&'a Line),
}

/// The result of showing a recording.
struct Playback<'a> {
    reached: Reached,
    /// The replay, up to the point where its decisions diverged from the recording.
    replay: Option<Replay<'a>>,
    /// The remainder that was not replayed, and the reason.
    rest: Option<Rest<'a>>,
}

struct Rest<'a> {
    story: Story<'a>,
    ledger: Ledger,
    problem: ReplayError,
}

impl Playback<'_> {
    fn view(&self) -> Option<&dyn View> {
        match (&self.rest, &self.replay) {
            (Some(rest), _) => Some(&rest.ledger),
            (None, replay) => replay.as_ref().map(|replay| replay.node() as &dyn View),
        }
    }

    /// Returns the number of outputs that matched the recording, and the number of inputs that led
    /// to them.
    fn same(&self) -> (u64, u64) {
        self.replay
            .as_ref()
            .map_or((0, 0), |replay| (replay.checked(), replay.inputs()))
    }

    fn end(&self) -> Option<End> {
        match (&self.rest, &self.replay) {
            (Some(rest), _) => rest.story.end(),
            (None, replay) => replay.as_ref()?.end(),
        }
    }

    fn has_torn_end(&self) -> bool {
        match (&self.rest, &self.replay) {
            (Some(rest), _) => rest.story.torn_bytes() > 0,
            (None, replay) => replay
                .as_ref()
                .is_some_and(|replay| replay.torn_bytes() > 0),
        }
    }
}

/// Passes each item of a recording to `show`, up to the requested time or the end. The recording is
/// replayed for as long as this version makes the same decisions.
fn play_back<'a>(
    recording: &Recording<'a>,
    mut show: impl FnMut(Shown<'_>) -> CommandResult,
) -> Result<Result<Playback<'a>, ReplayError>, Failure> {
    let Recording {
        file,
        clocks,
        selection,
        ..
    } = recording;
    let (replay, problem) = match Replay::new(file) {
        Ok(mut replay) => {
            let mut timeline =
                Timeline::new(&replay.header().config.name, &selection.filter, clocks);
            match play(&mut replay, &mut timeline, selection, &mut show)? {
                Ok(reached) => {
                    check_member(selection, &timeline, replay.node())?;
                    return Ok(Ok(Playback {
                        reached,
                        replay: Some(replay),
                        rest: None,
                    }));
                }
                Err(problem) => (Some(replay), problem),
            }
        }
        Err(problem) => (None, problem),
    };
    let played = match &problem {
        ReplayError::Difference(difference) => difference.input,
        ReplayError::Config(_) => 0,
        _ => return Ok(Err(problem)),
    };
    let mut rest = match Story::open(file) {
        Ok(story) => Rest {
            story,
            ledger: Ledger::default(),
            problem,
        },
        Err(error) => return Ok(Err(error.into())),
    };
    let played_back = rest.play_back(played, selection, clocks, &mut show)?;
    Ok(played_back.map(|reached| Playback {
        reached,
        replay,
        rest: Some(rest),
    }))
}

/// Continues the replay. A step's lines are shown only once they are known to match the recording.
fn play(
    replay: &mut Replay<'_>,
    timeline: &mut Timeline<'_>,
    selection: &Selection,
    show: &mut dyn FnMut(Shown<'_>) -> CommandResult,
) -> Result<Result<Reached, ReplayError>, Failure> {
    let mut last = Time::ZERO;
    loop {
        let step = match replay.step() {
            Ok(Some(step)) => step,
            Ok(None) => {
                return Ok(Ok(Reached {
                    at: last,
                    is_all: true,
                }));
            }
            Err(error) => return Ok(Err(error)),
        };
        last = step.at;
        let lines = timeline.of_step(&step, replay.node());
        let next = replay.next_at();
        if !matches!(next, Err(ReplayError::Difference(_))) {
            let happened = step.outputs.iter().filter_map(Happening::of);
            show_all(step.at, happened, &lines, show)?;
        }
        match (next, selection.until) {
            (Ok(Some(next)), Some(until)) if next > until => {
                return Ok(Ok(Reached {
                    at: until,
                    is_all: false,
                }));
            }
            (Ok(_due_or_none), _) => {}
            (Err(error), _) => return Ok(Err(error)),
        }
    }
}

/// Shows a step's events for the web UI, and then its timeline lines.
fn show_all(
    at: Time,
    happened: impl Iterator<Item = Happening>,
    lines: &[Line],
    show: &mut dyn FnMut(Shown<'_>) -> CommandResult,
) -> CommandResult {
    for happening in happened {
        show(Shown::Happened(at, &happening))?;
    }
    lines.iter().try_for_each(|line| show(Shown::Line(line)))
}

impl Rest<'_> {
    /// Shows the recorded outcomes, skipping the first `shown` passages.
    fn play_back(
        &mut self,
        shown: u64,
        selection: &Selection,
        clocks: &Clocks,
        show: &mut dyn FnMut(Shown<'_>) -> CommandResult,
    ) -> Result<Result<Reached, ReplayError>, Failure> {
        let mut timeline =
            Timeline::new(&self.story.header().config.name, &selection.filter, clocks);
        let mut last = Time::ZERO;
        for number in 0_u64.. {
            let passage = match self.story.next_passage() {
                Ok(Some(passage)) => passage,
                Ok(None) => break,
                Err(error) => return Ok(Err(error.into())),
            };
            if let Some(until) = selection.until.filter(|until| passage.at > *until) {
                check_member(selection, &timeline, &self.ledger)?;
                return Ok(Ok(Reached {
                    at: until,
                    is_all: false,
                }));
            }
            last = passage.at;
            self.ledger.read(&passage);
            let lines = timeline.of_passage(&passage, &self.ledger);
            if number >= shown {
                show_all(passage.at, passage.happened.iter().cloned(), &lines, show)?;
            }
        }
        check_member(selection, &timeline, &self.ledger)?;
        Ok(Ok(Reached {
            at: last,
            is_all: true,
        }))
    }
}

fn as_text(recording: &Recording<'_>, output: &mut Output) -> CommandResult {
    let Recording {
        path,
        header,
        clocks,
        selection,
        ..
    } = recording;
    let config = &header.config;
    let width = width();
    let begin = format!(
        "{} ({}), recorded by thane {} starting at {}.",
        config.name,
        config.advertise,
        header.version,
        clocks.full(Time::ZERO)
    );
    output.line(&wrap(&begin, width, 0))?;
    output.line("")?;
    let played_back = play_back(recording, |shown| {
        let Shown::Line(line) = shown else {
            return Ok(());
        };
        let head = format!("{}  ", clocks.short(line.at));
        // Omit the label if the sentence already starts with it.
        let kind = if line.text.starts_with(&*line.kind) {
            String::new()
        } else {
            format!("{}: ", line.kind)
        };
        let member = line
            .member
            .as_ref()
            .map_or_default(|member| format!("{member} "));
        let text = format!("{head}{member}{kind}{}", line.text);
        let style = line.style();
        let column = head.chars().count();
        output.styled_lines(&wrap(&text, width, column), |shown| {
            style
                .filter(|_| !shown.starts_with(' '))
                .map(|style| (column.min(shown.len()), style))
        })?;
        Ok(())
    })?;
    output.line("")?;
    let playback = played_back.map_err(|error| unplayable(path, &error))?;
    if selection.until.is_some() {
        let at = playback.reached.at;
        let ends = if playback.reached.is_all {
            ", where the recording ends"
        } else {
            ""
        };
        output.line(&format!("At {}{ends}:", clocks.full(at)))?;
        match &selection.filter.member {
            Some(name) => explain::print(&explanation(&playback, recording, name)?, output)?,
            None => output.line(members(&playback).trim_end())?,
        }
        output.line("")?;
    }
    output.styled_lines(
        &wrap(&verdict(&playback, header, clocks), width, 0),
        |line| {
            line.starts_with("Same as recorded")
                .then_some((16, Style::Bold))
        },
    )?;
    Ok(())
}

/// Replays the recording and shows it in the web UI.
fn on_page(recording: &Recording<'_>, output: &mut Output) -> CommandResult {
    let Recording {
        path,
        header,
        clocks,
        ..
    } = recording;
    let mut player = ui::begin(
        &header.config.name,
        format!("The recording {path}"),
        clocks.unix_ns(Time::ZERO),
        output,
    )?;
    let played_back = play_back(recording, |shown| {
        if let Shown::Happened(at, happening) = shown {
            player.take(happening, clocks.clock(at));
        }
        Ok(())
    })?;
    let playback = played_back.map_err(|error| unplayable(path, &error))?;
    let at = playback.reached.at;
    if let Some(view) = playback.view() {
        player.stand_still(view, clocks.clock(at));
    }
    Ok(())
}

/// Returns what `thane explain` would have printed at the time reached.
fn explanation(
    playback: &Playback<'_>,
    of: &Recording<'_>,
    name: &str,
) -> Result<Explanation, Failure> {
    let at = playback.reached.at;
    let view = playback
        .view()
        .ok_or_else(|| Failure::new("Nothing was replayed."))?;
    let explained = played::explain(view, &of.header.config.name, of.clocks.clock(at), name);
    explained.map_err(|problem| Failure::new(format!("At that point in the recording, {problem}")))
}

/// Formats the member list at the time reached.
fn members(playback: &Playback<'_>) -> String {
    let members = playback.view().map_or_default(View::members);
    let unreachable = playback.view().map_or_default(View::unreachable);
    let rows: Vec<_> = members
        .into_iter()
        .map(|member| {
            let status = match member.state {
                State::Suspect => "suspect".to_owned(),
                _ => member.status.to_string(),
            };
            let mark = if unreachable.contains(&member.name) {
                ", unreachable"
            } else {
                ""
            };
            let since = format!(
                "for {}{mark}",
                span(playback.reached.at.since(member.state_since))
            );
            [
                member.name.to_string(),
                member.addr.to_string(),
                status,
                since,
            ]
        })
        .collect();
    table(&rows)
}

/// Summarizes whether the replay matched the recording, and why the recording ends.
fn verdict(playback: &Playback<'_>, header: &Header, clocks: &Clocks) -> String {
    let (outputs, inputs) = playback.same();
    let mut text = match &playback.rest {
        None => format!("Same as recorded: {outputs} outputs from {inputs} inputs"),
        Some(rest) => not_played(rest, header, clocks),
    };
    if !playback.reached.is_all {
        text.push_str(" up to that time.");
        return text;
    }
    text.push_str(match playback.end() {
        Some(End::Stopped) => ". The recording ends because the agent stopped.",
        Some(End::SizeLimit) => {
            ". The recording ends because the file reached -record-limit; the agent kept running."
        }
        Some(End::Behind) => {
            ". The recording ends because the disk could not keep up; the agent kept running."
        }
        None => ". The recording has no end marker: the agent was killed, or is still running.",
    });
    if playback.has_torn_end() {
        text.push_str(" The last entry is incomplete and was skipped.");
    }
    text
}

/// Explains why the remainder was not replayed, and what it would take to replay it.
fn not_played(rest: &Rest<'_>, header: &Header, clocks: &Clocks) -> String {
    let version = &header.version;
    let here = env!("CARGO_PKG_VERSION");
    let from = match &rest.problem {
        ReplayError::Difference(difference) => {
            format!("from {} onward", clocks.full(difference.at))
        }
        _ => "from the start".to_owned(),
    };
    let shown = if rest.story.has_outcomes() {
        format!("Showing the recorded outcomes {from}, because")
    } else {
        format!(
            "Showing only the agent's inputs {from}, because recording format 1 has no outcomes and"
        )
    };
    format!(
        "{shown} this build ({here}) makes different decisions. For a full replay, use the build \
         of {version} that made the recording"
    )
}

/// The JSON form. Times are RFC 3339 in UTC.
#[derive(Serialize)]
struct Document<'a> {
    agent: &'a str,
    addr: String,
    version: &'a str,
    started: String,
    timeline: Vec<Entry>,
    /// With `-until`: the time reached, which is the end of the recording if that comes first.
    #[serde(skip_serializing_if = "Option::is_none")]
    moment: Option<String>,
    /// With `-until` and `-member`: what `thane explain` would have printed then.
    #[serde(skip_serializing_if = "Option::is_none")]
    explanation: Option<ExplanationDocument<'a>>,
    same_as_recorded: bool,
    /// The time at which this version's decisions diverge, after which the recorded outcomes are
    /// shown. `null` if everything was replayed.
    #[serde(rename = "told_from")]
    shown_from: Option<String>,
    /// The first difference, or the problem with the file. `null` if there is neither.
    problem: Option<String>,
    outputs: u64,
    inputs: u64,
    /// `stopped`, `size-limit` or `behind`. `null` if the agent was killed or is still running, or
    /// the replay ended early.
    end: Option<&'static str>,
}

#[derive(Serialize)]
struct Entry {
    at: String,
    /// Seconds since the start.
    seconds: f64,
    kind: String,
    member: Option<String>,
    text: String,
}

fn as_document(recording: &Recording<'_>, output: &mut Output) -> CommandResult {
    let Recording {
        path,
        header,
        clocks,
        selection,
        ..
    } = recording;
    let mut timeline = Vec::new();
    let played_back = play_back(recording, |shown| {
        let Shown::Line(line) = shown else {
            return Ok(());
        };
        timeline.push(Entry {
            at: utc(clocks.unix_ns(line.at)),
            seconds: line.at.since_start().as_secs_f64(),
            kind: line.kind.to_string(),
            member: line.member.clone(),
            text: line.text.clone(),
        });
        Ok(())
    })?;
    let playback = played_back.as_ref().ok();
    let agent = &header.config.name;
    let why = match (playback, &selection.filter.member) {
        (Some(playback), Some(name)) if selection.until.is_some() => {
            Some(explanation(playback, recording, name)?)
        }
        _ => None,
    };
    let problem = match &played_back {
        Ok(playback) => playback.rest.as_ref().map(|rest| &rest.problem),
        Err(error) => Some(error),
    };
    let shown_from = playback
        .and_then(|playback| playback.rest.as_ref())
        .map(|rest| match &rest.problem {
            ReplayError::Difference(difference) => difference.at,
            _ => Time::ZERO,
        });
    let (outputs, inputs) = playback.map_or((0, 0), Playback::same);
    let document = Document {
        agent,
        addr: header.config.advertise.to_string(),
        version: &header.version,
        started: utc(clocks.unix_ns(Time::ZERO)),
        timeline,
        moment: playback
            .filter(|_| selection.until.is_some())
            .map(|playback| utc(clocks.unix_ns(playback.reached.at))),
        explanation: why.as_ref().map(ExplanationDocument::of),
        same_as_recorded: problem.is_none(),
        shown_from: shown_from.map(|at| utc(clocks.unix_ns(at))),
        problem: problem.map(|error| format!("{path}: {error}")),
        outputs,
        inputs,
        end: playback.and_then(Playback::end).map(|end| match end {
            End::Stopped => "stopped",
            End::SizeLimit => "size-limit",
            End::Behind => "behind",
        }),
    };
    output.json(&document)?;
    match played_back {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::Aside(format!("{path}: {error}"))),
    }
}
