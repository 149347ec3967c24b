//! `thane force-leave`.

use thane_api::client::Client;
use thane_api::documents::members::ForcedLeave;
use thane_term::format::go_quote;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output, complain};

use super::connection::{OrFailed as _, connect, with_connection};
use super::encoding::{Format, with_format};
use super::progress::Progress;

thane_term::flags! {
    PRUNE: bool = "prune",
}

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "force-leave [flags] NAME",
        "Mark a failed member as left",
        "Marks a failed member as left, so that other members stop trying to reconnect to it. A \
         member that is still alive refutes this and stays in the cluster. An unknown name causes \
         a warning, not an error.",
    )))
    .flag(
        PRUNE,
        "Also remove the member from the member list immediately.",
    )
    .example("thane force-leave -prune web-3")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [name] = parsed.args() else {
        return Err(Failure::Usage(
            "A node name must be specified to force leave.",
        ));
    };
    let format = Format::of(parsed)?;
    let prune = parsed[PRUNE];
    let mut client = connect(parsed)?;
    let progress = Progress::start("waiting for the broadcast");
    // Check this first, because the forced leave may remove the member from the list.
    let known = is_known(&mut client, name);
    client.force_leave(name, prune).or_failed("force leaving")?;
    drop(progress);
    match format {
        // Serf prints nothing here, so keep standard output empty.
        Format::Text if known == Some(false) => {
            complain(&format!(
                "The agent has no member named {}; 'thane members' lists the names. If the agent \
                 knew that member before a restart, it has stopped looking for it.\n",
                go_quote(name)
            ));
            Ok(())
        }
        Format::Text => Ok(()),
        Format::Json => output.json(&ForcedLeave {
            member: name,
            prune,
            known,
        }),
    }
}

/// Whether the agent knows a member with this name. Returns `None` if the request fails, and leaves
/// it to the command itself to report the error.
fn is_known(client: &mut Client, name: &str) -> Option<bool> {
    let members = client.members().ok()?;
    Some(members.iter().any(|member| member.name == name))
}
