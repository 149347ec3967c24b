//! `thane explain`.

mod service;

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
use thane::ErrorKind;
use thane_api::client::RpcError;
use thane_api::documents::explain::ExplanationDocument;
use thane_api::documents::history::HistoryDocument;
use thane_term::format::{span, wrap};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::local_time;
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::{self, Style};
use thane_wire::rpc::{EvidenceRecord, Explain, Explanation, History, ReadHistory};

use self::service::Service;
use super::connection::{connect_as_host, failed, with_connection};
use super::encoding::{Format, with_format};
use super::history;

/// The width of text, unless the terminal or `COLUMNS` is narrower.
const WIDTH: usize = 100;
/// Below this width, wrapping does not help.
const WIDTH_MIN: usize = 40;

/// How far back the history goes, and the maximum number of its entries that are shown.
const HISTORY_MS: u64 = 7 * 24 * 3_600_000;
const HISTORY_MAX: usize = 20;
/// Times older than this are shown with their date.
pub(super) const DATED_NS: i64 = 20 * 3600 * 1_000_000_000;

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "explain [flags] NAME",
        "Explain the state of a member or a service",
        "Explains a member's current state. Shows its recent state changes (up to eight), which \
         members accused it and\n\
         how the accusations arrived, the results of this agent's probes, this agent's health \
         score at the time, and\n\
         what to check next. For a service, shows its failing checks. The last week's history \
         follows in both cases.",
    )))
    .example("thane explain web-3")
    .example("thane explain web")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [name] = parsed.args() else {
        return Err(Failure::Usage(
            "Specify exactly one member name or service name.",
        ));
    };
    let mut client = connect_as_host(parsed)?;
    let format = Format::of(parsed)?;
    let member = client.call(&Explain { node: name.clone() });
    let service = member.is_err().then(|| Service::read(&mut client, name));

    let request = ReadHistory {
        since_ms: HISTORY_MS,
        about: name.clone(),
        ..ReadHistory::default()
    };
    let past = client.call(&request).ok();
    let mut entries = past.iter().flat_map(|it| &it.entries);
    let was_service = entries.any(|it| it.services.contains(name));
    let is_remembered = past
        .as_ref()
        .is_some_and(|past| history::mentions(past, name));

    match (member, service) {
        (Ok(member), _) if format == Format::Json => {
            return print_json(ExplanationDocument::of(&member), past.as_ref(), output);
        }
        (Ok(member), _) => print(&member, output)?,
        (_, Some(Ok(service)))
            if was_service || !service.instances.is_empty() && !name.is_empty() =>
        {
            match format {
                Format::Json => return print_json(service.document(), past.as_ref(), output),
                Format::Text => service.print(output)?,
            }
        }
        (Err(RpcError::Agent(unknown)), Some(Err(RpcError::Agent(error))))
            if error.kind() == ErrorKind::Unavailable
                && (was_service || unknown.kind() == ErrorKind::NotFound) =>
        {
            return Err(Failure::with_hint(
                format!("Error explaining '{name}': {error}"),
                "Run 'thane history -since=7d' to see what this agent has recorded.",
            ));
        }
        (_, Some(Err(error))) if was_service => {
            return Err(failed(&format!("explaining '{name}'"), &error));
        }
        (_, Some(Ok(service))) if !service.candidates.is_empty() => {
            return Err(Failure::with_hint(
                format!(
                    "Error explaining '{name}': several services have an instance with this ID"
                ),
                format!("Specify the service: {}.", service.candidates.join(", ")),
            ));
        }
        (Err(error), _) if is_remembered => {
            // The agent would suggest a similar name, although this one is no typo.
            let error = match error {
                RpcError::Agent(error) if error.kind() == ErrorKind::NotFound => {
                    "it is no longer a member or an instance".to_owned()
                }
                error => error.to_string(),
            };
            let hint = match past.filter(|_| format == Format::Text) {
                Some(past) => {
                    print_latest(past, output)?;
                    "The history above shows what happened to it.".to_owned()
                }
                None => format!("Run 'thane history -since=7d {name}' to see what happened to it."),
            };
            // Scripts rely on the exit status to find out that a member is gone.
            return Err(Failure::with_hint(
                format!("No current state for '{name}': {error}"),
                hint,
            ));
        }
        (Err(RpcError::Agent(error)), _) if error.kind() == ErrorKind::Denied => {
            return Err(Failure::with_hint(
                format!("Error explaining '{name}': {error}"),
                "If this is a service, check its name, and that the token may read both the \
                 service and its nodes.",
            ));
        }
        (Err(RpcError::Agent(error)), Some(Ok(_))) if error.kind() == ErrorKind::NotFound => {
            return Err(Failure::with_hint(
                format!("Error explaining '{name}': {error}"),
                "No service or instance that you may read has that name either. See 'thane \
                 members' and 'thane services'. If it existed only while this agent was down, try \
                 'thane history -member'.",
            ));
        }
        (Err(error), _) => return Err(failed(&format!("explaining '{name}'"), &error)),
    }
    let Some(past) = past.filter(|it| !it.entries.is_empty()) else {
        return Ok(());
    };
    output.line("")?;
    print_latest(past, output)
}

fn print_latest(mut past: History, output: &mut Output) -> CommandResult {
    let earlier = past.entries.len().saturating_sub(HISTORY_MAX);
    let last_omitted = past.entries.drain(..earlier).next_back();
    history::print(
        &past,
        last_omitted.map_or(HISTORY_MS, |it| past.now.saturating_sub(it.at)),
        output,
    )
}

