//! A data directory that is used under a new member name, as in a machine image that many hosts
//! start from.

use std::fs;
use std::path::Path;

use thane_wire::snapshot::{Line, lines};
use tracing::{info, warn};

/// Deletes a snapshot that a member with a different name wrote, so that a copy of a machine does
/// not join the original's cluster without being told to.
pub(super) fn forget_members(snapshot: &Path, own_name: &str) {
    let file = fs::read(snapshot).unwrap_or_default();
    let mut has_members = false;
    for line in lines(&file).filter_map(|line| Line::parse(line).ok()) {
        match line {
            // A member lists itself, unless it has left.
            Line::Alive { name, .. } if name == own_name => return,
            Line::Leave => return,
            Line::Alive { .. } => has_members = true,
            _ => {}
        }
    }
    if !has_members {
        return;
    }
    match fs::remove_file(snapshot) {
        Ok(()) => {
            info!(target: "thane::serf", "not rejoining the members that this data directory knew under another name");
        }
        Err(error) => warn!(target: "thane::serf", "cannot delete {}: {error}", snapshot.display()),
    }
}
