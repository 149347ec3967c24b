use std::collections::BTreeMap;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::*;
use crate::definition::{CheckDefinition, request};

const LIMIT: Duration = Duration::from_secs(20);

fn check(probe: Probe, timeout: Duration) -> CheckDefinition {
    CheckDefinition {
        id: None,
        name: String::new(),
        notes: String::new(),
        service_id: None,
        initial: Health::Critical,
        probe,
        interval: LIMIT,
        timeout,
        success_before_passing: 0,
        failures_before_critical: 0,
        deregister_after: None,
        options: crate::definition::CheckOptions::default(),
    }
}

fn get(url: String) -> Probe {
    let (method, header, body) = Default::default();
    Probe::Http {
        url,
        method,
        header,
        body,
        tls_skip_verify: false,
    }
}

async fn run(probe: Probe) -> (Health, String) {
    run_for(probe, LIMIT).await
}

async fn run_for(probe: Probe, timeout: Duration) -> (Health, String) {
    result(&Probes::new(), &check(probe, timeout)).await
}

/// Runs a check that is defined by these request keys.
async fn run_json(keys: &str) -> (Health, String) {
    result(&Probes::new(), &spec(keys)).await
}

fn spec(keys: &str) -> CheckDefinition {
    request::check(format!(r#"{{"Name": "c", "Interval": "1s", {keys}}}"#).as_bytes()).unwrap()
}

async fn result(probes: &Probes, check: &CheckDefinition) -> (Health, String) {
    match probes.run(check, &mut Pace::Unknown).await {
        Outcome::Result(health, output) => (health, output),
        not_run => panic!("the probe could not run: {not_run:?}"),
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns an address on which nothing listens.
async fn closed() -> String {
    listen().await.1
}

async fn read_request(stream: &mut TcpStream) -> String {
    let mut request = Vec::new();
    let end = |request: &[u8]| {
        let text = String::from_utf8_lossy(request).to_lowercase();
        let head = text.find("\r\n\r\n")? + 4;
        let length = text
            .split_once("content-length: ")
            .and_then(|(_, rest)| rest.split("\r\n").next()?.parse().ok());
        Some(head + length.unwrap_or(0))
    };
    while end(&request).is_none_or(|end| request.len() < end) {
        assert!(
            stream.read_buf(&mut request).await.unwrap() > 0,
            "half a request"
        );
    }
    String::from_utf8(request).unwrap()
}

/// Starts a server that sends these responses, one per connection. Returns its address, and the
/// requests that it receives.
async fn serve(answers: &[&str]) -> (String, tokio::task::JoinHandle<Vec<String>>) {
    let (listener, address) = listen().await;
    let answers: Vec<_> = answers.iter().map(|answer| (*answer).to_owned()).collect();
    let requests = tokio::spawn(async move {
        let mut requests = Vec::new();
        for answer in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            requests.push(read_request(&mut stream).await);
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        requests
    });
    (address, requests)
}

#[tokio::test]
async fn the_status_of_http_is_the_state() {
    for (answer, health, shown) in [
        (
            "200 OK\r\nContent-Length: 4\r\n\r\nfine",
            Health::Passing,
            "200 OK Output: fine",
        ),
        (
            "204 No Content\r\n\r\n",
            Health::Passing,
            "204 No Content Output: ",
        ),
        (
            "429 Too Many Requests\r\nContent-Length: 0\r\n\r\n",
            Health::Warning,
            "429 Too Many Requests Output: ",
        ),
        (
            "500 Internal Server Error\r\n\r\nbad",
            Health::Critical,
            "500 Internal Server Error Output: bad",
        ),
        (
            "599 Own Words\r\nContent-Length: 0\r\n\r\n",
            Health::Critical,
            "599 Own Words Output: ",
        ),
    ] {
        let (address, _) = serve(&[&format!("HTTP/1.1 {answer}")]).await;
        let url = format!("http://{address}/");
        assert_eq!(
            run(get(url.clone())).await,
            (health, format!("HTTP GET {url}: {shown}"))
        );
    }
}

#[tokio::test]
async fn a_request_follows_its_check_definition() {
    let (address, requests) = serve(&["HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"]).await;
    let port = address.rsplit_once(':').unwrap().1;
    let probe = Probe::Http {
        // This is the format that Fabio sends.
        url: format!("http://me:secret@[127.0.0.1]:{port}/health?deep=1"),
        method: "POST".to_owned(),
        header: BTreeMap::from([("X-Own".to_owned(), vec!["1".to_owned(), "2".to_owned()])]),
        body: "ping".to_owned(),
        tls_skip_verify: false,
    };
    let (health, output) = run(probe).await;
    assert!(
        health == Health::Passing && output.contains(&format!("//[127.0.0.1]:{port}/health: 200")),
        "{output}"
    );
    let request = requests.await.unwrap().remove(0);
    assert!(
        request.starts_with("POST /health?deep=1 HTTP/1.1\r\n")
            && request.ends_with("\r\n\r\nping"),
        "{request}"
    );
    let request = request.to_lowercase();
    for line in [
        "x-own: 1",
        "x-own: 2",
        "user-agent: consul health check",
        &format!("host: {address}"),
        "authorization: basic bwu6c2vjcmv0",
    ] {
        assert!(
            request.contains(&format!("\r\n{line}\r\n")),
            "{line:?} is missing: {request}"
        );
    }
}

#[tokio::test]
async fn redirects_are_followed() {
    let ok = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    let (address, requests) = serve(&[
        "HTTP/1.1 302 Found\r\nLocation: deeper?x#part\r\n\r\n",
        "HTTP/1.1 307 Temporary Redirect\r\nLocation: /top\r\n\r\n",
        ok,
    ])
    .await;
    let (health, output) = run(get(format!("http://{address}/a/b"))).await;
    assert_eq!(health, Health::Passing, "{output}");
    let paths: Vec<_> = requests
        .await
        .unwrap()
        .iter()
        .map(|request| request.split(' ').nth(1).unwrap().to_owned())
        .collect();
    assert_eq!(paths, ["/a/b", "/a/deeper?x", "/top"]);

    let nowhere = "HTTP/1.1 301 Moved Permanently\r\nContent-Length: 0\r\n\r\n";
    let url = format!("http://{}/", serve(&[nowhere]).await.0);
    let expected = format!("Get {url}: 301 response missing Location header");
    assert_eq!(run(get(url)).await, (Health::Critical, expected));

    let (address, _) = serve(&["HTTP/1.1 302 Found\r\nLocation: /again\r\n\r\n"; 11]).await;
    let (health, output) = run(get(format!("http://{address}/"))).await;
    assert_eq!(health, Health::Critical);
    assert!(
        output.ends_with("/again: stopped after 10 redirects"),
        "{output}"
    );
}

#[tokio::test]
async fn a_server_that_misbehaves_is_critical_in_time() {
    let short = Duration::from_millis(300);
    let url = format!("http://{}/", closed().await);
    let refused = format!(
        "Get {url}: dial tcp {}: connect: connection refused",
        &url[7..url.len() - 1]
    );
    assert_eq!(run(get(url)).await, (Health::Critical, refused));

    let (silent, address) = listen().await;
    let (health, output) = run_for(get(format!("http://{address}/")), short).await;
    assert_eq!(health, Health::Critical);
    assert!(output.contains("context deadline exceeded"), "{output}");
    drop(silent);

    let (address, _) = serve(&[""]).await;
    let (health, output) = run(get(format!("http://{address}/"))).await;
    assert_eq!(
        (health, output),
        (Health::Critical, format!("Get http://{address}/: EOF"))
    );

    let (address, _) = serve(&["SSH-2.0-OpenSSH_9.2\r\n"]).await;
    let (health, output) = run(get(format!("http://{address}/"))).await;
    assert_eq!(health, Health::Critical, "{output}");

    for url in [
        "ftp://127.0.0.1/",
        "127.0.0.1:80",
        "http://",
        "http://a b/",
        "http://127.0.0.1:99999/",
    ] {
        let (health, output) = run(get(url.to_owned())).await;
        assert!(
            health == Health::Critical && output.starts_with("Get "),
            "{url}: {output}"
        );
    }
}

#[tokio::test]
async fn a_body_without_end_does_not_hide_the_status() {
    let (listener, address) = listen().await;
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_request(&mut stream).await;
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        // Keep sending until the probe disconnects.
        while stream.write_all(&[b'x'; 1024]).await.is_ok() {}
    });
    let (health, output) = run(get(format!("http://{address}/"))).await;
    assert_eq!((health, output.len()), (Health::Passing, 4096));
    served.await.unwrap();

    let (listener, address) = listen().await;
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        read_request(&mut stream).await;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\nhalf")
            .await
            .unwrap();
        assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
    });
    let (health, output) = run_for(
        get(format!("http://{address}/")),
        Duration::from_millis(300),
    )
    .await;
    assert!(
        health == Health::Passing && output.ends_with("Output: half"),
        "{output}"
    );
    served.await.unwrap();
}

