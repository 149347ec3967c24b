//! `thane reachability`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Serialize;
use thane::CollectExt;
use thane_api::client::Client;
use thane_term::exit::Exit;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{MemberStatus, Query, QueryRecord, QueryRecordKind, Record};

use super::connection::{OrFailed as _, connect_to_diagnose, with_connection};
use super::encoding::{Format, with_format};
use super::interrupt::when_interrupted;
use super::progress::Progress;

thane_term::flags! {
    VERBOSE: bool = "verbose",
}

/// The query that every member acknowledges without responding. (Serf: `internal_query.go`.)
const PING: &str = "_serf_ping";

/// How long to wait for unexpected acks once all expected acks have arrived.
///
/// Differs from Serf, which always waits for the query's deadline. We do the same with a Serf
/// agent, because it logs an error if the client disconnects early.
const GRACE: Duration = Duration::from_millis(500);

/// Possible reasons for missing or unexpected acks. (Serf: `command/reachability.go`; scripts may
/// match this text.)
const TIPS: &str = "Troubleshooting tips:\n\
     * Ensure that the bind addr:port is accessible by all other nodes\n\
     * If an advertise address is set, ensure it routes to the bind address\n\
     * Check that no nodes are behind a NAT\n\
     * If nodes are behind firewalls or iptables, check that Serf traffic is permitted (UDP and \
     TCP)\n\
     * Verify networking equipment is functional";

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "reachability [flags]",
        "Test whether every member can be reached",
        "Sends a query that every member must acknowledge, and compares the acks with the list of \
         live members. The test ends shortly after the last ack, or when the query times out. A \
         Serf agent always waits for the timeout.",
    )))
    .flag(VERBOSE, "Print each ack as it arrives, and the total time.")
    .example("thane reachability -verbose")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let is_verbose = parsed[VERBOSE] && format == Format::Text;
    let mut client = connect_to_diagnose(parsed)?;
    let members = client.members().or_failed("getting members")?;
    let live = members
        .iter()
        .filter(|member| member.status == MemberStatus::Alive)
        .map(|member| member.name.clone())
        .collect_set();
    if format == Format::Text {
        output.line(&format!(
            "Total members: {}, live members: {}",
            members.len(),
            live.len()
        ))?;
    }
    when_interrupted(
        Exit::Failure,
        (format == Format::Text).then_some("Test interrupted"),
    );
    let may_end_early = client.is_thane();
    let query = Query {
        name: PING.to_owned(),
        request_ack: true,
        ..Query::default()
    };
    let start = Instant::now();
    client.query(&query).or_failed("sending query")?;
    if format == Format::Text {
        output.line("Starting reachability test...")?;
    }
    let mut test = Test {
        live,
        may_end_early,
        ..Test::default()
    };
    test.collect(&mut client, start, is_verbose.then_some(&mut *output))?;
    let took = start.elapsed();
    if is_verbose {
        let query = took.as_secs_f64();
        let last = test.last.as_secs_f64();
        output.line(&format!(
            "Query time: {query:.2} sec, time to last response: {last:.2} sec"
        ))?;
    }
    match format {
        Format::Text => test.verdict(output),
        Format::Json => test.document(members.len(), took, output),
    }
}

#[derive(Debug, Default)]
struct Test {
    live: BTreeSet<String>,
    may_end_early: bool,
    acks: BTreeSet<String>,
    duplicates: BTreeSet<String>,
    /// When the last ack arrived.
    last: Duration,
}

impl Test {
    fn collect(
        &mut self,
        client: &mut Client,
        start: Instant,
        mut output: Option<&mut Output>,
    ) -> CommandResult {
        let progress = Progress::start("waiting for acks");
        let mut deadline = None;
        loop {
            let record = client.next_record(deadline).or_failed("waiting for acks")?;
            let (kind, from) = match record {
                Some(Record::Result(QueryRecord { kind, from, .. })) => (kind, from),
                Some(_) => continue,
                // All acks have arrived, and nothing unexpected has followed.
                None => return Ok(()),
            };
            match kind {
                QueryRecordKind::Done => return Ok(()),
                QueryRecordKind::Ack if !from.is_empty() => {
                    self.last = start.elapsed();
                    let is_new = self.acks.insert(from.clone());
                    if let Some(output) = output.as_deref_mut() {
                        progress.clear();
                        output.line(&format!("\tAck from '{from}'"))?;
                    }
                    if !is_new {
                        self.duplicates.insert(from);
                    }
                }
                _ => {}
            }
            if self.may_end_early && deadline.is_none() && self.live.is_subset(&self.acks) {
                deadline = Some(Instant::now() + GRACE);
            }
            let acks = self.acks.len();
            let live = self.live.len();
            progress.note(&format!(
                "{acks} of {live} live members have responded, waiting for more"
            ));
        }
    }

    fn missing(&self) -> Vec<&str> {
        self.live
            .difference(&self.acks)
            .map(String::as_str)
            .collect()
    }

    fn unexpected(&self) -> Vec<&str> {
        self.acks
            .difference(&self.live)
            .map(String::as_str)
            .collect()
    }

    fn verdict(&self, output: &mut Output) -> CommandResult {
        for name in &self.duplicates {
            output.line(&format!("Duplicate response from '{name}'"))?;
        }
        if !self.duplicates.is_empty() {
            output.line(
                "Duplicate responses means there is a misconfiguration. Verify that node names are \
                 unique.",
            )?;
        }
        let list = |names: &[&str]| {
            names
                .iter()
                .flat_map(|name| ["\t", name, "\n"])
                .collect::<String>()
        };
        let missing = self.missing();
        let unexpected = self.unexpected();
        if !missing.is_empty() {
            output.line(&format!(
                "Received less acks than live nodes! Missing acks from:\n{}This could mean Serf \
                 gossip packets are being lost due to a misconfiguration or network issue.\n\n\
                 {TIPS}",
                list(&missing)
            ))?;
        } else if !unexpected.is_empty() {
            output.line(&format!(
                "Received more acks than live nodes! Acks from non-live nodes:\n{}This could mean \
                 Serf is detecting false-failures due to a misconfiguration or network issue.\n\n\
                 {TIPS}",
                list(&unexpected)
            ))?;
        } else {
            output.line("Successfully contacted all live nodes")?;
        }
        self.result()
    }

    fn document(&self, members: usize, took: Duration, output: &mut Output) -> CommandResult {
        output.json(&Document {
            members,
            live: self.live.len(),
            acks: self.acks.iter().map(String::as_str).collect(),
            missing: self.missing(),
            unexpected: self.unexpected(),
            duplicates: self.duplicates.iter().map(String::as_str).collect(),
            seconds: took.as_secs_f64(),
            seconds_to_last_ack: self.last.as_secs_f64(),
        })?;
        self.result()
    }

    fn result(&self) -> CommandResult {
        let remedy = if !self.missing().is_empty() {
            "Run 'thane members' on the missing members, and check that they list this member as \
             alive."
        } else if !self.unexpected().is_empty() {
            "These members may be rejoining; run the test again shortly."
        } else if !self.duplicates.is_empty() {
            "Give each agent a unique -node name."
        } else {
            return Ok(());
        };
        Err(Failure::Aside(remedy.to_owned()))
    }
}

#[derive(Serialize)]
struct Document<'a> {
    members: usize,
    live: usize,
    acks: Vec<&'a str>,
    missing: Vec<&'a str>,
    unexpected: Vec<&'a str>,
    duplicates: Vec<&'a str>,
    seconds: f64,
    seconds_to_last_ack: f64,
}
