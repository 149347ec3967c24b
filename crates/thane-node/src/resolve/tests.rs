use super::*;

#[tokio::test]
async fn addresses_need_no_server_and_names_of_the_machine_none_of_ours() {
    // No DNS server listens at this address.
    let resolver = Resolver {
        servers: vec!["127.0.83.53:9".parse().unwrap()],
        ..Resolver::default()
    };
    for (host, expected) in [
        ("10.0.0.1", "10.0.0.1:7"),
        ("::1", "[::1]:7"),
        ("localhost", "127.0.0.1:7"),
    ] {
        let found = resolver
            .addresses(&Place::new(host.to_owned(), None, 7))
            .await
            .unwrap();
        assert!(
            found.contains(&expected.parse().unwrap()),
            "{host}: {found:?}"
        );
    }
}

#[test]
fn system_errors_get_gos_wording_and_a_fix() {
    for (said, expected) in [
        (
            "failed to lookup address information: Name or service not known",
            "lookup x.example: no such host; check the spelling, or use a DNS server that knows \
             this name",
        ),
        (
            "failed to lookup address information: Temporary failure in name resolution",
            "lookup x.example: this machine's DNS servers are not responding (see \
             /etc/resolv.conf)",
        ),
        ("something else", "lookup x.example: something else"),
    ] {
        let problem = Problem::of_the_system("x.example", &std::io::Error::other(said));
        assert_eq!(problem.to_string(), expected);
    }
}

#[cfg(feature = "dns")]
#[test]
fn servers_are_addresses_with_or_without_a_port() {
    for (text, expected) in [
        ("127.0.0.1", Ok("127.0.0.1:53")),
        ("127.0.0.1:8600", Ok("127.0.0.1:8600")),
        ("::1", Ok("[::1]:53")),
        ("[::1]", Ok("[::1]:53")),
        ("[::1]:8600", Ok("[::1]:8600")),
        (" 127.0.0.1 ", Ok("127.0.0.1:53")),
        (":8600", Ok("127.0.0.1:8600")),
        ("127.070.0.1", Err(())),
        ("127.1:53", Err(())),
        ("dns.example", Err(())),
        ("127.0.0.1:", Err(())),
        ("", Err(())),
    ] {
        let found = parse_server(text)
            .map(|addr| addr.to_string())
            .map_err(drop);
        assert_eq!(found, expected.map(str::to_owned), "{text:?}");
    }
}
