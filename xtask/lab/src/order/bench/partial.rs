//! Reads and writes at a partial non-voter, compared with a full one and with a Consul client agent.

use super::{
    cluster::{Cluster, System},
    print_rate,
    reads::{self, VALUE_BYTES},
};
use crate::order::{
    VOTERS,
    http::Http,
    load::{Client, load},
};
use anyhow::Result;
use http::Method;
use std::{path::Path, time::Duration};

pub(super) async fn run(program: &Path, clients: usize, time: Duration) -> Result<()> {
    println!("==> {VOTERS} voters; {VALUE_BYTES}-byte values over Consul's API at a non-voter");
    for system in [
        System::Thane(program),
        System::PartialThane(program),
        System::Consul,
    ] {
        let cluster = Cluster::start(system, VOTERS + 1).await?;
        let non_voter = cluster.ip(VOTERS);
        for count in [1, clients] {
            let rate = reads::measure(non_voter, count, time).await?;
            print_rate(&format!("{}, reads, {count} clients", system.name()), rate);

            let mut writers = Vec::new();
            for client in 0..count {
                writers.push(Writer {
                    http: Http::to(non_voter).await?,
                    path: format!("/v1/kv/client/{client}"),
                });
            }
            let rate = load(writers, time).await?;
            print_rate(&format!("{}, puts, {count} clients", system.name()), rate);
        }
    }
    Ok(())
}

/// Overwrites a key of its own.
struct Writer {
    http: Http,
    path: String,
}

impl Client for Writer {
    async fn request(&mut self, number: u64) -> Result<()> {
        let value = format!("{number:0VALUE_BYTES$}");
        let response = self.http.send(Method::PUT, &self.path, value).await?;
        response.text().map(drop)
    }
}
