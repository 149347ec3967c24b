//! `thane migrate`: moves a Consul installation to Thane.

mod consul_config;

use super::{Command, Failure, Output, Run};
use crate::goflags::{FlagSet, Parsed};

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[Command {
    name: "consul-config",
    synopsis: "Translate a Consul agent's configuration",
    flags: consul_config::flags,
    run: Run::Parsed(consul_config::run),
}];

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "migrate",
        "migrate [flags] COMMAND",
        "Moves a Consul installation to Thane: first the configuration of each agent, and then the cluster's data.",
    )
    .example("thane migrate consul-config -out=/etc/thane.d /etc/consul.d")
}

pub(super) fn run(_parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    Err(Failure::NothingToDo)
}
