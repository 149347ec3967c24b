//! A member's registered services and their health checks.
//!
//! * [`definition`] has services and checks as people define them: in files, and in requests.
//! * [`Registry`] has those of this member. It announces them through [`thane::services`], and finds them again after a restart.
//! * [`document`] is re-exported from `thane-config`, which parses the JSON, TOML and HCL that definitions are written in.

mod checks;
pub mod definition;
mod registry;

pub use thane_config::document;

pub use self::checks::children;
pub use self::registry::{
    Counters, ExistingChecks, External, ExternalCheck, ExternalPart, FailureMark, OwnCheck, Registry,
    RegistryError, Source,
};
