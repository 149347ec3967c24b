//! The layout of an index: the millisecond of the last change, followed by a few bits of the
//! response's hash.
//!
//! Lua prints a number with at most 14 digits, so clients such as APISIX cannot send a longer index
//! back. The time needs millisecond precision to keep consecutive writes in order, which leaves
//! seven bits for the hash.
//!
//! Agents of earlier releases use a longer layout. A client that sends such an index gets its
//! response in the same layout, so its index does not decrease during an upgrade, and the client
//! can block at old and new agents alike.

/// Maximum difference between members' clocks in milliseconds, including the time that a change
/// takes to reach them.
pub(super) const CLOCKS_DIFFER_MAX: u64 = 10_000;

/// How a time and a hash are packed into an index.
#[derive(Debug, Clone, Copy)]
struct Layout {
    /// The Unix time of index 0, in milliseconds.
    begin: u64,
    hash_bits: u32,
}

impl Layout {
    /// Counts from 2025, and has at most 14 digits until 2049.
    const SHORT: Self = Self {
        begin: 1_735_689_600_000,
        hash_bits: 7,
    };
    /// Counts from 2020.
    const LONG: Self = Self {
        begin: 1_577_836_800_000,
        hash_bits: 12,
    };
    /// Long indexes have been above this number since 2024, and short ones stay below it until 2164.
    const LONG_MIN: u64 = 1 << 49;

    const fn of(index: u64) -> Self {
        if index < Self::LONG_MIN {
            Self::SHORT
        } else {
            Self::LONG
        }
    }

    const fn hash_mask(self) -> u64 {
        (1 << self.hash_bits) - 1
    }

    fn pack(self, time: u64, hash: u64) -> u64 {
        (time.saturating_sub(self.begin) << self.hash_bits | hash & self.hash_mask()).max(1)
    }
}

/// Returns the index of a response with this hash that last changed at this Unix time in
/// milliseconds. It is at least 1.
pub(crate) fn index(changed: u64, hash: u64) -> u64 {
    Layout::SHORT.pack(changed, hash)
}

/// Like [`index`], but the result is greater than the client's index, which may come from a member
/// whose clock is ahead.
pub(super) fn index_after(known: u64, changed: u64, hash: u64) -> u64 {
    let layout = Layout::of(known);
    let time = changed.max(time_of(known));
    let next = layout.pack(time, hash);
    if next > known {
        next
    } else {
        layout.pack(time + 1, hash)
    }
}

/// Returns the Unix time in milliseconds at which a member learned of the change that has this
/// index.
pub(super) const fn time_of(index: u64) -> u64 {
    let layout = Layout::of(index);
    (index >> layout.hash_bits) + layout.begin
}

/// Returns whether the index may belong to a response with this hash.
pub(super) const fn has_hash(index: u64, hash: u64) -> bool {
    (index ^ hash) & Layout::of(index).hash_mask() == 0
}

/// Returns whether any member could have issued this index by now.
pub(super) fn is_possible(index: u64, now: u64) -> bool {
    time_of(index)
        <= now
            .max(Layout::SHORT.begin)
            .saturating_add(CLOCKS_DIFFER_MAX)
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
            time in Layout::SHORT.begin + 1..JULY_2049,
            hashes: [u64; 2],
        ) {
            let [before, after] = [index(time, hashes[0]), index(time + 1, hashes[1])];
            prop_assert!(before < after && after < 10_u64.pow(14), "{before}, then {after}");
            prop_assert!(time_of(before) == time && has_hash(before, hashes[0]));
        }

        #[test]
        fn the_index_of_a_client_rises_and_keeps_its_layout(
            is_long: bool,
            changed in TODAY - 5..TODAY + 5,
            hashes: [u64; 2],
        ) {
            let known = if is_long { Layout::LONG } else { Layout::SHORT }.pack(TODAY, hashes[0]);
            let next = index_after(known, changed, hashes[1]);
            prop_assert!(next > known && has_hash(next, hashes[1]), "{known}, then {next}");
            prop_assert!((changed..=changed.max(TODAY + 1)).contains(&time_of(next)));
            prop_assert_eq!(next >= Layout::LONG_MIN, is_long);
        }
    }

    #[test]
    fn an_index_of_an_earlier_release_is_understood() {
        let issued = 902_735_711_485_454;
        assert_eq!(time_of(issued), 1_798_231_260_811);
        assert!(has_hash(issued, 0x7e0e) && !has_hash(issued, 0x7f0e));
        assert!(is_possible(issued, TODAY) && !is_possible(u64::MAX, TODAY));
    }

    #[test]
    fn a_member_whose_clock_is_unset_recognizes_its_own_indexes() {
        let after_boot = 60_000;
        assert!(is_possible(index(after_boot, 7), after_boot));
    }
}
