//! The time from starting a process until its RPC server responds.

use super::Part;
use crate::{
    bench::{
        figures::{Figures, Kind, What},
        rpc::Link,
    },
    process::Killed,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    path::Path,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

const ANSWERS: What = What {
    part: Part::Start,
    name: "RPC answers after",
    unit: "ms",
    more_is_better: false,
};
const PATIENCE: Duration = Duration::from_secs(20);
/// The delay between connection attempts. A refused attempt takes a tenth of this.
const RETRY: Duration = Duration::from_micros(200);

/// Starts a single agent, and then stops it.
pub(in crate::bench) fn measure(kind: Kind, program: &Path, figures: &mut Figures) -> Result<()> {
    let ip = kind.place().ip(0);
    let mut command = Command::new(program);
    command
        .arg("agent")
        .arg("-node=alone")
        .arg(format!("-bind={ip}"))
        .arg(format!("-rpc-addr={ip}:7373"));
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let started = Instant::now();
    let mut agent = Killed(
        command
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?,
    );
    while Link::open(ip).is_err() {
        ensure!(
            agent.0.try_wait()?.is_none(),
            "{} exited immediately",
            program.display()
        );
        ensure!(
            started.elapsed() < PATIENCE,
            "{} is not responding after {PATIENCE:?}",
            program.display()
        );
        thread::sleep(RETRY);
    }
    figures.add(ANSWERS, 1, kind, started.elapsed().as_secs_f64() * 1e3);
    Ok(())
}
