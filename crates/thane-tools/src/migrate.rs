//! `thane migrate`: moves a Consul installation to Thane.

mod consul_config;
mod consul_data;

use thane_cli::Command;
use thane_term::goflags::FlagSet;

/// The subcommands, sorted by name.
pub const COMMANDS: &[Command] = &[
    Command::new(consul_config::flags, consul_config::run),
    Command::new(consul_data::flags, consul_data::run),
];

pub fn flags() -> FlagSet {
    FlagSet::new(
        "migrate [flags] COMMAND",
        "Move configuration and data from Consul",
        "Moves a Consul installation to Thane: first the configuration of each agent, and then the \
         cluster's data.",
    )
    .example("thane migrate consul-config -out=/etc/thane.d /etc/consul.d")
    .example("thane migrate consul-data -from=127.0.0.1:8500")
}
