//! Default reads over Consul's API at a non-voter, compared with reads at a Consul client agent.

use super::{
    cluster::{Cluster, System},
    print_rate,
};
use crate::order::{
    TOKEN, VOTERS,
    http::{self, Http},
    load::{Client, Rate, load},
};
use anyhow::{Context as _, Result, ensure};
use std::{net::Ipv4Addr, path::Path, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

const KEY: &str = "config";
pub(super) const VALUE_BYTES: usize = 256;

pub(super) async fn run(program: &Path, clients: usize, time: Duration) -> Result<()> {
    println!(
        "==> {VOTERS} voters; default reads of a {VALUE_BYTES}-byte value over Consul's API at a \
         non-voter"
    );
    let mut rates = Vec::new();
    for system in [System::Thane(program), System::Consul] {
        let cluster = Cluster::start(system, VOTERS + 1).await?;
        let rate = measure(cluster.ip(VOTERS), clients, time).await?;
        print_rate(&format!("{}, {clients} clients", system.name()), rate);
        rates.push(rate.each_second);
    }
    println!(
        "    Thane serves {:.1} times as many reads as Consul",
        rates[0] / rates[1]
    );
    Ok(())
}

/// Writes a key, and has this many clients read it.
pub(super) async fn measure(agent: Ipv4Addr, clients: usize, time: Duration) -> Result<Rate> {
    Http::to(agent)
        .await?
        .put_all([(KEY.to_owned(), &[b'v'; VALUE_BYTES][..])])
        .await?;
    let mut readers = Vec::new();
    for _ in 0..clients {
        readers.push(Reader::connect(agent).await?);
    }
    load(readers, time).await
}

/// Repeats one request on a persistent connection. A general HTTP client would use about as much
/// CPU time as the agent.
struct Reader {
    stream: TcpStream,
    request: String,
    response: Vec<u8>,
}

impl Reader {
    async fn connect(to: Ipv4Addr) -> Result<Self> {
        let stream = TcpStream::connect((to, http::PORT)).await?;
        stream.set_nodelay(true)?;
        let request =
            format!("GET /v1/kv/{KEY} HTTP/1.1\r\nHost: {to}\r\nX-Consul-Token: {TOKEN}\r\n\r\n");
        Ok(Self {
            stream,
            request,
            response: Vec::with_capacity(4096),
        })
    }
}

impl Client for Reader {
    async fn request(&mut self, _number: u64) -> Result<()> {
        self.stream.write_all(self.request.as_bytes()).await?;
        self.response.clear();
        loop {
            ensure!(
                self.stream.read_buf(&mut self.response).await? > 0,
                "the agent closed the connection"
            );
            if is_complete(str::from_utf8(&self.response)?)? {
                return Ok(());
            }
        }
    }
}

/// Whether the whole response has arrived. Fails unless its status is 200, so that errors never
/// count as reads.
fn is_complete(response: &str) -> Result<bool> {
    let Some((head, body)) = response.split_once("\r\n\r\n") else {
        return Ok(false);
    };
    ensure!(
        head.starts_with("HTTP/1.1 200 "),
        "a read failed: {response}"
    );
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let length = headers.find(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    Ok(body.len()
        >= length
            .context("the response has no Content-Length")?
            .1
            .trim()
            .parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_successful_response_counts_as_a_read() {
        let response = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nVary: a\r\n\r\n[]";
        assert!(is_complete(response).unwrap());
        assert!((0..response.len()).all(|end| !is_complete(&response[..end]).unwrap()));
        assert!(is_complete(&response.replace("200", "500")).is_err());
    }
}
