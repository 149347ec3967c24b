//! Chooses the process that inherits a registration when its owner exits.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::ownership::Owner;

/// Maximum time for which one heartbeat lets a process inherit an ID.
const CANDIDACY_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of processes tracked per ID. An older one takes a vacant ID with its next
/// heartbeat instead.
const CANDIDATES_MAX: usize = 16;

/// For each ID, the processes with a recent heartbeat, and what each has registered.
#[derive(Debug)]
pub(super) struct Heirs<T>(BTreeMap<String, BTreeMap<Owner, (Instant, T)>>);

impl<T> Default for Heirs<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone> Heirs<T> {
    pub(super) fn heartbeat(
        &mut self,
        now: Instant,
        id: &str,
        owner: Owner,
        ttl: Duration,
        spec: T,
    ) {
        if !self.0.contains_key(id) {
            self.0
                .retain(|_, candidates| candidates.values().any(|(until, _)| now < *until));
        }
        let candidates = self.0.entry(id.to_owned()).or_default();
        candidates.retain(|_, (until, _)| now < *until);
        // Clients send three heartbeats per TTL, so after half of it, one has been missed.
        candidates.insert(owner, (now + (ttl / 2).min(CANDIDACY_MAX), spec));
        if candidates.len() > CANDIDATES_MAX {
            candidates.pop_first();
        }
    }

    pub(super) fn remove(&mut self, id: &str, owner: Owner) {
        if let Some(candidates) = self.0.get_mut(id) {
            candidates.remove(&owner);
        }
    }

    pub(super) fn newest(&self, now: Instant, id: &str) -> Option<(Owner, T)> {
        let (owner, (_, spec)) = self
            .0
            .get(id)?
            .iter()
            .rfind(|(_, (until, _))| now < *until)?;
        Some((*owner, spec.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_live_process_inherits_and_the_table_stays_bounded() {
        let (now, ttl) = (Instant::now(), Duration::from_secs(10));
        let mut heirs = Heirs::default();
        for number in 0..1000 {
            heirs.heartbeat(now, "web", Owner(number), ttl, ());
        }
        assert_eq!(heirs.0["web"].len(), CANDIDATES_MAX);
        heirs.remove("web", Owner(999));
        assert_eq!(heirs.newest(now, "web"), Some((Owner(998), ())));
        assert_eq!(heirs.newest(now + ttl / 2, "web"), None);

        heirs.heartbeat(now + ttl, "web", Owner(3), ttl, ());
        assert_eq!(heirs.newest(now + ttl, "web"), Some((Owner(3), ())));
        heirs.heartbeat(now + ttl * 2, "db", Owner(1), ttl, ());
        assert!(!heirs.0.contains_key("web"));
    }
}
