//! `thane ui`: opens the web UI.

use thane_term::browser;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output};
use thane_wire::rpc::PageAddress;

use super::connection::{call, token, with_connection};

thane_term::flags! {
    PRINT: bool = "print",
}

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "ui [flags]",
        "Open the web UI",
        "Opens the web UI, a live view of the cluster as the agent sees it. The agent must run \
         with -http-addr. If no display is available, only prints the URL.",
    ))
    .flag(PRINT, "Print the URL without opening a browser.")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let address = call(parsed, "getting the web UI's address", &PageAddress)?;
    // Put the token in the URL fragment, which never reaches logs or other sites.
    let token = token(parsed);
    let token = if token.is_empty() {
        token
    } else {
        format!("#token={}", percent_encoded(&token))
    };
    let address = format!("{address}/ui/{token}");
    output.line(&address)?;
    if !parsed[PRINT] {
        browser::open(&address);
    }
    Ok(())
}

fn percent_encoded(text: &str) -> String {
    text.bytes()
        .map(|byte| {
            if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_stays_whole_in_an_address() {
        assert_eq!(percent_encoded("a-B_1 #%ü"), "a-B_1%20%23%25%C3%BC");
    }
}
