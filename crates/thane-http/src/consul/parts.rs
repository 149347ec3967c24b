//! Responses about the whole catalog, which are assembled from one part per service or per node.
//!
//! Any change of the catalog wakes a query for such a response. It keeps its parts between
//! evaluations, and builds only those again that the change has touched.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use thane::services::{Index, Subject};
use thane::sync::lock;

use super::reads::Read;
use crate::ApiError;
use crate::server::size;

/// Maximum number of distinct requests whose parts are kept. Each tool that watches the whole catalog
/// has one or two.
const REQUESTS_MAX: usize = 64;
/// Maximum total size of those parts. A single request may exceed it, as in the cache of responses.
const BYTES_MAX: usize = 32 << 20;

/// What one service or node contributes to a response.
pub(crate) trait Part {
    /// The names of all services or nodes.
    fn all_names(index: &Index) -> Vec<Arc<str>>;

    /// Returns the name, if this kind of part is about that subject.
    fn name_in(subject: &Subject) -> Option<&Arc<str>>;

    fn bytes(&self) -> usize;
}

/// How the outputs of checks affect a response. They can change without any subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outputs {
    Unused,
    Shown,
    /// A filter may select by them, so that a new output can add a part.
    Filtered,
}

/// The parts of one response. Services and nodes that contribute nothing have none.
#[derive(Debug)]
pub(crate) struct Parts<T> {
    pub(crate) by_name: BTreeMap<Arc<str>, T>,
    /// The services or nodes of which the client may not read everything.
    hidden: BTreeSet<Arc<str>>,
    bytes: usize,
    /// The catalog's last change, and its last change of an output, that the parts include.
    version: Option<(u64, u64)>,
}

impl<T: Part> Parts<T> {
    const fn new() -> Self {
        Self {
            by_name: BTreeMap::new(),
            hidden: BTreeSet::new(),
            bytes: 0,
            version: None,
        }
    }

    /// Returns the names whose parts are out of date, or `None` if all may be.
    fn outdated(&self, index: &Index, outputs: Outputs) -> Option<BTreeSet<Arc<str>>> {
        let (changed, outputs_changed) = self.version?;
        let touched = index.changed_since(changed)?.filter_map(T::name_in);
        let mut names: BTreeSet<_> = touched.cloned().collect();
        if outputs_changed != index.outputs_changed() {
            match outputs {
                Outputs::Unused => {}
                Outputs::Shown => names.extend(self.by_name.keys().cloned()),
                Outputs::Filtered => return None,
            }
        }
        Some(names)
    }

    fn set(&mut self, name: Arc<str>, part: Option<T>, has_hidden: bool) {
        self.bytes -= self
            .by_name
            .remove(&name)
            .map_or(0, |former| former.bytes());
        self.hidden.remove(&name);
        self.hidden.extend(has_hidden.then(|| Arc::clone(&name)));
        if let Some(part) = part {
            self.bytes += part.bytes();
            self.by_name.insert(name, part);
        }
    }
}

/// The parts of recent blocking queries, by request.
#[derive(Debug)]
pub(crate) struct PartCache<T>(Mutex<BTreeMap<String, Parts<T>>>);

impl<T> Default for PartCache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Part> PartCache<T> {
    /// Brings a request's parts up to date with `build`, and passes them to `assemble`.
    pub(crate) fn with<R>(
        &self,
        read: &Read,
        index: &Index,
        outputs: Outputs,
        build: impl Fn(&str) -> Result<Option<T>, ApiError>,
        assemble: impl FnOnce(&Parts<T>) -> Result<R, ApiError>,
    ) -> Result<R, ApiError> {
        // After an error, the parts stay out of the cache, because only some are up to date.
        let kept = read.cache_key().and_then(|key| lock(&self.0).remove(key));
        let outdated = kept
            .as_ref()
            .and_then(|parts| parts.outdated(index, outputs));
        let is_watched = kept.is_some() || read.params.has("index");
        let (mut parts, names) = match kept.zip(outdated) {
            Some((parts, names)) => (parts, Vec::from_iter(names)),
            None => (Parts::new(), T::all_names(index)),
        };

        for name in names {
            let part = build(&name)?;
            parts.set(name, part, read.principal.take_hidden());
            size::check(parts.bytes)?;
        }
        parts.version = Some((index.changed(&Subject::Any), index.outputs_changed()));
        if !parts.hidden.is_empty() {
            read.principal.note_hidden();
        }

        let assembled = assemble(&parts);
        if let Some(key) = read.cache_key().filter(|_| is_watched) {
            self.keep(key, parts);
        }
        assembled
    }

    fn keep(&self, key: &str, parts: Parts<T>) {
        let mut all = lock(&self.0);
        let bytes = all.values().map(|other| other.bytes).sum::<usize>() + parts.bytes;
        if all.len() >= REQUESTS_MAX || bytes > BYTES_MAX {
            // Requests that are still waiting build their parts again at the next change.
            all.clear();
        }
        all.insert(key.to_owned(), parts);
    }
}
