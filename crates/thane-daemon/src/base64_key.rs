//! Decoding of base64 keys as given to `-encrypt`. Errors use Go's messages, which Serf users are
//! used to.

use anyhow::anyhow;

/// Decodes standard padded base64, ignoring line breaks.
///
/// # Errors
/// Go's message, with the offset of the invalid byte. Line breaks do not count.
pub fn decode(text: &str) -> anyhow::Result<Vec<u8>> {
    use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
    use base64::{DecodeError, Engine as _};

    let engine = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
    );
    let unbroken: Vec<_> = text
        .bytes()
        .filter(|byte| !matches!(byte, b'\r' | b'\n'))
        .collect();
    engine.decode(&unbroken).map_err(|fault| {
        let position = match fault {
            DecodeError::InvalidByte(position, _) => position,
            // Go reports the start of the incomplete group.
            _ => unbroken.len() / 4 * 4,
        };
        anyhow!("illegal base64 data at input byte {position}")
    })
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
            ("short", 4),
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
