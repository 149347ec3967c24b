//! Validation of the addresses of services and nodes.

use thiserror::Error;

use super::decoder::shown;

/// Maximum length of an address. This is the limit of a DNS name.
const ADDRESS_BYTES_MAX: usize = 255;

/// Punctuation that occurs in host names, IPv6 addresses with brackets or a zone, and paths of Unix
/// sockets.
const PUNCTUATION: &str = ".-_:[]%/";

/// Additional punctuation in the URLs that frameworks register as tagged addresses.
const URL_PUNCTUATION: &str = "?=&@+,~*!";

/// The reason why [`validate_address`] rejected an address.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidAddress {
    /// The address contains a character that could act as a delimiter in a configuration file.
    #[error(
        "the address \"{}\" contains {character:?}: use an IP address or a host name",
        shown(address)
    )]
    Character {
        /// The rejected address.
        address: String,
        /// The first character that is not allowed.
        character: char,
    },
    /// The address is longer than any host name.
    #[error("the address has {bytes} bytes, but the maximum is {ADDRESS_BYTES_MAX}")]
    TooLong {
        /// The length of the rejected address.
        bytes: usize,
    },
}

/// Checks the address of a service or a node. An empty address is valid.
///
/// Templates copy addresses into the configuration files of load balancers, so an address must be a
/// single word in all of their formats: it cannot contain whitespace, quotes, semicolons, braces or
/// anything else that no IP address, host name or socket path needs.
///
/// ```
/// use thane_services::definition::validate_address;
///
/// assert!(validate_address("db-1.example.com").is_ok());
/// assert!(validate_address("10.0.0.2; server 10.0.0.3").is_err());
/// ```
///
/// # Errors
/// If the address is too long or contains such a character.
pub fn validate_address(address: &str) -> Result<(), InvalidAddress> {
    validate_with(address, "")
}

/// Like [`validate_address`], but also accepts a URL.
pub(crate) fn validate_tagged_address(address: &str) -> Result<(), InvalidAddress> {
    validate_with(
        address,
        if address.contains("://") {
            URL_PUNCTUATION
        } else {
            ""
        },
    )
}

fn validate_with(address: &str, extra: &str) -> Result<(), InvalidAddress> {
    if address.len() > ADDRESS_BYTES_MAX {
        return Err(InvalidAddress::TooLong {
            bytes: address.len(),
        });
    }
    match address
        .chars()
        .find(|c| !c.is_alphanumeric() && !PUNCTUATION.contains(*c) && !extra.contains(*c))
    {
        Some(character) => Err(InvalidAddress::Character {
            address: address.to_owned(),
            character,
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_single_word() {
        for valid in [
            "",
            "10.0.0.1",
            "[::1]",
            "fe80::1%eth0",
            "my_host.example.",
            "unix:///run/a.sock",
        ] {
            assert_eq!(validate_address(valid), Ok(()), "{valid}");
        }
        for character in "\n\r\t\0 ;{}#\"'`$\\,<>=&|\u{85}\u{2028}".chars() {
            let address = format!("10.0.0.1{character}x");
            assert_eq!(
                validate_address(&address),
                Err(InvalidAddress::Character { address, character })
            );
        }
        assert_eq!(
            validate_address(&"a".repeat(256)),
            Err(InvalidAddress::TooLong { bytes: 256 })
        );
    }
}
