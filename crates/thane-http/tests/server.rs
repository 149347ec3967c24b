//! Who may ask, and what the server does with requests that no client would send.

#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

#[allow(dead_code, unreachable_pub, reason = "tests share it")]
mod replay;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use flate2::read::GzDecoder;
use replay::agent::Agent;
use replay::client::{Answer, Request, ask, send};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use thane_http::{Limits, Settings, Tls, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

async fn agent(settings: Settings, limits: Limits) -> Agent {
    let own = Router::new().route("/v1/thane/own", get(async || "own"));
    Agent::start_with("Web-1", settings, limits, own).await
}

#[tokio::test]
async fn without_a_token_public_names_are_refused_unless_configured() {
    let hosts = vec!["api.example.com".to_owned()];
    let settings = Settings { hosts, domain: "sd.example.com.".to_owned(), ..Settings::default() };
    let agent = agent(settings, Limits::default()).await;
    for (host, status) in [
        ("127.0.0.1:8500", 200),
        ("[::1]:8500", 200),
        ("localhost", 200),
        ("LOCALHOST:1", 200),
        ("web-1", 200),
        ("web-1.node.consul:8500", 200),
        ("web-1.node.dc1.consul", 200),
        ("consul:8500", 200),
        ("thane_cluster", 200),
        ("consul.service.consul.:8500", 200),
        ("consul.default.svc.cluster.local", 200),
        ("host.docker.internal:8500", 200),
        ("consul.service.SD.example.com", 200),
        ("api.example.com:8500", 200),
        ("192.0.2.1:8500", 200),
        ("[::ffff:192.0.2.1]", 200),
        ("", 200),
        ("www.api.example.com", 403),
        ("xsd.example.com", 403),
        ("example.com.", 403),
        ("example.notconsul", 403),
        ("consul.example", 403),
        ("localhost.example:8500", 403),
        ("127.0.0.1.example", 403),
    ] {
        for path in ["/v1/status/leader", "/v1/thane/own"] {
            let answer = ask(agent.http, &Request::get(path).with("Host", host)).await;
            assert_eq!(answer.status, status, "{host:?} {path}: {}", answer.text());
            assert!(status == 200 || answer.text().contains("http_hosts"), "{}", answer.text());
        }
    }
}

#[tokio::test]
async fn pages_of_other_origins_change_nothing() {
    let agent = agent(Settings::default(), Limits::default()).await;
    let own = format!("http://{}", agent.http);
    for (origin, status) in [
        (own.as_str(), 200),
        ("http://localhost:3000", 403),
        ("http://evil.example", 403),
        ("null", 403),
        ("", 403),
    ] {
        let put = Request::put("/v1/agent/service/register", r#"{"Name": "web"}"#).with("Origin", origin);
        assert_eq!(ask(agent.http, &put).await.status, status, "{origin:?}");
        // Reading is harmless: the browser does not show the answer to the page.
        let get = Request::get("/v1/agent/services").with("Origin", origin);
        assert_eq!(ask(agent.http, &get).await.status, 200, "{origin:?}");
    }
}

#[tokio::test]
async fn a_token_is_required_where_there_is_one() {
    let settings = Settings { token: Some("s3cret".to_owned()), ..Settings::default() };
    let agent = agent(settings, Limits::default()).await;
    for (header, value, status) in [
        ("X-Other", "s3cret", 403),
        ("X-Consul-Token", "s3cret", 200),
        ("X-Consul-Token", "s3cre", 403),
        ("X-Consul-Token", "", 403),
        ("Authorization", "Bearer s3cret", 200),
        ("Authorization", "bearer s3cret", 200),
        ("Authorization", "s3cret", 403),
        ("Authorization", "Bearer", 403),
    ] {
        for path in ["/v1/agent/services", "/v1/thane/own"] {
            for host in ["localhost", "www.example.com"] {
                let request = Request::get(path).with("Host", host).with(header, value);
                assert_eq!(
                    ask(agent.http, &request).await.status,
                    status,
                    "{header}: {value:?} {host}{path}"
                );
            }
        }
    }
}

#[tokio::test]
async fn a_browser_finds_the_page_and_gets_it_without_a_token() {
    let settings = Settings { token: Some("s3cret".to_owned()), page: Some("/ui/"), ..Settings::default() };
    let own = Router::new().route("/ui/", get(async || "page")).route("/uid", get(async || "own"));
    let agent = Agent::start_with("Web-1", settings, Limits::default(), own).await;
    let browser = "text/html,application/xhtml+xml,*/*;q=0.8";
    for (path, accepted, status) in [
        ("/", browser, 307),
        ("/", "*/*", 200),
        ("/ui/", browser, 200),
        ("/uid", browser, 403),
        ("/v1/", browser, 403),
    ] {
        let answer = ask(agent.http, &Request::get(path).with("Accept", accepted)).await;
        assert_eq!(answer.status, status, "{path}");
        assert_eq!(answer.headers.get("location").map(String::as_str), (status == 307).then_some("/ui/"));
    }
}

#[tokio::test]
async fn names_may_have_slashes_and_codes() {
    let agent = agent(Settings::default(), Limits::default()).await;
    for (id, path) in
        [("demo/pg1", "demo%2Fpg1"), ("/a//b", "/a//b"), ("ä b", "%C3%A4%20b"), ("a?b", "a%3Fb")]
    {
        let body = serde_json::json!({ "ID": id, "Name": "x" }).to_string();
        assert_eq!(ask(agent.http, &Request::put("/v1/agent/service/register", &body)).await.status, 200);
        let found = ask(agent.http, &Request::get(&format!("/v1/agent/service/{path}"))).await;
        assert_eq!((found.status, &found.json()["ID"]), (200, &id.into()), "{path}");
        let gone = ask(agent.http, &Request::put(&format!("/v1/agent/service/deregister/{path}"), "")).await;
        assert_eq!(gone.status, 200, "{path}: {}", gone.text());
    }
}

#[tokio::test]
async fn answers_have_the_form_that_a_client_asks_for() {
    let agent = agent(Settings::default(), Limits::default()).await;
    for number in 0..20 {
        let body = format!(r#"{{"ID": "web-{number}", "Name": "web"}}"#);
        assert_eq!(ask(agent.http, &Request::put("/v1/agent/service/register", &body)).await.status, 200);
    }
    let plain = ask(agent.http, &Request::get("/v1/health/service/web")).await;
    assert_eq!((plain.json().as_array().unwrap().len(), plain.headers.get("content-encoding")), (20, None));
    for target in ["/v1/health/service/web", "/v1/health/service/web", "/v1/health/service/web?pretty"] {
        let zipped = ask(agent.http, &Request::get(target).with("Accept-Encoding", "br, gzip")).await;
        assert_eq!(zipped.headers["content-encoding"], "gzip");
        let mut text = String::new();
        std::io::Read::read_to_string(&mut GzDecoder::new(&*zipped.body), &mut text).unwrap();
        let unzipped = Answer { body: text.clone().into(), ..zipped };
        assert_eq!((unzipped.json(), text.contains("\n    ")), (plain.json(), target.ends_with("pretty")));
    }
    let consistent = ask(agent.http, &Request::get("/v1/health/service/web?consistent=")).await;
    assert_eq!(consistent.headers["x-consul-effective-consistency"], "stale");
}

#[tokio::test]
async fn requests_that_make_no_sense_harm_nobody() {
    let limits = Limits { header_time: Duration::from_millis(300), ..Limits::default() };
    let agent = agent(Settings::default(), limits).await;
    let status = |answer: &[u8]| if answer.is_empty() { 0 } else { Answer::read(answer).status };
    let head = "PUT /v1/agent/service/register HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    let many = format!("{head}{}", "X-Header: some text\r\n".repeat(10_000));
    let chunk = format!("{:x}\r\n{}\r\n", 1 << 16, "x".repeat(1 << 16));
    let endless = format!("{head}Transfer-Encoding: chunked\r\n\r\n{}", chunk.repeat(20));
    let binary = [head.as_bytes(), b"Content-Length: 4\r\n\r\n{\"\xff\""].concat();
    for (what, request, expected) in [
        ("half a request", &b"GET /v1/agent/self HTTP/1.1\r\nHost: lo"[..], &[0, 408][..]),
        ("no HTTP", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", &[0, 400]),
        ("endless headers", many.as_bytes(), &[0, 400, 431]),
        ("an endless body", endless.as_bytes(), &[0, 413]),
        ("a body that is not UTF-8", &binary, &[400]),
        ("a name that is not UTF-8", b"GET /v1/health/service/%ff HTTP/1.0\r\n\r\n", &[400]),
        ("a parameter that is not UTF-8", b"GET /v1/health/service/x?tag=%ff HTTP/1.0\r\n\r\n", &[200]),
        (
            "a number that is too large",
            b"GET /v1/health/service/x?index=99999999999999999999 HTTP/1.0\r\n\r\n",
            &[400],
        ),
        (
            "the longest wait",
            b"GET /v1/health/service/x?index=18446744073709551615&wait=9e99h HTTP/1.0\r\n\r\n",
            &[400],
        ),
        (
            "the largest index",
            b"GET /v1/health/service/x?index=18446744073709551615 HTTP/1.0\r\n\r\n",
            &[200],
        ),
    ] {
        let answer = send(agent.http, request).await;
        assert!(expected.contains(&status(&answer)), "{what}: {:?}", String::from_utf8_lossy(&answer));
        assert_eq!(ask(agent.http, &Request::get("/v1/status/leader")).await.status, 200, "after {what}");
    }
}

#[tokio::test]
async fn a_connection_can_be_used_after_a_refusal() {
    let agent = agent(Settings::default(), Limits::default()).await;
    let mut stream = TcpStream::connect(agent.http).await.unwrap();
    for path in ["/v1/query", "/v1/session/create", "/v1/none", "/v1/kv/a?cas=1"] {
        let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        // An answer that does not wait for the body would be written by now.
        tokio::time::sleep(Duration::from_millis(20)).await;
        stream.write_all(b"{}").await.unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).await.unwrap_or_else(|error| panic!("before {path}: {error}"));
        assert!(answer.starts_with(b"HTTP/1.1 "), "{path}: {answer:?}");
        // The rest of it has come with it.
        let mut rest = [0; 4096];
        assert_ne!(stream.read(&mut rest).await.unwrap(), 0, "{path}");
    }
}

#[tokio::test]
async fn an_address_has_a_limited_number_of_connections() {
    let limits = Limits { connections_per_address: 2, ..Limits::default() };
    let agent = agent(Settings::default(), limits).await;
    let mut open = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(agent.http).await.unwrap();
        stream.write_all(b"GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        stream.read_u8().await.unwrap();
        open.push(stream);
    }
    assert_eq!(Answer::read(&send(agent.http, b"").await).status, 429);
    open.clear();
    // The server notices a moment later.
    while Answer::read(&send(agent.http, b"GET / HTTP/1.0\r\n\r\n").await).status != 200 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn the_same_is_served_over_tls() {
    let agent = agent(Settings::default(), Limits::default()).await;
    // A key for tests alone: it protects nothing.
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tls");
    let (certificate, key) = (folder.join("certificate.pem"), folder.join("key.pem"));
    assert!(Tls::read(&key, &certificate).unwrap_err().contains("key.pem"));
    let tls = Tls::read(&certificate, &key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(serve(listener, agent.site.clone(), Limits::default(), Some(tls)));
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&certificate).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect("localhost".try_into().unwrap(), stream).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert_eq!(Answer::read(&answer).text(), "Consul Agent");
    server.abort();
}
