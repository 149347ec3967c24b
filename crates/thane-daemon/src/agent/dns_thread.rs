//! The DNS server on its own thread.
//!
//! Every new connection of an application may begin with a lookup, so queries must not wait while
//! the main thread builds a large response.

use std::net::SocketAddr;
use std::thread;

use anyhow::anyhow;
use thane::Node;
use thane::access::Authorizer;
use thane_dns::{RequestCounts, Server, StartError, Zone};
use tokio::runtime;
use tokio::sync::oneshot;

/// A running DNS server. Dropping it ends the server and its thread.
#[derive(Debug)]
pub(super) struct DnsThread {
    pub(super) addr: SocketAddr,
    pub(super) counts: RequestCounts,
    _stop: oneshot::Sender<()>,
}

impl DnsThread {
    /// Starts the server, and returns once it is listening on `addr` and on all of `others`.
    pub(super) async fn start(
        addr: SocketAddr,
        others: Vec<SocketAddr>,
        zone: Zone,
        node: Node,
        authorizer: Authorizer,
    ) -> anyhow::Result<Self> {
        let (report, started) = oneshot::channel();
        // If the caller has stopped waiting, the undelivered result is dropped. It contains the
        // server's handle, so the server stops.
        let run = move || match runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(async {
                let start = async {
                    let mut server = Server::start_in(addr, zone, &node, authorizer).await?;
                    for other in others {
                        server.listen_on(other).await?;
                    }
                    Ok::<_, StartError>(server)
                };
                match start.await {
                    Ok(server) => {
                        let (stop, stopped) = oneshot::channel();
                        let addr = server.addr();
                        let counts = server.request_counts();
                        drop(report.send(Ok(Self {
                            addr,
                            counts,
                            _stop: stop,
                        })));
                        _ = stopped.await;
                    }
                    Err(error) => drop(report.send(Err(error.into()))),
                }
            }),
            Err(error) => drop(report.send(Err(anyhow!("cannot start a runtime: {error}")))),
        };
        let thread = thread::Builder::new()
            .name("thane-dns".to_owned())
            .spawn(run);
        thread.map_err(|error| anyhow!("cannot start a thread: {error}"))?;
        started
            .await
            .map_err(|_panicked| anyhow!("the DNS thread exited unexpectedly"))?
    }
}