#[tokio::test]
async fn a_port_is_open_or_not() {
    let (_listener, address) = listen().await;
    let open = (Health::Passing, format!("TCP connect {address}: Success"));
    assert_eq!(
        run(Probe::Tcp {
            address: address.clone()
        })
        .await,
        open
    );
    let port = address.rsplit_once(':').unwrap().1;
    assert_eq!(
        run(Probe::Tcp {
            address: format!("localhost:{port}")
        })
        .await
        .0,
        Health::Passing
    );
    let address = closed().await;
    let refused = format!("dial tcp {address}: connect: connection refused");
    assert_eq!(
        run(Probe::Tcp { address }).await,
        (Health::Critical, refused)
    );
    let (health, output) = run(Probe::Tcp {
        address: "127.0.0.1".to_owned(),
    })
    .await;
    assert_eq!(
        (health, output.as_str()),
        (
            Health::Critical,
            "dial tcp: address 127.0.0.1: missing port in address"
        )
    );
}

fn script(text: &str) -> Probe {
    Probe::Script {
        args: ["/bin/sh", "-c", text].map(str::to_owned).to_vec(),
    }
}

#[tokio::test]
async fn the_exit_code_of_a_script_is_the_state() {
    for (text, expected) in [
        ("echo fine", (Health::Passing, "fine\n")),
        (
            "echo out; echo err >&2; exit 1",
            (Health::Warning, "out\nerr\n"),
        ),
        ("exit 2", (Health::Critical, "")),
        (
            "kill -9 $$",
            (Health::Critical, "The command was killed by signal 9"),
        ),
        (
            "echo up; kill -9 $$",
            (Health::Critical, "The command was killed by signal 9: up\n"),
        ),
        ("echo up; sleep 600 & exit 0", (Health::Passing, "up\n")),
    ] {
        let (health, output) = run(script(text)).await;
        assert_eq!((health, output.as_str()), expected, "{text}");
    }
    let missing = Probe::Script {
        args: vec!["/no/such/program".to_owned()],
    };
    let expected = "fork/exec /no/such/program: no such file or directory".to_owned();
    assert_eq!(run(missing).await, (Health::Critical, expected));
}

