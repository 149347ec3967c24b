//! `thane reload`.

use thane_api::documents::agent::ReloadDocument;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::Reload;

use super::connection::{OrFailed as _, connect_as_host, with_connection};
use super::encoding::{Format, with_format};

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "reload [flags]",
        "Make an agent reload its configuration",
        "Makes the agent read its configuration files again, as SIGHUP does, and reports the \
         result. If a file is invalid, nothing changes. The command also lists the changed \
         settings that take effect only after a restart.",
    )))
    .example("thane validate /etc/thane.d && thane reload")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let reloaded = connect_as_host(parsed)?
        .call(&Reload)
        .or_failed("reloading the configuration")?;
    if format == Format::Json {
        output.json(&ReloadDocument::of(&reloaded))?;
    } else {
        for message in reloaded.warnings.iter().chain(&reloaded.errors) {
            output.line(message)?;
        }
        if reloaded.errors.is_empty() {
            output.line("Reloaded the configuration.")?;
        }
        if !reloaded.restart_required.is_empty() {
            let keys = reloaded.restart_required.join(", ");
            output.line(&format!("Restart the agent to apply changes to {keys}."))?;
        }
    }
    if reloaded.errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::Aside(
            "Some settings were rejected. The agent applied the rest.".to_owned(),
        ))
    }
}
