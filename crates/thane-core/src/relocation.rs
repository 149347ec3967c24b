//! The rules for a member's persisted rows when it starts in a cell.
//!
//! The store, the topics and the external services of two cells diverge, and replicas merge
//! whatever they receive. A member that brought its rows to a different cell would therefore
//! overwrite and delete that cell's data. So a storage records its cell, and the driver applies a
//! [`Plan`] before it restores any rows.
//!
//! | The storage has | Result |
//! | --- | --- |
//! | the same cell | Nothing changes. |
//! | no cell | The cluster is being divided. The data is carried along, except what belongs to voters in another cell. |
//! | another cell | The member has moved. It keeps only its own key, its own services, and what all cells share. |
//! | another fleet | The member does not start. |

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::config::Config;
use crate::layer::rows::{Change, Changes};
use crate::layers::cells::{self, Summary};
use crate::layers::{handover, kv, services, topics};
use crate::snapshot::Peer;

/// Rows of the cells layer. The version is part of the key.
const FLEET_ROW: &str = "fleet v1";
const CELL_ROW: &str = "cell v1";

/// The source of the data that a member must not bring into its cell.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The named cell.
    Cell(String),
    /// A different cell, whose name an earlier release did not record.
    UnknownCell,
    /// The voters of the cluster before it was divided.
    FormerVoters,
}

impl Origin {
    /// Returns a name for the copy of the data, which is valid as a file name.
    pub fn label(&self) -> &str {
        match self {
            Self::Cell(name) => name,
            Self::UnknownCell => "unknown",
            Self::FormerVoters => "undivided",
        }
    }
}

/// The steps that prepare a storage for the member's cell.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Plan {
    /// If set, the changes delete data, so the driver must save a copy of the storage first.
    pub set_aside: Option<Origin>,
    /// The changes for each layer. They must be written atomically.
    pub changes: Vec<(u8, Vec<Change>)>,
}

impl Plan {
    /// Plans the start of a member. `rows` returns all rows of a layer.
    ///
    /// `voters` are the voters that the member is configured with. With `None`, the member keeps
    /// all data when its cluster is divided into cells.
    ///
    /// # Errors
    /// If the rows cannot be read, or belong to another fleet.
    pub fn new(
        config: &Config,
        voters: Option<&[String]>,
        mut rows: impl FnMut(u8) -> Result<Vec<(Bytes, Bytes)>, String>,
    ) -> Result<Self, String> {
        let Some(cell) = &config.cell else {
            return Ok(Self::default());
        };
        let claims = rows(cells::NUMBER)?;
        let claim = |row: &str| {
            claims
                .iter()
                .find(|(key, _)| key == row)
                .map(|(_, value)| String::from_utf8_lossy(value))
        };
        let mut plan = match (claim(FLEET_ROW), claim(CELL_ROW)) {
            (Some(fleet), _) if fleet != cell.fleet => {
                return Err(format!(
                    "it contains the shared keys of the fleet {fleet:?}, but this member belongs \
                     to {:?}; configure the original fleet, or use a new data directory",
                    cell.fleet
                ));
            }
            (_, Some(name)) if name == cell.name => return Ok(Self::default()),
            (_, Some(name)) if cells::is_name(&name) => {
                Self::moving(Origin::Cell(name.into_owned()))
            }
            (_, Some(_damaged)) => Self::moving(Origin::UnknownCell),
            (Some(_), None) => {
                let summaries = Summary::persisted(&rows(kv::SHARED_NUMBER)?);
                let topic_rows = rows(topics::NUMBER)?;
                infer_origin(
                    config,
                    &cell.name,
                    &summaries,
                    &topics::persisted_members(&topic_rows),
                )
                .map_or_default(Self::moving)
            }
            (None, None) => match voters {
                Some(voters) => Self::dividing(&config.name, voters, &rows(topics::NUMBER)?),
                None => Self::default(),
            },
        };
        let put = |key: &'static str, value: &str| Change::Put {
            key: key.into(),
            value: value.to_owned().into(),
        };
        plan.changes.push((
            cells::NUMBER,
            vec![put(FLEET_ROW, &cell.fleet), put(CELL_ROW, &cell.name)],
        ));
        Ok(plan)
    }

    fn moving(origin: Origin) -> Self {
        let changes = [
            (topics::NUMBER, topics::remove_all_but_own_key()),
            (kv::NUMBER, kv::remove_all()),
            (kv::SYSTEM_NUMBER, kv::remove_all()),
            (services::NUMBER, services::remove_external_records()),
            (handover::NUMBER, handover::forget_cell()),
        ];
        Self {
            set_aside: Some(origin),
            changes: changes.map(decoded).into(),
        }
    }

    /// A new Raft log cannot be created while members remember an old one, so a cell without the
    /// voters must forget the voters' log.
    fn dividing(own: &str, configured: &[String], rows: &[(Bytes, Bytes)]) -> Self {
        match topics::persisted_voters(rows) {
            Some(voters)
                if !voters
                    .iter()
                    .any(|voter| voter == own || configured.contains(voter)) =>
            {
                Self {
                    set_aside: Some(Origin::FormerVoters),
                    changes: vec![decoded((topics::NUMBER, topics::remove_authority(rows)))],
                }
            }
            _ => Self::default(),
        }
    }
}

