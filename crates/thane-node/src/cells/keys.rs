//! Fleet-wide key management. Streams between cells are encrypted with the gossip keys, so all
//! cells must rotate keys together.

use std::collections::BTreeMap;

use bytes::Bytes;
use thane_core::{Key, KeyCommand, KeyError, KeyReport};
use thane_wire::CollectExt;
use thane_wire::wire::{self, wire};

use super::{CallError, Cells, FleetError, decode, failed, service};
use crate::node::Node;

enum Request {
    List,
    Install(Vec<u8>),
    Use(Vec<u8>),
    Remove(Vec<u8>),
}

/// The [`KeyReport`] of one cell.
#[derive(Default)]
struct Report {
    nodes: u32,
    responses: u32,
    errors: u32,
    messages: BTreeMap<String, String>,
    keys: BTreeMap<String, u32>,
    primary_keys: BTreeMap<String, u32>,
}

wire! {
    enum Request { 1 List, 2 Install(key), 3 Use(key), 4 Remove(key) }
    struct Report { nodes, responses, errors, messages, keys, primary_keys }
}

impl Report {
    /// Checks a command against this cell's key list. If it is unsafe, returns the number of
    /// affected members and the reason.
    fn reason_to_refuse(&self, command: &KeyCommand) -> Option<(u32, String)> {
        let holders = |counts: &BTreeMap<String, u32>, key: &Key| {
            counts.get(&key.to_base64()).copied().unwrap_or(0)
        };
        let (members, error) = match command {
            KeyCommand::Use(key) => (
                self.responses.saturating_sub(holders(&self.keys, key)),
                KeyError::NotInRing,
            ),
            KeyCommand::Remove(key) => (holders(&self.primary_keys, key), KeyError::RemovesPrimary),
            KeyCommand::Install(_) | KeyCommand::List => return None,
        };
        (members > 0 && self.errors == 0)
            .then(|| (members, format!("{error}, on {members} of its members")))
    }

    fn add_to(self, all: &mut KeyReport, cell: &str) {
        all.nodes += self.nodes as usize;
        all.responses += self.responses as usize;
        all.errors += self.errors as usize;
        all.messages.extend(
            self.messages
                .into_iter()
                .map(|(member, text)| (format!("{cell}/{member}"), text)),
        );
        for (sums, counts) in [
            (&mut all.keys, self.keys),
            (&mut all.primary_keys, self.primary_keys),
        ] {
            for (key, count) in counts {
                *sums.entry(key).or_default() += count as usize;
            }
        }
    }
}

impl Cells {
    /// Like [`Node::keys`], but for all cells. A cell switches to a key, or removes a key, only if
    /// every cell can safely do so.
    ///
    /// The report's messages are keyed by `CELL/MEMBER` or `CELL`. Like failed members,
    /// [silent](super::Listing::is_silent) cells that do not respond are omitted.
    ///
    /// # Errors
    /// See [`Cells::all`]. On error, nothing has changed.
    pub async fn keys(&self, command: &KeyCommand) -> Result<KeyReport, FleetError> {
        let cells = self.all().await?;
        if matches!(command, KeyCommand::Use(_) | KeyCommand::Remove(_)) {
            let check = self.key_round(&cells, &KeyCommand::List, command).await;
            if check.result().is_err() {
                return Ok(KeyReport {
                    keys: BTreeMap::new(),
                    primary_keys: BTreeMap::new(),
                    ..check
                });
            }
        }
        Ok(self.key_round(&cells, command, &KeyCommand::List).await)
    }

    /// Runs a command in each cell. If the `planned` command would be unsafe in a cell, that counts
    /// as an error.
    async fn key_round(
        &self,
        cells: &[String],
        command: &KeyCommand,
        planned: &KeyCommand,
    ) -> KeyReport {
        let mut answers = self.for_each(cells, |cells, cell| {
            let request = match command {
                KeyCommand::List => Request::List,
                KeyCommand::Install(key) => Request::Install(key.as_bytes().to_vec()),
                KeyCommand::Use(key) => Request::Use(key.as_bytes().to_vec()),
                KeyCommand::Remove(key) => Request::Remove(key.as_bytes().to_vec()),
            };
            async move {
                cells
                    .call_with::<Report>(&cell, service::KEYS, &request)
                    .await
            }
        });
        let mut all = KeyReport::default();
        while let Some((cell, answer)) = answers.next().await {
            match (answer, self.get(&cell)) {
                (Ok(report), _) => {
                    let silent = report.nodes.saturating_sub(report.responses);
                    let silent = (silent > 0)
                        .then(|| (0, format!("no response from {silent} of its members")));
                    if let Some((errors, reason)) = report.reason_to_refuse(planned).or(silent) {
                        all.errors += errors as usize;
                        all.messages.insert(cell.clone(), reason);
                    }
                    report.add_to(&mut all, &cell);
                }
                (Err(_), Some(listing)) if listing.is_silent() => {}
                (Err(error), listing) => {
                    all.nodes += listing.map_or(1, |it| it.summary.live.max(1) as usize);
                    all.messages.insert(cell, error.to_string());
                }
            }
        }
        all
    }
}

pub(super) async fn execute(node: &Node, request: &Bytes) -> Result<Bytes, CallError> {
    let command = match decode(request)? {
        Request::List => Ok(KeyCommand::List),
        Request::Install(key) => Key::new(&key).map(KeyCommand::Install),
        Request::Use(key) => Key::new(&key).map(KeyCommand::Use),
        Request::Remove(key) => Key::new(&key).map(KeyCommand::Remove),
    };
    let report = node
        .keys(command.map_err(failed)?, 0)
        .await
        .map_err(failed)?;
    let narrow = |counts: BTreeMap<String, usize>| {
        counts
            .into_iter()
            .map(|(key, count)| (key, count as u32))
            .collect_map()
    };
    let report = Report {
        nodes: report.nodes as u32,
        responses: report.responses as u32,
        errors: report.errors as u32,
        messages: report.messages,
        keys: narrow(report.keys),
        primary_keys: narrow(report.primary_keys),
    };
    Ok(wire::encode(&report).into())
}
