//! The checks that the copy does not expose data that Consul's ACLs protect.

use thane::ErrorKind;
use thane_api::client::{Client, RpcError};
use thane_api::doctor::WireForm;
use thane_api::doctor::diagnosis::Diagnosis;
use thane_cli::connection::OrFailed as _;
use thane_term::output::Failure;
use thane_wire::rpc::{Diagnose, ListCells};

use super::report::note_about;

/// Fails unless every agent enforces ACLs. If the operator allows open agents, returns a note about
/// them instead.
pub(super) fn check(client: &mut Client, allows_open: bool) -> Result<Option<String>, Failure> {
    let diagnosis = client
        .call(&Diagnose)
        .or_failed("checking that the agents enforce ACLs")?;
    let text = "Consul enforces ACLs, but these agents do not, so their clients can read and \
                change all copied data";
    match note_about(text, &open_agents(Diagnosis::from_wire(diagnosis))) {
        Some(note) if !allows_open => Err(Failure::with_hint(
            format!("Nothing was copied. {note}"),
            "Set acl = true on those agents and restart them, or remove agents that are gone \
             permanently with 'thane force-leave -prune'. To copy the data anyway, pass \
             -allow-open-agents.",
        )),
        note => Ok(note),
    }
}

/// Fails if the agent is in a fleet, where these `limited` policies and tokens would apply in all cells.
pub(super) fn check_scope(client: &mut Client, limited: &[String]) -> Result<(), Failure> {
    let text = "Consul limits these policies and tokens to some datacenters, but they would apply \
                in every cell";
    let Some(note) = note_about(text, limited) else {
        return Ok(());
    };
    match client.call(&ListCells::default()) {
        Err(RpcError::Agent(error)) if error.kind() == ErrorKind::Disabled => return Ok(()),
        cells => cells.or_failed("listing the cells")?,
    };
    Err(Failure::with_hint(
        format!("Nothing was copied. {note}"),
        "Delete them in Consul, or leave out the policies and tokens with -only. To copy them \
         anyway, pass -allow-all-cells.",
    ))
}

fn open_agents(diagnosis: Diagnosis) -> Vec<String> {
    match diagnosis.members_without_acl {
        Some(members) => members.into_iter().collect(),
        // Neither this agent nor any other enforces ACLs.
        None => vec!["every member of the cluster".to_owned()],
    }
}
