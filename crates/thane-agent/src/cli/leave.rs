//! `thane leave`.

use super::connection::{connect, failed, with_connection};
use super::encoding::{Format, as_json, with_format};
use super::progress::Progress;
use super::{Failure, Output};
use crate::api::agent::Left;
use crate::goflags::{FlagSet, Parsed};

pub(super) fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "leave",
        "leave [flags]",
        "Makes the agent tell the cluster that it leaves, and then stop. Nobody takes it for failed. It is the agent at\n\
         -rpc-addr that leaves; another member's name is refused.",
    )))
    .example("thane leave -rpc-addr=10.0.0.7:7373")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    // Differs from Serf, which ignores the name and makes the contacted agent leave.
    if let Some(name) = parsed.args().first() {
        let asked = parsed.string("rpc-addr");
        return Err(Failure::mendable(
            format!(
                "Nobody has left: 'thane leave' takes no name, and would take out the agent at {asked}, not '{name}'"
            ),
            format!(
                "For a member that runs, ask its own agent: thane leave -rpc-addr=HOST:7373. For one that has failed: \
                 thane force-leave {name}."
            ),
        ));
    }
    let format = Format::of(parsed)?;
    let mut client = connect(parsed)?;
    let progress = Progress::start("waiting until the members are told");
    client.leave().map_err(|error| failed("leaving", &error))?;
    drop(progress);
    let text = match format {
        Format::Text => "Graceful leave complete".to_owned(),
        Format::Json => as_json(&Left { left: true })?,
    };
    Ok(output.line(&text)?)
}
