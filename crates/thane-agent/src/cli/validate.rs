//! `thane validate` and `thane services validate`, which check files with the daemon's own code.

use thane_daemon::agent::validation::{self, Findings, Scope};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

thane_term::flags! {
    PID: i64 = "pid",
}

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "validate [flags] PATH...",
        "Check an agent's configuration files",
        "Checks files and directories as an agent's whole configuration: its settings, services \
         and health checks, and the keyring and certificate that they name. Pass every path that \
         the agent reads. This needs no running agent, and changes nothing.",
    )
    .flag(
        PID,
        "Check what this running agent would restart with: its flags, their files, and whether this \
         user can write its paths and listen on its addresses. The paths are checked only if the \
         process is not an agent.",
    )
    .example("thane validate /etc/thane.d")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let verdict = "The configuration is valid";
    if !parsed.is_set(PID) {
        return check(parsed, output, Scope::Whole, verdict);
    }
    let process = u32::try_from(parsed[PID]).ok();
    match process.and_then(validation::validate_restart) {
        Some(findings) => report(&findings, output, Scope::Whole, verdict),
        None if parsed.args().is_empty() => Err(Failure::with_hint(
            format!("Process {} is not a running agent.", parsed[PID]),
            "Specify the agent's process ID, or its files and directories.",
        )),
        // A wrapper script may give the agent flags with settings that the files lack.
        None => check(parsed, output, Scope::Definitions, verdict),
    }
}

/// Validates the paths in the arguments, and prints the findings. `verdict` is the message for a
/// success.
fn check(parsed: &Parsed, output: &mut Output, scope: Scope, verdict: &str) -> CommandResult {
    if parsed.args().is_empty() {
        return Err(Failure::Usage("Specify at least one file or directory."));
    }
    report(
        &validation::validate(parsed.args(), scope),
        output,
        scope,
        verdict,
    )
}

fn report(findings: &Findings, output: &mut Output, scope: Scope, verdict: &str) -> CommandResult {
    let Findings { warnings, errors } = findings;
    for message in warnings.iter().chain(errors) {
        output.line(message)?;
    }
    let consequence = match scope {
        Scope::Whole => "the configuration is not valid",
        Scope::Definitions => "an agent would reject these files",
    };
    match errors.len() {
        0 if warnings.is_empty() => Ok(output.line(&format!("{verdict}."))?),
        0 => Ok(output.line(&format!("{verdict}, but see the warnings above."))?),
        1 => Err(Failure::Aside(format!("1 problem: {consequence}."))),
        problems => Err(Failure::Aside(format!(
            "{problems} problems: {consequence}."
        ))),
    }
}

pub(super) fn services_flags() -> FlagSet {
    FlagSet::new(
        "services validate [flags] PATH...",
        "Validate definition files without an agent",
        "Reads files and directories as an agent would with -config-dir, and reports what would \
         stop it from starting. Name\n\
         all paths that the agent reads: a check may refer to a service in another file. This \
         needs no running agent.",
    )
    .mixed()
    .example("thane services validate /etc/thane.d")
}

pub(super) fn run_services(parsed: &Parsed, output: &mut Output) -> CommandResult {
    check(
        parsed,
        output,
        Scope::Definitions,
        "All definitions are valid",
    )
}
