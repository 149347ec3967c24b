//! Many clients that send the same request.

use std::time::{Duration, Instant};

use crate::replay::agent::Agent;
use crate::replay::client::{Answer, Request, ask};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The default number of clients, which the environment can override. Each needs two file
/// descriptors in this process.
const WAITING: usize = 300;
/// Maximum memory per client in a debug build, including the client's end of the connection.
const BYTES_MAX: usize = 40 << 10;

fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    pages
        .split(' ')
        .nth(1)
        .and_then(|number| number.parse::<usize>().ok())
        .unwrap_or_default()
        * 4096
}

/// Returns the CPU time of this thread, which runs both the server and the clients.
fn processor_time() -> Duration {
    let times = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(
        times
            .split(' ')
            .next()
            .and_then(|number| number.parse().ok())
            .unwrap_or_default(),
    )
}

#[tokio::test]
async fn blocked_clients_are_cheap_and_all_woken_promptly() {
    let waiting = std::env::var("THANE_TEST_WAITING")
        .ok()
        .and_then(|number| number.parse().ok())
        .unwrap_or(WAITING);
    let agent = Agent::start("a").await;
    let register = |id: usize| {
        let body = format!(r#"{{"ID": "web-{id}", "Name": "web", "Port": 80}}"#);
        Request::put("/v1/agent/service/register", &body)
    };
    ask(agent.http, &register(0)).await;
    let index = ask(agent.http, &Request::get("/v1/health/service/web"))
        .await
        .headers["x-consul-index"]
        .clone();
    let request = format!(
        "GET /v1/health/service/web?passing&index={index}&wait=60s HTTP/1.1\r\nHost: localhost\r\n\
         User-Agent: Go-http-client/1.1\r\nConnection: close\r\n\r\n"
    );
    let before = resident_bytes();
    let mut clients = Vec::new();
    for _ in 0..waiting {
        let mut client = TcpStream::connect(agent.http).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        clients.push(client);
    }
    // Requests are handled in order, so once this one gets a response, all earlier ones are
    // blocking.
    ask(agent.http, &Request::get("/v1/status/leader")).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let each = resident_bytes().saturating_sub(before) / waiting;
    let begun = Instant::now();
    let used = processor_time();
    ask(agent.http, &register(1)).await;
    for client in &mut clients {
        let mut answer = Vec::new();
        client.read_to_end(&mut answer).await.unwrap();
        let answer = Answer::read(&answer);
        assert_eq!(
            (answer.status, answer.json().as_array().unwrap().len()),
            (200, 2)
        );
        assert!(
            answer.headers["x-consul-index"].parse::<u64>().unwrap()
                > index.parse::<u64>().unwrap()
        );
    }
    let took = begun.elapsed();
    let used = processor_time().saturating_sub(used);
    println!(
        "{waiting} clients waited: {each} bytes each, all served after {took:?} using {used:?} of \
         CPU time"
    );
    assert!(each < BYTES_MAX, "{each} bytes per waiting client");
}

#[tokio::test]
async fn an_answer_is_kept_until_it_changes() {
    let agent = Agent::start("a").await;
    for number in 0..1_000 {
        let service = thane::services::Service {
            id: format!("s-{number}"),
            name: format!("s-{number}"),
            port: 80,
            ..Default::default()
        };
        let definition = thane_services::definition::ServiceDefinition {
            service,
            checks: Vec::new(),
        };
        let existing = thane_services::ExistingChecks::Keep;
        let source = thane_services::Source::Program;
        agent
            .registry
            .register_service(definition, existing, source)
            .await
            .unwrap();
    }
    let mut client = TcpStream::connect(agent.http).await.unwrap();
    let request = b"GET /v1/health/service/s-500?passing=1 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let mut answer = vec![0; 8192];
    let mut first = Vec::new();
    let used = processor_time();
    let times = 5_000;
    for _ in 0..times {
        client.write_all(request).await.unwrap();
        let length = client.read(&mut answer).await.unwrap();
        let body = Answer::read(&answer[..length]).body;
        assert!(
            first.is_empty() || first == body,
            "{:?}",
            String::from_utf8_lossy(&body)
        );
        first = body;
    }
    println!(
        "{:?} of CPU time per response, including the client",
        processor_time().saturating_sub(used) / times
    );
    let changed = Request::put(
        "/v1/agent/service/register",
        r#"{"Name": "s-500", "Tags": ["new"]}"#,
    );
    ask(agent.http, &changed).await;
    let answer = ask(
        agent.http,
        &Request::get("/v1/health/service/s-500?passing=1"),
    )
    .await
    .json();
    assert_eq!(answer[0]["Service"]["Tags"][0], "new");
}

#[tokio::test]
async fn readers_of_the_same_keys_share_one_body_in_every_encoding() {
    for agent in [Agent::start("a").await, Agent::start_with_voter("a").await] {
        let put = async |seed: u64| {
            let value: Vec<_> = (0..4000)
                .map(|number: u64| (number * seed % 10_007).to_string())
                .collect();
            assert_eq!(
                ask(agent.http, &Request::put("/v1/kv/app/a", &value.join(",")))
                    .await
                    .status,
                200
            );
        };
        let get = async |query: &str, encoding: &str| {
            let request = axum::http::Request::get(format!("/v1/kv/app/?recurse{query}"));
            let request = request
                .header("accept-encoding", encoding)
                .body(axum::body::Body::empty())
                .unwrap();
            let response = agent.site.answer(request, agent.http).await;
            let index = response.headers()["x-consul-index"]
                .to_str()
                .unwrap()
                .to_owned();
            (
                index,
                axum::body::to_bytes(response.into_body(), usize::MAX)
                    .await
                    .unwrap(),
            )
        };
        put(1).await;
        for (seed, (form, encoding)) in
            (2..).zip([("", ""), ("", "gzip"), ("&pretty", ""), ("&pretty", "gzip")])
        {
            let (index, before) = get(form, encoding).await;
            let query = format!("{form}&index={index}");
            let ((_, first), (_, second), ()) =
                tokio::join!(get(&query, encoding), get(&query, encoding), put(seed));
            let (_, plain) = get(form, encoding).await;
            assert_ne!(first, before);
            assert_eq!(
                [second.as_ptr(), plain.as_ptr()],
                [first.as_ptr(); 2],
                "{form} {encoding}"
            );
        }
    }
}
