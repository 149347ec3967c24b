//! Queries among complete nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use thane::{
    CommandError, Event, IncomingQuery, Node, Query, QueryError, QueryReplies, Reply, RespondError,
};
use thane_test_support::wait_until_async;
use tokio::time::Instant;

use super::{Network, builder, cluster_on, event, in_time, start};

/// Makes a node respond to every query with its own name.
fn answering(node: &Node) {
    let mut events = node.events();
    let name = node.name().to_owned();
    tokio::spawn(async move {
        while let Some(event) = events.next().await {
            if let Event::Query(query) = event {
                query.respond(name.clone()).await.unwrap();
            }
        }
    });
}

/// Collects the acks and the responses.
async fn all(mut replies: QueryReplies) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut acks = BTreeSet::new();
    let mut responses = BTreeSet::new();
    in_time("the query ends", async {
        while let Some(reply) = replies.next().await {
            match reply {
                Reply::Ack { from } => {
                    assert!(acks.insert(from.to_string()), "{from} acknowledged twice");
                }
                Reply::Response { from, payload } => {
                    assert_eq!(payload, from.as_bytes());
                    assert!(responses.insert(from.to_string()), "{from} answered twice");
                }
                other => panic!("{other:?}"),
            }
        }
    })
    .await;
    assert_eq!(replies.dropped(), 0);
    (acks, responses)
}

fn set<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
    names.map(str::to_owned).into()
}

/// A query with a distant deadline.
fn long(name: &str) -> Query {
    Query::new(name).timeout(Duration::from_secs(600))
}

/// The next query that this node receives.
async fn next_query(events: &mut thane::Events) -> IncomingQuery {
    event(events, "a query", |event| match event {
        Event::Query(query) => Some(query.clone()),
        _ => None,
    })
    .await
}

/// SF-398, SF-509: a query ends as soon as all eligible members have responded, long before its
/// deadline.
#[tokio::test(start_paused = true)]
async fn sf_398_509_a_query_reaches_all_members_and_ends_with_the_last_response() {
    let nodes = cluster_on(&Network::new(1), ["a", "b", "c"]).await;
    nodes.iter().for_each(answering);
    let replies = nodes[0].query(long("q").acks()).await.unwrap();
    assert_eq!(
        all(replies).await,
        (set(["a", "b", "c"]), set(["a", "b", "c"]))
    );
    let replies = nodes[1].query(long("q").relay_factor(1)).await.unwrap();
    assert_eq!(all(replies).await, (set([]), set(["a", "b", "c"])));
}

