//! An isolated host for one process, with its own network, host name and syslog.
//!
//! It is built from Linux namespaces, which root can create, and on many machines so can any user.
//! If they cannot be created, the tests that need them report that they were skipped.

use std::process::Command;
use std::sync::OnceLock;

/// The host's name.
pub(crate) const NAME: &str = "serfhost";

/// The ways to create the namespaces: as root, or as the owner of a user namespace.
const WAYS: [&[&str]; 2] = [
    &["--net", "--uts", "--mount"],
    &["--map-root-user", "--net", "--uts", "--mount"],
];

/// Sets up loopback, `v0`, and `v1` without an address, and hides syslog. The first argument lists
/// the addresses of `v0`.
const SET_UP: &str = r#"set -e
hostname serfhost
ip link set lo up
ip link add v0 type veth peer name v1
ip link set v1 addrgenmode none
ip link set v0 addrgenmode none
ip link set v0 up
ip link set v1 up
for address in $1; do
    case $address in
        *:*) ip address add "$address" dev v0 nodad ;;
        *) ip address add "$address" dev v0 ;;
    esac
done
for socket in /dev/log /var/run/syslog /var/run/log; do
    [ ! -S "$socket" ] || mount --bind /dev/null "$socket"
done
shift
exec "$@""#;

/// An isolated host, which exists for as long as a process runs on it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnHost {
    way: usize,
}

impl OwnHost {
    /// Returns a host to start processes on, or `None` if this machine cannot create one.
    pub(crate) fn possible() -> Option<Self> {
        static WAY: OnceLock<Option<usize>> = OnceLock::new();
        let works = |way: &usize| {
            let made = Self { way: *way }
                .start("10.11.12.13/24", "true", &[])
                .output();
            made.is_ok_and(|made| made.status.success())
        };
        WAY.get_or_init(|| (0..WAYS.len()).find(works))
            .map(|way| Self { way })
    }

    /// Builds a command that runs on a new host, whose interface `v0` has these space-separated
    /// addresses.
    pub(crate) fn start(self, v0: &str, program: &str, arguments: &[String]) -> Command {
        let mut command = Command::new("unshare");
        command
            .args(WAYS[self.way])
            .args(["--", "sh", "-c", SET_UP, "sh", v0, program])
            .args(arguments);
        command
    }

    /// Builds a command that runs on the same host as the given process.
    pub(crate) fn beside(self, process: u32, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &process.to_string(), "--net", "--uts"]);
        if WAYS[self.way].contains(&"--map-root-user") {
            command.args(["--user", "--preserve-credentials"]);
        }
        command.args(["--", program]);
        command
    }
}
