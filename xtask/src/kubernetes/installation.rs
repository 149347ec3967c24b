//! One Helm release, named `thane`, in its own namespace.

use crate::{process::output_of, steps::eventually, tools};
use anyhow::{Result, ensure};
use std::{fs, path::Path, process::Command};

/// The test cluster has one node and a local image.
const VALUES: &str = "image.repository=localhost/thane,image.tag=first,voters.antiAffinity=preferred,voters.storage.size=1Gi,expose.rpc=true";

pub(super) const CHART: &str = "charts/thane";
/// The first released chart, whose installations must upgrade in place.
pub(super) const FIRST_CHART: &str = "xtask/support/thane-0.1.1.tgz";

pub(super) struct Installation {
    namespace: &'static str,
}

impl Installation {
    /// Installs the chart with additional values, in a namespace that enforces the strictest Pod
    /// Security Standard.
    pub(super) fn create(
        namespace: &'static str,
        chart: &str,
        files: &Path,
        values: &str,
    ) -> Result<Self> {
        let this = Self { namespace };
        this.kubectl(&format!("create namespace {namespace}"))?;
        this.kubectl(&format!(
            "label namespace {namespace} pod-security.kubernetes.io/enforce=restricted"
        ))?;
        this.store_secret(files)?;
        let values = format!("{VALUES},{values}");
        // The chart of 0.1.4 does not know the value that `apply` adds.
        if chart == CHART {
            this.apply(&values)?;
        } else {
            this.apply_chart(chart, &values)?;
        }
        Ok(this)
    }

    /// Replaces the Secret with the hosts' files in a directory.
    pub(super) fn store_secret(&self, files: &Path) -> Result<()> {
        self.kubectl("delete secret thane --ignore-not-found")?;
        let mut create = self.command("create secret generic thane");
        for entry in fs::read_dir(files)? {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == "toml")
            {
                create.arg("--from-file").arg(path);
            }
        }
        output_of(&mut create).map(drop)
    }

    /// Changes values, and waits until all voters are updated and ready.
    pub(super) fn apply(&self, values: &str) -> Result<()> {
        self.apply_chart(CHART, &format!("allowPlaintextTokens=true,{values}"))
    }

    fn apply_chart(&self, chart: &str, values: &str) -> Result<()> {
        let mut helm = Command::new(tools::helm()?);
        helm.args(["upgrade", "--install", "--reuse-values", "thane", chart]);
        output_of(helm.args(["--namespace", self.namespace, "--set", values]))?;
        self.wait_for("statefulset/thane")
    }

    pub(super) fn wait_for(&self, workload: &str) -> Result<()> {
        self.kubectl(&format!("rollout status --timeout=3m {workload}"))
            .map(drop)
    }

    pub(super) fn voter_ip(&self, index: usize) -> Result<String> {
        self.pod_ip(&format!("apps.kubernetes.io/pod-index={index}"))
    }

    pub(super) fn agent_ip(&self) -> Result<String> {
        self.pod_ip("app.kubernetes.io/component=agents")
    }

    fn pod_ip(&self, selector: &str) -> Result<String> {
        eventually(|| {
            let ip = self.kubectl(&format!(
                "get pods -l {selector} -o jsonpath={{.items[0].status.podIP}}"
            ))?;
            ensure!(!ip.is_empty(), "the pod with {selector} has no address");
            Ok(ip)
        })
    }

    pub(super) fn kubectl(&self, line: &str) -> Result<String> {
        output_of(&mut self.command(line))
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut kubectl = Command::new("kubectl");
        kubectl
            .args(["--namespace", self.namespace])
            .args(line.split(' '));
        kubectl
    }
}
