//! Access control, and the server's handling of malformed requests.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::replay::agent::Agent;
use crate::replay::client::{Answer, Request, ask, send};
use axum::Router;
use axum::http::{Method, Uri};
use axum::routing::{any, get};
use flate2::read::GzDecoder;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use thane_http::{Limits, Observer, Refusal, Responded, Settings, Tls, serve};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsConnector;

async fn agent(settings: Settings, limits: Limits) -> Agent {
    let own = Router::new().route("/v1/thane/own", get(async || "own"));
    Agent::start_with("Web-1", settings, limits, own).await
}

#[tokio::test]
async fn without_a_token_public_names_are_refused_unless_configured() {
    let hosts = vec!["api.example.com".to_owned()];
    let settings = Settings {
        hosts,
        domain: "sd.example.com.".to_owned(),
        ..Settings::default()
    };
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
            assert!(
                status == 200 || answer.text().contains("http_hosts"),
                "{}",
                answer.text()
            );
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
        let put =
            Request::put("/v1/agent/service/register", r#"{"Name": "web"}"#).with("Origin", origin);
        assert_eq!(ask(agent.http, &put).await.status, status, "{origin:?}");
        // Reads are harmless, because the browser does not expose the response to the page.
        let get = Request::get("/v1/agent/services").with("Origin", origin);
        assert_eq!(ask(agent.http, &get).await.status, 200, "{origin:?}");
    }
}

#[tokio::test]
async fn a_token_is_required_where_there_is_one() {
    let settings = Settings {
        token: Some("s3cret".to_owned()),
        ..Settings::default()
    };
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
    let settings = Settings {
        token: Some("s3cret".to_owned()),
        page: Some("/ui/"),
        ..Settings::default()
    };
    let own = Router::new()
        .route("/ui/", get(async || "page"))
        .route("/uid", get(async || "own"));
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
        assert_eq!(
            answer.headers.get("location").map(String::as_str),
            (status == 307).then_some("/ui/")
        );
    }
}

#[tokio::test]
async fn names_may_have_slashes_and_codes() {
    let agent = agent(Settings::default(), Limits::default()).await;
    for (id, path) in [
        ("demo/pg1", "demo%2Fpg1"),
        ("/a//b", "/a//b"),
        ("ä b", "%C3%A4%20b"),
        ("a?b", "a%3Fb"),
    ] {
        let body = serde_json::json!({ "ID": id, "Name": "x" }).to_string();
        assert_eq!(
            ask(
                agent.http,
                &Request::put("/v1/agent/service/register", &body)
            )
            .await
            .status,
            200
        );
        let found = ask(
            agent.http,
            &Request::get(&format!("/v1/agent/service/{path}")),
        )
        .await;
        assert_eq!(
            (found.status, &found.json()["ID"]),
            (200, &id.into()),
            "{path}"
        );
        let gone = ask(
            agent.http,
            &Request::put(&format!("/v1/agent/service/deregister/{path}"), ""),
        )
        .await;
        assert_eq!(gone.status, 200, "{path}: {}", gone.text());
    }
}

