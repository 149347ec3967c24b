//! `thane query`.

use std::collections::{BTreeMap, BTreeSet};

use thane::Pattern;
use thane_api::client::RpcError;
use thane_api::documents::queries::QueryAnswers;
use thane_term::exit::Exit;
use thane_term::goflags::{Flag, FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{Query, QueryRecord, QueryRecordKind, Record, Request};

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::FORMAT;
use super::fan_out::{self, with_cells};
use super::interrupt::when_interrupted;
use super::progress::Progress;
use super::signed_change::warn;
use super::tags::tag_map;

thane_term::flags! {
    NODE: [String] = "node",
    TAG: [String] = "tag",
    TIMEOUT: GoDuration = "timeout",
    NO_ACK: bool = "no-ack",
    RELAY_FACTOR: i64 = "relay-factor",
    FIRST: i64 = "first",
    QUORUM: i64 = "quorum",
    UNTIL_TIMEOUT: bool = "until-timeout",
}

pub fn flags() -> FlagSet {
    with_cells(with_connection(FlagSet::new(
        "query [flags] NAME [PAYLOAD]",
        "Send a query to members and print their responses",
        "Sends a query to the members of the cluster, and prints their responses as they arrive. \
         An agent responds with the output of its handler for the query, or only acknowledges the \
         query if it has no handler. The query ends when all targeted members have responded, or \
         when it times out. A Serf agent always waits for the timeout.\n\
         \n\
         Flags must come before the name: the argument after the name is the payload, even if it \
         looks like a flag.",
    )))
    .flag_or(
        FORMAT,
        "text",
        "Output format: text (streamed), or json (printed at the end).",
    )
    .flag(NODE, "Query only the member with this name.")
    .flag(
        TAG,
        "Query only members with this tag, as key=regexp. All tags must match.",
    )
    .flag(
        TIMEOUT,
        "How long to wait for responses; 0 uses the agent's default.",
    )
    .flag(NO_ACK, "Do not request acknowledgments.")
    .flag(
        RELAY_FACTOR,
        "Number of other members that also relay each response, 0 to 255.",
    )
    .flag(
        FIRST,
        "Stop after this many responses; 0 waits for all members.",
    )
    .flag(
        QUORUM,
        "Like -first, but exit with status 1 if fewer members respond in time.",
    )
    .flag(
        UNTIL_TIMEOUT,
        "Wait for the timeout even if all members have responded.",
    )
    .example("thane query uptime")
    .example("thane query -tag role=web -timeout=2s load")
    .example("thane query -quorum=2 has-backup db7")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let (name, payload) = match parsed.args() {
        [] => return Err(Failure::Usage("A query name must be specified.")),
        [name] => (name, None),
        [name, _payload] => (name, Some(parsed.arg_bytes(1).to_vec())),
        [_, _, ..] => {
            return Err(Failure::Usage(
                "Too many command line arguments. Only a name and payload must be specified.",
            ));
        }
    };
    let tags = tag_map(parsed, TAG)?;
    // Serf sends such a query and succeeds, and scripts may depend on that.
    for expression in tags.values() {
        if let Err(error) = Pattern::new(expression) {
            warn(&format!(
                "the invalid expression {expression:?} matches no member: {error}"
            ));
        }
    }
    let relay_factor = u8::try_from(parsed[RELAY_FACTOR]).map_err(|_out_of_range| {
        Failure::with_hint(
            "Relay factor must be between 0 and 255",
            "The default is 0, which disables relaying.",
        )
    })?;
    let first = count(parsed, FIRST)?;
    let quorum = count(parsed, QUORUM)?;
    let mut client = connect(parsed)?;
    let is_json = match &parsed[FORMAT] {
        "text" => false,
        "json" => true,
        other => {
            return Err(Failure::with_hint(
                format!("Invalid format: {other}"),
                "-format must be text or json.",
            ));
        }
    };
    let nodes = &parsed[NODE];
    let query = Query {
        filter_nodes: (!nodes.is_empty()).then(|| nodes.to_vec()),
        filter_tags: (!tags.is_empty()).then_some(tags),
        request_ack: !parsed[NO_ACK],
        relay_factor,
        timeout_ns: parsed[TIMEOUT].as_nanos(),
        name: name.clone(),
        payload,
        end_when_answered: !parsed[UNTIL_TIMEOUT],
    };
    // Serf exits silently with this status when interrupted.
    when_interrupted(Exit::Failure, None);
    let show = |next: &mut Records<'_>, output: &mut Output| {
        if !is_json {
            output.line(&format!("Query '{name}' dispatched"))?;
        }
        let mut answers = Answers {
            enough: Some(first.max(quorum)).filter(|count| *count > 0),
            ..Answers::default()
        };
        answers.collect(next, (!is_json).then_some(&mut *output))?;
        answers.report(is_json, query.request_ack, output)?;
        let count = answers.responses.len();
        if count < quorum {
            return Err(Failure::Aside(format!(
                "Quorum not reached: {count} of {quorum} members responded."
            )));
        }
        Ok(())
    };
    if fan_out::is_wanted(parsed)? {
        return fan_out::fan_out(
            parsed,
            "sending query",
            &Request::Query(query.clone()),
            output,
            |answer, output| {
                let mut records = answer.records.into_iter();
                show(
                    &mut || records.next().map(Some).ok_or(RpcError::Unexpected),
                    output,
                )
            },
        );
    }
    client.query(&query).or_failed("sending query")?;
    show(&mut || client.next_record(None), output)
}

