//! The Thane-only RPC command that reloads the agent's configuration.

use crate::wire::wire;

/// Makes the agent read its configuration files again. If a file is invalid, the command fails and
/// nothing changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reload;

/// The result of [`Reload`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reloaded {
    /// The reasons why individual settings were rejected. All other settings were applied.
    pub errors: Vec<String>,
    /// Warnings about settings that are valid, but may not be intended.
    pub warnings: Vec<String>,
    /// The keys whose new values take effect only after a restart.
    pub restart_required: Vec<String>,
}

wire! {
    map Reloaded { errors: "Errors", restart_required: "RestartRequired", warnings: "Warnings" }
}
