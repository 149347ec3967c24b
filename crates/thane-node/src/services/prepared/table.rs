//! The decoded queries of the system store, by ID and by name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};

use thane_core::kv::{Update, View, Watch};

use super::record::Stored;
use super::template::Expander;
use super::{Definition, NAME_BYTES_MAX, PREFIX, PreparedQuery};
use crate::Error;
use crate::consistent::SessionId;

/// Readers bring the table up to date, so it needs no task, and costs nothing until the first read.
#[derive(Debug, Default)]
pub(super) struct Table {
    watch: Option<Watch>,
    by_id: BTreeMap<String, Arc<Row>>,
    /// The modification time and the ID of each query with this lowercase name. The name resolves
    /// to the query with the greatest pair.
    by_name: BTreeMap<String, BTreeSet<(u64, String)>>,
    changed: u64,
}

#[derive(Debug)]
struct Row {
    stored: Stored,
    /// Compiled on first use.
    expander: OnceLock<Result<Expander, Error>>,
}

/// A query that a name has resolved to. Expanding it does not need the table's lock.
#[derive(Debug)]
pub(super) struct Resolved {
    query: PreparedQuery,
    row: Arc<Row>,
}

impl Table {
    /// Applies the store's changes since the last call.
    pub(super) fn refresh(&mut self, store: &View, now: u64) -> Result<(), Error> {
        let watch = self.watch.take().or_else(|| store.watch(PREFIX));
        let mut watch = watch.ok_or_else(|| {
            Error::overloaded("the system store has too many watches; retry later")
        })?;
        let changed = now.max(self.changed + 1);
        while let Poll::Ready(Some(update)) = watch.poll(&mut Context::from_waker(Waker::noop())) {
            self.changed = changed;
            match update {
                Update::Is(entry) => {
                    let stored = entry.value.bytes().and_then(Stored::decode);
                    if stored.is_none() {
                        tracing::warn!(target: "thane::serf", kind = "query_unreadable", "skipped {}, which this release cannot read", entry.key);
                    }
                    self.set(&entry.key[PREFIX.len()..], stored);
                }
                Update::Gone(key) => self.set(&key[PREFIX.len()..], None),
                Update::Again => (self.by_id, self.by_name) = Default::default(),
                Update::Complete => {}
            }
        }
        self.watch = Some(watch);
        Ok(())
    }

    pub(super) fn set(&mut self, id: &str, stored: Option<Stored>) {
        if let Some(former) = self.by_id.remove(id)
            && let Some(name) = former.stored.definition.claimed_name()
            && let Some(claims) = self.by_name.get_mut(&name)
        {
            claims.remove(&(former.stored.modified, id.to_owned()));
            if claims.is_empty() {
                self.by_name.remove(&name);
            }
        }
        let Some(stored) = stored else { return };
        if let Some(name) = stored.definition.claimed_name() {
            self.by_name
                .entry(name)
                .or_default()
                .insert((stored.modified, id.to_owned()));
        }
        self.by_id.insert(
            id.to_owned(),
            Arc::new(Row {
                stored,
                expander: OnceLock::new(),
            }),
        );
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// When a refresh last found a change, in milliseconds since 1970.
    pub(super) fn changed(&self) -> u64 {
        self.changed
    }

    pub(super) fn get(&self, id: &str) -> Option<PreparedQuery> {
        let Stored {
            created,
            modified,
            definition,
        } = self.by_id.get(id)?.stored.clone();
        let holder = definition
            .claimed_name()
            .and_then(|name| self.holder(&name));
        let is_shadowed = holder.is_some_and(|(_, holder)| holder != id);
        Some(PreparedQuery {
            id: id.to_owned(),
            definition,
            created,
            modified,
            is_shadowed,
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = PreparedQuery> {
        self.by_id.keys().filter_map(|id| self.get(id))
    }

    /// Returns the IDs of the queries that have a session, each with that session.
    pub(super) fn bound_to_sessions(&self) -> Vec<(String, SessionId)> {
        self.by_id
            .iter()
            .filter_map(|(id, row)| Some((id.clone(), row.stored.definition.session?)))
            .collect()
    }

    fn holder(&self, name: &str) -> Option<&(u64, String)> {
        self.by_name.get(name)?.last()
    }

    /// The latest modification time of any query with this definition's name.
    pub(super) fn last_claim(&self, definition: &Definition) -> u64 {
        definition
            .claimed_name()
            .and_then(|name| self.holder(&name))
            .map_or(0, |(modified, _)| *modified)
    }

    /// A query may keep its `present` name even if another query has the same name.
    pub(super) fn ensure_name_is_free(
        &self,
        definition: &Definition,
        present: Option<&Definition>,
    ) -> Result<(), Error> {
        let Some(name) = definition.claimed_name() else {
            return Ok(());
        };
        let conflict = if present.and_then(Definition::claimed_name).as_ref() == Some(&name) {
            return Ok(());
        } else if self.by_id.contains_key(&name) {
            format!("name '{}' aliases an existing query ID", definition.name)
        } else if !self.by_name.contains_key(&name) {
            return Ok(());
        } else if name.is_empty() {
            "a query template with an empty name already exists".to_owned()
        } else {
            format!("name '{}' aliases an existing query name", definition.name)
        };
        Err(Error::conflict(conflict))
    }

    pub(super) fn resolve(&self, id_or_name: &str) -> Result<Resolved, Error> {
        let wanted = id_or_name.to_ascii_lowercase();
        let is_template = |id: &str| {
            self.by_id
                .get(id)
                .is_some_and(|row| row.stored.definition.template.is_some())
        };
        let named = |name: &str| self.holder(name).map(|(_, id)| id.as_str());
        let id = if is_template(&wanted) {
            return Err(Error::invalid(
                "prepared query templates can only be resolved by name, not by ID",
            ));
        } else if self.by_id.contains_key(&wanted) {
            Some(wanted.as_str())
        } else if (1..=NAME_BYTES_MAX).contains(&wanted.len()) {
            let prefixes = (0..wanted.len())
                .rev()
                .filter_map(|length| wanted.get(..length));
            named(&wanted).or_else(|| prefixes.filter_map(named).find(|id| is_template(id)))
        } else {
            None
        };
        let resolved = id.and_then(|id| {
            Some(Resolved {
                query: self.get(id)?,
                row: Arc::clone(self.by_id.get(id)?),
            })
        });
        resolved.ok_or_else(|| Error::not_found("Query not found"))
    }
}

impl Resolved {
    pub(super) fn expand(self, name: &str) -> Result<PreparedQuery, Error> {
        let Self { mut query, row } = self;
        if let Some(template) = &query.definition.template {
            let expander = row
                .expander
                .get_or_init(|| Expander::new(template))
                .as_ref()
                .map_err(Error::clone)?;
            query.definition.service = expander.expand(&query.definition, name)?;
        }
        Ok(query)
    }
}
