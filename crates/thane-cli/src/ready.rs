//! `thane ready`.

use std::thread;
use std::time::{Duration, Instant};

use thane_api::client::Client;
use thane_term::goflags::{FlagSet, GoDuration, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::CheckReady;

use super::connection::{OrFailed as _, RPC_ADDR, unconnected, with_connection};

thane_term::flags! {
    WAIT: GoDuration = "wait",
}

/// The time between two checks with `-wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "ready [flags]",
        "Check whether an agent is ready",
        "Exits with status 0 if the agent's views are current and, on a voter, if it has caught up \
         with the leader. It needs no token.",
    ))
    .flag(
        WAIT,
        "Maximum time to wait for the agent to start and become ready.",
    )
    .example("systemctl restart thane && thane ready -wait=1m")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let wait = parsed[WAIT]
        .to_std()
        .ok_or(Failure::Usage("-wait must not be negative."))?;
    let started = Instant::now();
    while let Err(failure) = check(&parsed[RPC_ADDR]) {
        if started.elapsed() >= wait {
            return Err(failure);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(output.line("The agent is ready.")?)
}

fn check(address: &str) -> CommandResult {
    let mut client = Client::connect(address, "").map_err(|error| unconnected(address, &error))?;
    if client.call(&CheckReady).or_failed("checking readiness")? {
        Ok(())
    } else {
        Err(Failure::with_hint(
            "The agent is not ready.",
            "Run 'thane doctor' to see why.",
        ))
    }
}
