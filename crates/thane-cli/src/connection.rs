//! Connecting to an agent, for all commands that need one, and advice on connection errors.

use std::sync::Once;

use thane::ErrorKind;
use thane::access::UNKNOWN_TOKEN;
use thane_api::client::{Client, ConnectError, RpcError};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{Failure, agent_title, complain};
use thane_wire::rpc::RpcCommand;

use super::remedy;

thane_term::flags! {
    pub(crate) RPC_ADDR: str = "rpc-addr",
    RPC_AUTH: str = "rpc-auth",
    pub(crate) CELL: str = "cell",
}

/// The default address of an agent.
const DEFAULT_ADDRESS: &str = "127.0.0.1:7373";

/// The environment variable that provides the default for `-rpc-addr`.
const ADDRESS_VARIABLE: &str = "THANE_RPC_ADDR";

/// The environment variable with the agent's token, which keeps the token out of the process list.
const TOKEN_VARIABLE: &str = "THANE_TOKEN";

/// Reads the first of these environment variables that is not empty. Callers list Serf's name
/// first, so that a script that sets it is not affected by the shell that starts it.
pub(super) fn from_environment(names: &[&str]) -> Option<String> {
    let mut values = names.iter().filter_map(|name| std::env::var(name).ok());
    let value = values.find(|value| !value.is_empty())?;
    // A shell keeps the carriage returns of a file that was saved with CRLF.
    Some(value.trim_end_matches('\r').to_owned())
}

/// Adds the flags that select the agent. A flag overrides the environment.
pub(super) fn with_connection(flags: FlagSet) -> FlagSet {
    let address = from_environment(&["SERF_RPC_ADDR", ADDRESS_VARIABLE])
        .unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    flags
        .flag_or(
            RPC_ADDR,
            &address,
            "RPC address of the agent. Can also be set with $THANE_RPC_ADDR or $SERF_RPC_ADDR.",
        )
        // The default is filled in later, so that the help does not reveal a token from the
        // environment.
        .flag(
            RPC_AUTH,
            "ACL token, or the agent's rpc_auth. Can also be set with $THANE_TOKEN or \
             $SERF_RPC_AUTH.",
        )
}

/// Whether an address belongs to this machine.
pub(super) fn is_local(ip: std::net::IpAddr) -> bool {
    ip.is_loopback() || std::net::UdpSocket::bind((ip, 0)).is_ok()
}

/// Connects to the agent selected by the flags.
pub fn connect(parsed: &Parsed) -> Result<Client, Failure> {
    try_connect(parsed).map_err(|error| unconnected(&parsed[RPC_ADDR], &error))
}

/// Like [`connect`], for a command that a user who can read the agent's data directory may run
/// without a token.
pub(super) fn connect_as_host(parsed: &Parsed) -> Result<Client, Failure> {
    let mut client = connect(parsed)?;
    if may_act_as_host(parsed) {
        client.log_in_as_host(&parsed[RPC_ADDR]);
    }
    Ok(client)
}

/// Like [`connect_as_host`], for a command that may show more under the anonymous policy than with
/// the host token. The token is used only after a request has been denied.
pub(super) fn connect_to_diagnose(parsed: &Parsed) -> Result<Client, Failure> {
    let mut client = connect(parsed)?;
    allow_host_login(parsed, &mut client);
    Ok(client)
}

/// Lets an open connection use the host token after a denial.
pub(super) fn allow_host_login(parsed: &Parsed, client: &mut Client) {
    if may_act_as_host(parsed) {
        client.fall_back_to_host(&parsed[RPC_ADDR]);
    }
}

fn may_act_as_host(parsed: &Parsed) -> bool {
    token(parsed).is_empty() && cell(parsed).is_none()
}

/// Like [`connect`], for a caller that acts on the cause of a failure.
pub(super) fn try_connect(parsed: &Parsed) -> Result<Client, ConnectError> {
    Ok(
        Client::connect(&parsed[RPC_ADDR], &token(parsed))?
            .in_cell(cell(parsed).map(str::to_owned)),
    )
}

/// Returns the value of `-cell`. An empty name is passed on as an invalid name, so that an unset
/// variable in a script does not select the local cell.
pub(super) fn cell(parsed: &Parsed) -> Option<&str> {
    parsed.given(CELL)
}

