//! The JSON forms of requests and results, which HTTP and `-format=json` share. Clients rely on
//! their keys and on the order of those keys. The doc comments of a type that derives `JsonSchema`
//! appear in `/openapi.json`.

pub mod agent;
pub mod backup;
pub mod cells;
pub mod consistent;
pub mod deletions;
pub mod events;
pub mod explain;
pub mod history;
pub mod identity;
pub mod keyring;
pub mod locks;
pub mod members;
pub mod operator;
pub mod order;
pub mod queries;
pub mod replace;
pub mod store;
pub mod topics;
