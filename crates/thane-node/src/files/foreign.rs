//! Recognizes common file formats, so that an error can say what kind of file was given by mistake.

/// Identifies the kind of a file from its first bytes.
pub(crate) fn kind_of(file: &[u8]) -> &'static str {
    match file.trim_ascii_start() {
        [b'[', rest @ ..] if rest.trim_ascii_start().starts_with(b"\"") => {
            "a JSON list, such as a keyring"
        }
        [b'{' | b'[', ..] => "a JSON file, such as a configuration",
        _ if file.starts_with(&thane_core::recording::MAGIC[..8]) => "a recording",
        _ if thane_core::snapshot::is_snapshot(file) => "a snapshot",
        _ if !file.contains(&0) => "a text file",
        _ => "a binary file",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_recognized_by_their_first_bytes() {
        for (file, kind) in [
            (&b" [\"MDEy"[..], "a JSON list, such as a keyring"),
            (b"{\"a\": 1}", "a JSON file, such as a configuration"),
            (b"clock: 7\n", "a snapshot"),
            (b"some notes\n", "a text file"),
            (
                b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x03\0>\0",
                "a binary file",
            ),
            (thane_core::recording::MAGIC, "a recording"),
        ] {
            assert_eq!(kind_of(file), kind, "{file:?}");
        }
    }
}
