//! Resolvers forward the `consul` domain to an agent, configured as `docs/how-to/services.md`
//! describes.

use std::process::{Command, Stdio};

use crate::firewall::enter_namespace;
use crate::fixtures::{Agent, Folder, Site, block, wait_for_address};
use crate::installed;
use crate::support::Reaped;
use crate::support::manual::own_host;

const PAGE: &str = include_str!("../../../../docs/how-to/services.md");

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn dnsmasq_forwards_the_domain() {
    let Some(programs) = installed("dnsmasq") else {
        return;
    };
    let agent = Agent::start(171, &["-node=a"]);
    let site = Site::start(172, "one");
    agent.register_web("web-1", &site);
    let folder = Folder::new("dnsmasq");
    let host = own_host(173);
    let file = folder.write(
        "consul",
        &block(PAGE, "text", "server=/").replace("127.0.0.1", &agent.host),
    );
    let mut dnsmasq = Command::new(programs.join("bin/dnsmasq"));
    dnsmasq.args([
        "--no-daemon",
        "--no-resolv",
        "--no-hosts",
        "--bind-interfaces",
        "--port=5300",
    ]);
    dnsmasq.args([
        format!("--conf-file={file}"),
        format!("--listen-address={host}"),
    ]);
    let _dnsmasq = Reaped(dnsmasq.stderr(Stdio::null()).spawn().unwrap());
    wait_for_address(&format!("{host}:5300"), "web.service.consul", &site.host);
}

/// Starts systemd-resolved with a private `/run` and `/etc/systemd`. `$0` is the unpacked package,
/// and `$1` the file from the manual.
const START_RESOLVED: &str = r#"
set -e
mount -t tmpfs none /run
mount -t tmpfs none /etc/systemd
mkdir /run/systemd /etc/systemd/resolved.conf.d
cp "$1" /etc/systemd/resolved.conf.d/consul.conf
echo systemd-resolve:x:990:990::/:/bin/false | cat /etc/passwd - > /run/passwd
mount --bind /run/passwd /etc/passwd
export LD_LIBRARY_PATH="$(echo "$0"/lib/*/systemd)"
exec "$0/lib/systemd/systemd-resolved"
"#;

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn systemd_resolved_forwards_the_domain() {
    let Some(package) = installed("systemd-resolved") else {
        return;
    };
    if !enter_namespace() {
        return;
    }
    // It sends no queries while the host has only a loopback address.
    let link =
        "ip link add one type veth peer name two && ip link set one up && ip link set two up";
    let address = "ip address add 192.0.2.1/24 dev one";
    assert!(
        Command::new("sh")
            .args(["-c", &format!("{link} && {address}")])
            .status()
            .unwrap()
            .success()
    );
    let agent = Agent::start(174, &["-node=a", "-dns-addr=127.0.0.1:8600"]);
    let site = Site::start(175, "one");
    agent.register_web("web-1", &site);
    let folder = Folder::new("resolved");
    let file = folder.write("consul.conf", &block(PAGE, "ini", "[Resolve]"));
    let mut resolved = Command::new("unshare");
    resolved
        .args(["--mount", "sh", "-c", START_RESOLVED])
        .arg(package)
        .arg(file);
    let _resolved = Reaped(resolved.spawn().unwrap());
    wait_for_address("127.0.0.53:53", "web.service.consul", &site.host);
}
