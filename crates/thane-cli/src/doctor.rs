//! `thane doctor`.

use std::thread;
use std::time::{Duration, Instant};

use thane_api::client::{Client, RpcError};
use thane_api::doctor::diagnosis::Diagnosis;
use thane_api::doctor::{Report, Severity, SilentPeer, View, WireForm};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::Style;
use thane_wire::rpc::{Diagnose, ExamineMember, Explain, OrderStatus};

use super::connection::{
    OrFailed as _, RPC_ADDR, connect_as_host, connect_to, failed, with_connection,
};
use super::encoding::{Format, with_format};
use super::explain::width;
use super::fan_out::with_cells;
use super::progress::Progress;

thane_term::flags! {
    MEMBER: str = "member",
    PEER_RPC: [String] = "peer-rpc",
}

/// Maximum time to wait for voters that have never had a leader. Operators run this command as soon
/// as the last one starts.
const FIRST_ELECTION_MAX: Duration = Duration::from_secs(5);
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

pub fn flags() -> FlagSet {
    with_format(with_cells(with_connection(FlagSet::new(
        "doctor [flags]",
        "Diagnose problems with an agent or its cluster",
        "Checks an agent and its cluster for common problems: failed or stuck members, ports \
         blocked in one direction,\n\
         undecodable packets, mismatched keys, duplicate names, stalled hosts, growing queues, and \
         more. Each finding\n\
         includes a remedy. An agent knows only its own view of the cluster; use -member to get \
         another member's.\n\
         \n\
         Exits with status 0 if there are no errors or warnings, and 1 if there are any or the \
         agent cannot be queried.",
    ))))
    .flag(
        MEMBER,
        "Show the findings of this member instead. The agent fetches them, so the member never \
         sees your token.",
    )
    .flag(
        PEER_RPC,
        "RPC address of another agent in the cluster, whose view to compare. May be repeated.",
    )
    .example("thane doctor")
    .example("thane doctor -member=web-3")
    .example("thane doctor -peer-rpc=10.0.0.2:7373 -peer-rpc=10.0.0.3:7373")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    if parsed.is_set(MEMBER) && parsed.is_set(PEER_RPC) {
        return Err(Failure::Usage(
            "-member and -peer-rpc cannot be used together.",
        ));
    }
    let progress = Progress::start("querying the agent...");
    let mut client = connect_as_host(parsed)?;
    if parsed.is_set(MEMBER) {
        let request = ExamineMember {
            member: parsed[MEMBER].to_owned(),
            width: width() as u64,
        };
        let findings = client.call(&request).or_failed("requesting a diagnosis")?;
        drop(progress);
        match format {
            Format::Text => output.styled_lines(&findings.text, severity_colour)?,
            Format::Json => output.line(&findings.json)?,
        }
        return if findings.problems.is_empty() {
            Ok(())
        } else {
            Err(Failure::Aside(findings.problems + "."))
        };
    }
    let mut own = view(&parsed[RPC_ADDR], &mut client)?;
    let deadline = Instant::now() + FIRST_ELECTION_MAX;
    while own.awaits_voters() && Instant::now() < deadline {
        progress.note("waiting for the voters' first election...");
        thread::sleep(RECHECK_INTERVAL);
        own = view(&parsed[RPC_ADDR], &mut client)?;
    }
    let mut troubled = Vec::new();
    for name in own.troubled_members() {
        match client.call(&Explain {
            node: name.to_owned(),
        }) {
            Ok(why) => troubled.push(why),
            // The member was forgotten in the meantime.
            Err(RpcError::Agent(_)) => {}
            Err(error) => return Err(failed("explaining members", &error)),
        }
    }
    // Most clusters have no voters, and Serf does not support them.
    let voters = client.call(&OrderStatus).unwrap_or_default();
    let mut peers = Vec::new();
    let mut silent = Vec::new();
    for address in &parsed[PEER_RPC] {
        progress.note(&format!("querying {address}..."));
        match connect_to(address, parsed).and_then(|mut client| view(address, &mut client)) {
            Ok(peer) => peers.push(peer),
            Err(failure) => silent.push(SilentPeer {
                rpc_addr: address.clone(),
                reason: reason(failure),
            }),
        }
    }
    drop(progress);
    let report = Report::of(&own, &troubled, &voters, &peers, &silent);
    match format {
        Format::Text => output.styled_lines(&report.as_text(width()), severity_colour)?,
        Format::Json => output.json(&report.document())?,
    }
    match report.count(Severity::Error) + report.count(Severity::Warning) {
        0 => Ok(()),
        _ => Err(Failure::Aside(format!("{}.", report.summary()))),
    }
}

/// Returns the style for the severity that starts a finding. A finding's other lines are indented,
/// so they never match.
fn severity_colour(line: &str) -> Option<(usize, Style)> {
    let colours = [
        (Severity::Error, Style::Bad),
        (Severity::Warning, Style::Doubtful),
        (Severity::Note, Style::Dim),
    ];
    let found = colours
        .into_iter()
        .find(|(severity, _)| line.starts_with(&format!("{:<7}  ", severity.name())));
    found.map(|(severity, style)| (severity.name().len(), style))
}

/// Fetches an agent's view.
fn view(address: &str, client: &mut Client) -> Result<View, Failure> {
    let asked = |error: RpcError| failed("requesting a diagnosis", &error);
    let diagnosis = Diagnosis::from_wire(client.call(&Diagnose).map_err(asked)?);
    let mut view = View::new(address, diagnosis, client.members().map_err(asked)?);
    // Read the wall clock again, because the first request may have taken seconds.
    if let Ok(own) = client.call(&Explain {
        node: view.name().to_owned(),
    }) {
        view.add_own(&own);
    }
    Ok(view)
}

fn reason(failure: Failure) -> String {
    match failure {
        Failure::Message { message, .. } => message,
        _ => "the agent could not be queried".to_owned(),
    }
}
