//! Opens a URL in the user's browser.

use std::io::{self, IsTerminal as _};
use std::process::{Command, Stdio};

/// Opens the URL if the session is interactive and has a display. Returns whether a browser was
/// launched.
pub fn open(address: &str) -> bool {
    let has_screen = cfg!(target_os = "macos")
        || ["DISPLAY", "WAYLAND_DISPLAY"]
            .iter()
            .any(|name| std::env::var_os(name).is_some());
    if !has_screen || !io::stdout().is_terminal() {
        return false;
    }
    let program = if cfg!(target_os = "macos") {
        "open"
    } else {
        "xdg-open"
    };
    let mut command = Command::new(program);
    command
        .arg(address)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // The browser keeps running by itself. If it cannot be launched, the user still has the printed
    // URL.
    command.spawn().is_ok()
}
