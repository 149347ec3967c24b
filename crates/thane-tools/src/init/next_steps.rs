//! The instructions that `thane init` prints.

use std::path::Path;

use thane_cli::init_directory::{ENV_FILE, KEY_FILE};
use thane_term::format::shell_word;

use super::cluster::Cluster;
use super::host::{Host, Kind};
use crate::new_files::NewFile;

/// Describes the files that were written for `hosts`, and how to deploy them.
pub(super) fn describe(
    directory: &Path,
    files: &[NewFile],
    hosts: &[Host],
    cluster: &Cluster,
) -> String {
    // scp would mistake such a path for a host or a flag.
    let is_ambiguous =
        directory.to_string_lossy().contains(':') || directory.to_string_lossy().starts_with('-');
    let directory = if is_ambiguous {
        &Path::new(".").join(directory)
    } else {
        directory
    };
    let path = |name: &str| shell_word(&directory.join(name));
    let names: Vec<_> = files.iter().map(|file| file.name.as_str()).collect();
    let mut lines = vec![
        format!("Wrote {} to {}.", names.join(", "), shell_word(directory)),
        format!(
            "Back up the directory, and keep {KEY_FILE} and {ENV_FILE} off the cluster's hosts.\n"
        ),
        "1. Install Thane on each host, and open port 7946 between the hosts, for TCP and UDP."
            .to_owned(),
        "2. Give each host exactly one file, and restart its agent:\n".to_owned(),
    ];
    for host in hosts {
        let (target, note) = match host.kind {
            Kind::Voter => (host.name.as_str(), ""),
            Kind::Group => ("HOST", "    # any machine that is not a voter"),
        };
        let file = path(&host.file_name());
        // The host may already run with a group's file.
        let groups = cluster
            .hosts
            .iter()
            .filter(|other| other.kind == Kind::Group);
        let replaced: Vec<_> = groups
            .map(|group| format!("/etc/thane.d/{}", group.file_name()))
            .collect();
        let remove = if replaced.is_empty() {
            String::new()
        } else {
            format!("ssh root@{target} rm -f {} && ", replaced.join(" "))
        };
        lines.push(format!(
            "     scp {file} root@{target}:/etc/thane.d/ && {remove}ssh root@{target} systemctl \
             restart thane{note}"
        ));
    }
    let is_last = |name: &&str| {
        hosts
            .iter()
            .chain(&cluster.hosts)
            .all(|host| *host.file_name() < **name)
    };
    let own_file = Some("zz-local.toml")
        .filter(is_last)
        .unwrap_or("~local.toml");
    // An existing voter may be the one that is being replaced.
    let started = hosts.iter().find(|host| host.kind == Kind::Voter);
    lines.extend([
        format!(
            "\n   Put a host's own settings in /etc/thane.d/{own_file}, which is read last and \
                 therefore wins."
        ),
        "   Without systemd, run: thane agent -config-file=FILE".to_owned(),
        "3. Open a tunnel to any running host, unless you have one, and check the cluster:\n"
            .to_owned(),
        format!(
            "     ssh -fN -L 17373:127.0.0.1:7373 -L 18500:127.0.0.1:8500 root@{}",
            started.map_or("HOST", |host| &host.name)
        ),
        format!(
            "     . {} && export THANE_RPC_ADDR=127.0.0.1:17373 THANE_HTTP_ADDR=127.0.0.1:18500",
            path(ENV_FILE)
        ),
    ]);
    let joining = hosts
        .iter()
        .filter(|host| host.kind == Kind::Voter && !cluster.voters.contains(&host.name));
    lines.extend(joining.map(|host| format!("     thane voters add {}", host.name)));
    lines.push("     thane doctor".to_owned());
    lines.push("\n   Then 'thane ui' opens the web UI.".to_owned());
    if cluster.seeds.is_empty() {
        lines.push(
            "\nThese files have no seeds. Set retry_join in them, or run 'thane join \
                    ADDRESS' once on each new host."
                .to_owned(),
        );
    }
    lines.join("\n")
}