/// Yields the next record of a query.
type Records<'a> = dyn FnMut() -> Result<Option<Record>, RpcError> + 'a;

/// Reads a flag whose value is a number of members.
fn count(parsed: &Parsed, flag: Flag<i64>) -> Result<usize, Failure> {
    usize::try_from(parsed[flag]).map_err(|_negative| {
        Failure::with_hint(
            format!("Invalid count for -{flag}: {}", parsed[flag]),
            "Use a positive number of members, or 0.",
        )
    })
}

/// The replies so far.
#[derive(Debug, Default)]
struct Answers {
    acks: BTreeSet<String>,
    responses: BTreeMap<String, Vec<u8>>,
    /// The number of responses to wait for, or `None` for all.
    enough: Option<usize>,
}

impl Answers {
    /// Reads records until the query finishes or enough responses have arrived, and prints each to
    /// `output`.
    fn collect(
        &mut self,
        next: &mut Records<'_>,
        mut output: Option<&mut Output>,
    ) -> CommandResult {
        let progress = Progress::start("waiting for responses");
        while self
            .enough
            .is_none_or(|enough| self.responses.len() < enough)
        {
            let record = next().or_failed("waiting for responses")?;
            let Some(Record::Result(QueryRecord {
                kind,
                from,
                payload,
            })) = record
            else {
                continue;
            };
            let payload = payload.unwrap_or_default();
            match kind {
                QueryRecordKind::Done => break,
                // Serf's agents send a few records with no sender when a query ends.
                _ if from.is_empty() => continue,
                QueryRecordKind::Ack if self.acks.insert(from.clone()) => {
                    if let Some(output) = output.as_deref_mut() {
                        progress.clear();
                        output.line(&format!("Ack from '{from}'"))?;
                    }
                }
                QueryRecordKind::Response if !self.responses.contains_key(&from) => {
                    if let Some(output) = output.as_deref_mut() {
                        progress.clear();
                        let line = payload.strip_suffix(b"\n").unwrap_or(&payload);
                        output.line_with_bytes(&format!("Response from '{from}': "), line)?;
                    }
                    self.responses.insert(from, payload);
                }
                _ => {}
            }
            let acks = self.acks.len();
            let responses = self.responses.len();
            progress.note(&format!(
                "{acks} acks, {responses} responses, waiting for more"
            ));
        }
        Ok(())
    }

    fn report(&self, is_json: bool, with_acks: bool, output: &mut Output) -> CommandResult {
        if is_json {
            return output.json(&QueryAnswers::of(&self.acks, &self.responses));
        }
        if with_acks {
            output.line(&format!("Total Acks: {}", self.acks.len()))?;
        }
        output.line(&format!("Total Responses: {}", self.responses.len()))?;
        Ok(())
    }
}
