//! Replays recordings of Consul against an in-process agent.

mod transactions;

use crate::replay::{replay, replay_ordered};

macro_rules! topics {
    ($($topic:ident)*) => {
        $(
            #[tokio::test]
            async fn $topic() {
                replay(stringify!($topic)).await;
            }
        )*
    };
}

/// Defines tests that use an agent whose keys are replicated by its own voter.
macro_rules! ordered_topics {
    ($($name:ident $topic:literal)*) => {
        $(
            #[tokio::test]
            async fn $name() {
                replay_ordered($topic).await;
            }
        )*
    };
}

ordered_topics! { cas "cas" sessions "sessions" transactions "transactions" consistent_keys "kv" }
topics! { services checks maintenance health catalog external blocking errors agent kv events queries }
