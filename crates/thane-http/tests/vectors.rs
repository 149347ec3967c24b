//! What was recorded from Consul, replayed in process.

#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

#[allow(dead_code, unreachable_pub, reason = "tests share it")]
mod replay;
mod transactions;

use replay::{replay, replay_ordered};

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

/// With an agent whose keys its voter decides.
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
