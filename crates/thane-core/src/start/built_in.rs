//! Adds the built-in layers that the settings enable.

use crate::config::{Config, ConfigError};
use crate::layer::Layer;
use crate::layers::calls::{self, Calls};
use crate::layers::cells::Cells;
use crate::layers::failures::{self, Failures};
use crate::layers::handover::{self, Handover};
use crate::layers::kv::{self, Kv};
use crate::layers::operator::{self, Operator};
use crate::layers::services::{self, Services};
use crate::layers::topics::{self, Topics};
use crate::membership::capabilities::Capabilities;

type Constructor = fn() -> Box<dyn Layer>;

/// Whether the settings enable this built-in layer. A driver that reads the store or the service
/// catalog passes in its own instance.
pub(super) fn is_enabled(number: u8, config: &Config) -> bool {
    match number {
        topics::NUMBER => config.topics,
        kv::NUMBER => config.kv,
        kv::SHARED_NUMBER => config.cell.is_some(),
        kv::SYSTEM_NUMBER if config.services => true,
        kv::SYSTEM_NUMBER | operator::NUMBER | failures::NUMBER | handover::NUMBER => {
            config.abilities.has(Capabilities::layer(number))
        }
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
    let built_in: [(u8, Constructor); 8] = [
        (topics::NUMBER, || Box::new(Topics::default())),
        (kv::NUMBER, || Box::new(Kv::default())),
        (kv::SHARED_NUMBER, || Box::new(Kv::shared())),
        (kv::SYSTEM_NUMBER, || Box::new(Kv::system())),
        (services::NUMBER, || Box::new(Services::default())),
        (operator::NUMBER, || Box::new(Operator::default())),
        (failures::NUMBER, || Box::new(Failures::default())),
        (handover::NUMBER, || Box::new(Handover::default())),
    ];
    for (number, create) in built_in {
        if is_enabled(number, config) && !taken.has(Capabilities::layer(number)) {
            layers.push(create());
        }
    }
    if config.topics || config.abilities.has(Capabilities::layer(calls::NUMBER)) {
        layers.push(Box::new(Calls::default()));
    }
    if let Some(cell) = &config.cell {
        layers.push(Box::new(Cells::new(cell.clone())));
    }

    for layer in layers {
        taken = taken | Capabilities::layer(layer.number());
    }
    if config.topics {
        taken = taken | Capabilities::SIGNED_CALLS;
    }
    Ok(taken)
}
