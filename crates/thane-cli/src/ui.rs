//! `thane ui`: opens the web UI.

use std::net::{SocketAddr, TcpStream};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use thane_api::client::Client;
use thane_term::browser;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Output, complain};
use thane_wire::gossip::ip_from_bytes;
use thane_wire::rpc::PageAddress;

use super::connection::{connect, failed, from_environment, is_local, token, with_connection};

thane_term::flags! {
    PRINT: bool = "print",
}

pub fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "ui [flags]",
        "Open the web UI",
        "Opens the web UI, a live view of the cluster as the agent sees it. The agent must run \
         with -http-addr. If no display is available, only prints the URL. Set $THANE_HTTP_ADDR if you reach \
         the agent through a tunnel.",
    ))
    .flag(PRINT, "Print the URL without opening a browser.")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let mut client = connect(parsed)?;
    let mut address = client
        .call(&PageAddress)
        .map_err(|error| failed("getting the web UI's address", &error))?;
    let (scheme, host) = address.split_once("://").unwrap_or_default();
    match from_environment(&["THANE_HTTP_ADDR"]).filter(|it| !it.starts_with("unix:")) {
        Some(url) if url.contains("://") => url.trim_end_matches('/').clone_into(&mut address),
        Some(host) => address = format!("{scheme}://{host}"),
        None if host
            .parse()
            .is_ok_and(|addr| is_elsewhere(&mut client, addr)) =>
        {
            complain(
                "This address seems to be on another machine, so it has no token. Forward the port, and set THANE_HTTP_ADDR to its local end.\n",
            );
            return Ok(output.line(&format!("{address}/ui/"))?);
        }
        None => {}
    }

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

/// Whether this is another machine's loopback address. Here, any other program could have that port.
fn is_elsewhere(client: &mut Client, addr: SocketAddr) -> bool {
    let members = client.members().unwrap_or_default();
    let is_outsider = !members.is_empty()
        && !members
            .iter()
            .filter_map(|it| ip_from_bytes(it.addr.as_ref()?))
            .any(|ip| is_local(ip.to_canonical()));
    addr.ip().is_loopback() && (is_outsider || TcpStream::connect(addr).is_err())
}

fn percent_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_stays_whole_in_an_address() {
        assert_eq!(percent_encoded("a-B_1 #%ü"), "a-B_1%20%23%25%C3%BC");
    }
}
