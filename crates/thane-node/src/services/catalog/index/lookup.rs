//! The rule that silence never empties a result. Every entrance selects its instances here.
//!
//! A member is *silent* while it is unreachable, has just crashed, or has failed while this member
//! may be the one that is cut off. Its node check is critical, so lookups prefer other instances. A
//! lookup that finds no others *keeps* the silent instances, with a passing node check.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Index, Instance, Node, Subject, Touched, digest_of};
use crate::Error;
use crate::services::Health;

const KEPT_OUTPUT: &str = "Agent unreachable; kept because no other instance is available";

/// Maximum number of services that are remembered as looked up.
const LOOKED_UP_MAX: usize = 256;

impl Index {
    /// Returns the instances to send traffic to: those that `is_wanted` accepts, or else the last
    /// known ones on silent members. `is_wanted` must check the [health](Instance::health), as well
    /// as any tags or permissions.
    ///
    /// # Errors
    /// If there are none, and the catalog is [incomplete](Index::ensure_complete).
    pub fn select<'a>(
        &self,
        instances: impl Iterator<Item = &'a Instance>,
        is_wanted: impl FnMut(&Instance) -> bool,
    ) -> Result<Vec<Cow<'a, Instance>>, Error> {
        let (reachable, last_known) = self.partition(instances, is_wanted);
        self.conclusive(if reachable.is_empty() {
            last_known
        } else {
            reachable
        })
    }

    /// Like [`Index::select`], for clients that filter by health themselves. A silent instance is
    /// kept unless a reachable instance is at least as healthy. Otherwise, `is_wanted` sees it as
    /// critical.
    ///
    /// # Errors
    /// Like [`Index::select`].
    pub fn list<'a>(
        &self,
        instances: impl Iterator<Item = &'a Instance>,
        is_wanted: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<Cow<'a, Instance>>, Error> {
        let candidates: Vec<_> = self
            .note_lookup(instances)
            .filter(|it| self.is_silent(it) || is_wanted(it))
            .collect();
        let best = self.best_health(candidates.iter().copied());
        let listed = candidates.into_iter().filter_map(|instance| {
            if !self.is_silent(instance) {
                return Some(Cow::Borrowed(instance));
            }
            let kept = self
                .kept(instance)
                .filter(|kept| kept.health() < best && is_wanted(kept));
            kept.map(Cow::Owned)
                .or_else(|| Some(self.unkept(instance)).filter(|it| is_wanted(it)))
        });
        self.conclusive(listed.collect())
    }

    /// Checks that a service or node that is missing from this catalog does not exist.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if this member has restarted, and
    /// has not reached its cluster since.
    pub fn ensure_complete(&self) -> Result<(), Error> {
        if self.doubts.misses_seeds {
            return Err(Error::unavailable(
                "this agent has reached none of its seeds since it restarted, so it does not know \
                 the services of other members; restore the connection, or correct its seeds",
            ));
        }
        if self.doubts.missing.is_empty() {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "this agent has not reached its former members since it restarted, so it does not know \
             their services; restore the connection, or remove those members with 'thane \
             force-leave', starting with {}",
            self.doubts.missing.join(", ")
        )))
    }

    /// Returns some of the former members whose absence makes [`Index::ensure_complete`] fail.
    pub fn missing_members(&self) -> &[Arc<str>] {
        &self.doubts.missing
    }

    pub(crate) fn conclusive<T>(&self, found: Vec<T>) -> Result<Vec<T>, Error> {
        if found.is_empty() {
            self.ensure_complete()?;
        }
        Ok(found)
    }

    /// Returns the instances that are wanted as they are, and those that are wanted only if they
    /// are kept.
    pub(crate) fn partition<'a>(
        &self,
        instances: impl Iterator<Item = &'a Instance>,
        mut is_wanted: impl FnMut(&Instance) -> bool,
    ) -> (Vec<Cow<'a, Instance>>, Vec<Cow<'a, Instance>>) {
        let mut reachable = Vec::new();
        let mut last_known = Vec::new();
        for instance in self
            .note_lookup(instances)
            .map(|instance| self.unkept(instance))
        {
            if is_wanted(&instance) {
                reachable.push(instance);
            } else {
                last_known.extend(self.kept(&instance).filter(&mut is_wanted).map(Cow::Owned));
            }
        }
        (reachable, last_known)
    }

    fn note_lookup<'a, I: Iterator<Item = &'a Instance>>(
        &self,
        instances: I,
    ) -> std::iter::Peekable<I> {
        let mut instances = instances.peekable();
        if let Some(first) = instances.peek()
            && let Ok(mut names) = self.looked_up.try_lock()
            && !names.contains(&first.service.name)
        {
            if names.len() == LOOKED_UP_MAX {
                names.clear();
            }
            names.insert(first.service.name.clone());
        }
        instances
    }

    fn is_silent(&self, instance: &Instance) -> bool {
        instance.node.is_member() && self.kept_nodes.contains_key(&instance.node.name)
    }

    /// Returns a silent instance with a passing node check.
    fn kept(&self, instance: &Instance) -> Option<Instance> {
        let node = self
            .kept_nodes
            .get(&instance.node.name)
            .filter(|_| instance.node.is_member())?;
        Some(Instance {
            node: Arc::clone(node),
            ..instance.clone()
        })
    }

    /// Returns an instance with the real state of its node.
    fn unkept<'a>(&self, instance: &'a Instance) -> Cow<'a, Instance> {
        match self
            .is_silent(instance)
            .then(|| self.node(&instance.node.name))
            .flatten()
        {
            Some(node) => Cow::Owned(Instance {
                node: Arc::clone(node),
                ..instance.clone()
            }),
            None => Cow::Borrowed(instance),
        }
    }

    /// Returns the health of the healthiest instance that is not silent.
    fn best_health<'a>(&self, instances: impl Iterator<Item = &'a Instance>) -> Health {
        instances
            .filter(|it| !self.is_silent(it))
            .map(Instance::health)
            .min()
            .unwrap_or(Health::Critical)
    }

    /// Records a new version of a node, and returns whether it is or was silent.
    pub(super) fn track_silence(&mut self, node: &Node) -> bool {
        if !node.is_member() {
            return false;
        }
        if !self.doubts.silent.contains(&node.name) {
            return self.kept_nodes.remove(&node.name).is_some();
        }
        let mut kept = node.clone();
        if let Some(check) = kept.checks.first_mut() {
            check.health = Health::Passing;
            KEPT_OUTPUT.clone_into(&mut check.output);
        }
        kept.health_digest = digest_of(&kept.checks);
        self.kept_nodes
            .insert(Arc::clone(&node.name), Arc::new(kept));
        true
    }

    /// Applies the rule to each changed service as a whole, for applications that read
    /// [`Index::service`] directly.
    pub(super) fn keep_last_instances(&mut self, touched: &Touched) {
        if self.kept_nodes.is_empty() {
            return;
        }
        for subject in &touched.subjects {
            let Subject::Service(name) = subject else {
                continue;
            };
            let best = self.best_health(self.service(name));
            let silent = self
                .service(name)
                .filter(|instance| self.is_silent(instance));
            let judged = silent.map(|instance| {
                let kept = self.kept(instance).filter(|kept| kept.health() < best);
                (
                    instance.key(),
                    kept.unwrap_or_else(|| self.unkept(instance).into_owned()),
                )
            });
            let judged: Vec<_> = judged.collect();
            self.instances.extend(judged);
        }
    }
}
