//! `thane agent -dev`: one agent on loopback with every feature on, for trying things out and for
//! tests.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs, process};

use anyhow::anyhow;
use thane::Node;
use thane_term::hostport::error_text;
use tracing::warn;

use super::config::keys::value_type::Text;
use super::config::keys::{self, TypedKey};

/// The defaults that `-dev` changes. Files and flags still override them.
pub(super) const DEFAULTS: [(TypedKey<Text>, &str); 3] = [
    (keys::BIND, "127.0.0.1"),
    (keys::HTTP_ADDR, "127.0.0.1:8500"),
    (keys::DNS_ADDR, "127.0.0.1:8600"),
];

/// The default data directory. It is the same at every reload, and other users cannot predict its
/// name.
pub(super) static DATA_DIR: LazyLock<PathBuf> = LazyLock::new(|| {
    let random = getrandom::u32().unwrap_or_default();
    env::temp_dir().join(format!("thane-dev-{}-{random:08x}", process::id()))
});

/// The temporary data directory. The directory is removed when this value is dropped.
#[derive(Debug)]
pub(super) struct TemporaryDirectory(&'static Path);

impl TemporaryDirectory {
    /// Creates the directory, unless the user chose a different `data_dir`.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) fn create_if_used(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = DATA_DIR.as_path();
        if data_dir != path {
            return Ok(None);
        }
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder
            .create(path)
            .map(|()| Some(Self(path)))
            .map_err(|error| {
                anyhow!(
                    "Error creating {}: {}; set TMPDIR or -data-dir",
                    path.display(),
                    error_text(&error)
                )
            })
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(self.0) {
            warn!(target: "agent", "cannot remove {}: {}", self.0.display(), error_text(&error));
        }
    }
}

/// Waits until the only voter has elected itself, so that the first request for a lock succeeds.
pub(super) async fn wait_for_leader(node: &Node) {
    if let Err(reason) = async { node.consistent_kv().await?.catch_up().await }.await {
        warn!(target: "agent", "locks and consistent keys are not available yet: {reason}");
    }
}
