//! The memory, startup time and idle cost of a member with a million keys, and the cost of copying
//! and deleting them.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

use thane::Node;
use thane::kv::Action;
use thane_storage::DataDir;

use crate::alone::{edit_all, fill, start};
use crate::{Folder, row, title};

/// The argument that makes this binary run as the measured process. The data directory follows it.
pub(crate) const HOLD: &str = "hold";
/// Like [`HOLD`], but for the member that copies the keys. The address of its peer follows it.
pub(crate) const COPY: &str = "copy";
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
        row(
            "write all, 1,000 at a time",
            &format!("{:.1} s", begun.elapsed().as_secs_f64()),
        );
        node.shutdown().await;
    });
    drop(runtime);
    // Measure in a separate process, whose memory is unaffected by the writes.
    let status = Command::new(env::current_exe().unwrap())
        .arg(HOLD)
        .arg(&folder.0)
        .status()
        .unwrap();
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
        let mut copier = Command::new(env::current_exe().unwrap());
        copier.arg(COPY).arg(node.local_addr().to_string());
        assert!(
            tokio::task::spawn_blocking(move || copier.status())
                .await
                .unwrap()
                .unwrap()
                .success()
        );
        edit_all(&node, KEYS, &Action::Delete).await;
        row("memory after deleting all keys", &memory());
        node.shutdown().await;
    });
}

/// Joins a member with an empty data directory, and reports the cost of copying and persisting that
/// member's keys.
pub(crate) fn copy(peer: &str) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let begun = Instant::now();
        let folder = Folder::make("copy");
        let builder = Node::builder().name("copier").bind("127.0.0.1:0").kv(true);
        let node = builder
            .storage(DataDir::open(&folder.0).unwrap())
            .start()
            .await
            .unwrap();
        node.join([peer]).await.unwrap();
        while node.kv().status().await.unwrap().keys < KEYS as u64 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        row(
            "a new member has all keys",
            &format!("{:.1} s", begun.elapsed().as_secs_f64()),
        );
        // A write is acknowledged once all earlier changes are on disk.
        node.kv().put("copied", "yes").await.unwrap();
        row(
            "    and has persisted them",
            &format!("{:.1} s", begun.elapsed().as_secs_f64()),
        );
        row(
            "    its CPU time",
            &format!("{:.1} s", processor_time().as_secs_f64()),
        );
        row(
            "    its disk writes",
            &format!("{:.0} MB", statistic("io", "write_bytes:") / 1e6),
        );
        row("    its memory", &memory());
        node.leave().await.unwrap();
        node.shutdown().await;
    });
}

fn memory() -> String {
    format!("{:.0} MB", statistic("smaps_rollup", "Pss:") * 1024.0 / 1e6)
}

/// Reads a number from one of this process's files in `/proc`.
fn statistic(file: &str, label: &str) -> f64 {
    let lines = fs::read_to_string(format!("/proc/self/{file}")).unwrap();
    let rest = lines
        .lines()
        .find_map(|line| line.strip_prefix(label))
        .unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

fn processor_time() -> Duration {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(used.tv_sec as u64, used.tv_nsec as u32)
}
