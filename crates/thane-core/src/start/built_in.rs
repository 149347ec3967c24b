//! Adds the built-in layers that the settings enable.

use crate::config::{Config, ConfigError};
use crate::layer::Layer;
use crate::layers::calls::{self, Calls};
use crate::layers::cells::{self, Cells};
use crate::layers::kv::{self, Kv};
use crate::layers::operator::{self, Operator};
use crate::layers::services::{self, Services};
use crate::layers::topics::{self, Topics};
use crate::membership::capabilities::Capabilities;

/// Whether the settings enable this built-in layer. A driver that reads the store or the service
/// catalog passes in its own instance.
pub(super) fn is_enabled(number: u8, config: &Config) -> bool {
    match number {
        topics::NUMBER => config.topics,
        kv::NUMBER => config.kv,
        kv::SHARED_NUMBER => config.cell.is_some(),
        kv::SYSTEM_NUMBER | operator::NUMBER => config.abilities.has(Capabilities::layer(number)),
        services::NUMBER => config.services,
        _ => false,
    }
}

/// Adds the layers that are not `taken` yet, and returns the capabilities of all layers.
#[expect(
    clippy::unnecessary_wraps,
    reason = "it fails in a build without layers"
)]
pub(super) fn add(
    layers: &mut Vec<Box<dyn Layer>>,
    config: &Config,
    mut taken: Capabilities,
) -> Result<Capabilities, Vec<ConfigError>> {
    let system_store = Capabilities::layer(kv::SYSTEM_NUMBER);
    let operator_records = Capabilities::layer(operator::NUMBER);
    if config.topics {
        if !taken.has(Capabilities::layer(topics::NUMBER)) {
            layers.push(Box::new(Topics::default()));
        }
        layers.push(Box::new(Calls::default()));
        taken = taken | Capabilities::layer(topics::NUMBER) | Capabilities::layer(calls::NUMBER);
        taken = taken | Capabilities::SIGNED_CALLS;
    } else if config.abilities.has(Capabilities::layer(calls::NUMBER)) {
        layers.push(Box::new(Calls::default()));
    }
    if config.kv && !taken.has(Capabilities::layer(kv::NUMBER)) {
        layers.push(Box::new(Kv::default()));
        taken = taken | Capabilities::layer(kv::NUMBER);
    }
    if config.services && !taken.has(Capabilities::layer(services::NUMBER)) {
        layers.push(Box::new(Services::default()));
        taken = taken | Capabilities::layer(services::NUMBER);
    }
    // `config.services` does not imply the system store, because recordings of nodes without that
    // store must replay unchanged.
    if config.abilities.has(system_store) && !taken.has(system_store) {
        layers.push(Box::new(Kv::system()));
    }
    if config.abilities.has(operator_records) && !taken.has(operator_records) {
        layers.push(Box::new(Operator::default()));
    }
    if let Some(cell) = &config.cell {
        if !taken.has(Capabilities::layer(kv::SHARED_NUMBER)) {
            layers.push(Box::new(Kv::shared()));
        }
        layers.push(Box::new(Cells::new(cell.clone())));
        taken = taken | Capabilities::layer(kv::SHARED_NUMBER) | Capabilities::layer(cells::NUMBER);
    }
    Ok(taken)
}
