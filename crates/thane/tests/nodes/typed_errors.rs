//! Errors from Thane's own layers have a kind.

use thane::consistent::ConsistentError;
use thane::kv::WriteError;
use thane::{CommandError, ErrorKind, Node};

/// One failure from each place that creates them: the core's layers, the shared store, and the
/// library itself.
async fn failures() -> Vec<CommandError> {
    let builder = Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .topics(true)
        .kv(true)
        .cell("east");
    let node = builder.start().await.unwrap();
    let refused = |error| match error {
        WriteError::Refused(error) => error,
        other => panic!("{other:?}"),
    };
    node.create_topic("ledger", [("order", "total")])
        .await
        .unwrap();
    vec![
        node.topic("nowhere").publish("x").await.unwrap_err(),
        node.create_topic("ledger", [("order", "causal")])
            .await
            .unwrap_err(),
        refused(node.kv().put("", "x").await.unwrap_err()),
        refused(node.shared().put("", "x").await.unwrap_err()),
        node.topic("ledger").catch_up().await.unwrap_err(),
    ]
}

#[tokio::test]
async fn failures_have_a_kind() {
    use ErrorKind::{Conflict, Invalid, NotFound, Unavailable};

    let typed = failures().await;
    let kinds: Vec<_> = typed.iter().map(CommandError::kind).collect();
    assert_eq!(kinds, [NotFound, Conflict, Invalid, Invalid, Unavailable]);
}

#[test]
fn a_write_whose_outcome_is_unknown_is_in_doubt() {
    assert_eq!(
        thane::Error::from(ConsistentError::OutcomeUnknown).kind(),
        ErrorKind::InDoubt
    );
    assert_eq!(
        thane::Error::from(thane::cells::CallError::Uncertain).kind(),
        ErrorKind::InDoubt
    );
}
