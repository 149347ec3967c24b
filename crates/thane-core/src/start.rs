//! Node startup: validates the settings and adds the built-in layers to the application's layers.
//!
//! Nothing imports this module, so it can depend on every layer.

#[cfg_attr(not(feature = "layers"), path = "start/without_layers.rs")]
mod built_in;
#[cfg(feature = "layers")]
pub(crate) mod startup;

use crate::config::{Config, ConfigError};
use crate::layer::{APPLICATIONS, Layer};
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
    for layer in &layers {
        let number = layer.number();
        let is_known = APPLICATIONS.contains(&number) || built_in::is_enabled(number, config);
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
    config.abilities = config.abilities | built_in::add(&mut layers, config, taken)?;
    if !config.detector.refusals || !config.tcp_pings || config.probe_interval.is_zero() {
        config.abilities = config.abilities.without(Capabilities::OBSERVERS);
    }
    Ok(layers)
}
