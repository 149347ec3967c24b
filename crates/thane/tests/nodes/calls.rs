//! Calls by name.

use std::future::pending;
use std::time::Duration;

use thane::calls::{BODY_BYTES_MAX, CallError, QUEUE_MAX, Request};
use thane::consistent::Lock;
use thane::testing::Network;
use thane::{Builder, Bytes, Error, ErrorKind, Node};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::{DEADLINE, builder, in_time};

/// Starts a caller and a server named "server", which know each other's capabilities.
async fn pair(caller: fn(Builder) -> Builder, server: fn(Builder) -> Builder) -> (Node, Node) {
    let net = Network::new(1);
    let server = server(builder("server").test_network(&net))
        .start()
        .await
        .unwrap();
    let caller = caller(builder("caller").test_network(&net))
        .seeds("server")
        .start()
        .await
        .unwrap();
    in_time("the caller joins", caller.joined(DEADLINE * 2))
        .await
        .unwrap();
    (caller, server)
}

fn calls(builder: Builder) -> Builder {
    builder.calls(true)
}

fn topics(builder: Builder) -> Builder {
    builder.topics(true)
}

async fn call(node: &Node, name: &str, body: &'static str) -> Result<Bytes, CallError> {
    node.call("server", name, body, DEADLINE).await
}

async fn greet(request: Request) -> Result<String, Error> {
    match &request.body[..] {
        b"missing" => Err(Error::not_found("no such greeting")),
        b"panic" => panic!("a bug in the handler"),
        b"large" => Ok("x".repeat(BODY_BYTES_MAX)),
        _ => Ok(format!("hello {}", request.caller)),
    }
}

