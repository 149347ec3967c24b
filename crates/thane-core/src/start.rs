//! Node startup: validates the settings and adds the built-in layers to the application's layers.
//!
//! Nothing imports this module, so it can depend on every layer.

use crate::config::{Config, ConfigError};
use crate::layer::{APPLICATIONS, Layer};
use crate::layers::calls::{self, Calls};
use crate::layers::cells::{self, Cells};
use crate::layers::kv::{self, Kv};
use crate::layers::operator::{self, Operator};
use crate::layers::services::{self, Services};
use crate::layers::topics::{self, Topics};
use crate::membership::capabilities::Capabilities;
use crate::node::Node;
use crate::util::rng::Seed;
use crate::util::time::Time;

impl Node {
    /// Creates a node. It is alone in its cluster until you call [`Node::join`] or another node
    /// joins it.
    ///
    /// # Errors
    /// Returns every problem found in the configuration.
    pub fn new(config: Config, seed: Seed, now: Time) -> Result<Self, Vec<ConfigError>> {
        Self::with_layers(config, seed, now, Vec::new())
    }

    /// Creates a node with additional layers, which it announces to other members. See
    /// [`crate::layer`].
    ///
    /// # Errors
    /// Returns every problem found in the configuration, or an error if a layer number is reserved
    /// or used twice.
    pub fn with_layers(
        mut config: Config,
        seed: Seed,
        now: Time,
        layers: Vec<Box<dyn Layer>>,
    ) -> Result<Self, Vec<ConfigError>> {
        config.validate()?;
        let layers = complete(layers, &mut config)?;
        Self::assemble(config, seed, now, layers)
    }
}

/// Adds the configured built-in layers to the application's layers, and announces all of them as
/// capabilities.
fn complete(
    mut layers: Vec<Box<dyn Layer>>,
    config: &mut Config,
) -> Result<Vec<Box<dyn Layer>>, Vec<ConfigError>> {
    let mut taken = Capabilities::NONE;
    let system_store = Capabilities::layer(kv::SYSTEM_NUMBER);
    let operator_records = Capabilities::layer(operator::NUMBER);
    for layer in &layers {
        let number = layer.number();
        // A driver that reads the store or the service catalog passes in its own instance.
        let is_known = APPLICATIONS.contains(&number)
            || number == topics::NUMBER && config.topics
            || number == kv::NUMBER && config.kv
            || number == kv::SHARED_NUMBER && config.cell.is_some()
            || number == kv::SYSTEM_NUMBER && config.abilities.has(system_store)
            || number == operator::NUMBER && config.abilities.has(operator_records)
            || number == services::NUMBER && config.services;
        if !is_known || taken.has(Capabilities::layer(number)) {
            let rule = "must be from 32 to 63, and unique among the layers";
            return Err(vec![ConfigError {
                field: "layer",
                value: number.to_string(),
                rule,
            }]);
        }
        taken = taken | Capabilities::layer(number);
    }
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
    config.abilities = config.abilities | taken;
    if !config.detector.refusals || !config.tcp_pings || config.probe_interval.is_zero() {
        config.abilities = config.abilities.without(Capabilities::OBSERVERS);
    }
    Ok(layers)
}
