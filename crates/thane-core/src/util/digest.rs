//! Hashing for digests. It must be identical in all releases, or members with equal state would
//! never get equal digests.

/// Mixes every input bit into every output bit, using the finalizer of `SplitMix64`. Must not
/// change between releases.
pub(crate) fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_stay_as_they_are() {
        assert_eq!(
            [mix(0), mix(1), mix(u64::MAX)],
            [0, 0x5692_161d_100b_05e5, 0xb4d0_55fc_f2cb_bd7b]
        );
    }
}
