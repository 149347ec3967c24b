//! `thane rtt`.

use thane_api::client::Client;
use thane_api::documents::members::RoundTrip;
use thane_term::format::go_quote;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::coordinate::Coordinate;

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{Format, with_format};

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "rtt [flags] MEMBER [MEMBER]",
        "Estimate the round-trip time between two members",
        "Estimates the round-trip time between two members from their network coordinates, without \
         sending any traffic between them. The second member defaults to the agent itself.",
    )))
    .example("thane rtt db1 web7")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    // Serf connects before it checks the arguments. A script may depend on which error comes first.
    let mut client = connect(parsed)?;
    let (from, to) = match parsed.args() {
        [from] => (from.clone(), own_name(&mut client)?),
        [from, to] => (from.clone(), to.clone()),
        _ => return Err(Failure::Usage("One or two node names must be specified")),
    };
    let format = Format::of(parsed)?;
    let [a, b] = [
        coordinate(&mut client, &from)?,
        coordinate(&mut client, &to)?,
    ];
    let Some(round_trip) = RoundTrip::between((&from, &a), (&to, &b)) else {
        return Err(Failure::with_hint(
            format!(
                "Cannot compare the coordinates of {} and {}",
                go_quote(&from),
                go_quote(&to)
            ),
            "Their coordinates have different dimensions; run the same version on all agents.",
        ));
    };
    match format {
        Format::Text => {
            output.line(&format!(
                "Estimated {from} <-> {to} rtt: {:.3} ms",
                round_trip.rtt_ms
            ))?;
        }
        Format::Json => output.json(&round_trip)?,
    }
    Ok(())
}

fn own_name(client: &mut Client) -> Result<String, Failure> {
    let stats = client.stats().or_failed("querying agent")?;
    Ok(stats
        .get("agent")
        .and_then(|agent| agent.get("name"))
        .cloned()
        .unwrap_or_default())
}

fn coordinate(client: &mut Client, name: &str) -> Result<Coordinate, Failure> {
    let found = client.coordinate(name).or_failed("getting coordinates")?;
    found.ok_or_else(|| {
        Failure::with_hint(
            format!("Could not find a coordinate for node {}", go_quote(name)),
            "A member has a coordinate only after this agent has probed it; 'thane members' lists \
             the names.",
        )
    })
}
