//! Joins a cluster, and prints the number of live members whenever the list changes. Arguments:
//! `ADDRESS SEED`.

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let node = thane_node::Node::builder()
        .name(&args[1])
        .bind(&args[1])
        .seeds(&args[2])
        .start()
        .await?;
    let mut members = node.watch_members(&[]);
    loop {
        println!("{} members", members.changed().await?.len());
    }
}
