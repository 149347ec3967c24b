//! What systemd tells the processes that it starts.

use std::os::unix::process::parent_id;
use std::{env, fs, io, process};

/// Whether systemd has started this very process for a unit, and reads its exit status.
///
/// `INVOCATION_ID` alone does not show that, because every process inherits it from the terminal or
/// the CI runner that systemd has started.
pub fn is_parent() -> bool {
    if let Ok(pid) = env::var("SYSTEMD_EXEC_PID") {
        return pid.parse() == Ok(process::id());
    }
    // systemd sets that variable only since version 248.
    let parent = fs::read_to_string(format!("/proc/{}/comm", parent_id()));
    env::var_os("INVOCATION_ID").is_some() && parent.is_ok_and(|name| name.trim_end() == "systemd")
}

/// Whether standard output goes straight to the journal. The variable names the stream, because a
/// process may inherit it with its output redirected.
pub fn is_stdout_journal() -> bool {
    let (Ok(stream), Ok(stdout)) = (env::var("JOURNAL_STREAM"), rustix::fs::fstat(io::stdout()))
    else {
        return false;
    };
    stream == format!("{}:{}", stdout.st_dev, stdout.st_ino)
}
