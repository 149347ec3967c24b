//! `thane leave`.

use thane_api::documents::agent::Left;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::ForceNextLeave;

use super::connection::{OrFailed as _, RPC_ADDR, connect, with_connection};
use super::encoding::{Format, with_format};
use super::progress::Progress;

thane_term::flags! {
    FORCE: bool = "force",
}

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "leave [flags]",
        "Make an agent leave its cluster and stop",
        "Makes the agent at -rpc-addr leave the cluster gracefully and exit. Other members mark it \
         as left, not failed. The agent first hands over the events, writes and messages that only \
         it has. If no member takes them, the command fails, and the agent keeps running. This \
         command does not take a member's name; to remove a failed member, use 'thane force-leave'.",
    )))
    .flag(
        FORCE,
        "Leave even if no member takes the data that only this agent has, and discard that data.",
    )
    .example("thane leave -rpc-addr=10.0.0.7:7373")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    // Differs from Serf, which ignores the name and makes the contacted agent leave.
    if let Some(name) = parsed.args().first() {
        let asked = &parsed[RPC_ADDR];
        return Err(Failure::with_hint(
            format!(
                "No member has left: 'thane leave' takes no name, and would stop the agent at \
                 {asked}, not '{name}'"
            ),
            format!(
                "If the member is running, use its agent: thane leave -rpc-addr=HOST:7373. If it \
                 has failed, run: thane force-leave {name}."
            ),
        ));
    }
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    let progress = Progress::start("waiting for the broadcast");
    if parsed[FORCE] {
        client.call(&ForceNextLeave).or_failed("leaving")?;
    }
    client.leave().or_failed("leaving")?;
    drop(progress);
    format.print(output, "Graceful leave complete", &Left { left: true })
}
