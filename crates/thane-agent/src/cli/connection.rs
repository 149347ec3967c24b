//! The connection to an agent, common to all commands that need one, and remedies for its errors.

use thane_wire::rpc::RpcCommand;

use super::{Failure, remedy};
use crate::client::{Client, ConnectError, RpcError};
use crate::goflags::{FlagSet, Parsed};

/// The default address of an agent.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7373";

/// Names the agent's address, for those who do not want to repeat `-rpc-addr`.
const ADDRESS_VARIABLE: &str = "SERF_RPC_ADDR";

/// The agent's token, for users who keep it out of the process list.
const TOKEN_VARIABLE: &str = "SERF_RPC_AUTH";

/// The flags that select the agent. A flag overrides the environment.
pub(super) fn with_connection(flags: FlagSet) -> FlagSet {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let address = variable(ADDRESS_VARIABLE).unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    flags
        .string("rpc-addr", &address, "Address of the agent to ask, or $SERF_RPC_ADDR.")
        // The help does not show a token from the environment, so the default is filled in later.
        .string("rpc-auth", "", "Token of the agent's RPC, or $SERF_RPC_AUTH.")
}

/// Connects to the agent that the flags name.
pub(super) fn connect(parsed: &Parsed) -> Result<Client, Failure> {
    Ok(connect_to(parsed.string("rpc-addr"), parsed)?.in_cell(cell(parsed).map(str::to_owned)))
}

/// The cell that `-cell` names. An empty name is a wrong one: a script's unset variable must not mean the own cell.
pub(super) fn cell(parsed: &Parsed) -> Option<&str> {
    parsed.optional_string("cell").filter(|_| parsed.is_set("cell"))
}

/// Connects to the agent at `address`, with the token that the flags name.
pub(super) fn connect_to(address: &str, parsed: &Parsed) -> Result<Client, Failure> {
    Client::connect(address, &token(parsed)).map_err(|error| {
        Failure::mendable(format!("Error connecting to Serf agent: {error}"), hint(address, &error))
    })
}

/// The token that the flags or the environment name; empty without one.
pub(super) fn token(parsed: &Parsed) -> String {
    if parsed.is_set("rpc-auth") {
        parsed.string("rpc-auth").to_owned()
    } else {
        std::env::var(TOKEN_VARIABLE).unwrap_or_default()
    }
}

/// Sends a command to the agent that the flags name. If it fails, `what` was not done.
pub(super) fn call<C: RpcCommand>(parsed: &Parsed, what: &str, request: &C) -> Result<C::Answer, Failure> {
    connect(parsed)?.call(request).map_err(|error| failed(what, &error))
}

/// The failure of a request: `what` was not done, and why.
pub(super) fn failed(what: &str, error: &RpcError) -> Failure {
    remedy::failure(format!("Error {what}: {error}"), error)
}

/// The remedy for a failed connection.
fn hint(address: &str, error: &ConnectError) -> String {
    match error {
        ConnectError::Dial(_) => format!(
            "Is an agent running, and is '{address}' its RPC address? An agent says so when it starts ('RPC addr'); \
             -rpc-addr or {ADDRESS_VARIABLE} names another one."
        ),
        ConnectError::Refused(_) => format!(
            "The agent at '{address}' answered, but does not let us in; -rpc-auth or {TOKEN_VARIABLE} must be its \
             'rpc_auth', and empty if it has none."
        ),
        ConnectError::Lost(RpcError::Silent(_)) => format!(
            "Something takes connections at '{address}' and says nothing: an agent that is held up, or no agent. \
             -rpc-addr names another one."
        ),
        ConnectError::Lost(_) => {
            format!(
                "Something answers at '{address}', but not as an agent's RPC does. -rpc-addr names another one."
            )
        }
    }
}