#[tokio::test]
async fn answers_have_the_form_that_a_client_asks_for() {
    let agent = agent(Settings::default(), Limits::default()).await;
    for number in 0..20 {
        let body = format!(r#"{{"ID": "web-{number}", "Name": "web"}}"#);
        assert_eq!(
            ask(
                agent.http,
                &Request::put("/v1/agent/service/register", &body)
            )
            .await
            .status,
            200
        );
    }
    let plain = ask(agent.http, &Request::get("/v1/health/service/web")).await;
    assert_eq!(
        (
            plain.json().as_array().unwrap().len(),
            plain.headers.get("content-encoding")
        ),
        (20, None)
    );
    for target in [
        "/v1/health/service/web",
        "/v1/health/service/web",
        "/v1/health/service/web?pretty",
    ] {
        let zipped = ask(
            agent.http,
            &Request::get(target).with("Accept-Encoding", "br, gzip"),
        )
        .await;
        assert_eq!(zipped.headers["content-encoding"], "gzip");
        let mut text = String::new();
        std::io::Read::read_to_string(&mut GzDecoder::new(&*zipped.body), &mut text).unwrap();
        let unzipped = Answer {
            body: text.clone().into(),
            ..zipped
        };
        assert_eq!(
            (unzipped.json(), text.contains("\n    ")),
            (plain.json(), target.ends_with("pretty"))
        );
    }
    let consistent = ask(
        agent.http,
        &Request::get("/v1/health/service/web?consistent="),
    )
    .await;
    assert_eq!(
        consistent.headers["x-consul-effective-consistency"],
        "stale"
    );
}

#[tokio::test]
async fn malformed_requests_are_harmless() {
    let limits = Limits {
        header_time: Duration::from_millis(300),
        ..Limits::default()
    };
    let agent = agent(Settings::default(), limits).await;
    let status = |answer: &[u8]| {
        if answer.is_empty() {
            0
        } else {
            Answer::read(answer).status
        }
    };
    let head =
        "PUT /v1/agent/service/register HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    let many = format!("{head}{}", "X-Header: some text\r\n".repeat(10_000));
    let chunk = format!("{:x}\r\n{}\r\n", 1 << 16, "x".repeat(1 << 16));
    let endless = format!(
        "{head}Transfer-Encoding: chunked\r\n\r\n{}",
        chunk.repeat(20)
    );
    let binary = [head.as_bytes(), b"Content-Length: 4\r\n\r\n{\"\xff\""].concat();
    for (what, request, expected) in [
        (
            "half a request",
            &b"GET /v1/agent/self HTTP/1.1\r\nHost: lo"[..],
            &[0, 408][..],
        ),
        (
            "no HTTP",
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
            &[0, 400],
        ),
        ("endless headers", many.as_bytes(), &[0, 400, 431]),
        ("an endless body", endless.as_bytes(), &[0, 413]),
        ("a body that is not UTF-8", &binary, &[400]),
        (
            "a name that is not UTF-8",
            b"GET /v1/health/service/%ff HTTP/1.0\r\n\r\n",
            &[400],
        ),
        (
            "a parameter that is not UTF-8",
            b"GET /v1/health/service/x?tag=%ff HTTP/1.0\r\n\r\n",
            &[200],
        ),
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
        assert!(
            expected.contains(&status(&answer)),
            "{what}: {:?}",
            String::from_utf8_lossy(&answer)
        );
        assert_eq!(
            ask(agent.http, &Request::get("/v1/status/leader"))
                .await
                .status,
            200,
            "after {what}"
        );
    }
}

#[tokio::test]
async fn a_connection_can_be_used_after_a_refusal() {
    let agent = agent(Settings::default(), Limits::default()).await;
    let mut stream = TcpStream::connect(agent.http).await.unwrap();
    for path in [
        "/v1/query",
        "/v1/session/create",
        "/v1/none",
        "/v1/kv/a?cas=1",
    ] {
        let head = format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        // If the server did not wait for the body, it would have responded by now.
        tokio::time::sleep(Duration::from_millis(20)).await;
        stream.write_all(b"{}").await.unwrap();
        let mut answer = [0; 12];
        stream
            .read_exact(&mut answer)
            .await
            .unwrap_or_else(|error| panic!("before {path}: {error}"));
        assert!(answer.starts_with(b"HTTP/1.1 "), "{path}: {answer:?}");
        // The rest of the response has arrived too.
        let mut rest = [0; 4096];
        assert_ne!(stream.read(&mut rest).await.unwrap(), 0, "{path}");
    }
}

/// Records the refusals of a server.
#[derive(Debug, Default)]
struct Refusals(Mutex<Vec<Refusal>>);

impl Observer for Refusals {
    fn begin(&self, _method: &Method, _uri: &Uri) -> Responded {
        Box::new(|_status| {})
    }

    fn refused(&self, refusal: Refusal) {
        self.0.lock().unwrap().push(refusal);
    }
}

/// Serves an agent's routes on a second port, until the test ends.
async fn observed(agent: &Agent, limits: Limits) -> (SocketAddr, Arc<Refusals>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let refusals = Arc::<Refusals>::default();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(
        listener,
        agent.site.clone().observed_by(refusals.clone()),
        limits,
        None,
    ));
    (address, refusals)
}

async fn open(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

async fn read_to_end(mut stream: TcpStream) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    text
}

