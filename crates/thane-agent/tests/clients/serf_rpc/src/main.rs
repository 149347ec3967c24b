//! Exercises everything that the `serf-rpc` 0.2.0 crate can do with a Serf agent. The arguments are
//! two RPC addresses: an agent with the token `sesame`, and an agent with no token and an IPv6
//! address. (Even with Serf, the crate cannot handle IPv4 addresses, events, missing coordinates or
//! failed joins.)

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::executor::block_on;
use serf_rpc::Client;

/// Whether the leave request has been sent, or is about to be.
static LEAVING: AtomicBool = AtomicBool::new(false);

fn main() {
    // If one of the crate's threads cannot parse a response, it panics and would leave us waiting
    // forever.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        if LEAVING.load(Ordering::SeqCst) {
            // The crate panics when the agent closes the connection after responding to the leave.
            // If the main thread got the response, it exits the process immediately. Otherwise this
            // hook does.
            std::thread::sleep(Duration::from_secs(5));
        }
        std::process::exit(1);
    }));
    let mut arguments =
        std::env::args().skip(1).map(|address| address.parse::<SocketAddr>().expect("an address"));
    let guarded = arguments.next().expect("an address");
    let six = arguments.next().expect("another address");
    block_on(async {
        let wrong = Client::connect(guarded, Some("simsalabim")).await;
        assert_eq!(wrong.err().as_deref(), Some("Invalid authentication token"));
        let stranger = Client::connect(guarded, None).await.expect("a handshake");
        assert_eq!(stranger.force_leave("nobody").await.unwrap_err(), "Authentication required");

        let client = Client::connect(guarded, Some("sesame")).await.expect("a connection with the token");
        assert_eq!(client.current_node_name().await.as_deref(), Ok("alpha"));
        let stats = client.stats().await.expect("stats");
        assert_eq!((stats.serf.members.as_str(), &stats.tags["role"][..]), ("2", "web"));
        client.fire_event("deploy", b"v42", false).await.expect("an event");
        let coordinate = client.get_coordinate("alpha").await.expect("a coordinate");
        assert!(coordinate.ok && coordinate.coord.is_some());
        let itself = format!("{}:7946", guarded.ip());
        assert_eq!(client.join(&[&itself], false).await.expect("a join").nodes_joined, 1);
        client.force_leave("nobody").await.expect("a forced leave");

        let client = Client::connect(six, None).await.expect("a connection without a token");
        let members = client.members().await.expect("members").members;
        assert_eq!((members.len(), members[0].name.as_str(), members[0].status.as_str()), (1, "six", "alive"));
        assert!(members[0].addr.is_ipv6());
        let none = client.members_filtered(Some("left"), None, None).await.expect("members");
        assert!(none.members.is_empty());
        LEAVING.store(true, Ordering::SeqCst);
        client.leave().await.expect("a leave");
    });
    // The crate's threads keep running after their connections close, so exit explicitly.
    std::process::exit(0);
}
