//! Numeric addresses, and strings that only look like addresses.
//!
//! The system resolver accepts forms that users do not intend: it reads `010.0.0.1` as octal
//! (8.0.0.1), `127.1` as 127.0.0.1, and `7946` as 0.0.31.10. A typo could join, control or
//! advertise the wrong machine. Go's resolver, and therefore Serf, accepts none of these.

use std::net::{IpAddr, Ipv4Addr};

use super::Problem;

/// Parses an IP address. Returns `None` if the string can only be a name, or an IPv6 address with a
/// zone.
///
/// # Errors
/// If the string looks like a numeric address but is invalid.
pub(crate) fn ip(text: &str) -> Result<Option<IpAddr>, Problem> {
    if let Ok(ip) = text.parse() {
        return Ok(Some(ip));
    }
    if text.contains(':') && !text.contains('%') {
        return Err(Problem::NoIpv6 {
            text: text.to_owned(),
        });
    }
    let parts: Vec<_> = text.trim_end_matches('.').split('.').collect();
    let numbers: Option<Vec<u64>> = parts.iter().map(|part| number(part)).collect();
    // A single number beyond 32 bits is never an address. Some containers have such names.
    match numbers.as_deref() {
        None => Ok(None),
        Some([single]) if u32::try_from(*single).is_err() => Ok(None),
        Some(_) => Err(Problem::NoIpv4 {
            text: text.to_owned(),
            meant: meant(&parts),
        }),
    }
}

/// Parses a C-style number: decimal, octal after 0, or hexadecimal after 0x. Saturates on overflow.
fn number(text: &str) -> Option<u64> {
    let hexadecimal = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X"));
    let (digits, radix) = hexadecimal.map_or((text, 10), |digits| (digits, 16));
    // A string such as 08 is not valid octal, but it is not a name either.
    let is_number = !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix));
    is_number.then(|| u64::from_str_radix(digits, radix).unwrap_or(u64::MAX))
}

/// The likely meaning of four numbers with leading zeros.
fn meant(parts: &[&str]) -> Option<Ipv4Addr> {
    let octets: Vec<u8> = parts
        .iter()
        .map(|part| part.parse().ok())
        .collect::<Option<_>>()?;
    <[u8; 4]>::try_from(octets).ok().map(Ipv4Addr::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_numeric_addresses_are_accepted() {
        for (text, expected) in [
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("::ffff:10.0.0.1", "::ffff:10.0.0.1"),
        ] {
            assert_eq!(ip(text), Ok(Some(expected.parse().unwrap())), "{text}");
        }
        for name in [
            "localhost",
            "web-1",
            "10.example",
            "1a",
            "0xyz",
            "fe80::1%eth0",
            "123456789012",
            "",
            "a.1",
        ] {
            assert_eq!(ip(name), Ok(None), "{name}");
        }
        for text in [
            "127.070.0.1",
            "127.1",
            "0x7f.1",
            "0x7f000001",
            "2130706433",
            "7946",
            "0",
            "010.0.0.1",
            "10.0.0.256",
            "08.0.0.1",
            "1.2.3.4.5",
            "127.0.0.1.",
            "99999999999999999999.1",
        ] {
            let problem = ip(text).unwrap_err().to_string();
            let start = format!("lookup {text}: no such host; an IPv4 address has four numbers");
            assert!(problem.starts_with(&start), "{problem}");
        }
        assert!(
            ip("127.070.0.1")
                .unwrap_err()
                .to_string()
                .ends_with("did you mean 127.70.0.1?")
        );
        for text in ["1::2::3", "::1:", "10.0.0.1:7946:1", "::ffff:127.070.0.1"] {
            let problem = ip(text).unwrap_err().to_string();
            assert!(
                problem.starts_with(&format!(
                    "lookup {text}: no such host; this is not a valid IPv6 address"
                )),
                "{problem}"
            );
        }
    }
}
