//! Hashes of response contents. They are the same on all members, regardless of the Rust version.

/// The hash of a sequence of strings and numbers: FNV-1a, with the `MurmurHash3` finalizer so that
/// all bits are well mixed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    pub(crate) const fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    pub(crate) fn bytes(mut self, bytes: &[u8]) -> Self {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
        self
    }

    pub(crate) fn number(self, number: u64) -> Self {
        self.bytes(&number.to_le_bytes())
    }

    /// Adds a string and a terminator, so that `ab`, `c` hashes differently from `a`, `bc`.
    pub(crate) fn text(self, text: &str) -> Self {
        self.bytes(text.as_bytes()).bytes(&[0xff])
    }

    pub(crate) fn finish(self) -> u64 {
        let mut hash = self.0;
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
        hash = (hash ^ (hash >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        hash ^ (hash >> 33)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_never_changes() {
        let hash = Fingerprint::new().text("web").number(7).finish();
        assert_eq!(
            hash, 0xa620_3dda_bbd0_5ab6,
            "the hash must be stable across versions"
        );
        assert_ne!(
            Fingerprint::new().text("ab").text("c").finish(),
            Fingerprint::new().text("a").text("bc").finish()
        );
    }
}
