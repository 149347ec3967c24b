//! Members with voters, for tests.

use std::path::PathBuf;
use std::time::Duration;

use thane::Node;
use thane_order::{Order, Settings};
use thane_storage::DataDir;

pub const PATIENCE: Duration = Duration::from_secs(40);

/// The data directories of all members in a test, removed when the test ends.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new(test: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("thane-ordered-{test}-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        Self(folder)
    }

    pub fn of(&self, member: &str) -> PathBuf {
        let folder = self.0.join(member);
        std::fs::create_dir_all(&folder).unwrap();
        folder
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

pub struct Member {
    pub node: Node,
    pub order: Order,
}

impl Member {
    pub async fn start(folder: &Folder, name: &str, settings: &Settings, seed: Option<&Node>) -> Self {
        let storage = DataDir::open(folder.of(name)).unwrap();
        let builder = Node::builder().name(name).bind("127.0.0.1:0").topics(true).own_thread();
        let node = builder.storage(storage).start().await.unwrap();
        if let Some(seed) = seed {
            node.join(seed.local_addr()).await.unwrap();
        }
        let order = settings.clone().data_dir(folder.of(name)).start(&node).unwrap();
        Self { node, order }
    }

    /// Stops the member without leaving the cluster, as in a crash.
    pub async fn stop(self) {
        self.node.shutdown().await;
        self.order.stop().await;
    }
}

pub async fn three(folder: &Folder, settings: &Settings) -> [Member; 3] {
    let a = Member::start(folder, "a", settings, None).await;
    let b = Member::start(folder, "b", settings, Some(&a.node)).await;
    let c = Member::start(folder, "c", settings, Some(&a.node)).await;
    [a, b, c]
}
