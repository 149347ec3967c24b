//! A thread on which everything follows from a seed.

use crate::log::Log;
use anyhow::{Context as _, Result, bail, ensure};
use std::{
    panic,
    path::{Path, PathBuf},
    sync::{Mutex, mpsc},
    thread,
    time::{Duration, Instant, SystemTime},
};
use thane::{sync::lock, testing::Network};
use tokio::{runtime, task::LocalSet};

/// The wall clock of a new test network, since 1970.
const EPOCH: Duration = Duration::from_hours(20_089 * 24);
/// The agent's futures are large in a debug build.
const STACK_BYTES: usize = 64 << 20;
/// Maximum real time for one world. A task that never waits would stop virtual time forever.
const REAL_TIME_MAX: Duration = Duration::from_mins(20);
/// A file system in memory, on which a sync takes no real time.
const MEMORY: &str = "/dev/shm";

/// The first panic of any task. Tokio would otherwise only end that task.
static PANIC: Mutex<Option<String>> = Mutex::new(None);

#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) net: Network,
    /// A temporary directory.
    pub(crate) directory: PathBuf,
    pub(crate) start: tokio::time::Instant,
}

impl World {
    /// The virtual time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }
}

/// Runs a scenario to its end, and writes the agents' logs to `log`. Call this once per process,
/// because Tokio and the agents have counters that all threads share.
pub(crate) fn run<T: Send + 'static>(
    seed: u64,
    log: Option<PathBuf>,
    scenario: impl AsyncFnOnce(World) -> Result<T> + Send + 'static,
) -> Result<T> {
    let temporary = tempfile::tempdir_in(MEMORY).or_else(|_| tempfile::tempdir())?;
    let directory = temporary.path().to_owned();
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        lock(&PANIC).get_or_insert_with(|| info.to_string());
        report(info);
    }));

    let (finish, finished) = mpsc::channel();
    let life = move || {
        // The receiver is gone only after a timeout.
        _ = finish.send(run_here(seed, directory, log.as_deref(), scenario));
    };
    thread::Builder::new().stack_size(STACK_BYTES).spawn(life)?;
    let result = finished.recv_timeout(REAL_TIME_MAX);
    if let Some(panic) = lock(&PANIC).take() {
        bail!("{panic}");
    }
    result.with_context(|| format!("the run has not ended after {REAL_TIME_MAX:?} of real time"))?
}

fn run_here<T>(
    seed: u64,
    directory: PathBuf,
    log: Option<&Path>,
    scenario: impl AsyncFnOnce(World) -> Result<T>,
) -> Result<T> {
    #[cfg(target_os = "linux")]
    xtask_determinism::enter(seed, SystemTime::UNIX_EPOCH + EPOCH);
    let mut builder = runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(target_os = "linux")]
    {
        // The paused clock advances only while the thread is parked.
        let origin = Instant::now();
        builder.on_thread_unpark(move || {
            xtask_determinism::set_elapsed(tokio::time::Instant::now().into_std() - origin);
        });
    }

    let runtime = builder.build()?;
    let agents = LocalSet::new();
    let result = agents.block_on(&runtime, async {
        let world = World {
            net: Network::new(seed),
            directory,
            start: tokio::time::Instant::now(),
        };
        tokio::time::sleep(Duration::from_secs(1)).await;
        ensure!(
            SystemTime::now() == world.net.now(),
            "the standard library's clock is not virtual; the simulation needs Linux"
        );
        Log::install(&world, log).context("cannot start the log")?;
        Box::pin(scenario(world)).await
    });
    // The agents are still running, and the process is about to exit.
    #[expect(clippy::mem_forget, reason = "stopping them would only take time")]
    std::mem::forget((agents, runtime));
    result
}
