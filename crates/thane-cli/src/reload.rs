//! `thane reload`.

use thane_api::documents::agent::ReloadDocument;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, Output};
use thane_wire::rpc::Reload;

use super::connection::{connect_as_host, failed, with_connection};
use super::encoding::{Format, as_json, with_format};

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

pub fn run(parsed: &Parsed, output: &mut Output) -> Result<(), Failure> {
    let format = Format::of(parsed)?;
    let reloaded = connect_as_host(parsed)?
        .call(&Reload)
        .map_err(|error| failed("reloading the configuration", &error))?;
    if format == Format::Json {
        output.line(&as_json(&ReloadDocument::of(&reloaded))?)?;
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
