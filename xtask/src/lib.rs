//! The code that the development tasks share: option parsing, child processes, and installing
//! third-party software.

#![allow(
    clippy::print_stdout,
    reason = "development tasks print their progress"
)]
#![allow(
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "the only callers are three binaries, which print every error and exit"
)]

pub mod arguments;
pub mod clients;
pub mod packages;
pub mod process;
pub mod serf;

use anyhow::Result;
use arguments::Arguments;
use std::{
    env,
    path::{Path, PathBuf},
    process::ExitCode,
};

/// The exit status for [`Outcome::Unavailable`]. Automake and Meson use the same number for a
/// skipped test.
pub const UNAVAILABLE: u8 = 77;

/// The result of a task that ran to completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every check passed.
    Held,
    /// At least one check failed.
    Failed,
    /// This machine cannot run the task. The last line of output explains why.
    Unavailable,
}

impl Outcome {
    /// [`Self::Held`] if the condition is true, otherwise [`Self::Failed`].
    pub fn held_if(condition: bool) -> Self {
        if condition { Self::Held } else { Self::Failed }
    }
}

/// Runs a task in the repository's root directory, and converts its result to an exit status.
pub fn main(run: fn(Arguments) -> Result<Outcome>) -> ExitCode {
    // Cargo runs an alias in the directory where it was typed.
    let entered = env::set_current_dir(root()).map_err(anyhow::Error::from);
    match entered.and_then(|()| run(Arguments::new(env::args().skip(1)))) {
        Ok(Outcome::Held) => ExitCode::SUCCESS,
        Ok(Outcome::Failed) => ExitCode::FAILURE,
        Ok(Outcome::Unavailable) => ExitCode::from(UNAVAILABLE),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// The root directory of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("xtask is inside the repository")
        .to_owned()
}
