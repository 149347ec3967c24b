//! Recent responses, so that clients with the same request share one body and the work of building
//! it.

use std::collections::BTreeMap;
use std::sync::Mutex;

use thane::memory;
use thane::sync::lock;

use super::blocking::Answer;

/// Maximum number of cached responses.
const ENTRIES_MAX: usize = 4096;
/// Maximum total size of the cached requests and bodies. A single response above this limit is
/// still cached, as the only entry, because large responses benefit most from sharing.
const BYTES_MAX: usize = 32 << 20;
/// A cache takes at most this share (1/n) of the memory limit. There are several, and the data itself
/// needs a quarter.
const MEMORY_SHARE: u64 = 32;
/// Minimum body size for caching a response whose version is unknown. Such an entry saves memory,
/// but no work.
const SHARED_BYTES_MIN: usize = 16 << 10;

/// The latest response to each request, with the version `V` of the data that it was built from.
#[derive(Debug, Default)]
pub(crate) struct Cache<V>(Mutex<Entries<V>>);

#[derive(Debug, Default)]
struct Entries<V> {
    by_request: BTreeMap<Box<str>, (Option<V>, Answer)>,
    bytes: usize,
}

impl<V: Copy + PartialEq> Cache<V> {
    pub(crate) fn get(&self, request: &str, version: V) -> Option<Answer> {
        self.find(request, |cached| cached == version)
    }

    pub(crate) fn find(&self, request: &str, accepts: impl FnOnce(V) -> bool) -> Option<Answer> {
        let entries = lock(&self.0);
        let (cached, answer) = entries.by_request.get(request)?;
        cached.is_some_and(accepts).then(|| answer.clone())
    }

    /// Stores a response, whose version may be unknown. If the cached body is identical, the
    /// returned response shares the cached body.
    pub(crate) fn share(
        &self,
        request: &str,
        mut version: Option<V>,
        mut answer: Answer,
    ) -> Answer {
        if version.is_none() && answer.payload.size() < SHARED_BYTES_MIN {
            return answer;
        }
        let size = |answer: &Answer| request.len() + answer.payload.size();
        let mut entries = lock(&self.0);
        if let Some((former_version, former)) = entries.by_request.remove(request) {
            entries.bytes -= size(&former);
            if former.payload == answer.payload {
                answer.payload = former.payload;
                version = version.or(former_version);
            }
        }
        let bytes_max = BYTES_MAX.min(memory::share(MEMORY_SHARE));
        if entries.by_request.len() >= ENTRIES_MAX || entries.bytes + size(&answer) > bytes_max {
            // Responses that are still in demand are cached again by their next request.
            entries.by_request.clear();
            entries.bytes = 0;
        }
        entries.bytes += size(&answer);
        entries
            .by_request
            .insert(request.into(), (version, answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    fn answer(bytes: usize) -> Answer {
        Answer::new(StatusCode::OK, crate::JSON, vec![0; bytes].into(), 0, 0)
    }

    #[test]
    fn a_version_only_finds_its_own_body() {
        let cache = Cache::default();
        cache.share("a", Some(1), answer(SHARED_BYTES_MIN));
        assert!(
            cache.get("a", 1).is_some()
                && cache.get("a", 2).is_none()
                && cache.get("b", 1).is_none()
        );
        cache.share("a", None, answer(SHARED_BYTES_MIN));
        assert!(cache.get("a", 1).is_some(), "the body is the same");
        cache.share("a", None, answer(SHARED_BYTES_MIN + 1));
        assert!(cache.get("a", 1).is_none());
    }

    #[test]
    fn an_oversized_response_is_only_cached_alone() {
        let cache = Cache::default();
        cache.share("small", Some(1), answer(SHARED_BYTES_MIN));
        cache.share("large", Some(1), answer(BYTES_MAX));
        assert!(cache.get("large", 1).is_some() && cache.get("small", 1).is_none());
        cache.share("small", Some(1), answer(SHARED_BYTES_MIN));
        assert!(cache.get("large", 1).is_none() && cache.get("small", 1).is_some());
    }
}
