//! Replaces `built_in.rs` in a build without the `layers` feature.

use crate::config::{Config, ConfigError};
use crate::layer::Layer;
use crate::membership::capabilities::Capabilities;

pub(super) fn is_enabled(_: u8, _: &Config) -> bool {
    false
}

/// Rejects every setting that needs a built-in layer.
pub(super) fn add(
    _: &mut Vec<Box<dyn Layer>>,
    config: &Config,
    taken: Capabilities,
) -> Result<Capabilities, Vec<ConfigError>> {
    let settings = [
        ("topics", config.topics),
        ("kv", config.kv),
        ("services", config.services),
        ("cell", config.cell.is_some()),
    ];
    let errors: Vec<_> = settings
        .into_iter()
        .filter(|(_, is_on)| *is_on)
        .map(|(field, _)| ConfigError {
            field,
            value: "enabled".to_owned(),
            rule: "requires the Cargo feature `layers`, or the crate `thane`",
        })
        .collect();
    if errors.is_empty() {
        Ok(taken)
    } else {
        Err(errors)
    }
}
