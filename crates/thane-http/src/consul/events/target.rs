//! Events that target only some members, selected by name or by service.
//!
//! Serf delivers events to every member. A targeted event is therefore sent under a special name
//! that no handler knows, with its details in the payload. Members without this API then ignore it,
//! instead of acting on an event that was not meant for them.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thane::access::ENVELOPE_EVENT;
use thane::services::Catalog;
use thane::{Pattern, UserEvent};

use super::Fired;
use super::id::EventId;
use crate::{ApiError, Params};

/// The target of an event: patterns for node names, services and tags. An empty pattern matches
/// everything.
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

/// The first line of a wrapped payload. The original payload follows it.
#[derive(Debug, Serialize, Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    name: std::borrow::Cow<'a, str>,
    #[serde(flatten)]
    target: Target,
}

impl Target {
    pub(super) fn read(params: &Params) -> Result<Self, ApiError> {
        let text = |name: &str| {
            let text = params.get(name).unwrap_or_default();
            Pattern::new(text).map_err(|error| {
                ApiError::bad_request(format!("Invalid pattern in ?{name}: {error}"))
            })?;
            Ok::<_, ApiError>(text.to_owned())
        };
        let target = Self {
            node: text("node")?,
            service: text("service")?,
            tag: text("tag")?,
        };
        if target.service.is_empty() && !target.tag.is_empty() {
            return Err(ApiError::bad_request(
                "Cannot provide tag filter without service filter",
            ));
        }
        Ok(target)
    }

    /// Returns the name and payload with which an event is sent.
    pub(super) fn enclose(&self, name: &str, payload: Bytes) -> Result<(String, Bytes), ApiError> {
        if *self == Self::default() {
            return Ok((name.to_owned(), payload));
        }
        let envelope = Envelope {
            name: name.into(),
            target: self.clone(),
        };
        let mut enclosed = serde_json::to_vec(&envelope).map_err(ApiError::internal)?;
        enclosed.push(b'\n');
        enclosed.extend_from_slice(&payload);
        Ok((ENVELOPE_EVENT.to_owned(), enclosed.into()))
    }

    /// Unwraps an event if it has an envelope. Returns `None` if the envelope is malformed.
    fn open(name: &str, payload: &Bytes) -> Option<(Self, String, Bytes)> {
        if name != ENVELOPE_EVENT {
            return Some((Self::default(), name.to_owned(), payload.clone()));
        }
        let end = payload.iter().position(|byte| *byte == b'\n')?;
        let Envelope { name, target } = serde_json::from_slice(&payload[..end]).ok()?;
        Some((target, name.into_owned(), payload.slice(end + 1..)))
    }

    /// Whether this member is a target. An invalid pattern matches no member.
    fn has(&self, member: &str, catalog: &Catalog) -> bool {
        let patterns = [&self.node, &self.service, &self.tag].map(|text| Pattern::new(text));
        let [Ok(node), Ok(service), Ok(tag)] = patterns else {
            return false;
        };
        if !node.is_match(member.as_bytes()) {
            return false;
        }
        if self.service.is_empty() {
            return true;
        }
        let index = catalog.read();
        let own = index
            .node(member)
            .into_iter()
            .flat_map(|node| index.on_node(node));
        let mut own = own
            .map(|instance| &instance.service)
            .filter(|own| service.is_match(own.name.as_bytes()));
        own.any(|own| {
            self.tag.is_empty() || own.tags.iter().any(|text| tag.is_match(text.as_bytes()))
        })
    }
}

/// Returns the event as the member with this name should see it. Most events are unchanged. A
/// targeted event that was fired over HTTP gets its original name and payload back, or is dropped
/// if this member is not a target.
pub fn event_for(member: &str, catalog: &Catalog, event: UserEvent) -> Option<UserEvent> {
    if &*event.name != ENVELOPE_EVENT {
        return Some(event);
    }
    let (target, name, payload) = Target::open(&event.name, &event.payload)?;
    target.has(member, catalog).then(|| UserEvent {
        name: name.into(),
        payload,
        ..event
    })
}

/// Converts a received event to the form that clients see. Returns `None` if it is malformed.
pub(super) fn fired(name: &str, payload: &Bytes, ltime: u64) -> Option<Fired> {
    let id = EventId::new(name, payload, ltime);
    let (target, name, payload) = Target::open(name, payload)?;
    let payload = (!payload.is_empty()).then(|| STANDARD.encode(&payload));
    Some(Fired {
        id,
        name,
        payload,
        target,
        version: 1,
        ltime,
    })
}
