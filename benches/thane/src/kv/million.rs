//! The memory, startup time and idle cost of a member with a million keys.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use thane::Node;

use crate::alone::{fill, start};
use crate::{Folder, row, title};

/// The argument that makes this binary run as the measured process. The data directory follows it.
pub(crate) const HOLD: &str = "hold";
const KEYS: usize = 1_000_000;
const REST: Duration = Duration::from_secs(20);

pub(crate) fn measure() {
    title("1,000,000 keys of 200 bytes, on disk");
    let folder: Folder = Folder::make("million");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let node: Node = start(Some(&folder)).await;
        let begun: Instant = Instant::now();
        fill(&node, KEYS).await;
        row("write all, 1,000 at a time", &format!("{:.1} s", begun.elapsed().as_secs_f64()));
        node.shutdown().await;
    });
    drop(runtime);
    // Measure in a separate process, whose memory is unaffected by the writes.
    let status = Command::new(env::current_exe().unwrap()).arg(HOLD).arg(&folder.0).status().unwrap();
    assert!(status.success());
}

/// Starts from the data directory, idles, and reports the cost.
pub(crate) fn hold(folder: &Path) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let begun: Instant = Instant::now();
        let folder: Folder = Folder(folder.to_owned());
        let node: Node = start(Some(&folder)).await;
        assert_eq!(node.kv().status().await.unwrap().keys, KEYS as u64);
        row("start", &format!("{:.1} s", begun.elapsed().as_secs_f64()));
        row("memory after the start", &memory());
        let busy: Duration = processor_time();
        tokio::time::sleep(REST).await;
        let share: f64 = processor_time().saturating_sub(busy).as_secs_f64() / REST.as_secs_f64();
        row("processor at rest", &format!("{:.2} %", share * 100.0));
        row("memory", &memory());
        node.shutdown().await;
    });
}

fn memory() -> String {
    let status: String = fs::read_to_string("/proc/self/smaps_rollup").unwrap();
    let line: &str = status.lines().find(|line: &&str| line.starts_with("Pss:")).unwrap();
    let kibibytes: f64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    format!("{:.0} MB", kibibytes * 1024.0 / 1e6)
}

fn processor_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(used.tv_sec as u64, used.tv_nsec as u32)
}
