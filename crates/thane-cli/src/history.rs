//! `thane history`.

use std::time::Duration;

use jiff::tz::TimeZone;
use thane::milliseconds;
use thane_api::documents::history::{HistoryDocument, SINCE_DEFAULT, nanoseconds};
use thane_term::format::one_line;
use thane_term::goflags::{FlagSet, Parsed, parse_duration};
use thane_term::local_time;
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{History, HistoryEntry, ReadHistory};

use super::connection::{connect_as_host, failed, with_connection};
use super::encoding::{Format, with_format};
use super::explain::{DATED_NS, clock_text};

thane_term::flags! {
    SINCE: str = "since",
    MEMBER: str = "member",
    ALL: bool = "all",
}

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "history [flags] [MEMBER|SERVICE|INSTANCE]",
        "Show what happened in the cluster, and why",
        "Shows what the agent has seen: failures, restarts, failing checks, registrations, elections \
         and lost sessions.\n\
         Related entries share a line. The history survives restarts if the agent has a -data-dir.",
    )))
    .mixed()
    .flag(SINCE, "How far to look back, such as 90m or 2d; 24h by default. Ongoing problems are always shown.")
    .flag(MEMBER, "Read this member's history, for example for a time when this agent was down.")
    .flag(ALL, "Include minor entries, and give each entry its own line.")
    .example("thane history -since=12h")
    .example("thane history -since=7d -all web")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let about = match parsed.args() {
        [] => "",
        [name] => name,
        _ => return Err(Failure::Usage("Specify at most one member or service.")),
    };
    let format = Format::of(parsed)?;
    let since = parsed
        .given(SINCE)
        .map_or(Some(SINCE_DEFAULT), parse_since)
        .ok_or(Failure::Usage(
            "-since takes a duration that is not negative, as in -since=90m, 12h or 2d.",
        ))?;
    let request = ReadHistory {
        since_ms: milliseconds(since),
        about: about.to_owned(),
        member: parsed[MEMBER].to_owned(),
        all: parsed[ALL],
    };
    let history = connect_as_host(parsed)?
        .call(&request)
        .map_err(|error| failed("reading the history", &error))?;
    match format {
        Format::Text => {
            print(&history, request.since_ms, output)?;
            if about.is_empty() || mentions(&history, about) {
                return Ok(());
            }
            output.line(&format!(
                "No entry mentions {about:?} in this period. 'thane explain' covers a whole week, and \
                 checks the name. -member reads another agent's history."
            ))?;
            Ok(())
        }
        Format::Json => output.json(&HistoryDocument::of(&history)),
    }
}

/// Parses a duration in Go's syntax, which has no days, or a whole number of days.
fn parse_since(text: &str) -> Option<Duration> {
    match text.strip_suffix('d') {
        Some(days) => Duration::from_hours(24).checked_mul(days.parse().ok()?),
        None => parse_duration(text).ok()?.to_std(),
    }
}

/// Whether the history of `name` has more than the gaps in the agent's knowledge, which every
/// response includes.
pub(super) fn mentions(history: &History, name: &str) -> bool {
    history.entries.iter().any(|entry| {
        !entry.services.is_empty() || entry.members.iter().any(|member| member == name)
    })
}

pub(super) fn print(history: &History, since_ms: u64, output: &mut Output) -> CommandResult {
    let zone = local_time::zone();
    let since = history.now.saturating_sub(since_ms).max(history.begins);
    let notes = [
        (since == history.begins, ", when its journal begins"),
        (
            since > history.begins,
            " ('thane history -since' looks further back)",
        ),
        (
            !history.is_persistent,
            " (not saved to disk, so a restart loses new entries)",
        ),
        (
            history.is_filtered,
            ", without the entries that your token may not read",
        ),
    ];
    let notes: String = notes
        .into_iter()
        .filter_map(|(applies, note)| applies.then_some(note))
        .collect();
    let since = clock_text(nanoseconds(since), i64::MAX, &zone);
    output.line(&format!(
        "History according to {} since {since}{notes}:",
        history.agent
    ))?;

    if history.entries.is_empty() {
        output.line("No entries.")?;
    }
    // If the first line needs a date, all lines have one.
    let now = nanoseconds(history.now);
    let is_dated = history
        .entries
        .first()
        .is_some_and(|first| now.saturating_sub(nanoseconds(first.at)) > DATED_NS);
    let now = if is_dated { i64::MAX } else { now };
    for entry in &history.entries {
        output.line(&one_line(&line(entry, now, &zone)))?;
    }
    Ok(())
}

fn line(entry: &HistoryEntry, now_ns: i64, zone: &TimeZone) -> String {
    let at = clock_text(nanoseconds(entry.at), now_ns, zone);
    let cause = entry.cause.split_whitespace().collect::<Vec<_>>().join(" ");
    let separator = if cause.is_empty() { "" } else { ": " };
    format!("{at}  {:<7}  {}{separator}{cause}", entry.level, entry.text)
}
