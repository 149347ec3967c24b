//! Keeps one file up to date, without letting its commands block the other files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use thane_term::output::Output;

use super::data::{Data, Rendered};
use super::target::{Target, Written};

/// How long to wait for this file's commands before moving on to the next file. As long as commands
/// are fast, files are updated in argument order, so a single reload after the last file covers all
/// of them.
const HEAD_START: Duration = Duration::from_secs(1);

/// The state of a file after an attempt to update it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    UpToDate,
    /// The file's check or command is still running.
    Running,
    Failed,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) target: Arc<Target>,
    /// The result of the write that is in progress.
    running: Option<Receiver<anyhow::Result<Written>>>,
    /// The warnings from the last render, kept so that they are not printed again.
    warnings: BTreeSet<String>,
}

impl Job {
    pub(super) fn new(target: Target) -> Self {
        Self {
            target: Arc::new(target),
            running: None,
            warnings: BTreeSet::new(),
        }
    }

    /// Renders and writes the file, unless the previous write is still running. A write that is
    /// still running when this returns calls `wake` once it finishes.
    pub(super) fn update(
        &mut self,
        data: &Data,
        output: &mut Output,
        wake: impl FnOnce() + Send + 'static,
    ) -> Progress {
        if self.wait(Duration::ZERO, output) == Some(Progress::Running) {
            return Progress::Running;
        }
        let Rendered { text, warnings } = match data.render(&self.target.template) {
            Ok(rendered) => rendered,
            Err(reason) => return self.report(Err(reason), output),
        };
        for warning in warnings.difference(&self.warnings) {
            self.print(warning, output);
        }
        self.warnings = warnings;

        let target = Arc::clone(&self.target);
        let deadline = Instant::now() + HEAD_START;
        let (report, result) = mpsc::channel();
        let write = move || {
            // The receiver is only gone when the process is exiting.
            drop(report.send(target.write(&text)));
            if Instant::now() >= deadline {
                wake();
            }
        };
        if let Err(error) = thread::Builder::new().spawn(write) {
            return self.report(Err(anyhow!("cannot start a thread: {error}")), output);
        }
        self.running = Some(result);
        self.wait(HEAD_START, output).unwrap_or(Progress::Running)
    }

    /// Waits for the write that is in progress, if there is one.
    pub(super) fn finish(&mut self, output: &mut Output) -> Option<Progress> {
        self.wait(Duration::MAX, output)
    }

    fn wait(&mut self, limit: Duration, output: &mut Output) -> Option<Progress> {
        let result = match self.running.as_ref()?.recv_timeout(limit) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => return Some(Progress::Running),
            Err(RecvTimeoutError::Disconnected) => Err(anyhow!("the update ended unexpectedly")),
        };
        self.running = None;
        Some(self.report(result, output))
    }

    fn report(&self, result: anyhow::Result<Written>, output: &mut Output) -> Progress {
        match result {
            Ok(Written::Unchanged) => {}
            Ok(Written::New) => _ = output.line(&format!("wrote {}", self.target.path.display())),
            Err(reason) => {
                self.print(&reason.to_string(), output);
                return Progress::Failed;
            }
        }
        Progress::UpToDate
    }

    fn print(&self, problem: &str, output: &mut Output) {
        // The files must be kept up to date even if standard output is closed.
        _ = output.line(&format!("{}: {problem}", self.target.path.display()));
    }
}