#[tokio::test]
async fn connections_beyond_a_limit_are_refused_and_reported() {
    let agent = agent(Settings::default(), Limits::default()).await;
    for (limits, refusal) in [
        (
            Limits {
                connections: 2,
                ..Limits::default()
            },
            Refusal::Connections,
        ),
        (
            Limits {
                connections_per_address: 2,
                ..Limits::default()
            },
            Refusal::ConnectionsPerAddress,
        ),
    ] {
        let (address, refusals) = observed(&agent, limits).await;
        let mut streams = Vec::new();
        for _ in 0..2 {
            let mut stream = open(
                address,
                "GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n",
            )
            .await;
            stream.read_u8().await.unwrap();
            streams.push(stream);
        }
        assert_eq!(Answer::read(&send(address, b"").await).status, 429);
        assert_eq!(*refusals.0.lock().unwrap(), [refusal]);
        streams.clear();
        // The server notices a moment later.
        while Answer::read(&send(address, b"GET / HTTP/1.0\r\n\r\n").await).status != 200 {
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn any_route_times_out_if_its_client_stalls() {
    let (started, mut has_started) = mpsc::unbounded_channel();
    let route = async move |body: axum::body::Body| {
        started.send(()).unwrap();
        _ = axum::body::to_bytes(body, usize::MAX).await;
        // Send more than the socket buffers can hold.
        vec![0_u8; 64 << 20]
    };
    let own = Router::new().route("/own", any(route));
    let agent = Agent::start_with("a", Settings::default(), Limits::default(), own).await;
    let (address, refusals) = observed(&agent, Limits::default()).await;
    let writer = open(
        address,
        "PUT /own HTTP/1.1\r\nContent-Length: 10\r\n\r\nhalf",
    )
    .await;
    let _reader = open(address, "GET /own HTTP/1.1\r\n\r\n").await;
    for _ in 0..2 {
        has_started.recv().await.unwrap();
    }
    agent.node.shutdown().await;
    tokio::time::pause();
    assert!(read_to_end(writer).await.starts_with("HTTP/1.1 408 "));
    while refusals.0.lock().unwrap().len() < 2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(
        *refusals.0.lock().unwrap(),
        [Refusal::ReadTimeout, Refusal::WriteTimeout]
    );
}

#[tokio::test]
async fn an_oversized_response_is_replaced_by_an_error() {
    let own = Router::new().route("/own", get(async || vec![0_u8; (128 << 20) + 1]));
    let agent = Agent::start_with("a", Settings::default(), Limits::default(), own).await;
    let answer = ask(agent.http, &Request::get("/own")).await;
    assert!(
        answer.status == 413 && answer.text().contains("128 MiB"),
        "{}",
        answer.status
    );
}

#[tokio::test]
async fn a_half_closed_client_gets_its_responses_and_a_closed_one_is_dropped() {
    // Each request hands the test a receiver that closes when its handler ends.
    let (started, mut handlers) = mpsc::unbounded_channel();
    let gate = Arc::new(Semaphore::new(0));
    let route = {
        let gate = Arc::clone(&gate);
        async move || {
            let (_running, ended) = mpsc::channel::<()>(1);
            started.send(ended).unwrap();
            drop(gate.acquire().await);
            "late"
        }
    };
    let own = Router::new().route("/slow", any(route));
    let agent = Agent::start_with("a", Settings::default(), Limits::default(), own).await;
    let put = "PUT /v1/kv/a HTTP/1.1\r\nContent-Length: 1\r\n\r\nx";
    let mut half_closed = open(agent.http, &format!("{put}GET /slow HTTP/1.1\r\n\r\n")).await;
    half_closed.shutdown().await.unwrap();
    let _waiting = handlers.recv().await.unwrap();

    for request in [
        "GET /slow HTTP/1.1\r\n\r\n",
        "PUT /slow?wait=1m HTTP/1.1\r\n\r\n",
    ] {
        let abandoned = open(agent.http, request).await;
        let mut handler = handlers.recv().await.unwrap();
        drop(abandoned);
        assert_eq!(handler.recv().await, None);
    }

    gate.add_permits(1);
    let text = read_to_end(half_closed).await;
    assert!(
        text.contains("\r\n\r\ntrueHTTP/1.1 200 OK\r\n") && text.ends_with("\r\n\r\nlate"),
        "{text}"
    );

    let mut truncated = open(
        agent.http,
        "PUT /v1/kv/b HTTP/1.1\r\nContent-Length: 9\r\n\r\nx",
    )
    .await;
    truncated.shutdown().await.unwrap();
    assert!(!read_to_end(truncated).await.contains(" 200 "));
    assert_eq!(ask(agent.http, &Request::get("/v1/kv/b")).await.status, 404);
}

#[tokio::test]
async fn targets_and_header_names_are_treated_as_in_go() {
    let agent = agent(Settings::default(), Limits::default()).await;
    let value = "GET /\"<a>\" HTTP/1.1\r\n\r\n";
    let length = value.len();
    let requests = [
        format!("PUT /v1/kv/<a>#1 HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{value}"),
        format!(
            "PUT /v1/kv/`b` HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{length:x}\r\n{value}\r\n\
             0\r\n\r\n"
        ),
        "GET /v1/catalog/nodes?filter=Node==\"Web-1\" HTTP/1.0\r\n\r\n".to_owned(),
    ];
    let text = read_to_end(open(agent.http, &requests.concat()).await).await;
    for part in [
        r#""Node":"Web-1""#,
        "\nX-Consul-Index: ",
        "\nX-Consul-Knownleader: ",
        "\nContent-Length: ",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    for key in ["%3Ca%3E%231", "%60b%60"] {
        assert_eq!(
            ask(agent.http, &Request::get(&format!("/v1/kv/{key}?raw")))
                .await
                .text(),
            value
        );
    }
}

#[tokio::test]
async fn a_path_with_two_slashes_is_redirected_unless_it_names_something() {
    let agent = agent(Settings::default(), Limits::default()).await;
    for key in ["app/color", "http://host"] {
        assert_eq!(
            ask(agent.http, &Request::put(&format!("/v1/kv/{key}"), "1"))
                .await
                .status,
            200
        );
    }
    let index = ask(agent.http, &Request::get("/v1/kv/app/size"))
        .await
        .headers["x-consul-index"]
        .clone();
    let blocking = format!("size?index={index}&wait=5m");
    for (request, status, location) in [
        (
            Request::get("/v1/kv/app//color?raw"),
            301,
            "/v1/kv/app/color?raw",
        ),
        (
            Request::get("/v1/kv//app/?recurse"),
            301,
            "/v1/kv/app/?recurse",
        ),
        (
            Request::get(&format!("/v1/kv/app//{blocking}")),
            301,
            &format!("/v1/kv/app/{blocking}"),
        ),
        (
            Request::get("/v1/health/service//web"),
            301,
            "/v1/health/service/web",
        ),
        (
            Request::put("//v1/kv/app/color", "2"),
            308,
            "/v1/kv/app/color",
        ),
        (Request::get("/v1/kv/http://host?index=1"), 200, ""),
        (Request::get("/v1/thane//own"), 404, ""),
        (Request::get("//example.com/"), 404, ""),
    ] {
        let answer = ask(agent.http, &request).await;
        assert_eq!(
            (
                answer.status,
                answer.headers.get("location").map_or("", String::as_str)
            ),
            (status, location)
        );
    }
}

#[tokio::test]
async fn the_same_is_served_over_tls_with_the_latest_certificate() {
    let agent = agent(Settings::default(), Limits::default()).await;
    // This key is only for tests, and protects nothing.
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tls");
    let certificate = folder.join("certificate.pem");
    let key = folder.join("key.pem");
    assert!(
        Tls::read(&key, &certificate)
            .unwrap_err()
            .contains("key.pem")
    );
    let tls = Tls::read(&folder.join("previous.pem"), &key).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = tokio::spawn(serve(
        listener,
        agent.site.clone(),
        Limits::default(),
        Some(tls.clone()),
    ));
    tokio::task::yield_now().await;
    tls.replace(&Tls::read(&certificate, &key).unwrap());
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(&certificate).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let stream = TcpStream::connect(address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let mut stream = connector
        .connect("localhost".try_into().unwrap(), stream)
        .await
        .unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert_eq!(Answer::read(&answer).text(), "Consul Agent");
    server.abort();
}
