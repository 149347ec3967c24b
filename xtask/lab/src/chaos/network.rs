//! A private network: a bridge in this namespace, with one agent's namespace on each port. Loss and
//! cuts are nftables rules on an agent's outgoing packets, and delay uses netem.

use crate::{
    herd::{Place, name},
    process::{output_of, succeeds_quietly},
};
use anyhow::{Context as _, Result, ensure};
use std::{
    fmt::Write as _,
    fs,
    io::Write as _,
    process::{Command, Stdio},
};

/// The prefix of all agents' addresses.
const NETWORK: [u8; 3] = [10, 77, 0];
/// Where the agents run.
pub(crate) const PLACE: Place = Place::Namespaces(NETWORK);

/// A fault of an agent's outgoing packets.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// This percentage of all packets is dropped.
    Loss(u32),
    /// Packets to these agents are dropped.
    CutTo(Vec<usize>),
}

impl Fault {
    /// The fault as an nftables rule.
    fn rule(&self) -> String {
        match self {
            Self::Loss(percent) => format!("numgen random mod 100 < {percent} drop"),
            Self::CutTo(agents) => format!("ip daddr {} drop", address_set(agents)),
        }
    }
}

fn address_set(agents: &[usize]) -> String {
    let addresses: Vec<_> = agents
        .iter()
        .map(|agent| PLACE.ip(*agent).to_string())
        .collect();
    format!("{{ {} }}", addresses.join(", "))
}

pub(crate) fn build(agents: usize) -> Result<()> {
    // Namespace names are files, so put them on a private tmpfs.
    let mut script = String::from("set -e\nmount -t tmpfs tmpfs /run\nmkdir /run/netns\n");
    script.push_str("ip link set lo up\nip link add bridge type bridge\nip link set bridge up\n");
    for agent in 0..agents {
        let namespace = name(agent);
        let ip = PLACE.ip(agent);
        _ = writeln!(script, "ip netns add {namespace}");
        _ = writeln!(
            script,
            "ip link add port{agent} type veth peer name eth0 netns {namespace}"
        );
        _ = writeln!(script, "ip link set port{agent} master bridge up");
        _ = writeln!(script, "ip -n {namespace} addr add {ip}/24 dev eth0");
        _ = writeln!(
            script,
            "ip -n {namespace} link set lo up\nip -n {namespace} link set eth0 up"
        );
    }
    succeeds_quietly(Command::new("sh").args(["-c", &script])).context("cannot build the network")
}

/// Gives this namespace an address from which it can reach the agents, regardless of the faults
/// between them.
pub(crate) fn come_in() -> Result<()> {
    let [a, b, c] = NETWORK;
    succeeds_quietly(Command::new("ip").args([
        "addr",
        "add",
        &format!("{a}.{b}.{c}.254/24"),
        "dev",
        "bridge",
    ]))
}

/// Connects this namespace to each agent directly, so that a limit on an agent's line does not
/// affect its clients, as if they ran on its host. Call [`come_in`] first.
pub(crate) fn bypass_lines(agents: usize) -> Result<()> {
    let [a, b, c] = NETWORK;
    for agent in 0..agents {
        let namespace = name(agent);
        let script = format!(
            "set -e
            ip link add direct{agent} type veth peer name clients netns {namespace}
            ip link set direct{agent} up
            ip -n {namespace} link set clients up
            ip -n {namespace} route add {a}.{b}.{c}.254 dev clients"
        );
        succeeds_quietly(Command::new("sh").args(["-c", &script]))?;
        reconnect_clients(agent)?;
    }
    Ok(())
}

/// Makes an agent unreachable from this namespace. The other agents still reach it.
pub(crate) fn disconnect_clients(agent: usize) -> Result<()> {
    let ip = PLACE.ip(agent).to_string();
    succeeds_quietly(Command::new("ip").args(["route", "replace", "unreachable", &ip]))
}

/// Undoes [`disconnect_clients`].
pub(crate) fn reconnect_clients(agent: usize) -> Result<()> {
    let [a, b, c] = NETWORK;
    let ip = PLACE.ip(agent);
    let words = format!("route replace {ip} dev direct{agent} src {a}.{b}.{c}.254");
    succeeds_quietly(Command::new("ip").args(words.split(' ')))
}

/// Sets the fault on an agent's outgoing packets, replacing any previous fault.
pub(crate) fn set(agent: usize, fault: Option<&Fault>) -> Result<()> {
    let rule = fault.map_or_default(Fault::rule);
    replace_rules(agent, "output", &format!("oif lo accept\n{rule}"))
}

