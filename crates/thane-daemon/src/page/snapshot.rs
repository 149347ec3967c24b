//! The initial state that a page receives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use thane::access::Principal;
use thane::{Member, Tags};
use thane_api::places::{Measured, Place};

use super::changes::{Change, Cursor, Kind, Located, MemberEntry, What};
use super::members::{entry, millis};
use super::services::ServiceEntry;
use super::{Page, SharedTags};
use crate::operations::explain::Clock;

/// Maximum number of changes that a new page receives as history.
const HISTORY_MAX: usize = 400;

/// A member's view at one moment.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) about: About,
    pub(crate) clock: Clock,
    pub(crate) members: Vec<Member>,
    /// The names of the unreachable members, in order.
    pub(crate) unreachable: Vec<Arc<str>>,
    /// The time since each failure that this member did not see.
    pub(crate) inherited: BTreeMap<Arc<str>, Duration>,
    pub(crate) measured: Measured,
}

/// Describes the member whose view is shown.
#[derive(Debug, Clone, Serialize)]
pub struct About {
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cell: Option<String>,
    pub version: &'static str,
    /// The key space behind `/v1/kv`: `store`, `consistent` or empty.
    pub consul_space: String,
    /// The key space of `thane kv`: `store`, `consistent` or empty.
    pub key_space: String,
    /// When the member started, as Unix time in milliseconds.
    pub since: u64,
    /// A description of the simulation or recording, or `None` for a running agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub played: Option<String>,
    /// When the simulation or recording ended.
    #[serde(skip)]
    pub until: Option<u64>,
}

/// The `all` event, without the parts that come from the summary.
#[derive(Debug, Serialize)]
pub(super) struct Everything {
    pub(super) now: u64,
    agent: About,
    places: Vec<Place>,
    tags: Vec<Tags>,
    members: Vec<MemberEntry<usize>>,
    services: Vec<ServiceEntry>,
    history: Vec<Change>,
    known_since: u64,
}

impl Page {
    /// Returns the full state, and the log position up to which it includes changes.
    pub(super) async fn everything(&self, viewer: &Principal) -> (Everything, Cursor) {
        // Changes after this point may also be in the snapshot. Sending them again is harmless.
        let end = self.source().log().end();
        let Snapshot {
            about,
            clock,
            members,
            unreachable,
            inherited,
            ..
        } = self.source().snapshot().await;
        let (mut history, known_since) = self.source().log().history(HISTORY_MAX);
        history.retain(|change| change.is_visible_to(viewer));
        let services = self.source().services();
        let places = self.places();
        let mut tags = SharedTags::default();
        let members = members.iter();
        let members = members
            .map(|member| {
                let mut entry = entry(
                    member,
                    &unreachable,
                    places.spot(&member.name),
                    tags.number(member),
                    &clock,
                );
                if let Some(age) = inherited.get(&member.name) {
                    entry.since =
                        millis(clock.unix_now_ns).saturating_sub(thane::milliseconds(*age));
                }
                entry
            })
            .collect();
        let everything = Everything {
            now: millis(clock.unix_now_ns),
            agent: about,
            places: places.all().to_vec(),
            members,
            tags: tags.all,
            services,
            history,
            known_since,
        };
        (everything, end)
    }

    /// Recomputes the members' locations, and logs any that have changed.
    pub(super) async fn locate(&self) {
        let Snapshot {
            about,
            clock,
            members,
            measured,
            ..
        } = self.source().snapshot().await;
        let mut places = self.places();
        places.update(&about.name, &members, &measured);
        let moved = places.take_moved();
        if moved.members.is_empty() && !moved.has_new_places {
            return;
        }
        let located = moved.members.into_iter();
        let located = located
            .map(|name| Located {
                spot: places.spot(&name),
                name,
            })
            .collect();
        let places = moved.has_new_places.then(|| places.all().to_vec());
        self.source().log().add(
            millis(clock.unix_now_ns),
            Kind::Located,
            What::Located { located, places },
        );
    }
}
