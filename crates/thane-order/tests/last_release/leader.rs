//! Leader election for an application: one member leads, all members know which one, and another
//! takes over when it resigns or fails.
//!
//! ```sh
//! cargo run -p thane-order --example leader
//! ```

#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::error::Error;

use thane::Node;
use thane::consistent::Election;
use thane_order::Raft;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = std::env::temp_dir().join(format!("thane-leader-{}", std::process::id()));
    let builder = |name| Node::builder().name(name).bind("127.0.0.1:0");
    // A real cluster has three voters.
    // Upgrade step: replace `Order::voters(…).start_node(builder)` with `builder.consensus(Raft::voters(…)).start()`
    let raft = Raft::voters(["ada"]).data_dir(&dir);
    let ada = builder("ada").consensus(raft).start().await?;
    let ben = builder("ben").locks(true).start().await?;
    ben.join(ada.local_addr()).await?;

    let at_ada = Election::new(&ada, "reports").await?;
    let leadership = at_ada.campaign("10.0.0.1:8080").await?;
    println!("ada leads, with fencing token {}", leadership.fence());

    let mut at_ben = Election::new(&ben, "reports").await?;
    while at_ben.leader().is_none() {
        at_ben.changed().await?;
    }
    let first = at_ben.leader().ok_or("there is a leader")?;
    println!("ben sends his requests to {:?}", first.value);
    assert_eq!(first.fence, leadership.fence());

    // Ben campaigns, and becomes the leader once Ada has resigned.
    let (leadership_of_ben, resigned) =
        tokio::join!(at_ben.campaign("10.0.0.2:8080"), leadership.release());
    resigned?;
    let second = leadership_of_ben?.fence();
    println!("ben leads, with fencing token {second}");
    assert!(second > first.fence);
    ada.shutdown().await;
    std::fs::remove_dir_all(dir)?;
    Ok(())
}

#[test]
fn another_member_leads_after_the_first() {
    main().unwrap();
}