#[tokio::test]
async fn a_script_that_times_out_is_killed_with_its_descendants() {
    let (listener, address) = listen().await;
    let port = address.rsplit_once(':').unwrap().1;
    // The connection closes when the last process has exited.
    let text = format!("exec 3<>/dev/tcp/127.0.0.1/{port}; echo begun; sleep 600 & sleep 600");
    let args = ["/bin/bash", "-c", &text].map(str::to_owned).to_vec();
    let running = run_for(Probe::Script { args }, Duration::from_secs(2));
    let ended = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read(&mut [0]).await.unwrap()
    };
    let both = Box::pin(async { tokio::join!(running, ended) });
    let ((health, output), read) = timeout(LIMIT, both).await.unwrap();
    assert_eq!(
        (health, output.as_str()),
        (Health::Critical, "Timed out (2s) running check: begun\n")
    );
    assert_eq!(read, 0);
}

/// Starts a gRPC health server that responds differently for each service.
async fn serve_grpc() -> String {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((request, mut respond))) = connection.accept().await {
                    assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
                    let response =
                        ::http::Response::builder().header("content-type", "application/grpc");
                    tokio::spawn(async move {
                        let mut body = request.into_body();
                        let mut message = Vec::new();
                        while let Some(Ok(bytes)) = body.data().await {
                            message.extend_from_slice(&bytes);
                        }
                        let status = match &message[5..] {
                            b"" | b"\x0a\x02up" => 1,
                            b"\x0a\x04down" => 2,
                            _ => {
                                let response = response
                                    .header("grpc-status", "5")
                                    .header("grpc-message", "unknown");
                                respond
                                    .send_response(response.body(()).unwrap(), true)
                                    .unwrap();
                                return;
                            }
                        };
                        let mut body = respond
                            .send_response(response.body(()).unwrap(), false)
                            .unwrap();
                        body.send_data(vec![0, 0, 0, 0, 2, 8, status].into(), false)
                            .unwrap();
                        let trailers = [("grpc-status", "0")].map(|(name, value)| {
                            (
                                ::http::HeaderName::from_static(name),
                                ::http::HeaderValue::from_static(value),
                            )
                        });
                        body.send_trailers(trailers.into_iter().collect()).unwrap();
                    });
                }
            });
        }
    });
    address
}

