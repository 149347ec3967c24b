//! `thane migrate`: moves a Consul installation to Thane.

use super::encoding::with_format;
use super::{Command, Failure, Output};
use crate::goflags::{FlagSet, Parsed};

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[];

pub(super) fn flags() -> FlagSet {
    with_format(FlagSet::new(
        "migrate",
        "migrate [flags] COMMAND",
        "Moves a Consul installation to Thane: first the configuration of each agent, and then the cluster's data.",
    ))
    .example("thane migrate consul-config -out=/etc/thane.d /etc/consul.d")
}

pub(super) fn run(_parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    Err(Failure::NothingToDo)
}
