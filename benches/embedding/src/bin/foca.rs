//! Joins a cluster, and prints the number of live members whenever the list changes. Arguments:
//! `ADDRESS SEED`.

use std::net::SocketAddr;

use foca::{AccumulatingRuntime, Config, Foca, PostcardCodec};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let addr: SocketAddr = args[1].parse()?;
    let socket = UdpSocket::bind(addr).await?;
    let random = StdRng::seed_from_u64(std::process::id().into());
    let mut node = Foca::new(addr, Config::simple(), random, PostcardCodec);
    let mut outputs = AccumulatingRuntime::new();
    let mut timers = JoinSet::new();
    let mut packet = [0; 1500];
    node.announce(args[2].parse()?, &mut outputs)?;
    loop {
        while let Some((to, bytes)) = outputs.to_send() {
            socket.send_to(&bytes, to).await?;
        }
        while let Some((delay, timer)) = outputs.to_schedule() {
            timers.spawn(async move {
                tokio::time::sleep(delay).await;
                timer
            });
        }
        while outputs.to_notify().is_some() {
            println!("{} members", node.num_members() + 1);
        }
        let result = tokio::select! {
            size = socket.recv(&mut packet) => node.handle_data(&packet[..size?], &mut outputs),
            Some(timer) = timers.join_next() => node.handle_timer(timer?, &mut outputs),
        };
        if let Err(error) = result {
            eprintln!("{error}");
        }
    }
}
