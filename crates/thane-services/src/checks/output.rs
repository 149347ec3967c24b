//! Size limits for the output of a check.

use std::collections::VecDeque;

/// Maximum size of an output, as in Consul.
pub(super) const OUTPUT_BYTES_MAX: usize = 4 << 10;

/// Truncates an output to the maximum size.
pub(crate) fn shortened(mut output: String) -> String {
    output.truncate(prefix(&output, OUTPUT_BYTES_MAX).len());
    output
}

/// The longest prefix of `output` that has at most `bytes_max` bytes.
pub(crate) fn prefix(output: &str, bytes_max: usize) -> &str {
    (0..=bytes_max.min(output.len()))
        .rev()
        .find_map(|end| output.get(..end))
        .unwrap_or_default()
}

/// The last bytes of an output of any length.
#[derive(Debug, Default)]
pub(super) struct Tail {
    bytes: VecDeque<u8>,
    total: u64,
}

impl Tail {
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.total += bytes.len() as u64;
        self.bytes
            .extend(&bytes[bytes.len().saturating_sub(OUTPUT_BYTES_MAX)..]);
        let surplus = self.bytes.len().saturating_sub(OUTPUT_BYTES_MAX);
        self.bytes.drain(..surplus);
    }

    /// Returns the output. If it was truncated, it starts with the same notice as in Consul.
    pub(super) fn text(&mut self) -> String {
        let captured = self.bytes.len();
        let text = String::from_utf8_lossy(self.bytes.make_contiguous());
        if self.total > captured as u64 {
            return format!("Captured {captured} of {} bytes\n...\n{text}", self.total);
        }
        text.into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_long_output_is_kept() {
        let mut tail = Tail::default();
        tail.extend(b"all of it");
        assert_eq!(tail.text(), "all of it");
        for _ in 0..3 {
            tail.extend(&[b'x'; OUTPUT_BYTES_MAX + 1]);
        }
        tail.extend(b"end");
        let text = tail.text();
        assert!(
            text.starts_with("Captured 4096 of 12303 bytes\n...\nx") && text.ends_with("xend"),
            "{text}"
        );
    }

    #[test]
    fn output_is_truncated_at_a_character_boundary() {
        let text = shortened(format!("x{}", "ä".repeat(OUTPUT_BYTES_MAX)));
        assert_eq!(
            (text.len(), text.chars().last()),
            (OUTPUT_BYTES_MAX - 1, Some('ä'))
        );
    }
}
