//! The host name.

/// Returns the host name, or `localhost` if there is none. The name only labels what this machine
/// reports about itself, so a wrong name is better than failing to start. It comes from a system
/// call because `/proc` is not always available.
pub fn name() -> String {
    let system = rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned();
    let environment = std::env::var("HOSTNAME").unwrap_or_default();
    // The kernel reports "(none)" if no host name is set.
    [system.trim(), environment.trim()]
        .into_iter()
        .find(|name| !name.is_empty() && *name != "(none)")
        .unwrap_or("localhost")
        .to_owned()
}

#[cfg(test)]
mod tests {
    #[test]
    fn this_machine_has_a_name_without_blanks() {
        let name = super::name();
        assert!(
            !name.is_empty() && !name.contains(char::is_whitespace),
            "{name:?}"
        );
    }
}