fn decoded((layer, changes): (u8, Changes)) -> (u8, Vec<Change>) {
    let record = Bytes::copy_from_slice(changes.record());
    (
        layer,
        crate::layer::rows::changes(&record)
            .expect("invariant: changes decode as they were encoded"),
    )
}

/// Looks for evidence of a move in a storage that does not record its cell. `known` are the members
/// whose keys it has.
fn infer_origin(
    config: &Config,
    cell: &str,
    summaries: &[(String, Summary)],
    known: &BTreeSet<&str>,
) -> Option<Origin> {
    let cells_with = |is_evidence: &dyn Fn(&Peer) -> bool| -> Vec<&str> {
        let cells = summaries
            .iter()
            .filter(|(_, summary)| summary.contacts.iter().any(is_evidence));
        cells.map(|(name, _)| name.as_str()).collect()
    };
    let is_own_name = |contact: &Peer| *contact.name == *config.name;
    let as_contact =
        cells_with(&|contact| is_own_name(contact) && contact.addr == config.advertise);
    let of_acquaintances =
        cells_with(&|contact| !is_own_name(contact) && known.contains(&*contact.name));
    // An entry with this member's name at a different address may be this member, or another member
    // of that cell with the same name.
    let is_in_doubt = cells_with(&is_own_name).contains(&cell) || of_acquaintances.contains(&cell);
    match (as_contact.first(), of_acquaintances.first()) {
        _ if as_contact.contains(&cell) => return None,
        (Some(name), _) => return Some(Origin::Cell((*name).to_owned())),
        (None, Some(name)) if !is_in_doubt => return Some(Origin::Cell((*name).to_owned())),
        (None, _) => {}
    }
    // A member always has the summary of the cell that it has run in.
    let is_new_cell = !summaries.is_empty() && summaries.iter().all(|(name, _)| name != cell);
    is_new_cell.then_some(Origin::UnknownCell)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::cells::Cell;

    fn config(cell: &str) -> Config {
        let mut config = Config::lan("web", ([10, 0, 0, 1], 7946).into());
        config.cell = Cell::assign(cell, "web").ok();
        config
    }

    #[test]
    fn only_the_rows_of_another_cell_are_set_aside() {
        let other = |name: &str| Some(Origin::Cell(name.to_owned()));
        for (name, claims, expected) in [
            ("a new or undivided storage", &[][..], Ok(None)),
            (
                "the same cell",
                &[("fleet v1", ""), ("cell v1", "us")],
                Ok(None),
            ),
            (
                "another cell",
                &[("fleet v1", ""), ("cell v1", "eu")],
                Ok(other("eu")),
            ),
            (
                "a damaged name",
                &[("fleet v1", ""), ("cell v1", "../eu")],
                Ok(Some(Origin::UnknownCell)),
            ),
            ("an earlier release", &[("fleet v1", "")], Ok(None)),
            (
                "another fleet",
                &[("fleet v1", "test"), ("cell v1", "eu")],
                Err(()),
            ),
        ] {
            let rows = |layer| {
                let rows = claims.iter().filter(|_| layer == cells::NUMBER);
                Ok(rows
                    .map(|(key, value)| (Bytes::from(*key), Bytes::from(*value)))
                    .collect())
            };
            let plan = Plan::new(&config("us"), Some(&[]), rows);
            assert_eq!(
                plan.map(|plan| plan.set_aside).map_err(drop),
                expected,
                "{name}"
            );
        }
    }

    #[test]
    fn the_directory_reveals_a_move_that_coincides_with_an_upgrade() {
        let summary = |cell: &str, contact: &str| {
            (
                cell.to_owned(),
                Summary::parse(format!("v1 live=9 failed=0\n{contact}").as_bytes()).unwrap(),
            )
        };
        let own = "10.0.0.1:7946 web";
        let namesake = "10.0.0.2:7946 web";
        let peer = "10.0.0.3:7946 db";
        for (name, summaries, expected) in [
            (
                "a contact of its cell",
                vec![summary("eu", own), summary("us", own)],
                None,
            ),
            (
                "no contact anywhere",
                vec![summary("eu", namesake), summary("us", namesake)],
                None,
            ),
            ("no directory", vec![], None),
            (
                "it knows contacts of both cells",
                vec![summary("eu", peer), summary("us", peer)],
                None,
            ),
            (
                "it knows only another cell's contact",
                vec![summary("eu", peer), summary("us", "10.0.0.4:7946 mail")],
                Some(Origin::Cell("eu".to_owned())),
            ),
            (
                "its address has changed",
                vec![summary("eu", peer), summary("us", namesake)],
                None,
            ),
            (
                "a contact of another cell",
                vec![summary("eu", own), summary("us", namesake)],
                Some(Origin::Cell("eu".to_owned())),
            ),
            (
                "a cell that did not exist",
                vec![summary("eu", namesake)],
                Some(Origin::UnknownCell),
            ),
        ] {
            assert_eq!(
                infer_origin(&config("us"), "us", &summaries, &["web", "db"].into()),
                expected,
                "{name}"
            );
        }
    }
}
