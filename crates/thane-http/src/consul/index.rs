//! The layout of an index: the millisecond of the last change, followed by a few bits of the
//! response's hash.
//!
//! Lua prints a number with at most 14 digits, so clients such as APISIX cannot send a longer index
//! back. The time needs millisecond precision to keep consecutive writes in order, which leaves
//! seven bits for the hash.

/// Maximum difference between members' clocks in milliseconds, including the time that a change
/// takes to reach them.
pub(super) const CLOCKS_DIFFER_MAX: u64 = 10_000;

/// The Unix time of index 0, in milliseconds. Counted from 2025, an index has at most 14 digits until
/// 2049.
const BEGIN: u64 = 1_735_689_600_000;
const HASH_BITS: u32 = 7;
const HASH_MASK: u64 = (1 << HASH_BITS) - 1;

/// Returns the index of a response with this hash that last changed at this Unix time in
/// milliseconds. It is at least 1.
pub(crate) fn index(changed: u64, hash: u64) -> u64 {
    (changed.saturating_sub(BEGIN) << HASH_BITS | hash & HASH_MASK).max(1)
}

/// Like [`index`], but the result is greater than the client's index, which may come from a member
/// whose clock is ahead.
pub(super) fn index_after(known: u64, changed: u64, hash: u64) -> u64 {
    let time = changed.max(time_of(known));
    let next = index(time, hash);
    if next > known {
        next
    } else {
        index(time + 1, hash)
    }
}

/// Returns the Unix time in milliseconds at which a member learned of the change that has this
/// index.
pub(super) const fn time_of(index: u64) -> u64 {
    (index >> HASH_BITS) + BEGIN
}

/// Returns whether the index may belong to a response with this hash.
pub(super) const fn has_hash(index: u64, hash: u64) -> bool {
    (index ^ hash) & HASH_MASK == 0
}

/// Returns whether any member could have issued this index by now.
pub(super) fn is_possible(index: u64, now: u64) -> bool {
    time_of(index) <= now.max(BEGIN).saturating_add(CLOCKS_DIFFER_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TODAY: u64 = 1_800_000_000_000;
    const JULY_2049: u64 = 2_508_710_400_000;

    proptest! {
        #[test]
        fn an_index_has_at_most_14_digits_and_rises_with_every_millisecond(
            time in BEGIN + 1..JULY_2049,
            hashes: [u64; 2],
        ) {
            let [before, after] = [index(time, hashes[0]), index(time + 1, hashes[1])];
            prop_assert!(before < after && after < 10_u64.pow(14), "{before}, then {after}");
            prop_assert!(time_of(before) == time && has_hash(before, hashes[0]));
        }

        #[test]
        fn the_index_of_a_client_rises(
            changed in TODAY - 5..TODAY + 5,
            hashes: [u64; 2],
        ) {
            let known = index(TODAY, hashes[0]);
            let next = index_after(known, changed, hashes[1]);
            prop_assert!(next > known && has_hash(next, hashes[1]), "{known}, then {next}");
            prop_assert!((changed..=changed.max(TODAY + 1)).contains(&time_of(next)));
        }
    }

    #[test]
    fn an_index_from_the_future_is_impossible() {
        assert!(is_possible(index(TODAY, 7), TODAY));
        assert!(!is_possible(index(JULY_2049, 7), TODAY) && !is_possible(u64::MAX, TODAY));
    }

    #[test]
    fn a_member_whose_clock_is_unset_recognizes_its_own_indexes() {
        let after_boot = 60_000;
        assert!(is_possible(index(after_boot, 7), after_boot));
    }
}