/// Drops the packets that an agent receives from these senders, until the next call to [`set`].
///
/// Unlike a rule at the sender, this does not return an error to the sending process.
pub(crate) fn drop_incoming(agent: usize, senders: &[usize]) -> Result<()> {
    replace_rules(
        agent,
        "input",
        &format!("ip saddr {} counter drop", address_set(senders)),
    )
}

/// The number of packets that [`drop_incoming`] has dropped.
pub(crate) fn dropped(agent: usize) -> Result<u64> {
    let rules = output_of(in_namespace(agent).args(["nft", "list", "ruleset"]))?;
    let count = rules
        .split_once("counter packets ")
        .and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    count.with_context(|| format!("the rules of {} have no counter: {rules}", name(agent)))
}

fn replace_rules(agent: usize, hook: &str, rules: &str) -> Result<()> {
    let script = format!(
        "flush ruleset\ntable inet chaos {{\nchain {hook} {{\ntype filter hook {hook} priority 0;\n\
         {rules}\n}}\n}}\n"
    );
    let mut child = in_namespace(agent)
        .args(["nft", "-f", "-"])
        .stdin(Stdio::piped())
        .spawn()?;
    child
        .stdin
        .take()
        .context("nft's stdin is piped")?
        .write_all(script.as_bytes())?;
    ensure!(
        child.wait()?.success(),
        "nft rejected the rules for {}: {rules}",
        name(agent)
    );
    Ok(())
}

/// Limits the rate at which an agent sends.
pub(crate) fn limit_upload(agent: usize, megabits_per_second: u32) -> Result<()> {
    let words = token_bucket("eth0", megabits_per_second);
    succeeds_quietly(in_namespace(agent).arg("tc").args(words.split(' ')))
}

/// Undoes [`limit_upload`].
pub(crate) fn lift_upload_limit(agent: usize) -> Result<()> {
    succeeds_quietly(in_namespace(agent).args(["tc", "qdisc", "del", "dev", "eth0", "root"]))
}

/// Limits the rate at which an agent receives.
pub(crate) fn limit_download(agent: usize, megabits_per_second: u32) -> Result<()> {
    let words = token_bucket(&format!("port{agent}"), megabits_per_second);
    succeeds_quietly(Command::new("tc").args(words.split(' ')))
}

/// The arguments of `tc` that limit a device. The burst also adds to the queue, so it grows with
/// the rate: a fixed size would delay every packet on a slow line by seconds.
fn token_bucket(device: &str, megabits_per_second: u32) -> String {
    let burst_kib = (16 * megabits_per_second).clamp(32, 256);
    format!(
        "qdisc replace dev {device} root tbf rate {megabits_per_second}mbit burst {burst_kib}k \
         latency 100ms"
    )
}

/// Undoes [`limit_download`].
pub(crate) fn lift_download_limit(agent: usize) -> Result<()> {
    succeeds_quietly(Command::new("tc").args([
        "qdisc",
        "del",
        "dev",
        &format!("port{agent}"),
        "root",
    ]))
}

/// The number of bytes that an agent has sent, including packet headers.
pub(crate) fn bytes_sent(agent: usize) -> Result<u64> {
    // The first column counts the bytes that the bridge's port has received.
    let interfaces = fs::read_to_string("/proc/self/net/dev")?;
    let port = format!("port{agent}:");
    let columns = interfaces
        .lines()
        .find_map(|line| line.trim_start().strip_prefix(&port));
    columns
        .and_then(|columns| columns.split_whitespace().next()?.parse().ok())
        .context("the port has no counters")
}

/// Whether this kernel can delay packets.
pub(crate) fn can_delay() -> Result<bool> {
    let can = delay(0, true).is_ok();
    if can {
        delay(0, false)?;
    }
    Ok(can)
}

/// Adds or removes a delay of 40 ± 20 ms on an agent's outgoing packets.
pub(crate) fn delay(agent: usize, begins: bool) -> Result<()> {
    let words = if begins {
        "add dev eth0 root netem delay 40ms 20ms"
    } else {
        "del dev eth0 root netem"
    };
    succeeds_quietly(
        in_namespace(agent)
            .args(["tc", "qdisc"])
            .args(words.split(' ')),
    )
}

fn in_namespace(agent: usize) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &name(agent)]);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_name_the_addresses_of_agents() {
        assert_eq!(
            Fault::CutTo(vec![0, 9]).rule(),
            "ip daddr { 10.77.0.1, 10.77.0.10 } drop"
        );
        assert_eq!(Fault::Loss(20).rule(), "numgen random mod 100 < 20 drop");
    }
}
