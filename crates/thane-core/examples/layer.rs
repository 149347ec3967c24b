//! A complete layer: members vote on a color, and every member learns the result.
//!
//! Run it with `cargo run --example layer -p thane-core`. The cluster is simulated, so that the run
//! is the same each time.
//!
//! A vote is gossiped to all members that have this layer. Each member keeps every voter's latest
//! vote, so duplicate messages are harmless. A member that joins later, or misses a vote, gets it
//! in its next state exchange.

#![allow(clippy::print_stdout, reason = "the example prints its results")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use thane_core::Replay;
use thane_core::layer::{Heard, Layer, LayerContext};
use thane_sim::{HostId, Quality, World};

/// The layer's ID, which must be the same on all members. IDs 32 to 63 are reserved for
/// applications.
const COLOURS: u8 = 40;

/// This member's view of the vote.
#[derive(Debug, Default)]
struct Colours {
    /// Each member's latest vote: its sequence number and the color.
    votes: BTreeMap<String, (u32, String)>,
}

impl Colours {
    /// Applies a vote in the form `name number colour`, and returns the outcome.
    fn take(&mut self, vote: &str) -> Heard {
        let mut words = vote.splitn(3, ' ');
        let (Some(name), Some(number), Some(colour)) = (words.next(), words.next(), words.next())
        else {
            return Heard::Malformed;
        };
        let Ok(number) = number.parse::<u32>() else {
            return Heard::Malformed;
        };
        if self
            .votes
            .get(name)
            .is_some_and(|(last, _)| *last >= number)
        {
            return Heard::Again;
        }
        self.votes
            .insert(name.to_owned(), (number, colour.to_owned()));
        Heard::News
    }

    /// Returns all votes, one per line.
    fn all(&self) -> String {
        let line = |(name, (number, colour)): (&String, &(u32, String))| {
            format!("{name} {number} {colour}\n")
        };
        self.votes.iter().map(line).collect()
    }

    /// Returns the number of votes for each color.
    fn result(&self) -> String {
        let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
        for (_, colour) in self.votes.values() {
            *counts.entry(colour).or_default() += 1;
        }
        let counts: Vec<String> = counts
            .iter()
            .map(|(colour, count)| format!("{colour} {count}"))
            .collect();
        counts.join(", ")
    }
}

impl Layer for Colours {
    fn number(&self) -> u8 {
        COLOURS
    }

    /// Handles an incoming vote. If the vote is new, the node forwards it.
    fn on_message(
        &mut self,
        _cx: &mut LayerContext<'_>,
        _from: SocketAddr,
        message: &[u8],
    ) -> Heard {
        str::from_utf8(message).map_or(Heard::Malformed, |vote| self.take(vote))
    }

    /// Compares state with a peer: first only a summary, then all votes if the summaries differ.
    fn exchange(&mut self, _cx: &mut LayerContext<'_>, heard: Option<&[u8]>) -> Option<Vec<u8>> {
        let cast: u32 = self.votes.values().map(|(number, _)| number).sum();
        let Some(heard) = heard else {
            return Some(cast.to_string().into());
        };
        let heard = str::from_utf8(heard).ok()?;
        if heard == cast.to_string() {
            return None;
        }
        let had = self.all();
        for vote in heard.lines() {
            self.take(vote);
        }
        // After receiving the peer's full state, respond only if this member has votes that the
        // peer is missing.
        (self.all() != heard && had != heard).then(|| self.all().into())
    }

    /// Votes for a color. An empty command requests the result.
    fn command(&mut self, cx: &mut LayerContext<'_>, command: &[u8]) -> Result<Bytes, String> {
        let colour =
            str::from_utf8(command).map_err(|_error| "a color is valid UTF-8".to_owned())?;
        if !colour.is_empty() {
            let name = cx.own_name();
            let number = self.votes.get(&*name).map_or(1, |(last, _)| last + 1);
            let vote = format!("{name} {number} {colour}");
            self.take(&vote);
            cx.spread(vote.as_bytes())
                .map_err(|refused| refused.to_string())?;
        }
        Ok(self.result().into())
    }
}

/// Returns the result as this member sees it.
fn result_at(world: &mut World, host: HostId) -> String {
    let result = world.command(host, |node, now| node.command_layer(now, COLOURS, b""));
    String::from_utf8_lossy(
        &result
            .expect("the process is running")
            .expect("the layer accepts the command"),
    )
    .into_owned()
}

/// Has the members vote, and then adds one more member. Returns the result as each member sees it.
fn vote() -> Vec<(String, String)> {
    let mut world = World::new(7, Quality::good());
    let names = ["ada", "ben", "cleo", "dan", "eve"];
    let hosts: Vec<HostId> = names.iter().map(|name| world.add_lan_host(name)).collect();
    for host in &hosts {
        world.set_layers(*host, |_kept| vec![Box::new(Colours::default())]);
    }
    let (late, early) = hosts.split_last().expect("the cluster has five members");
    let seed: SocketAddr = world.addr(hosts[0]);
    for host in early {
        world.start(*host);
        world.command(*host, |node, now| node.join(now, &[seed], Replay::Ignore));
    }
    world.run_for(Duration::from_secs(2));
    for (host, colour) in early.iter().zip(["green", "blue", "green", "green"]) {
        world.command(*host, |node, now| {
            node.command_layer(now, COLOURS, colour.as_bytes())
        });
    }
    world.start(*late);
    world.command(*late, |node, now| node.join(now, &[seed], Replay::Ignore));
    world.run_for(Duration::from_secs(60));
    names
        .iter()
        .zip(&hosts)
        .map(|(name, host)| ((*name).to_owned(), result_at(&mut world, *host)))
        .collect()
}

fn main() {
    for (name, result) in vote() {
        println!("{name:5} {result}");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_member_learns_the_result() {
        let results = super::vote();
        assert_eq!(results.len(), 5);
        assert!(
            results
                .iter()
                .all(|(_, result)| result == "blue 1, green 3"),
            "{results:?}"
        );
    }
}