#[tokio::test]
async fn the_grpc_health_service_is_queried() {
    let address = serve_grpc().await;
    for (service, health, end) in [
        ("", Health::Passing, "success"),
        ("/up", Health::Passing, "success"),
        (
            "/down",
            Health::Critical,
            "the service reported status NOT_SERVING",
        ),
        (
            "/none",
            Health::Critical,
            "rpc error: code = 5 desc = unknown",
        ),
    ] {
        let target = format!("{address}{service}");
        let expected = (health, format!("gRPC check {target}: {end}"));
        assert_eq!(
            run(Probe::Grpc {
                target,
                use_tls: false,
                tls_skip_verify: false
            })
            .await,
            expected
        );
    }
    let (address, _) = serve(&["HTTP/1.1 400 Bad Request\r\n\r\n"]).await;
    let probe = Probe::Grpc {
        target: address,
        use_tls: false,
        tls_skip_verify: false,
    };
    let (health, output) = run_for(probe, Duration::from_millis(500)).await;
    assert_eq!(health, Health::Critical, "{output}");
}

/// Starts a TLS server with an untrusted certificate that speaks this protocol.
async fn serve_tls(protocol: &str, answer: &'static [u8]) -> String {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};

    let certificate = CertificateDer::from(&include_bytes!("tests/certificate.der")[..]);
    let key = PrivateKeyDer::try_from(&include_bytes!("tests/key.der")[..]).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    config.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(mut stream) = acceptor.accept(stream).await {
                _ = stream.read(&mut [0; 4096]).await;
                _ = stream.write_all(answer).await;
                _ = stream.shutdown().await;
            }
        }
    });
    address
}

#[tokio::test]
async fn an_untrusted_certificate_is_accepted_only_with_skip_verify() {
    let address = serve_tls(
        "http/1.1",
        b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret",
    )
    .await;
    for skip in [true, false] {
        let (method, header, body) = Default::default();
        let url = format!("https://{address}/");
        let (health, output) = run(Probe::Http {
            url,
            method,
            header,
            body,
            tls_skip_verify: skip,
        })
        .await;
        if skip {
            assert_eq!(
                (health, output.ends_with("Output: secret")),
                (Health::Passing, true),
                "{output}"
            );
        } else {
            assert_eq!(
                (health, output.contains("/: tls: ")),
                (Health::Critical, true),
                "{output}"
            );
        }
    }
    let settings_of_http2 = b"\0\0\0\x04\0\0\0\0\0";
    let target = serve_tls("h2", settings_of_http2).await;
    let (health, output) = run(Probe::Grpc {
        target,
        use_tls: true,
        tls_skip_verify: true,
    })
    .await;
    assert!(
        health == Health::Critical && !output.contains("tls: "),
        "the handshake succeeds, but the request fails: {output}"
    );
}

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