#[tokio::test(start_paused = true)]
async fn named_and_numbered_calls_work_with_and_without_topics() {
    let settings: [fn(Builder) -> Builder; 2] = [calls, topics];
    for (caller, server) in settings
        .into_iter()
        .flat_map(|caller| settings.map(|server| (caller, server)))
    {
        let (caller, server) = pair(caller, server).await;
        server.serve("greet", greet).await.unwrap();
        assert_eq!(call(&caller, "greet", "").await.unwrap(), "hello caller");
        assert_eq!(call(&server, "greet", "").await.unwrap(), "hello server");

        let mut incoming = server.answer_calls(40);
        let respond = async { incoming.next().await.unwrap().answer("pong") };
        let (response, ()) =
            tokio::join!(caller.call_service("server", 40, "ping", DEADLINE), respond);
        assert_eq!(response.unwrap(), "pong");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_holds_calls_on_as_many_connections_as_it_allows() {
    const CALLERS: usize = 7;
    const LINES: u8 = 200;

    let net = Network::new(1);
    let start = |name: &str| calls(builder(name)).test_network(&net);
    let server = start("server").start().await.unwrap();
    server.allow_callers(2000).await;
    let mut incoming = server.answer_calls(40);
    let mut held = Vec::new();
    let mut responses = JoinSet::new();
    for number in 0..CALLERS {
        let caller = start(&format!("caller-{number}")).seeds("server");
        let caller = caller.start().await.unwrap();
        caller.joined(DEADLINE).await.unwrap();
        for line in 0..LINES {
            let caller = caller.clone();
            responses.spawn(async move {
                let call = caller.call_on(line, "server", 40, Bytes::new(), DEADLINE);
                call.await
            });
            held.push(in_time("a call arrives", incoming.next()).await.unwrap());
        }
    }

    for call in held {
        call.answer("done");
    }
    for response in responses.join_all().await {
        assert_eq!(response.unwrap(), "done");
    }
}

#[tokio::test(start_paused = true)]
async fn failures_reach_the_caller_with_their_kind() {
    let (caller, server) = pair(calls, calls).await;
    server.serve("greet", greet).await.unwrap();
    let unknown = CallError::UnknownName {
        member: "server".into(),
        name: "other".into(),
    };
    assert_eq!(call(&caller, "other", "").await, Err(unknown));
    for (body, kind) in [
        ("missing", ErrorKind::NotFound),
        ("panic", ErrorKind::InDoubt),
        ("large", ErrorKind::Internal),
    ] {
        let error = call(&caller, "greet", body).await.unwrap_err();
        assert!(
            matches!(error, CallError::Failed(_)) && !error.is_certain(),
            "{body}: {error}"
        );
        assert_eq!(Error::from(error).kind(), kind, "{body}");
    }
    assert!(
        call(&caller, "greet", "").await.is_ok(),
        "the handler survives a panic"
    );
}

#[tokio::test(start_paused = true)]
async fn a_saturated_handler_is_busy_and_does_not_delay_other_names() {
    let (caller, server) = pair(calls, calls).await;
    let (started, mut running) = mpsc::unbounded_channel();
    let hang = move |_| {
        started.send(()).unwrap();
        pending::<Result<Bytes, Error>>()
    };
    server.serve("hang", hang).await.unwrap();
    server.serve("greet", greet).await.unwrap();
    let mut waiting = JoinSet::new();
    for _ in 0..QUEUE_MAX {
        let caller = caller.clone();
        waiting.spawn(async move { call(&caller, "hang", "").await });
        in_time("the handler starts", running.recv()).await.unwrap();
    }
    assert_eq!(
        call(&caller, "hang", "").await,
        Err(CallError::Busy("server".into()))
    );
    assert!(call(&caller, "greet", "").await.is_ok());

    server.shutdown().await;
    assert_eq!(
        in_time("the handler is dropped", running.recv()).await,
        None
    );
}

#[tokio::test(start_paused = true)]
async fn a_member_without_topics_provides_no_built_in_service() {
    let (caller, server) = pair(topics, calls).await;
    let _incoming = server.answer_calls(31);
    assert_eq!(
        caller.call_service("server", 31, "", DEADLINE).await,
        Err(CallError::NoService("server".into()))
    );
}

#[tokio::test(start_paused = true)]
async fn a_disabled_feature_names_its_setting() {
    let node = builder("plain")
        .test_network(&Network::new(1))
        .start()
        .await
        .unwrap();
    let errors = [
        (
            node.serve("greet", greet).await.unwrap_err(),
            "Builder::calls",
        ),
        (
            call(&node, "greet", "").await.unwrap_err().into(),
            "Builder::calls",
        ),
        (
            Lock::acquire(&node, "backup").await.unwrap_err().into(),
            "Builder::locks",
        ),
        (node.topics().await.unwrap_err().into(), "Builder::topics"),
        (
            node.kv().put("key", "value").await.unwrap_err().into(),
            "Builder::kv",
        ),
        (
            node.services().status().await.unwrap_err().into(),
            "Builder::services",
        ),
    ];
    for (error, setting) in errors {
        assert!(error.message().contains(setting), "{error}");
        assert_eq!(error.kind(), ErrorKind::Disabled, "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn hung_handlers_are_canceled_and_hopeless_requests_are_not_retried() {
    let node = builder("a")
        .test_network(&Network::new(1))
        .calls(true)
        .start()
        .await
        .unwrap();
    node.serve("hang", |_| pending::<Result<Bytes, Error>>())
        .await
        .unwrap();
    for _ in 0..=QUEUE_MAX {
        let result = node.call("a", "hang", "", Duration::from_secs(1)).await;
        assert_eq!(result, Err(CallError::NoAnswer("a".into())));
    }
    let too_large = vec![0; BODY_BYTES_MAX];
    let error = node
        .call("a", "hang", too_large, Duration::MAX)
        .await
        .unwrap_err();
    assert_eq!(Error::from(error).kind(), ErrorKind::Invalid);
    let unknown = node.call("a", "unknown", "", Duration::MAX).await;
    assert!(matches!(unknown, Err(CallError::UnknownName { .. })));
}
