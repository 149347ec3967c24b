//! A member's registered services and their health checks.
//!
//! * [`definition`] parses service and check definitions from files and requests.
//! * [`Registry`] holds this member's registrations. It announces them through [`thane::services`],
//!   and restores them after a restart.
//! * [`document`] is re-exported from `thane-config`, which parses the JSON, TOML and HCL that
//!   definitions are written in.

mod checks;
pub mod definition;
mod registry;

pub use thane_config::document;

pub use self::checks::{CheckTls, children, server_verifier, unusable_pair, without_secrets};
pub use self::registry::{
    Attachment, Claim, Counters, ExistingChecks, External, ExternalCheck, ExternalPart,
    FailureMark, OwnCheck, Owner, Registry, RegistryError, Source,
};
