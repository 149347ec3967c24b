//! Building blocks of gossip: the broadcast queue, Lamport clocks, query filters and encryption
//! nonces.

pub(crate) mod broadcast_queue;
pub(crate) mod filter;
pub(crate) mod lamport;
pub(crate) mod nonces;
