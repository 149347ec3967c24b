//! The limit on concurrent calls in one direction.

use std::collections::BTreeMap;

/// Maximum number of concurrent calls that a member makes, and that it serves.
pub(super) const CALLS_MAX: usize = 32_768;
/// Maximum number of concurrent calls for one service, so that blocking queries leave room for
/// events and lookups.
const SERVICE_CALLS_MAX: usize = CALLS_MAX / 4 * 3;

/// The number of calls in progress, by service.
#[derive(Debug, Default)]
pub(super) struct Quota(BTreeMap<u8, usize>);

impl Quota {
    /// Counts a call, or returns false if there is no room for it.
    pub(super) fn acquire(&mut self, service: u8) -> bool {
        let total: usize = self.0.values().sum();
        let count = self.0.entry(service).or_default();
        let has_room = total < CALLS_MAX && *count < SERVICE_CALLS_MAX;
        *count += usize::from(has_room);
        has_room
    }

    pub(super) fn release(&mut self, service: u8) {
        self.0.entry(service).and_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_service_cannot_take_all_calls() {
        let mut quota = Quota::default();
        let mut fill = |service| (0..CALLS_MAX).filter(|_| quota.acquire(service)).count();
        assert_eq!(
            [fill(5), fill(1), fill(6)],
            [SERVICE_CALLS_MAX, CALLS_MAX - SERVICE_CALLS_MAX, 0]
        );
        quota.release(5);
        assert!(quota.acquire(6));
    }
}