#[tokio::test]
async fn a_server_may_respond_without_reading_the_request() {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            stream.write_all(OK.as_bytes()).await.unwrap();
        }
    });
    // The second body is too large for the socket's buffer, so writing it fails.
    for body in [String::new(), "x".repeat(8 << 20)] {
        let url = format!("http://{address}/");
        let method = "POST".to_owned();
        let header = BTreeMap::new();
        let (health, output) = run(Probe::Http {
            url,
            method,
            header,
            body,
            tls_skip_verify: false,
        })
        .await;
        assert_eq!(health, Health::Passing, "{output}");
    }
}

#[tokio::test]
async fn a_redirect_changes_the_request_as_in_go() {
    let (other, elsewhere) = serve(&[OK]).await;
    let away = format!(
        "HTTP/1.1 303 See Other\r\nLocation: http://{}/c\r\n\r\n",
        other.replace("127.0.0.1", "localhost")
    );
    let (address, requests) = serve(&["HTTP/1.1 307 Again\r\nLocation: /b\r\n\r\n", &away]).await;
    let header = r#"{"Host": ["shop"], "Authorization": ["Bearer t"]}"#;
    let (health, output) = run_json(&format!(
        r#""HTTP": "http://{address}/a", "Method": "POST", "Header": {header}"#
    ))
    .await;
    assert_eq!(health, Health::Passing, "{output}");
    let again = requests.await.unwrap().remove(1);
    for part in [
        "POST /b ",
        "\nHost: shop\r",
        "\nReferer: http://127.0.0.1:",
        "\nAuthorization: Bearer t\r",
        "\nContent-Length: 0\r",
    ] {
        assert!(again.contains(part), "{part:?} is missing: {again}");
    }
    let last = elsewhere.await.unwrap().remove(0);
    assert!(
        last.starts_with("GET /c HTTP/1.1\r\nHost: localhost:") && !last.contains("Bearer"),
        "{last}"
    );
}

#[tokio::test]
async fn a_redirect_is_the_result_if_redirects_are_disabled() {
    let (address, _) = serve(&["HTTP/1.1 302 Found\r\nLocation: /b\r\n\r\n", OK]).await;
    let result = run_json(&format!(
        r#""HTTP": "http://{address}/", "DisableRedirects": true"#
    ))
    .await;
    assert_eq!(
        result,
        (
            Health::Critical,
            format!("HTTP GET http://{address}/: 302 Found Output: ")
        )
    );
}

#[tokio::test]
async fn an_address_without_a_host_is_the_local_machine() {
    let (listener, _) = listen().await;
    let port = listener.local_addr().unwrap().port();
    assert_eq!(
        run(Probe::Tcp {
            address: format!(":{port}")
        })
        .await
        .0,
        Health::Passing
    );
}

#[test]
fn a_refused_connection_outweighs_an_address_family_that_is_missing() {
    let problem = |errno: rustix::io::Errno| Problem::of_io("dial", &errno.into());
    let refused = problem(rustix::io::Errno::CONNREFUSED);
    let no_ipv6 = problem(rustix::io::Errno::ADDRNOTAVAIL);
    assert!(matches!(
        Problem::most_relevant(vec![no_ipv6.clone()]),
        Problem::Agent(_)
    ));
    for problems in [
        vec![refused.clone(), no_ipv6.clone()],
        vec![no_ipv6, refused],
    ] {
        assert_eq!(
            Problem::most_relevant(problems),
            Problem::Service("dial: connection refused".to_owned())
        );
    }
}

