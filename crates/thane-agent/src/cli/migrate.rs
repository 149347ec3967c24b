//! `thane migrate`: moves a Consul installation to Thane.

mod consul_config;
mod consul_data;

use super::{Command, Failure, Output, Run};
use crate::goflags::{FlagSet, Parsed};

/// The subcommands, sorted by name.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "consul-config",
        synopsis: "Translate a Consul agent's configuration",
        flags: consul_config::flags,
        run: Run::Parsed(consul_config::run),
    },
    Command {
        name: "consul-data",
        synopsis: "Copy keys, external services, queries and tokens from Consul",
        flags: consul_data::flags,
        run: Run::Parsed(consul_data::run),
    },
];

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "migrate",
        "migrate [flags] COMMAND",
        "Moves a Consul installation to Thane: first the configuration of each agent, and then the cluster's data.",
    )
    .example("thane migrate consul-config -out=/etc/thane.d /etc/consul.d")
    .example("thane migrate consul-data -from=127.0.0.1:8500")
}

pub(super) fn run(_parsed: &Parsed, _output: &mut Output) -> Result<(), Failure> {
    Err(Failure::NothingToDo)
}
