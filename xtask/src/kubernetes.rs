//! `cargo xtask kubernetes`: tests the Helm chart on a real one-node cluster.
//!
//! `support/kubernetes.sh` starts the cluster in private namespaces, and runs this task again
//! inside them, where it can reach the pods directly.

mod installation;
mod scenarios;
mod writer;

use crate::{Outcome, arguments::Arguments, process, root, serf, steps, tools};
use anyhow::{Result, ensure};
use std::{env, path::Path, process::Command, time::Duration};

const PACKAGES: &str =
    "kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 coredns etcd";

/// Commands and files, with their Debian packages.
const FROM_DEBIAN: [(&str, &str); 6] = [
    ("busybox", "busybox-static"),
    ("containerd", "containerd"),
    ("ip", "iproute2"),
    ("openssl", "openssl"),
    ("runc", "runc"),
    ("/usr/lib/cni/bridge", "containernetworking-plugins"),
];

/// Holds the path of the agent. It is set only inside the cluster's namespaces.
const INSIDE: &str = "XTASK_KUBERNETES_PROGRAM";

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let program = arguments.value("--program", String::new())?;
    let pause_max = Duration::from_millis(arguments.value("--pause-ms", 500)?);
    let selected = steps::select(&scenarios::ALL, arguments)?;
    if let Some(program) = env::var_os(INSIDE) {
        println!("==> installing the chart");
        return Ok(steps::run(
            &selected,
            &scenarios::Cluster::install(program.into(), pause_max)?,
        ));
    }
    if !cfg!(target_os = "linux") || !serf::is_root()? {
        println!("NOT RUN: the kubelet requires root on Linux");
        return Ok(Outcome::Unavailable);
    }
    for (file, package) in FROM_DEBIAN {
        tools::debian(file, package)?;
    }
    // The cluster has no route to the outside, so install everything first.
    tools::helm()?;
    let path = tools::path_with(tools::conda("kubernetes", PACKAGES)?)?;
    let program = if program.is_empty() {
        process::build_agent("release")?
    } else {
        root().join(program)
    };
    ensure!(
        program.is_file(),
        "there is no agent binary at {}",
        program.display()
    );

    let directory = steps::empty_directory("kubernetes")?;
    println!(
        "==> starting Kubernetes, with its logs in {}",
        directory.display()
    );
    let mut cluster = process::tied_to_us(Path::new("unshare"));
    cluster.args([
        "--net",
        "--mount",
        "--pid",
        "--kill-child",
        "--mount-proc",
        "xtask/support/kubernetes.sh",
    ]);
    cluster
        .args([&directory, &program, &env::current_exe()?])
        .args(env::args_os().skip(1));
    let status = cluster.env("PATH", path).env(INSIDE, &program).status()?;
    // Control groups outlive the namespaces.
    let empty_groups = [
        "/sys/fs/cgroup",
        "-type",
        "d",
        "-path",
        "*/thane-test*",
        "-delete",
    ];
    steps::eventually(|| process::succeeds_quietly(Command::new("find").args(empty_groups)))?;
    Ok(Outcome::held_if(status.success()))
}
