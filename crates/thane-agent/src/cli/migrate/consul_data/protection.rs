//! The check that the copy does not expose data that Consul's ACLs protect.

use thane_wire::rpc::Stats;

use super::report::note_about;
use crate::cli::Failure;
use crate::cli::connection::failed;
use crate::client::{Client, Diagnose};

/// Fails unless every agent enforces ACLs. If the operator allows open agents, returns a note about them instead.
pub(super) fn check(client: &mut Client, allows_open: bool) -> Result<Option<String>, Failure> {
    let diagnosis =
        client.call(&Diagnose).map_err(|error| failed("checking that the agents enforce ACLs", &error))?;
    let text =
        "Consul enforces ACLs, but these agents do not, so their clients can read and change all copied data";
    match note_about(text, &open_agents(&diagnosis)) {
        Some(note) if !allows_open => Err(Failure::mendable(
            format!("Nothing was copied. {note}"),
            "Set acl = true on those agents and restart them. To copy the data anyway, pass -allow-open-agents.",
        )),
        note => Ok(note),
    }
}

fn open_agents(diagnosis: &Stats) -> Vec<String> {
    match diagnosis.get("members_without_acl") {
        Some(members) => members.keys().cloned().collect(),
        // Neither this agent nor any other enforces ACLs.
        None => vec!["every member of the cluster".to_owned()],
    }
}