fn print_json(state: impl Serialize, past: Option<&History>, output: &mut Output) -> CommandResult {
    #[derive(Serialize)]
    struct Document<'a, State> {
        #[serde(flatten)]
        state: State,
        history: Option<HistoryDocument<'a>>,
    }
    output.json(&Document {
        state,
        history: past.map(HistoryDocument::of),
    })
}

/// Prints an explanation in the text format.
pub fn print(explanation: &Explanation, output: &mut Output) -> CommandResult {
    let text = as_text(explanation, &local_time::zone(), width());
    output.styled_lines(&text, |line| {
        line.starts_with("What to check:")
            .then_some((line.len(), Style::Bold))
    })?;
    Ok(())
}

/// Returns the width at which to wrap text.
pub fn width() -> usize {
    let columns = terminal::stdout_columns().or_else(terminal::columns_variable);
    columns.map_or(WIDTH, |columns| columns.clamp(WIDTH_MIN, WIDTH))
}

fn as_text(why: &Explanation, zone: &TimeZone, width: usize) -> String {
    let clock = |at_ns: i64| clock_text(at_ns, why.now_ns, zone);
    let state = match (why.status.as_str(), why.state.as_str()) {
        ("alive", "suspect") => "suspect",
        (status, _) => status,
    };
    let name = &why.name;
    let addr = &why.addr;
    let agent = &why.agent;
    let since = format!(
        "since {} ({} ago)",
        clock(why.since_ns),
        ago(why.since_ns, why.now_ns)
    );
    let mut lines = vec![wrap(
        &format!("{name} ({addr}): {state} {since}, according to {agent}."),
        width,
        0,
    )];
    if !why.network.is_empty() {
        let at = &why.reached_at;
        let network = &why.network;
        lines.push(wrap(
            &format!("{agent} reaches it at {at}, on network {network}."),
            width,
            0,
        ));
    }
    if let Some(at) = why.unreachable_since_ns() {
        let mark = format!(
            "It has been marked as unreachable since {} ({} ago).",
            clock(at),
            ago(at, why.now_ns)
        );
        lines.push(wrap(&mark, width, 0));
    }
    if let Some(verdict) = why.verdict_ns {
        let left = ago(why.now_ns, verdict);
        lines.push(wrap(
            &format!("It will be declared failed within {left} unless it refutes the suspicion."),
            width,
            0,
        ));
    }
    lines.extend(last_answer(why, &clock).map(|text| wrap(&text, width, 0)));
    lines.push(String::new());
    if why.evidence.is_empty() {
        lines.push(format!("{agent} has recorded no state changes for {name}."));
    }
    let times: Vec<_> = why
        .evidence
        .iter()
        .map(|record| {
            [
                clock(record.at_ns),
                format!("{} ago", ago(record.at_ns, why.now_ns)),
            ]
        })
        .collect();
    let longest = |column: usize| times.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let at_width = longest(0);
    let ago_width = longest(1);
    for (record, [at, ago]) in why.evidence.iter().zip(&times) {
        let head = format!("{at:>at_width$}  {ago:>ago_width$}  {:<7}  ", record.state);
        lines.push(wrap(
            &format!("{head}{}.", sentence(record)),
            width,
            head.chars().count(),
        ));
    }
    if !why.advice.is_empty() {
        lines.push(String::new());
        lines.push("What to check:".to_owned());
        lines.extend(
            why.advice
                .iter()
                .map(|advice| wrap(&format!("- {advice}"), width, 2)),
        );
    }
    lines.join("\n")
}

/// Returns the record's sentence, adding this node's health score unless it is 0 or already
/// mentioned.
pub fn sentence(record: &EvidenceRecord) -> String {
    let text = &record.text;
    match record.health {
        0 => text.clone(),
        _ if record.kind == "probe-failed" => text.clone(),
        score => format!("{text} (this agent's own health score was {score})"),
    }
}

fn last_answer(why: &Explanation, clock: &impl Fn(i64) -> String) -> Option<String> {
    // An agent that has only learned of a failure has never probed the member.
    let is_inherited =
        matches!(&why.evidence[..], [only] if only.state == "dead" && only.path.is_empty());
    if why.name == why.agent || is_inherited {
        return None;
    }
    let agent = &why.agent;
    Some(match &why.answered {
        None => format!("It has never responded to a probe from {agent}."),
        Some(answered) => {
            let how = match (answered.way.as_str(), answered.rtt_ns) {
                (_, Some(rtt)) => format!("round trip {}", span(duration(rtt))),
                ("tcp", _) => "over TCP (tried in parallel with UDP)".to_owned(),
                ("tcp-only", _) => "over TCP only (no response over UDP)".to_owned(),
                _ => "late or through a relay".to_owned(),
            };
            let at = answered.at_ns;
            format!(
                "It last responded to a probe from {agent} at {} ({} ago), {how}.",
                clock(at),
                ago(at, why.now_ns)
            )
        }
    })
}

fn duration(ns: i64) -> Duration {
    Duration::from_nanos(u64::try_from(ns).unwrap_or(0))
}

fn ago(at_ns: i64, now_ns: i64) -> String {
    span(duration(now_ns.saturating_sub(at_ns)))
}

/// Formats the local time of day, with the date unless the time is recent.
pub(super) fn clock_text(at_ns: i64, now_ns: i64, zone: &TimeZone) -> String {
    let Ok(at) = Timestamp::from_nanosecond(at_ns.into()) else {
        return "?".to_owned();
    };
    let form = if now_ns.saturating_sub(at_ns) > DATED_NS {
        "%Y-%m-%d %H:%M:%S"
    } else {
        "%H:%M:%S"
    };
    at.to_zoned_datetime(zone.clone())
        .strftime(form)
        .to_string()
}

#[cfg(test)]
mod tests;
