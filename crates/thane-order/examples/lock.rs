//! A cluster-wide lock whose fencing token protects a resource even from a holder that was paused
//! past the end of its lease.
//!
//! ```sh
//! cargo run -p thane-order --example lock
//! ```

#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;
use std::sync::{Arc, Mutex, PoisonError};

use thane::Node;
use thane::consistent::Lock;
use thane_order::Raft;

/// The resource that the lock protects. It remembers the highest fencing token, and rejects lower
/// ones.
#[derive(Debug, Default)]
struct Account {
    fence: u64,
    balance: u64,
}

impl Account {
    fn write(&mut self, fence: u64, balance: u64) -> bool {
        let is_current = fence >= self.fence;
        if is_current {
            self.fence = fence;
            self.balance = balance;
        }
        is_current
    }
}

async fn deposit(node: Node, account: Arc<Mutex<Account>>) -> Result<(), String> {
    let account = || account.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..10 {
        let lock = Lock::acquire(&node, "account")
            .await
            .map_err(|error| error.to_string())?;
        let balance = account().balance;
        tokio::task::yield_now().await;
        let written = account().write(lock.fence(), balance + 1);
        println!(
            "{} has the lock {} and writes {}: {written}",
            node.name(),
            lock.fence(),
            balance + 1
        );
        lock.release().await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let folder = std::env::temp_dir().join(format!("thane-lock-{}", std::process::id()));
    let builder = |name| Node::builder().name(name).bind("127.0.0.1:0").locks(true);
    // A real cluster has three voters.
    let raft = Raft::voters(["ada"]).data_dir(&folder);
    let ada = builder("ada").consensus(raft).start().await?;
    let ben = builder("ben").seeds(ada.local_addr()).start().await?;
    let account = Arc::default();
    let both = [ada.clone(), ben].map(|node| tokio::spawn(deposit(node, Arc::clone(&account))));
    for one in both {
        one.await??;
    }
    ada.shutdown().await;
    let mut account = account.lock().map_err(|error| error.to_string())?;
    assert_eq!(account.balance, 20);
    // A holder that was paused past the end of its lease is rejected.
    assert!(!account.write(1, 0));
    std::fs::remove_dir_all(folder)?;
    Ok(())
}

#[test]
fn two_members_never_have_the_lock_at_once() {
    main().unwrap();
}
