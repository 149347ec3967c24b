//! Signed statements about members, and the pure functions that check them.
//!
//! Trust flows one way. An operator key signs the record of a join token, the token's key signs a
//! member's name and key, and the member's key signs its announcements and its topic keys. Every
//! kind of signature has its own label, so that one kind cannot be mistaken for another.

pub(crate) mod announcement;
pub mod bodies;
pub mod checkpoint;
pub(crate) mod credential;
pub(crate) mod directory;
pub(crate) mod grant;
pub mod limits;
pub(crate) mod record;
pub(crate) mod signature;
#[cfg(test)]
pub(crate) mod tests;

pub use record::{Record, SigningKey, is_login, kind};
