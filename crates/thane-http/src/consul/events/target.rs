//! Events for some members only: those with a name, or with a service.
//!
//! Serf's events are for everybody. So one with a target travels under a name of its own, which no handler
//! knows, with the rest in its payload. Members without this API then do nothing, instead of what was not
//! meant for them.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use thane::UserEvent;
use thane::services::Catalog;

use super::Fired;
use crate::consul::fingerprint::Fingerprint;
use crate::{ApiError, Params};

/// The name under which events with a target travel.
const ENCLOSED: &str = "consul-event-for-some";
/// Memory for a pattern.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// For whom an event is: patterns for the names of nodes, services and tags. Empty ones mean all.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Target {
    #[serde(rename = "NodeFilter")]
    node: String,
    #[serde(rename = "ServiceFilter")]
    service: String,
    #[serde(rename = "TagFilter")]
    tag: String,
}

/// The first line of an enclosed payload. The event's own follows.
#[derive(Debug, Serialize, Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    name: std::borrow::Cow<'a, str>,
    #[serde(flatten)]
    target: Target,
}

fn pattern(text: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(text).size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX).build()
}

impl Target {
    pub(super) fn read(params: &Params) -> Result<Self, ApiError> {
        let text = |name: &str| {
            let text = params.get(name).unwrap_or_default();
            pattern(text)
                .map_err(|_why| ApiError::bad_request(format!("Invalid pattern in ?{name}: {text}")))?;
            Ok::<_, ApiError>(text.to_owned())
        };
        let target = Self { node: text("node")?, service: text("service")?, tag: text("tag")? };
        if target.service.is_empty() && !target.tag.is_empty() {
            return Err(ApiError::bad_request("Cannot provide tag filter without service filter"));
        }
        Ok(target)
    }

    /// The name and the payload with which an event travels.
    pub(super) fn enclose(&self, name: &str, payload: Bytes) -> Result<(String, Bytes), ApiError> {
        if *self == Self::default() {
            return Ok((name.to_owned(), payload));
        }
        let envelope = Envelope { name: name.into(), target: self.clone() };
        let mut enclosed = serde_json::to_vec(&envelope).map_err(ApiError::internal)?;
        enclosed.push(b'\n');
        enclosed.extend_from_slice(&payload);
        Ok((ENCLOSED.to_owned(), enclosed.into()))
    }

    /// Takes an event out of its envelope if it has one. `None`: the envelope is malformed.
    fn open(name: &str, payload: &Bytes) -> Option<(Self, String, Bytes)> {
        if name != ENCLOSED {
            return Some((Self::default(), name.to_owned(), payload.clone()));
        }
        let end = payload.iter().position(|it| *it == b'\n')?;
        let Envelope { name, target } = serde_json::from_slice(&payload[..end]).ok()?;
        Some((target, name.into_owned(), payload.slice(end + 1..)))
    }

    /// Whether this member is meant. A pattern that cannot be read means nobody.
    fn has(&self, member: &str, catalog: &Catalog) -> bool {
        let patterns = [&self.node, &self.service, &self.tag].map(|it| pattern(it));
        let [Ok(node), Ok(service), Ok(tag)] = patterns else { return false };
        if !node.is_match(member) {
            return false;
        }
        if self.service.is_empty() {
            return true;
        }
        let index = catalog.read();
        let own = index.node(member).into_iter().flat_map(|it| index.on_node(it));
        let mut own = own.map(|it| &it.service).filter(|it| service.is_match(&it.name));
        own.any(|it| self.tag.is_empty() || it.tags.iter().any(|it| tag.is_match(it)))
    }
}

/// What an event tells the member with this name. For most it is the event itself. One that was fired over
/// HTTP for some members comes with its own name and payload, or not at all if this member is not meant.
pub fn event_for(member: &str, catalog: &Catalog, event: UserEvent) -> Option<UserEvent> {
    if &*event.name != ENCLOSED {
        return Some(event);
    }
    let (target, name, payload) = Target::open(&event.name, &event.payload)?;
    target.has(member, catalog).then(|| UserEvent { name: name.into(), payload, ..event })
}

/// An event as clients see it, from what has travelled. `None`: it is malformed.
pub(super) fn fired(name: &str, payload: &Bytes, ltime: u64) -> Option<Fired> {
    let digest = |seed: u64| Fingerprint::new().number(seed).number(ltime).text(name).bytes(payload).finish();
    // A UUID of the contents, so that all members tell the same one. Version 8 of RFC 9562 is for that.
    let id = u128::from(digest(0)) << 64 | u128::from(digest(1));
    let id = id & !(0xf << 76) & !(0x3 << 62) | 0x8 << 76 | 0x2 << 62;
    let mut text = String::with_capacity(36);
    for (part, (from, bits)) in [(96, 32), (80, 16), (64, 16), (48, 16), (0, 48)].into_iter().enumerate() {
        let (dash, digits) = (if part == 0 { "" } else { "-" }, bits / 4);
        _ = write!(text, "{dash}{:0digits$x}", id >> from & ((1 << bits) - 1));
    }
    let (target, name, payload) = Target::open(name, payload)?;
    let payload = (!payload.is_empty()).then(|| STANDARD.encode(&payload));
    Some(Fired { id: text, name, payload, target, version: 1, ltime })
}
