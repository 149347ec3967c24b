//! Checks whether other members can reach the agent at its advertised address.

use super::finding::Finding;
use super::view::View;

/// The key in the section `agent` of the statistics. It holds the advertised address until a member
/// has reached it.
pub const KEY: &str = "unreached_addr";

pub fn problem(addr: &str) -> String {
    format!(
        "no other member has reached this agent at its advertised address {addr}, so they will \
         declare it failed"
    )
}

pub fn remedy(addr: &str) -> String {
    let port = addr.rsplit(':').next().unwrap_or_default();
    format!(
        "If the agent is behind NAT or in a container, forward TCP and UDP port {port} to it, and \
         restart it with -advertise=HOST:PORT set to the address that the other members can reach. \
         Otherwise open that port in its firewall."
    )
}

/// Reports an agent that has lost its address, or that no member has reached. The second state is
/// normal for a moment after a join, so it is reported only after a probe has received no ack.
pub(super) fn check(view: &View) -> Option<Finding> {
    if let Some(ip) = &view.diagnosis.agent.lost_addr {
        let what =
            format!("its address {ip} is gone from this machine, so other members cannot reach it");
        let remedy = "Restore the address, or restart the agent with the new address in -bind and \
                      -advertise. To follow address changes automatically, name an interface or a \
                      network there, or omit both flags.";
        return Some(Finding::error("address-lost", view.name(), what, remedy));
    }
    let addr = view
        .diagnosis
        .agent
        .unreached_addr
        .as_ref()
        .filter(|_| view.total.probes > 1)?;
    Some(Finding::error(
        "not-reached",
        view.name(),
        problem(addr),
        remedy(addr),
    ))
}
