//! The parameters with which clients pick instances and nodes: `tag`, `node-meta` and `near`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thane::access::{Kind, Principal};
use thane::services::{Instance, catalog};

use super::reads::Read;
use crate::{Api, Params};

/// The tags and metadata that the elements of a response must have, and the principal that must be
/// allowed to read them.
#[derive(Debug)]
pub(crate) struct Selection {
    /// In lowercase.
    tags: Vec<String>,
    node_meta: Vec<(String, String)>,
    pub(crate) principal: Principal,
}

impl Selection {
    pub(crate) fn read(params: &Params, principal: &Principal) -> Self {
        let node_meta = params
            .all("node-meta")
            .map(|it| it.split_once(':').unwrap_or((it, "")));
        Self {
            tags: params
                .all("tag")
                .filter(|it| !it.is_empty())
                .map(str::to_lowercase)
                .collect(),
            node_meta: node_meta
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            principal: principal.clone(),
        }
    }

    pub(crate) fn has_node(&self, node: &catalog::Node) -> bool {
        self.node_meta
            .iter()
            .all(|(name, value)| node.meta.get(name) == Some(value))
            && self.principal.sees(Kind::Node, &node.name)
    }

    /// Like [`Self::has`], but ignores the tags.
    pub(crate) fn has_with_any_tags(&self, instance: &Instance) -> bool {
        self.has_node(&instance.node) && self.principal.sees(Kind::Service, &instance.service.name)
    }

    pub(crate) fn has(&self, instance: &Instance) -> bool {
        let has_tag = |wanted: &String| {
            instance
                .service
                .tags
                .iter()
                .any(|it| it.to_lowercase() == *wanted)
        };
        self.tags.iter().all(has_tag) && self.has_with_any_tags(instance)
    }
}

/// The order of a response: by round-trip time from a node, or unchanged.
#[derive(Debug)]
pub(crate) struct Near(Option<BTreeMap<Arc<str>, Duration>>);

impl Near {
    pub(crate) async fn read(api: &Api, read: &mut Read) -> Self {
        let Some(from) = read.params.nonempty("near") else {
            return Self(None);
        };
        let from = if from == "_agent" {
            api.node().name()
        } else {
            from
        }
        .to_owned();
        read.disable_caching();
        Self(Some(api.node().round_trips(&from).await))
    }

    /// Sorts the nearest nodes first. Nodes at an unknown distance come last, in their original
    /// order.
    pub(crate) fn sort<T>(&self, found: &mut [T], node: impl Fn(&T) -> &catalog::Node) {
        self.sort_by_name(found, |element| &node(element).name);
    }

    /// Like [`Near::sort`], for elements that have only the name of their node.
    pub(crate) fn sort_by_name<T>(&self, found: &mut [T], name: impl Fn(&T) -> &str) {
        if let Some(round_trips) = &self.0 {
            found.sort_by_key(|element| {
                round_trips
                    .get(name(element))
                    .copied()
                    .unwrap_or(Duration::MAX)
            });
        }
    }
}