/// Connects to the agent at `address`, using the token from the flags.
pub(super) fn connect_to(address: &str, parsed: &Parsed) -> Result<Client, Failure> {
    Client::connect(address, &token(parsed)).map_err(|error| unconnected(address, &error))
}

/// Builds the failure for a connection that could not be opened.
pub(super) fn unconnected(address: &str, error: &ConnectError) -> Failure {
    Failure::with_hint(
        format!("Error connecting to {}: {error}", agent_title()),
        hint(address, error),
    )
}

/// Returns the token from the flags or the environment, or an empty string if there is none.
pub fn token(parsed: &Parsed) -> String {
    if parsed.is_set(RPC_AUTH) {
        parsed[RPC_AUTH].to_owned()
    } else {
        from_environment(&["SERF_RPC_AUTH", TOKEN_VARIABLE]).unwrap_or_default()
    }
}

/// Sends a command to the agent selected by the flags. `what` describes the action for error
/// messages.
pub(super) fn call<C: RpcCommand>(
    parsed: &Parsed,
    what: &str,
    request: &C,
) -> Result<C::Answer, Failure> {
    call_on(connect(parsed)?, what, request)
}

/// Like [`call`], on a connection that the caller has opened.
pub(super) fn call_on<C: RpcCommand>(
    mut client: Client,
    what: &str,
    request: &C,
) -> Result<C::Answer, Failure> {
    let answer = client.call(request).or_failed(what)?;
    warn_if_stale(&client);
    Ok(answer)
}

/// Warns if the last response came from a stale replica. A command that reads many pages warns only
/// once.
pub(super) fn warn_if_stale(client: &Client) {
    static WARNING: Once = Once::new();
    if let Some(age) = client.stale_age() {
        WARNING.call_once(|| {
            complain(&format!(
                "Warning: this result may be stale, because the agent has been cut off from other \
                 members for {} s. Run 'thane doctor' to see why.\n",
                age.as_secs()
            ));
        });
    }
}

/// Builds the failure for a request. `what` describes the action that failed.
pub fn failed(what: &str, error: &RpcError) -> Failure {
    remedy::failure(format!("Error {what}: {error}"), error)
}

/// Applies [`failed`] to the error of a request.
pub trait OrFailed<T> {
    fn or_failed(self, what: &str) -> Result<T, Failure>;
}

impl<T> OrFailed<T> for Result<T, RpcError> {
    fn or_failed(self, what: &str) -> Result<T, Failure> {
        self.map_err(|error| failed(what, &error))
    }
}

/// Returns advice for a failed connection.
fn hint(address: &str, error: &ConnectError) -> String {
    match error {
        ConnectError::Dial(_) => format!(
            "Check that an agent is running and that '{address}' is the 'RPC addr' that it prints \
             at startup. To use a different address, set -rpc-addr, {ADDRESS_VARIABLE} or \
             SERF_RPC_ADDR."
        ),
        ConnectError::Refused(error) if error.kind() == ErrorKind::Unavailable => {
            format!(
                "The agent at '{address}' is starting. If this error persists, check that it can \
                 reach its cluster."
            )
        }
        ConnectError::Refused(error) if error.message() == UNKNOWN_TOKEN => {
            "The token is unknown, has expired or was revoked. 'thane acl list' shows the valid \
             tokens. With the operator key, 'thane acl token rotate admin' creates a new \
             administrator's token."
                .to_owned()
        }
        ConnectError::Refused(_) => format!(
            "The agent at '{address}' denied access. Set -rpc-auth, {TOKEN_VARIABLE} or \
             SERF_RPC_AUTH to its 'rpc_auth' token, or leave them empty if it has none."
        ),
        ConnectError::Lost(RpcError::Silent(_)) => format!(
            "'{address}' accepts connections but does not respond: the agent is stalled, or this \
             is not an agent. To use a different address, set -rpc-addr."
        ),
        ConnectError::Lost(RpcError::Closed) => format!(
            "'{address}' closed the connection: the agent has too many RPC clients or is stopping, \
             or this is not an agent. If it is a tunnel, the agent behind it may be down. Check \
             the agent's log, or set -rpc-addr."
        ),
        ConnectError::Lost(_) => {
            format!(
                "The server at '{address}' does not speak the agent's RPC protocol. To use a \
                 different address, set -rpc-addr."
            )
        }
    }
}
