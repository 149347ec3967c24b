//! Decoding of base64 keys as given to `-encrypt`. Errors use Go's messages, which Serf users are
//! used to.

use anyhow::anyhow;

/// Decodes standard padded base64, ignoring line breaks.
///
/// # Errors
/// Go's message, with the offset of the invalid byte.
pub fn decode(text: &str) -> anyhow::Result<Vec<u8>> {
    use base64::Engine as _;
    use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};

    let engine = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
    );
    let unbroken: Vec<_> = text
        .bytes()
        .filter(|byte| !matches!(byte, b'\r' | b'\n'))
        .collect();
    engine
        .decode(unbroken)
        .map_err(|_fault| anyhow!("illegal base64 data at input byte {}", fault_position(text)))
}

/// Returns the offset at which Go's decoder fails: the first invalid byte, or the start of an
/// incomplete group.
fn fault_position(text: &str) -> usize {
    let mut group = 0;
    let mut group_start = 0;
    let mut bytes = text
        .bytes()
        .enumerate()
        .filter(|(_, byte)| !matches!(byte, b'\r' | b'\n'));
    while let Some((position, byte)) = bytes.next() {
        if group == 0 {
            group_start = position;
        }
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/' => group = (group + 1) % 4,
            b'=' if group == 3 => return bytes.next().map_or(text.len(), |(position, _)| position),
            b'=' if group == 2 => {
                return match bytes.next() {
                    Some((_, b'=')) => bytes.next().map_or(text.len(), |(position, _)| position),
                    // Go reports the byte before the one that should have been padding.
                    Some((position, _)) => position - 1,
                    None => text.len(),
                };
            }
            _ => return position,
        }
    }
    if group == 0 { text.len() } else { group_start }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_in_base64_are_found_where_go_finds_them() {
        for (text, position) in [
            ("%%%", 0),
            ("YWJj*", 4),
            ("YWJ", 0),
            ("YWJjYW", 4),
            ("YW=x", 2),
            ("Y===", 1),
            ("YWJjYQ==x", 8),
        ] {
            let message = format!("illegal base64 data at input byte {position}");
            assert_eq!(decode(text).unwrap_err().to_string(), message, "{text}");
        }
        assert_eq!(
            decode("MDEyMzQ1Njc4OWFiY2RlZg==").unwrap(),
            b"0123456789abcdef".to_vec()
        );
        assert_eq!(decode("YW\nJj").unwrap(), b"abc".to_vec());
    }
}