#[test]
fn a_low_file_limit_lowers_the_concurrency() {
    assert_eq!(
        [256, 1024, 16_384, usize::MAX].map(concurrency),
        [(48, 8), (192, 32), (512, 32), (512, 32)]
    );
}

#[tokio::test]
async fn a_udp_check_fails_only_if_the_port_is_closed() {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let silent = run_json(&format!(r#""UDP": "{address}", "Timeout": "100ms""#)).await;
    assert_eq!(
        silent,
        (Health::Passing, format!("UDP connect {address}: Success"))
    );
    assert_eq!(socket.recv(&mut [0]).await.unwrap(), 0);
    // A connected socket keeps the port reserved, but refuses datagrams from everyone else.
    socket.connect(address).await.unwrap();
    let closed = run_json(&format!(r#""UDP": "{address}""#)).await;
    assert_eq!(
        closed,
        (
            Health::Critical,
            format!("read udp {address}: connection refused")
        )
    );
}

#[tokio::test]
async fn an_h2ping_check_needs_an_http2_server() {
    let address = serve_grpc().await;
    let plain = run_json(&format!(r#""H2PING": "{address}", "H2PingUseTLS": false"#)).await;
    assert_eq!(
        plain,
        (Health::Passing, "HTTP2 ping was successful".to_owned())
    );
    let (address, _) = serve(&[OK]).await;
    let (health, output) =
        run_json(&format!(r#""H2PING": "{address}", "H2PingUseTLS": false"#)).await;
    assert!(
        health == Health::Critical && output.starts_with("HTTP2 ping failed: "),
        "{output}"
    );
}

/// Self-signed certificates for `shop.example`, all with the key in `key.der`. The first is marked
/// as a CA, as `openssl req -x509` does.
const SELF_SIGNED: &[u8] = include_bytes!("tests/self_signed.der");
const EXPIRED: &[u8] = include_bytes!("tests/expired.der");
const VERSION_1: &[u8] = include_bytes!("tests/version_1.der");

/// Serves only HTTP/2 over TLS, and responds to every request with the server name that the client
/// sent.
async fn serve_https(certificate: &'static [u8]) -> String {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let key = provider
        .key_provider
        .load_private_key(include_bytes!("tests/key.der")[..].try_into().unwrap());
    let resolver =
        SingleCertAndKey::from(CertifiedKey::new(vec![certificate.into()], key.unwrap()));
    let config =
        rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let mut config = config
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = acceptor.accept(stream).await else {
                continue;
            };
            let name = stream
                .get_ref()
                .1
                .server_name()
                .unwrap_or_default()
                .to_owned();
            let Ok(mut connection) = h2::server::handshake(stream).await else {
                continue;
            };
            while let Some(Ok((_request, mut respond))) = connection.accept().await {
                let mut body = respond
                    .send_response(::http::Response::new(()), false)
                    .unwrap();
                body.send_data(name.clone().into(), true).unwrap();
            }
        }
    });
    address
}

#[tokio::test]
async fn every_type_of_check_verifies_certificates_in_the_same_way() {
    for (certificate, keys, failure) in [
        (SELF_SIGNED, r#""TLSServerName": "shop.example""#, None),
        (
            SELF_SIGNED,
            r#""TLSServerName": "other.example""#,
            Some("not valid for name"),
        ),
        (
            EXPIRED,
            r#""TLSServerName": "shop.example""#,
            Some("expired"),
        ),
        (
            EXPIRED,
            r#""TLSServerName": "shop.example", "TLSSkipVerify": true"#,
            None,
        ),
        (
            VERSION_1,
            r#""TLSServerName": "shop.example", "TLSSkipVerify": true"#,
            None,
        ),
    ] {
        let address = serve_https(certificate).await;
        let probes = Probes {
            tls: Arc::new(tls::Tls::trusting(certificate.into())),
            ..Probes::new()
        };
        for (target, success) in [
            (
                format!(r#""HTTP": "https://{address}/""#),
                "200 OK Output: shop.example",
            ),
            (
                format!(r#""TCP": "{address}", "TCPUseTLS": true"#),
                "Success",
            ),
            (format!(r#""H2PING": "{address}""#), "successful"),
        ] {
            let (health, output) = result(&probes, &spec(&format!("{target}, {keys}"))).await;
            assert_eq!(
                health == Health::Passing,
                failure.is_none(),
                "{target}, {keys}: {output}"
            );
            assert!(
                output.contains(failure.unwrap_or(success)),
                "{target}, {keys}: {output}"
            );
        }
    }
}

#[tokio::test]
async fn a_self_signed_certificate_must_itself_be_trusted() {
    let address = serve_https(SELF_SIGNED).await;
    let probes = Probes {
        tls: Arc::new(tls::Tls::trusting(EXPIRED.into())),
        ..Probes::new()
    };
    let keys = format!(r#""HTTP": "https://{address}/", "TLSServerName": "shop.example""#);
    let (health, output) = result(&probes, &spec(&keys)).await;
    assert!(
        health == Health::Critical && output.contains("UnknownIssuer"),
        "{output}"
    );
}

#[tokio::test]
async fn only_the_agents_setting_adds_a_client_certificate() {
    use base64::Engine as _;

    let key = include_bytes!("tests/key.der");
    let file = tempfile::NamedTempFile::new().unwrap();
    let pem = [("CERTIFICATE", SELF_SIGNED), ("PRIVATE KEY", key)].map(|(label, der)| {
        let encoded = base64::prelude::BASE64_STANDARD.encode(der);
        format!("-----BEGIN {label}-----\n{encoded}\n-----END {label}-----\n")
    });
    std::fs::write(&file, pem.concat()).unwrap();

    let mut roots = rustls::RootCertStore::empty();
    roots.add(SELF_SIGNED.into()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
        roots.into(),
        Arc::clone(&provider),
    )
    .build()
    .unwrap();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier);
    let config = config.with_single_cert(vec![SELF_SIGNED.into()], key[..].try_into().unwrap());
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));

    // The server rejects this certificate, because it is marked as a CA.
    let path = file.path().to_owned();
    for (identity, verdict) in [
        (None, "no certificates"),
        (Some((path.clone(), path.clone())), "CaUsedAsEndEntity"),
    ] {
        let probes = Probes::with_tls(tls::CheckTls {
            identity,
            authorities: Some(path.clone()),
        });
        let (listener, address) = listen().await;
        let check = spec(&format!(
            r#""HTTP": "https://{address}/", "TLSServerName": "shop.example""#
        ));
        let server = async {
            acceptor
                .accept(listener.accept().await.unwrap().0)
                .await
                .unwrap_err()
        };
        let (error, _) = tokio::join!(server, result(&probes, &check));
        assert!(error.to_string().contains(verdict), "{error}");
    }
}

#[tokio::test]
async fn the_response_to_a_request_with_a_secret_is_not_shown() {
    let address = serve(&["HTTP/1.1 403 Bad PIN\r\nContent-Length: 7\r\n\r\nbad PIN"; 5])
        .await
        .0;
    let plain = format!("http://{address}/");
    for (url, name, body, is_shown) in [
        (plain.clone(), "Accept", "", true),
        (plain.clone(), "X-Pin", "", false),
        (plain.clone(), "Accept", "pin", false),
        (format!("{plain}?pin"), "Accept", "", false),
        (format!("http://me:pin@{address}/"), "Accept", "", false),
    ] {
        let (_, output) = run(Probe::Http {
            url,
            method: String::new(),
            header: [(name.to_owned(), vec!["pin".to_owned()])].into(),
            body: body.to_owned(),
            tls_skip_verify: false,
        })
        .await;
        assert_eq!(output.contains("PIN"), is_shown, "{output}");
        assert!(output.contains(": 403 "), "{output}");
    }
}
