//! The instructions that `thane init` prints.

use std::path::Path;

use thane_term::format::shell_word;

use super::ENV_FILE;
use super::cluster::{Cluster, KEY_FILE};
use super::host::{Host, Kind};
use crate::new_files::NewFile;

/// Describes the files that were written for `hosts`, and how to deploy them.
pub(super) fn describe(directory: &Path, files: &[NewFile], hosts: &[Host], cluster: &Cluster) -> String {
    // scp would mistake such a path for a host or a flag.
    let is_ambiguous =
        directory.to_string_lossy().contains(':') || directory.to_string_lossy().starts_with('-');
    let directory = if is_ambiguous { &Path::new(".").join(directory) } else { directory };
    let path = |name: &str| shell_word(&directory.join(name));
    let names: Vec<_> = files.iter().map(|file| file.name.as_str()).collect();
    let mut lines = vec![
        format!("Wrote {} to {}.", names.join(", "), shell_word(directory)),
        format!("Back up the directory, and keep {KEY_FILE} and {ENV_FILE} off the cluster's hosts.\n"),
        "1. Install Thane on each host, and open port 7946 between the hosts, for TCP and UDP.".to_owned(),
        "2. Give each host exactly one file, and restart its agent:\n".to_owned(),
    ];
    for host in hosts {
        let (target, note) = match host.kind {
            Kind::Voter => (host.name.as_str(), ""),
            Kind::Group => ("HOST", "    # any machine that is not a voter"),
        };
        let file = path(&host.file_name());
        lines.push(format!(
            "     scp {file} root@{target}:/etc/thane.d/ && ssh root@{target} systemctl restart thane{note}"
        ));
    }
    lines.extend([
        "\n   Without systemd, run: thane agent -config-file=FILE".to_owned(),
        "3. Open a tunnel to the first host, and check the cluster:\n".to_owned(),
        format!(
            "     ssh -fN -L 7373:127.0.0.1:7373 root@{}",
            cluster.voters.first().map_or("HOST", String::as_str)
        ),
        format!("     . {}", path(ENV_FILE)),
    ]);
    let joining =
        hosts.iter().filter(|host| host.kind == Kind::Voter && !cluster.voters.contains(&host.name));
    lines.extend(joining.map(|host| format!("     thane voters add {}", host.name)));
    lines.push("     thane doctor".to_owned());
    if cluster.seeds.is_empty() {
        lines.push("\nThese files have no seeds. Set retry_join in them, or run 'thane join ADDRESS' once on each new host.".to_owned());
    }
    lines.join("\n")
}
