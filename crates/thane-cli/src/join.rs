//! `thane join`.

use std::time::{Duration, Instant};

use thane_api::client::Client;
use thane_api::doctor::reach;
use thane_api::documents::agent::Joined;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::progress::Progress;

thane_term::flags! {
    REPLAY: bool = "replay",
}

/// Maximum time to wait for a member to reach the agent, and the polling interval. Reaching the
/// agent normally takes one round of gossip.
const REACH_TIMEOUT: Duration = Duration::from_secs(3);
const REACH_POLL: Duration = Duration::from_millis(20);

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "join [flags] ADDRESS...",
        "Make an agent join a cluster",
        "Makes the agent join a cluster through one or more of its members. An address is 'host', \
         'host:port' or 'name/host:port', and the port defaults to the agent's own. The command \
         succeeds if at least one address responds.",
    )))
    .flag(
        REPLAY,
        "Also deliver user events that were sent before the join.",
    )
    .example("thane join 10.0.0.7 10.0.0.8:7946")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.args().is_empty() {
        return Err(Failure::Usage(
            "At least one address to join must be specified.",
        ));
    }
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    let progress = Progress::start("waiting for the addresses to respond");
    let contacted = client
        .join(parsed.args(), parsed[REPLAY])
        .or_failed("joining the cluster")?;
    drop(progress);
    let asked = parsed.args().len();
    let contacted = i64::from(contacted);
    let text = match format {
        Format::Text => format!("Successfully joined cluster by contacting {contacted} nodes."),
        Format::Json => as_json(&Joined { asked, contacted })?,
    };
    output.line(&text)?;
    // This is a lower bound: a host name may resolve to several nodes, and each counts as
    // contacted.
    let missed = asked.saturating_sub(usize::try_from(contacted).unwrap_or(0));
    if missed > 0 && matches!(format, Format::Text) {
        complain(&format!(
            "Could not reach {missed} of the {asked} addresses. Run 'thane join' with each address \
             separately to see why.\n"
        ));
    }
    if let Some(addr) = unreached_addr(&mut client) {
        complain(&format!(
            "Warning: {}. {}\n",
            reach::problem(&addr),
            reach::remedy(&addr)
        ));
    }
    Ok(())
}

/// Returns the agent's advertised address if no member reaches it in time. Serf and earlier
/// releases never report such an address.
fn unreached_addr(client: &mut Client) -> Option<String> {
    let _progress = Progress::start("waiting for a member to reach this agent");
    let started = Instant::now();
    loop {
        let addr = client.stats().ok()?.remove("agent")?.remove(reach::KEY)?;
        if started.elapsed() >= REACH_TIMEOUT {
            return Some(addr);
        }
        std::thread::sleep(REACH_POLL);
    }
}
