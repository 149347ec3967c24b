//! The built-in layers: optional replicated state machines on top of membership. The node depends
//! on none of them.

pub mod calls;
pub mod cells;
pub(crate) mod command;
pub mod consistent;
pub mod failures;
#[doc(hidden)]
pub mod handover;
pub mod kv;
pub(crate) mod link;
pub mod operator;
#[doc(hidden)]
pub mod presence;
pub(crate) mod replication;
pub mod services;
pub mod stop;
pub mod topics;