#[tokio::test]
async fn filters_select_the_queried_members() {
    let a = builder("a").tag("role", "web").start().await.unwrap();
    let b = builder("b").tag("role", "db").start().await.unwrap();
    for node in [&a, &b] {
        answering(node);
    }
    a.join([b.local_addr().to_string()]).await.unwrap();
    for (query, wanted) in [
        (long("q").to_nodes(["b", "nobody"]), set(["b"])),
        (long("q").to_nodes(["a"]).to_nodes(["b"]), set(["a", "b"])),
        (long("q").to_nodes([""; 0]).to_nodes(["b"]), set(["b"])),
        (
            long("q").to_nodes([""; 0]).timeout(Duration::from_secs(1)),
            set([]),
        ),
        (long("q").to_tag("role", "^w"), set(["a"])),
        (long("q").to_tag("role", "d.*b$"), set(["b"])),
        (
            long("q").to_tag("role", "^(web|db)$").to_nodes(["a"]),
            set(["a"]),
        ),
    ] {
        let text = format!("{query:?}");
        assert_eq!(all(a.query(query).await.unwrap()).await.1, wanted, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_runs_until_its_deadline_on_request_or_if_responses_are_missing() {
    let net = Network::new(1);
    let a = builder("a").test_network(&net).start().await.unwrap();
    let timeout = Duration::from_secs(2);
    for query in [
        Query::new("silence").acks(),
        Query::new("silence").acks().until_deadline(),
    ] {
        let begun = Instant::now();
        let replies = a.query(query.timeout(timeout)).await.unwrap();
        assert_eq!(all(replies).await, (set(["a"]), set([])));
        assert!(begun.elapsed() >= timeout);
    }
    answering(&a);
    let begun = Instant::now();
    let replies = a
        .query(Query::new("q").timeout(timeout).until_deadline())
        .await
        .unwrap();
    assert_eq!(all(replies).await.1, set(["a"]));
    assert!(
        begun.elapsed() >= timeout,
        "the query must run until its deadline"
    );
}

#[tokio::test]
async fn a_query_names_its_sender_and_accepts_one_response() {
    let (a, mut events) = builder("a").start_with_events().await.unwrap();
    let mut second = a.events();
    let replies = a.query(long("what").payload("this")).await.unwrap();
    let query = next_query(&mut events).await;
    assert_eq!(
        (&*query.name, &*query.payload, &*query.source),
        ("what", b"this".as_slice(), "a")
    );
    assert!(query.deadline.since(a.now()) > Duration::from_secs(500));
    // Another subscriber receives the same query.
    let same = next_query(&mut second).await;
    assert_eq!(same, query);

    let error = query.respond(vec![b'x'; 1024]).await.unwrap_err();
    assert_eq!(error, RespondError::TooLarge { limit: 1024 });
    assert_eq!(error.to_string(), "response exceeds limit of 1024 bytes");
    same.respond("a").await.unwrap();
    let error = query.respond("again").await.unwrap_err();
    assert_eq!(
        (&error, error.to_string().as_str()),
        (&RespondError::AlreadySent, "response already sent")
    );
    assert_eq!(all(replies).await.1, set(["a"]));
    a.shutdown().await;
    assert_eq!(query.respond("a").await, Err(RespondError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn an_answer_after_the_deadline_is_refused() {
    let net = Network::new(1);
    let (a, mut events) = builder("a")
        .test_network(&net)
        .start_with_events()
        .await
        .unwrap();
    let replies = a
        .query(Query::new("q").timeout(Duration::from_millis(50)))
        .await
        .unwrap();
    let query = next_query(&mut events).await;
    assert_eq!(all(replies).await.1, set([]));
    // The query ends exactly at its deadline, and the response must come later.
    wait_until_async("the deadline", async || a.now() > query.deadline).await;
    let error = query.respond("late").await.unwrap_err();
    assert_eq!(
        (&error, error.to_string().as_str()),
        (&RespondError::Late, "response is past the deadline")
    );
}

#[tokio::test]
async fn too_large_a_question_is_refused() {
    let a = start("a").await;
    let error = a
        .query(Query::new("q").payload(vec![0; 1024]))
        .await
        .unwrap_err();
    assert_eq!(
        error,
        QueryError::Refused(CommandError::QueryTooLarge { limit: 1024 })
    );
    assert_eq!(error.to_string(), "query exceeds limit of 1024 bytes");
    a.shutdown().await;
    assert_eq!(
        a.query(Query::new("q")).await.unwrap_err(),
        QueryError::Stopped
    );
}

/// Sends the maximum number of concurrent queries twice. Dropping the first batch frees its
/// capacity.
#[tokio::test]
async fn an_abandoned_query_frees_its_capacity() {
    let a = start("a").await;
    let mut replies = Vec::new();
    for _ in 0..1024 {
        replies.push(a.query(long("q")).await.unwrap());
    }
    let full = a.query(long("q")).await.unwrap_err();
    assert_eq!(
        full,
        QueryError::Refused(CommandError::TooManyQueries { limit: 1024 })
    );
    replies.clear();
    wait_until_async("capacity is available again", async || {
        a.query(long("q")).await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_query_ends_with_its_node() {
    let a = start("a").await;
    let mut replies = a.query(long("q")).await.unwrap();
    a.shutdown().await;
    assert_eq!(in_time("the end", replies.next()).await, None);
}
