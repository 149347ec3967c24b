//! Filters that select the receivers of a query. (Serf: `query.go`, filterNode and filterTag.)
//!
//! A query carries a list of encoded filters, and a node must pass all of them. This module only
//! handles their encoding. The receiver evaluates a tag filter's expression.

use crate::DecodeError;
use crate::msgpack::{Reader, Writer, fields};
use crate::serf::{LIST_ENTRIES_MAX, list, write_list};

/// The type byte of a name filter.
const NODES: u8 = 0;
/// The type byte of a tag filter.
const TAG: u8 = 1;

/// A query filter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Filter<'a> {
    /// Matches nodes with exactly these names. An empty list matches none.
    Nodes(Vec<&'a str>),
    /// Matches nodes whose tag value contains a match for the expression. A missing tag is treated
    /// as empty.
    Tag {
        /// The tag's key.
        tag: &'a str,
        /// The expression, in the syntax of Go's `regexp`.
        expr: &'a str,
    },
}

impl<'a> Filter<'a> {
    /// Decodes a filter, type byte first. Trailing bytes are ignored. A node that cannot decode a
    /// filter must not process the query.
    ///
    /// Names that are not UTF-8 are omitted, because no Thane node can have such a name.
    ///
    /// # Errors
    /// If the filter is empty, its type unknown, or its body malformed.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (&kind, body) = bytes.split_first().ok_or(DecodeError::Truncated)?;
        let mut reader = Reader::new(body);
        match kind {
            NODES => {
                let names = list(&mut reader, "filter nodes", LIST_ENTRIES_MAX, |r| {
                    r.text("filter nodes")
                })?;
                let names = names.unwrap_or_default();
                Ok(Self::Nodes(
                    names
                        .into_iter()
                        .filter_map(|name| std::str::from_utf8(name).ok())
                        .collect(),
                ))
            }
            TAG => {
                let mut tag = "";
                let mut expr = "";
                fields!(reader, "tag filter", |r, key| {
                    "Tag" => tag = r.str(key)?,
                    "Expr" => expr = r.str(key)?,
                })?;
                Ok(Self::Tag { tag, expr })
            }
            other => Err(DecodeError::UnknownType(other)),
        }
    }

    /// Appends the filter, type byte first.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Nodes(names) => {
                out.push(NODES);
                write_list(&mut Writer::gossip(out), Some(names), |w, name| {
                    _ = w.str(name);
                });
            }
            Self::Tag { tag, expr } => {
                out.push(TAG);
                Writer::gossip(out)
                    .map(2)
                    .str("Expr")
                    .str(expr)
                    .str("Tag")
                    .str(tag);
            }
        }
    }
}
