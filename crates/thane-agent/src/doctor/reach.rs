//! Checks whether other members can reach the agent at its advertised address.

use super::finding::{Finding, Severity};
use super::view::View;

/// The key in the section `agent` of the statistics and the diagnosis. It holds the advertised address until a member has reached it.
pub(crate) const KEY: &str = "unreached_addr";

pub(crate) fn problem(addr: &str) -> String {
    format!(
        "no other member has reached this agent at its advertised address {addr}, so they will declare it failed"
    )
}

pub(crate) fn remedy(addr: &str) -> String {
    let port = addr.rsplit(':').next().unwrap_or_default();
    format!(
        "If the agent is behind NAT or in a container, forward TCP and UDP port {port} to it, and restart it with -advertise=HOST:PORT \
         set to the address that the other members can reach. Otherwise open that port in its firewall."
    )
}

/// Reports an agent that no member has reached. That state is normal for a moment after a join, so it is reported only
/// after a probe has received no ack.
pub(super) fn check(view: &View) -> Option<Finding> {
    let addr = view.section("agent").get(KEY).filter(|_| view.number("total", "probes") > 1)?;
    Some(Finding::new(Severity::Error, "not-reached", view.name(), problem(addr), remedy(addr)))
}
