//! The cell of a member: its name, and the tags that announce it.

use std::fmt;

use thane_wire::gossip::digest;
use thane_wire::tags::{self, Tags};
use thiserror::Error;

use crate::digest::mix;

/// The tag in which a member announces its cell, as `FLEET/CELL`.
pub const CELL_TAG: &str = "thane_cell";
/// The tag of a [gateway](Cell::is_gateway).
pub const GATEWAY_TAG: &str = "thane_gateway";
/// The most cells of one fleet.
pub const CELLS_MAX: usize = 1024;
/// The number of the layer that members of a cell run.
pub(crate) const LAYER: u8 = 21;
/// The name of a cell is a label in DNS.
const NAME_BYTES_MAX: usize = 63;
pub(crate) const NAME_RULE: &str = "must have 1 to 63 small letters, digits and dashes";

/// The place of a member in a fleet of clusters: see [`crate::cells`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cell {
    /// Cells of different fleets never talk. May be empty.
    pub fleet: String,
    /// Unique within the fleet.
    pub name: String,
    /// If a cell has live gateways, only they connect to other cells.
    pub is_gateway: bool,
}

/// Why a text names no cell.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the cell {given:?} {rule}")]
#[non_exhaustive]
pub struct CellError {
    /// The text.
    pub given: String,
    /// The rule that it breaks.
    pub rule: &'static str,
}

impl Cell {
    /// The cell that `spec` assigns to the member of this name, in the fleet without a name.
    ///
    /// `NAME/COUNT` is one of `NAME-1` to `NAME-COUNT`, chosen by rendezvous hashing: when the count grows,
    /// members move only to the new cells.
    ///
    /// ```
    /// use thane_core::cells::Cell;
    ///
    /// assert_eq!(Cell::assign("eu-1", "web-7").unwrap().name, "eu-1");
    /// assert!(Cell::assign("edge/200", "pump-4711").unwrap().name.starts_with("edge-"));
    /// ```
    ///
    /// # Errors
    /// If the name is no label for DNS, or the count is out of range.
    pub fn assign(spec: &str, member: &str) -> Result<Self, CellError> {
        let wrong = |rule| CellError { given: spec.to_owned(), rule };
        let name = match spec.split_once('/') {
            None if is_name(spec) => spec.to_owned(),
            None => return Err(wrong(NAME_RULE)),
            Some((stem, count)) => {
                let count = count.parse().ok().filter(|count| (1..=CELLS_MAX as u64).contains(count));
                let count = count.ok_or_else(|| wrong("must have a count from 1 to 1024 after its slash"))?;
                // The longest name decides, so that all members accept the same specs.
                if stem.is_empty() || !is_name(&format!("{stem}-{count}")) {
                    return Err(wrong(NAME_RULE));
                }
                let member = digest(member.as_bytes());
                let number = (1..=count).max_by_key(|number| mix(member ^ mix(*number))).unwrap_or(1);
                format!("{stem}-{number}")
            }
        };
        Ok(Self { fleet: String::new(), name, is_gateway: false })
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
        CellId { fleet: self.fleet.as_bytes(), name: self.name.as_bytes() }
    }

    /// The cell that encoded tags announce, if it is another one. Every cell admits members without one.
    pub(crate) fn other_in<'a>(&self, meta: &'a [u8]) -> Option<CellId<'a>> {
        CellId::announced(meta).filter(|theirs| *theirs != self.id())
    }

    /// Stands for fleet and name in each state exchange.
    pub(crate) fn fingerprint(&self) -> [u8; 4] {
        (mix(mix(digest(self.fleet.as_bytes())) ^ digest(self.name.as_bytes())) as u32).to_le_bytes()
    }
}

/// Fleet and cell as a peer announces them: any bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CellId<'a> {
    pub(crate) fleet: &'a [u8],
    pub(crate) name: &'a [u8],
}

impl<'a> CellId<'a> {
    pub(crate) fn announced(meta: &'a [u8]) -> Option<Self> {
        let tag = tags::raw_value(meta, CELL_TAG).filter(|tag| !tag.is_empty())?;
        // Operators type the tag for Serf's members, and may leave out the slash of a fleet without a name.
        Some(match tag.iter().position(|byte| *byte == b'/') {
            Some(at) => Self { fleet: &tag[..at], name: &tag[at + 1..] },
            None => Self { fleet: &[], name: tag },
        })
    }
}

impl fmt::Display for CellId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cell {}", self.name.escape_ascii())?;
        if self.fleet.is_empty() { Ok(()) } else { write!(f, " of fleet {}", self.fleet.escape_ascii()) }
    }
}

pub(crate) fn is_gateway(meta: &[u8]) -> bool {
    tags::raw_value(meta, GATEWAY_TAG).is_some()
}

pub(crate) fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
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
        for spec in ["", "EU", "eu_1", "eu.1", "/3", "edge/", "edge/0", "edge/1025", "edge/2/3", &long] {
            assert!(Cell::assign(spec, "a").is_err(), "{spec}");
        }
    }

    /// With another hash, an upgrade would move members.
    #[test]
    fn members_keep_their_cells_in_every_release() {
        assert_eq!(["pump-4711", "web-1"].map(|it| assigned("edge/200", it)), ["edge-196", "edge-163"]);
    }

    #[test]
    fn a_quarter_more_cells_move_a_fifth_of_the_members_and_only_to_new_cells() {
        let cells = (0..5000).map(|it| ["e/200", "e/250"].map(|spec| assigned(spec, &format!("pump-{it}"))));
        let moved: Vec<_> = cells.filter(|[before, after]| before != after).collect();
        assert!((900..1100).contains(&moved.len()), "{}", moved.len());
        assert!(moved.iter().all(|[_, after]| after[2..].parse::<u32>().unwrap() > 200));
    }

    #[test]
    fn only_another_tag_means_another_cell() {
        let own = Cell::assign("eu", "a").unwrap();
        for (tag, is_other) in [("/eu", false), ("eu", false), ("", false), ("/us", true), ("test/eu", true)]
        {
            let meta = tags::encode(&[(CELL_TAG.to_owned(), tag.to_owned())].into());
            assert_eq!(own.other_in(&meta).is_some(), is_other, "{tag}");
        }
    }
}
