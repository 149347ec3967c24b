//! A member's cell: its name, and the tags that announce it.

use std::fmt;

use thane_wire::gossip::digest;
use thane_wire::tags::{self, Tags};
use thiserror::Error;

use crate::util::digest::mix;

/// The tag in which a member announces its cell, as `FLEET/CELL`.
pub const CELL_TAG: &str = "thane_cell";
/// The tag that marks a [gateway](Cell::is_gateway).
pub const GATEWAY_TAG: &str = "thane_gateway";
/// Maximum number of cells in a fleet.
pub const CELLS_MAX: usize = 1024;
/// The number of the layer that every member of a cell runs.
pub(crate) const LAYER: u8 = 21;
/// Maximum length of a cell name, which must be a valid DNS label.
const NAME_BYTES_MAX: usize = 63;
pub(crate) const NAME_RULE: &str = "must have 1 to 63 lowercase letters, digits and dashes";

/// A member's position in a fleet of clusters. See [`crate::cells`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cell {
    /// The fleet's name, which may be empty. Cells in different fleets never communicate.
    pub fleet: String,
    /// The cell's name, which is unique within the fleet.
    pub name: String,
    /// Whether this member is a gateway. If a cell has live gateways, only they connect to other
    /// cells.
    pub is_gateway: bool,
}

/// An invalid cell name or spec.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the cell {given:?} {rule}")]
#[non_exhaustive]
pub struct CellError {
    /// The invalid input.
    pub given: String,
    /// The rule that the input violates.
    pub rule: &'static str,
}

impl Cell {
    /// Returns the cell that `spec` assigns to the named member, in the unnamed fleet.
    ///
    /// `NAME/COUNT` selects one of `NAME-1` to `NAME-COUNT` by rendezvous hashing, so when the
    /// count grows, members only move to the new cells.
    ///
    /// ```
    /// use thane_core::cells::Cell;
    ///
    /// assert_eq!(Cell::assign("eu-1", "web-7").unwrap().name, "eu-1");
    /// assert!(Cell::assign("edge/200", "pump-4711").unwrap().name.starts_with("edge-"));
    /// ```
    ///
    /// # Errors
    /// Fails if the name is not a valid DNS label or the count is out of range.
    pub fn assign(spec: &str, member: &str) -> Result<Self, CellError> {
        let wrong = |rule| CellError {
            given: spec.to_owned(),
            rule,
        };
        let name = match spec.split_once('/') {
            None if is_name(spec) => spec.to_owned(),
            None => return Err(wrong(NAME_RULE)),
            Some((stem, count)) => {
                let count = count
                    .parse()
                    .ok()
                    .filter(|count| (1..=CELLS_MAX as u64).contains(count));
                let count = count
                    .ok_or_else(|| wrong("must have a count from 1 to 1024 after its slash"))?;
                // Validate the longest possible name, so that all members accept the same specs.
                if stem.is_empty() || !is_name(&format!("{stem}-{count}")) {
                    return Err(wrong(NAME_RULE));
                }
                let member = digest(member.as_bytes());
                let number = (1..=count)
                    .max_by_key(|number| mix(member ^ mix(*number)))
                    .unwrap_or(1);
                format!("{stem}-{number}")
            }
        };
        Ok(Self {
            fleet: String::new(),
            name,
            is_gateway: false,
        })
    }

    /// Adds the tags that announce this cell.
    pub fn announce(&self, tags: &mut Tags) {
        tags.insert(CELL_TAG.to_owned(), format!("{}/{}", self.fleet, self.name));
        if self.is_gateway {
            tags.insert(GATEWAY_TAG.to_owned(), "true".to_owned());
        } else {
            tags.remove(GATEWAY_TAG);
        }
    }

    pub(crate) fn id(&self) -> CellId<'_> {
        CellId {
            fleet: self.fleet.as_bytes(),
            name: self.name.as_bytes(),
        }
    }

    /// Returns the cell announced in the encoded tags if it differs from this cell. Every cell
    /// admits members that announce no cell.
    pub(crate) fn other_in<'a>(&self, meta: &'a [u8]) -> Option<CellId<'a>> {
        CellId::announced(meta).filter(|theirs| *theirs != self.id())
    }

    /// A short hash of the fleet and cell names, sent in each state exchange.
    pub(crate) fn fingerprint(&self) -> [u8; 4] {
        (mix(mix(digest(self.fleet.as_bytes())) ^ digest(self.name.as_bytes())) as u32)
            .to_le_bytes()
    }
}

/// The fleet and cell names that a peer announces, as unvalidated bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CellId<'a> {
    pub(crate) fleet: &'a [u8],
    pub(crate) name: &'a [u8],
}

impl<'a> CellId<'a> {
    pub(crate) fn announced(meta: &'a [u8]) -> Option<Self> {
        let tag = tags::raw_value(meta, CELL_TAG).filter(|tag| !tag.is_empty())?;
        // Operators set this tag by hand on Serf members, and may omit the slash if the fleet has
        // no name.
        Some(match tag.iter().position(|byte| *byte == b'/') {
            Some(at) => Self {
                fleet: &tag[..at],
                name: &tag[at + 1..],
            },
            None => Self {
                fleet: &[],
                name: tag,
            },
        })
    }
}

impl fmt::Display for CellId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cell {}", self.name.escape_ascii())?;
        if self.fleet.is_empty() {
            Ok(())
        } else {
            write!(f, " of fleet {}", self.fleet.escape_ascii())
        }
    }
}

pub(crate) fn is_gateway(meta: &[u8]) -> bool {
    tags::raw_value(meta, GATEWAY_TAG).is_some()
}

pub(crate) fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned(spec: &str, member: &str) -> String {
        Cell::assign(spec, member).unwrap().name
    }

    #[test]
    fn specs_that_make_no_label_are_refused() {
        let long = format!("{}/200", "a".repeat(60));
        for spec in [
            "",
            "EU",
            "eu_1",
            "eu.1",
            "/3",
            "edge/",
            "edge/0",
            "edge/1025",
            "edge/2/3",
            &long,
        ] {
            assert!(Cell::assign(spec, "a").is_err(), "{spec}");
        }
    }

    /// Changing the hash would move members between cells on upgrade.
    #[test]
    fn members_keep_their_cells_in_every_release() {
        assert_eq!(
            ["pump-4711", "web-1"].map(|it| assigned("edge/200", it)),
            ["edge-196", "edge-163"]
        );
    }

    #[test]
    fn a_quarter_more_cells_move_a_fifth_of_the_members_and_only_to_new_cells() {
        let cells = (0..5000)
            .map(|it| ["e/200", "e/250"].map(|spec| assigned(spec, &format!("pump-{it}"))));
        let moved: Vec<_> = cells.filter(|[before, after]| before != after).collect();
        assert!((900..1100).contains(&moved.len()), "{}", moved.len());
        assert!(
            moved
                .iter()
                .all(|[_, after]| after[2..].parse::<u32>().unwrap() > 200)
        );
    }

    #[test]
    fn only_another_tag_means_another_cell() {
        let own = Cell::assign("eu", "a").unwrap();
        for (tag, is_other) in [
            ("/eu", false),
            ("eu", false),
            ("", false),
            ("/us", true),
            ("test/eu", true),
        ] {
            let meta = tags::encode(&[(CELL_TAG.to_owned(), tag.to_owned())].into());
            assert_eq!(own.other_in(&meta).is_some(), is_other, "{tag}");
        }
    }
}
